"""Replicated state: typed records that each process reads from memory, and changes in transactions.

    from dataclasses import dataclass

    @dataclass
    class Account:
        balance: int = 0

    def transfer(draft):
        draft.setdefault("ann", Account()).balance -= 5
        draft.setdefault("bob", Account()).balance += 5

    async with client.replicated("/bank", Account) as accounts:
        await accounts.update(transfer)
        print(accounts["ann"])

The function of an update runs only in the caller's process, on a *draft* that holds private copies of the records. The
servers store what the function wrote, unless a record that it read has changed in the meantime. After such a
*conflict*, the function runs again. This is optimistic concurrency control (Kung and Robinson, 1981), as in
FoundationDB.

Updates are strictly serializable. Their functions may use clocks and random numbers, and may differ between releases.
A function must not block, because it runs in the client's event loop. It must have no side effects outside its draft,
because it may run several times. To trigger a side effect, put a job into a queue with `Draft.put`.

Each process has a *replica*: a local copy of all records as they were at one moment. The replica follows the changes
that other clients make. On the servers, each record is a child znode:

    /bank/ann      data: {"balance":-5}

A record that `Replicated.register` creates exists only while its process runs. Together with `Replicated.wait`, such
records provide group membership, service discovery and barriers.

Any client may read and write these znodes. Every child counts as a record, so keep locks and queues elsewhere. The
recipe needs coord's servers.

    _mapping          the class `Replicated`
    _draft            the argument of an update's function
    _record_type      converts records to the data of znodes
    _unknown_fields   keeps the fields of other releases
    _pending_item     keeps those fields in the queue items of an update
    _keys             converts keys to the names of znodes
    _moment           the records at one moment
    _replica          loads the records, and follows their changes
    _batch            joins concurrent updates into one transaction
    _backlog          decides which updates run, wait or end
    _committer        the task that sends the commits
    _registration     keeps the znode of a registered record
    _registrations    the index of the open registrations
"""

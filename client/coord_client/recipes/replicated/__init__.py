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

The function of an update runs only in its caller's process, on a *draft* with private copies of the records. The
servers store what the function wrote, unless a record that it read has changed meanwhile. After such a *conflict*, the
function runs again. This is optimistic concurrency control (Kung and Robinson, 1981), as in FoundationDB.

Updates are strictly serializable. Their functions may use clocks and random numbers, and may differ between releases.
A function must not block, because it runs in the client's event loop. It must have no effects outside of its draft,
because it may run several times. For a side effect, put a job into a queue with `Draft.put`.

Each process has a *replica*: a copy of all records at one moment. The replica follows the changes of other clients.

    /bank/ann      data: {"balance":-5}

A record of `Replicated.register` exists only while its process runs. With `Replicated.wait`, such records make groups,
service discovery and barriers.

Any client may read and write these znodes. Each child is a record, so keep locks and queues elsewhere. The recipe needs
coord's servers.

    _mapping          the class `Replicated`
    _draft            the argument of an update's function
    _record_type      converts records to the data of znodes
    _unknown_fields   keeps the fields of other releases
    _keys             converts keys to the names of znodes
    _moment           the records at one moment
    _replica          loads the records, and follows their changes
    _batch            joins concurrent updates into one transaction
    _backlog          decides which updates run, wait or end
    _committer        the task that sends the commits
    _registration     keeps the znode of a registered record
"""

"""A replicated state machine: an object of your own class, with the same state in every process that opens it.

    from dataclasses import dataclass, field

    @dataclass
    class Deposit:
        account: str
        amount: int

    @dataclass
    class Bank:
        balances: dict[str, int] = field(default_factory=dict)

        def apply(self, command: Deposit) -> int:
            self.balances[command.account] = self.balances.get(command.account, 0) + command.amount
            return self.balances[command.account]

    async with client.replicated("/bank", Bank) as bank:
        balance = await bank.submit(Deposit("ann", 5))
        await bank.sync()
        print(bank.state.balances)

Each process has a *replica*, its own copy of the state. `submit` appends a command to a log
(`coord_client.recipes.log`), and each replica calls `apply` for each command of that log, once and in the same order.
See Schneider, "Implementing Fault-Tolerant Services Using the State Machine Approach" (1990).

The log and the snapshots are stored in the cluster, below the given path. So the processes need no quorum among
themselves and no disk, and all of them may crash at any time. The recipe needs coord's servers.

Rules for `apply`:

* It depends only on the state and on the command. Put times and random numbers into the command.
* It is the only code that changes the state, and it changes nothing else. A process applies each command to a second
  copy of the state too, to check these rules. Use `Replicated.follow` for side effects.
* It may raise an exception to refuse a command. `submit` raises that exception, and other replicas ignore it. Changes
  that `apply` has made before remain, on all replicas.
* It runs in the client's event loop, and must not block.

A replica *stops* with a subclass of `ReplicaStopped` if it cannot be sure to have the right state. All its methods then
raise that error. The other replicas continue.

    _replica      the class `Replicated`
    _tasks        writes and applies the entries of the log
    _machine      calls the application's `apply` and codecs
    _batches      the format of an entry
    _checkpoints  finds wrong states, with `_replay` and `_votes`
    _snapshots    stores snapshots, and truncates the log
    _stream       the stream of applied commands; `_consumers` stores its progress
    _repairs      shows the stored data, with `_readable`, and skips commands
    _formats      converts states and commands to bytes, with `_schema`, `_values`, `_encoder` and `_decoder`
"""

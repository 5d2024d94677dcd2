"""Consensus on opaque bytes: Raft as in the Raft paper and in Ongaro's thesis, without I/O, clock or randomness.

Turns
-----
A driver owns one `Raft` object and calls it in turns. A turn is any number of inputs, with `advance_time` last, and
then one `take_ready`. Inputs never block and never call back. `now` is a local monotonic clock in seconds; it never
goes backwards. The driver reads it after the inputs of the turn have arrived.

    advance_time(now)                     call it when next_deadline() is reached, or earlier; handles expired timers.
                                          It is the last input, so that a process that was busy first handles the
                                          messages that arrived meanwhile
    step(sender, message, now)            message from a peer. It may be lost, late, repeated or out of order, but not
                                          corrupted (`coord.server.peers.codec` checks that), and never from a process
                                          that is not a member. After a message from a peer's new process, no message
                                          from its earlier processes may arrive: a new link closes the old link
    persisted(token, now)                 the disk has completed everything up to the Persist with this token
    propose(data, count, now)             on a leader; see can_propose
    read_index(request, now)              on any member
    peer_lost, peer_up(member, now)       connection events from the transport: hints that save time; correctness does
                                          not depend on them
    peer_sending(member, since, now)      a long message is arriving, and heartbeats wait behind it: a hint as well
    peer_forwarded(member, now)           commands of a peer have arrived, so it still follows: also a hint
    transfer_leadership(now, to)          before a leader is stopped
    change_members(configuration, now)    on a leader; one change at a time
    snapshot_saved(log_id)                a snapshot of this member's own state is durable
    compact(index)                        remove from memory the log entries that a snapshot contains
    install(log_id, membership)           continue from a leader's snapshot
    on_data_lost(integrity, now)          this member has lost votes or entries that it acknowledged

What the driver does with a `Ready`
-----------------------------------
1. **messages** can be sent at once, in any order relative to the other steps, and may get lost. Raft itself holds back
   every message that would promise something that is not durable yet: votes, vote requests, acknowledgements of
   Appends. The leader's Appends therefore travel while it writes to its own disk (Ongaro's thesis, section 10.2.1), and
   the leader counts itself only after `persisted`.
2. **persist** is written to the disk in the order of the tokens: first the hard state, then the truncation or the
   restart, then the entry batches, then the integrity. A crash may leave any prefix of what is not confirmed yet. When
   the write is durable, pass the token to `persisted`; one call may confirm several tokens. A write that fails must
   stop the process, because a promise cannot be taken back.
3. **committed** entry batches are applied now, in order. Each batch comes once in the lifetime of a `Raft` object;
   after a restart, the batches that follow the snapshot (`Stored.snapshot`) come again. Committed batches may be ahead
   of this member's own disk.
4. **reads** can be answered from a state that has applied their index, which may not be committed yet (`ReadReady`).
5. **events** are for logs and metrics.

A long committed log comes in slices of `Config.max_committed_entries`. `next_deadline` is in the past until all slices
are taken, so that messages are handled in between.

After a crash, build a new `Raft` from the disk's content (`Stored`): the last hard state, and all entry batches in
order. `Config.incarnation` must then be higher than in any earlier process of this member.

Snapshots
---------
A snapshot is the state at a `LogId`: a committed log position between two entry batches. Raft knows only these
positions. The driver decides what a snapshot contains, and how it is written and sent. It can take a snapshot of the
applied state at any time, and calls `snapshot_saved` with its position when the snapshot is durable. Only then may the
log entries that it contains be removed: from memory with `compact`, from the disk without telling Raft.

If a peer needs entries that its leader has removed, the leader offers the newest snapshot to that peer, with every
heartbeat. The peer's driver finds the offer in `Follower.offer` as long as the offer is valid; a later offer may name a
newer snapshot. The peer's driver

1. fetches the snapshot from that leader, and makes it durable;
2. loads the state, while the old state machine still serves clients;
3. calls `install` in a turn of its own. If that returns False, the loaded state is obsolete: drop it. If True, the
   loaded state replaces the state machine before anything in `committed` of this turn is applied.

The `Persist` of the same turn drops the log that does not lead to the snapshot (`restart_at`: every entry batch is
deleted, on the disk too, and the log continues after the snapshot's position). Until that Persist is durable, the peer
acknowledges nothing. A crash in between leaves a snapshot that does not match the log: the log ends before it, or has
another entry batch there. The snapshot is right, because it is committed: recovery restarts such a log at the
snapshot's position before it builds `Stored`. Recovery does the same when the log on the disk ends before a snapshot of
this member's own state.

Members
-------
The configuration lists the members. A leader changes it on request (`change_members`). The driver decides which member
to add when, and when a member is ready to become a voter; `Leader.progress` shows how far each member's log is. Members
learn a configuration from the log and use it at once, before it is committed. An entry batch with `is_configuration`
comes out of `committed` like any other.

A member without a vote does not become a candidate, with one exception: if it had a vote before a change that it does
not know to be committed, the cluster may need it as the leader to complete that change (Ongaro's thesis, section
4.2.2). But a member without a vote grants its vote to any candidate that asks, because it may have become a voter
without knowing it yet. That is safe only if the member has lost no data. A member that has lost data must know of the
loss (`recovery`).

Backlog
-------
A member can store the log much faster than it can apply it. As the leader, it could serve no write until it has applied
all entries. The driver therefore sets `Raft.has_backlog` while committed entries wait to be applied. Such a member

* declines a transfer of the leadership, so that the leader asks another successor, or the same one again;
* delays its candidacy until it has no backlog, but by at most one election timeout, because it may be the only member
  that can win;
* offers the leadership to the other voters if it wins with a backlog. They get its log, and can take over.

Glossary
--------
entry batch     entries proposed together: the unit of the log, of messages and of the disk (`EntryBatch`; variables are
                called `batch`)
term            period with at most one leader (Raft paper, section 5.1)
commit_index    all entries up to it are committed
durable_index   all entries up to it are on this member's disk (log)
match_index     all entries up to it are equal to the leader's log; for a peer: and on its disk (progress)
round           a number that is sent with Appends and returned with their answers (messages, reads)
log position    a boundary between entry batches, where a snapshot can be taken and where the log can begin (`LogId`;
                variables are called `log_id`)
behind          a peer is behind if it needs entries that the leader's log no longer contains (progress)
turn            some inputs, followed by one call of `take_ready`
ready           the actions that result from a turn (`Ready`)
local values    durable keys and values of one member, which are not replicated (`Persist.values`)

Modules
-------
    server       the class `Raft`, with the rules for all servers
    follower     the rules of a follower
    candidate    the rules of a candidate
    leader       the rules of a leader
    progress     the leader's record of each peer's log
    heartbeats   the times at which the leader's rounds began
    quorum       majorities of voters
    reads        linearizable reads
    recovery     members that have lost data
    log          the entry batches in memory, and the writes that the disk has not confirmed
    membership   configurations of voters and learners
    messages     the messages between members
    validation   refuses messages that no correct member sends
    ready        the actions that result from a turn
    stored       the data with which a member starts
    config       the settings
    types        indexes, terms, ids and entry batches

The simulator checks the invariants in `tests.sim.checks.consensus`. A change to the rules for commits, reads or
recovery also belongs in the model, `tests/model/raft.pml`.

Speed
-----
In the steady state, each Append continues the follower's log, and the wanted entry batch is the newest batch. Three
functions recognize that case before they search the log. Together they save 4 % of the CPU time for a single
write on three members.
"""

from coord.core.raft.config import Config
from coord.core.raft.membership import (
    NO_MEMBERS,
    UNKNOWN_MEMBERSHIP,
    ChangeUnderWay,
    Configuration,
    MemberInfo,
    Membership,
)
from coord.core.raft.messages import MalformedMessage, Message
from coord.core.raft.ready import Persist, ReadReady, Ready
from coord.core.raft.server import Raft
from coord.core.raft.stored import Stored
from coord.core.raft.types import CannotPropose, EntryBatch, HardState, Index, Integrity, LogId, MemberId, Term

__all__ = [
    "NO_MEMBERS",
    "UNKNOWN_MEMBERSHIP",
    "CannotPropose",
    "ChangeUnderWay",
    "Config",
    "Configuration",
    "EntryBatch",
    "HardState",
    "Index",
    "Integrity",
    "LogId",
    "MalformedMessage",
    "MemberId",
    "MemberInfo",
    "Membership",
    "Message",
    "Persist",
    "Raft",
    "ReadReady",
    "Ready",
    "Stored",
    "Term",
]

"""Short text notation for tests: helpers that create entries and messages from it, and render messages to it.

entries   "1/1 1/2 2/3-5"   term/index, or term/first-last for an entry batch of several; its data is the text itself
prev      "1/4"             "0/0" is the position before the first entry
message   "append t2 1/4 [2/5] c3 r1"   see `render`
"""

from typing import assert_never

from coord.core.raft import Config, EntryBatch, HardState, Index, LogId, MemberId, Raft, Stored, Term
from coord.core.raft.messages import (
    Append,
    AppendRejected,
    AppendReply,
    Message,
    NewerTerm,
    OfferSnapshot,
    PreVoteReply,
    ReadIndex,
    ReadIndexReply,
    RecoveringReply,
    RequestPreVote,
    RequestVote,
    SetIntegrity,
    TimeoutNow,
    VoteReply,
)
from coord.core.raft.ready import Ready
from coord.core.raft.types import Round


def run(text: str) -> EntryBatch:
    """Return the entry batch for a text such as "2/3-5"."""
    term, _, indexes = text.partition("/")
    first, _, last = indexes.partition("-")
    return EntryBatch(Index(int(first)), int(last or first) - int(first) + 1, Term(int(term)), text.encode())


def runs(text: str) -> tuple[EntryBatch, ...]:
    """Return the entry batches for a text such as "1/1 2/2-4"."""
    return tuple(run(word) for word in text.split())


def show_batch(one: EntryBatch) -> str:
    """Return the text for an entry batch, without its data."""
    indexes = f"{one.first}" if one.count == 1 else f"{one.first}-{one.last}"
    return f"{one.term}/{indexes}"


def show_log(raft: Raft) -> str:
    """Return the text for a member's log."""
    return " ".join(map(show_batch, raft.log.batches))


def append(
    prev: str = "0/0", entries: str = "", *, term: int = 1, commit: int = 0, round_: int = 1, durable: int = 0
) -> Append:
    """Return an Append with the given entry batches."""
    prev_term, _, prev_index = prev.partition("/")
    return Append(
        Term(term),
        Index(int(prev_index)),
        Term(int(prev_term)),
        Index(commit),
        Round(round_),
        runs(entries),
        Index(durable),
    )


def render(message: Message) -> str:
    """Render a message on one line: its name, its term, then its fields."""
    match message:
        case Append():
            entries = " ".join(map(show_batch, message.batches))
            prev = f"{message.prev_term}/{message.prev_index}"
            # The leader's disk is shown only if it lets the follower commit more than the commit index does.
            disk = f" d{message.durable_index}" if message.durable_index > message.commit_index else ""
            return f"append t{message.term} {prev} [{entries}] c{message.commit_index}{disk} r{message.round}"
        case AppendReply(term, round_, match):
            return f"appended t{term} m{match} r{round_}"
        case AppendRejected(term, round_, prev, index, hint_term):
            return f"rejected t{term} at {prev}, try {hint_term}/{index} r{round_}"
        case RequestPreVote(term, index, last_term):
            return f"pre-vote? t{term} {last_term}/{index}"
        case PreVoteReply(term, granted):
            return f"pre-vote {'yes' if granted else 'no'} t{term}"
        case RequestVote(term, index, last_term, transfer):
            return f"vote? t{term} {last_term}/{index}{' transfer' if transfer else ''}"
        case VoteReply(term, granted):
            return f"vote {'yes' if granted else 'no'} t{term}"
        case TimeoutNow(term):
            return f"timeout-now t{term}"
        case ReadIndex(term, read_batch):
            return f"read-index? t{term} #{read_batch & 0xFFFF_FFFF}"
        case ReadIndexReply(term, read_batch, index):
            return f"read-index t{term} #{read_batch & 0xFFFF_FFFF} {index}"
        case NewerTerm(term):
            return f"newer-term t{term}"
        case OfferSnapshot(term, round_, index, snapshot_term):
            return f"offer t{term} {snapshot_term}/{index} r{round_}"
        case RecoveringReply(integrity, incarnation, reply):
            return f"{integrity.name.lower()} #{incarnation}: {render(reply)}"
        case SetIntegrity(term, integrity, incarnation):
            return f"you-are {integrity.name.lower()} t{term} #{incarnation}"
        case _:
            assert_never(message)


def request_pre_vote(term: int, last: str = "0/0") -> RequestPreVote:
    last_term, _, last_index = last.partition("/")
    return RequestPreVote(Term(term), Index(int(last_index)), Term(int(last_term)))


def half() -> float:
    """Return 0.5: a constant jitter for deterministic tests."""
    return 0.5


def place(text: str) -> LogId:
    """Return the log position for a text such as "1/4"; "0/0" is the beginning."""
    term, _, index = text.partition("/")
    return LogId(Index(int(index)), Term(int(term)))


def disk(log: str = "", term: int = 0, vote: int | None = None, start: str = "0/0") -> Stored:
    """Return a disk's content: a log, and a snapshot at its start. The term is at least that of the last entry."""
    stored, at = list(runs(log)), place(start)
    term = max(term, stored[-1].term if stored else at.term)
    return Stored(HardState(Term(term), MemberId(vote) if vote else None), stored, at, at)


def member(
    log: str = "",
    *,
    term: int = 0,
    vote: int | None = None,
    me: int = 1,
    voters: tuple[int, ...] = (1, 2, 3),
    start: str = "0/0",
) -> Raft:
    """Return a member that just started with this disk, at time 0, and knows no leader."""
    config = Config(member=MemberId(me), voters=tuple(MemberId(voter) for voter in voters), incarnation=1)
    return Raft(config, disk(log, term, vote, start), 0.0, half)


def follower(log: str = "", *, term: int = 0, leader: int = 1, me: int = 2, start: str = "0/0") -> Raft:
    """Return a member that heard from `leader` at time 0 and has answered. Its log equals the leader's."""
    raft = member(log, term=term, me=me, start=start)
    term = max(raft.term, 1)
    end = f"{raft.log.last_term}/{raft.last_index}"
    raft.step(MemberId(leader), append(end, term=term, round_=1), 0.0)
    save(raft)
    raft.take_ready()
    return raft


def leader(log: str = "", *, voters: tuple[int, ...] = (1, 2, 3), start: str = "0/0") -> Raft:
    """Return member 1, elected at time 0 in the term after the log's last term. Its no-op is sent and on its own
    disk."""
    raft = member(log, voters=voters, start=start)
    elect(raft)
    save(raft)
    return raft


def elect(raft: Raft, now: float = 0.0) -> None:
    """Deliver enough votes for a member to become leader. Its no-op is not sent yet."""
    term = Term(raft.term + 1)
    raft.role.on_time(raft, now)
    peers = [voter for voter in raft.configuration.voters if voter != raft.member]
    needed = peers if raft.is_founding else peers[: (len(peers) + 1) // 2]
    for peer in needed:
        raft.step(peer, PreVoteReply(term, granted=True), now)
    save(raft, now)
    for peer in needed:
        raft.step(peer, VoteReply(term, granted=True), now)
    assert raft.is_leader


def save(raft: Raft, now: float = 0.0) -> Ready:
    """End the turn, and complete its disk write."""
    ready = raft.take_ready()
    if ready.persist is not None:
        raft.persisted(ready.persist.token, now)
    return ready


def take_messages(raft: Raft) -> list[str]:
    """End the turn; return its messages as texts such as "2: vote yes t1", with the receiver first."""
    return [f"{to}: {render(message)}" for to, message in raft.take_ready().messages]


def save_and_take_messages(raft: Raft) -> list[str]:
    """Like `take_messages`, including the messages after the disk write of this turn is complete."""
    ready = save(raft)
    return [f"{to}: {render(message)}" for to, message in ready.messages] + take_messages(raft)

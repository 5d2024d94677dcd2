"""Hostile values in every field of every command.

Each seed creates a machine with some znodes, quotas, items, sessions and leases, and applies 40 commands. Some are made
by the functions of `coord.core.state.log.commands` with values that a client may choose; others are valid commands with
damaged bytes or with a changed msgpack structure, as a member may forward them. Every command that the leader admits
must be applied without an error and within MAX_SECONDS. A second machine, which restarts from a snapshot, must reach
the same state.
"""

from collections.abc import Callable, Iterator, Sequence
from random import Random
from struct import pack_into
from time import thread_time
from typing import Any, Final

import msgspec

from coord.core.raft.membership import Configuration, encode_configuration
from coord.core.raft.types import EntryBatch, Index, MemberId, Term
from coord.core.state.cluster.members import Joining, MembersChange
from coord.core.state.log import commands
from coord.core.state.log.admission import InvalidCommand, admit
from coord.core.state.log.command_bodies import Add, CheckChildren, Claim, Settle
from coord.core.state.log.commands import BODIES, HEAD, LIKE_CREATE, ONLY_IN_MULTI, OPCODE, CommandKind
from coord.core.state.log.feature_levels import LATEST_FEATURE_LEVEL
from coord.core.state.log.origins import CLUSTER_SENDER
from coord.core.state.machine import Machine, Origin
from coord.core.state.snapshots import Loader, freeze
from coord.core.state.subtrees.chain import LeaseRequest
from coord.core.state.znodes.watches import Watches
from coord_protocol.errors import MarshallingError
from coord_protocol.queues import Settlement
from tests.core.state.invariants import check_invariants
from tests.core.state.world import ANYONE, batch_of

MEMBER: Final = MemberId(1)
ROUNDS: Final = 40
MAX_SECONDS: Final = 0.5
"""Processor time allowed for one command, in seconds. Most take milliseconds; quadratic behaviour would take
minutes."""

OF_NO_CLIENT: Final = *ONLY_IN_MULTI, CommandKind.ANNOUNCE, CommandKind.RAISE_FEATURE_LEVEL
"""Commands that do not result from a client's request, except within a multi. Any other command that a server makes
must be admitted: a refused block would make all clients of its member wait for ever."""

MAX_BYTES: Final = 2_000_000
"""Size limit in bytes; a client cannot send more."""

LONG: Final = 300_000
PIECES: Final = (
    "a",
    " ",
    "=",
    "a= ",
    '"',
    "\\",
    "/",
    "//a",
    "1",
    "9",
    ":",
    "::",
    "@",
    "+",
    ",",
    "é",
    "\0",
    "\n",
    "count=",
    "a=1,",
)
SCHEMES: Final = ("world", "ip", "digest", "sasl", "x509", "auth", "super", "")
NUMBERS: Final = (0, 1, -1, 2, 5, 255, 256, 2**31 - 1, -(2**31), 2**40, 2**62, 2**63 - 1, -(2**63))
VALUES: Final[Sequence[object]] = (*NUMBERS, 2**32, 2**63, 2**64 - 1, None, True, 1.0, "", "a" * 1025, b"", [[]], {})
"""Values of all of msgpack's common types, and numbers just beyond the ranges of fields."""
ITEMS: Final = "/a/item-100-0000000000", "/a/item-100-0000000001"
CLAIM: Final = f"{ITEMS[0]}/claim-1"
"""The session of `TwoMachines` holds this claim. The other item is free."""
PATHS: Final = (
    *(CLAIM, CLAIM, *ITEMS, f"{ITEMS[1]}/delay", "/a/item-100-"),
    "/a",
    "/a",
    "/a/b",
    "/new",
    "/",
    "/zookeeper/quota/a/zookeeper_limits",
    "/zookeeper/quota/a/zookeeper_stats",
    "/zookeeper/quota/a",
    "/zookeeper/config",
)


class Hostile:
    """Source of random values that are likely to cause errors."""

    def __init__(self, random: Random) -> None:
        self._random = random

    def pick(self, choices: Sequence[Any]) -> Any:
        return self._random.choice(choices)

    def number(self) -> int:
        return self.pick(NUMBERS)  # type: ignore[no-any-return]

    def version(self) -> int:
        return self.pick([-1, -1, 0, 0, 255, 256, 2**31 - 1, -(2**31)])  # type: ignore[no-any-return]

    def text(self) -> str:
        length = self.pick([0, 1, 3, 30, 200, 1024, 5000, LONG])
        piece = self.pick(PIECES)
        end = self.pick(["", "!", '"', "\\", "=", "1"])
        return f"{(piece * (length // len(piece) + 1))[:length]}{end}"

    def path(self) -> str:
        if self._random.randrange(4):
            return self.pick(PATHS)  # type: ignore[no-any-return]
        return self.pick(["", "/", "/a/", "/zookeeper/quota/"]) + self.text()  # type: ignore[no-any-return]

    def data(self) -> bytes | None:
        return None if not self._random.randrange(8) else self.text().encode()

    def acl(self) -> list[tuple[int, str, str]]:
        count = self.pick([0, 1, 1, 1, 2, 300, 30_000])
        scheme = self.pick(SCHEMES)
        name = self.text() if self._random.randrange(4) else f"10.0.0.0/{'8' * self.pick([1, 2, 3, 1000, 5000])}"
        entry = self.pick([(31, "world", "anyone"), (31, scheme, name), (31, scheme, name)])
        return [entry] * count if count > 2 and len(entry[2]) < 100 else [entry] * min(count, 2)


def made(hostile: Hostile, session: int, lease: int) -> bytes:
    """Return a command that a server might make from a client's request. Raises `MarshallingError` if it would not make
    one. Some commands name a plain lease as their session, as only a faulty member can."""
    issuer: tuple[int, int] = hostile.pick([(session, session)] * 7 + [(lease, 0)])
    pick, version, number, text, path, data, acl = (
        hostile.pick,
        hostile.version,
        hostile.number,
        hostile.text,
        hostile.path,
        hostile.data,
        hostile.acl,
    )

    def word() -> str:
        return pick(["1", "-0", "1e999", "nan", "9" * 64, "é" * 64, text()])  # type: ignore[no-any-return]

    def delay() -> int:
        return pick([0, 1000, number()])  # type: ignore[no-any-return]

    def like_create() -> bytes:
        kind, mode = pick(sorted(LIKE_CREATE)), pick([*range(8), commands.AUTOMATIC])
        return commands.create(*issuer, path(), data(), acl(), mode, ttl_ms=delay(), kind=kind)

    def numbered() -> bytes:
        return commands.numbered(pick([many, many, claim, set_acl, grant, revoke])(), number(), number())

    def claim() -> bytes:
        return commands.claim(*issuer, pick(["/a", path()]), Claim(word(), delay()))

    def set_acl() -> bytes:
        return commands.set_acl(*issuer, path(), acl(), version())

    def grant() -> bytes:
        return commands.lease_grant(*issuer, number(), text(), data())

    def revoke() -> bytes:
        return commands.lease_revoke(*issuer, number())

    def operation() -> bytes:
        return pick(  # type: ignore[no-any-return]
            [
                lambda: commands.create(*issuer, path(), data(), acl(), pick(range(8)), pick([0, session, number()])),
                lambda: commands.delete(*issuer, path(), version()),
                lambda: commands.set_data(*issuer, path(), data(), version()),
                lambda: commands.check(*issuer, path(), version()),
                lambda: commands.check_children(*issuer, path(), CheckChildren(pick([-1, 0]), {word(): number()})),
                lambda: commands.check_lease(*issuer, pick([session, number()])),
                lambda: commands.raise_sequence(*issuer, path(), number()),
                lambda: commands.add(*issuer, path(), Add(word(), word(), pick([False, True]))),
                lambda: commands.settle(*issuer, pick([CLAIM, path()]), Settle(pick([*Settlement]), delay(), word())),
                like_create,
            ]
        )()

    def many() -> bytes:
        one = 0, operation()
        return commands.multi(*issuer, [one] * pick([1, 2, 1000]) if len(one[1]) < 1000 else [one, (0, operation())])

    kinds: Sequence[Callable[[], bytes]] = [
        operation,
        operation,
        *[many, numbered] * 3,
        claim,
        set_acl,
        lambda: commands.recall(*issuer, number()),
        lambda: commands.add_auth(*issuer, pick(SCHEMES), text()),
        lambda: commands.name_session(*issuer, text()),
        grant,
        lambda: commands.lease_keep_alive(*issuer, [number()] * pick([0, 1, 50_000])),
        revoke,
        lambda: commands.end_lease(*issuer, number()),
        lambda: commands.erase_history(*issuer),
        lambda: commands.create_session(number(), text()),
        lambda: commands.attach_session(pick([session, number()]), number(), text()),
        lambda: commands.keep_alive([(number(), number())] * pick([0, 1, 10_000])),
        lambda: commands.announce(MEMBER, text(), text(), 5, pick([1, LATEST_FEATURE_LEVEL, 2**32 - 1])),
        lambda: commands.give_up_change(number(), text()),
        lambda: commands.raise_feature_level(pick([0, 1, LATEST_FEATURE_LEVEL, LATEST_FEATURE_LEVEL + 1]), [1]),
        lambda: commands.limit_state(number()),
        lambda: commands.hand_over(MEMBER, number(), number()),
        lambda: commands.renew_read_lease(LeaseRequest(MEMBER, number(), number(), number())),
        lambda: commands.prune([path()] * pick([0, 1, 50])),
        lambda: commands.change_members(
            *issuer,
            MembersChange(
                (Joining(MemberId(pick([2, number()])), pick(["b:1", text()])),) * pick([0, 1, 1, 2, 600]),
                pick([(), (MemberId(number()),)]),
            ),
        ),
    ]
    return pick(kinds)()  # type: ignore[no-any-return]


def damaged(random: Random, command: bytes) -> bytes:
    """Return the command with one byte, one length or one number changed. Usually its own length stays correct."""
    data = bytearray(command[:5000])
    if random.randrange(8):
        pack_into("<I", data, 1, len(data))
    for _ in range(random.choice([1, 1, 3])):
        place = random.randrange(5, len(data)) if random.randrange(8) else random.randrange(len(data))
        data[place] = random.choice([0, 1, 0x7F, 0x80, 0xFF, random.randrange(256)])
    return bytes(data)


def with_body(command: bytes, body: bytes) -> bytes:
    """Return the command with another body after its path, and with the correct length."""
    kind, _, *rest, path_length = HEAD.unpack_from(command)
    path = command[HEAD.size : HEAD.size + path_length]
    return HEAD.pack(kind, HEAD.size + len(path + body), *rest, path_length) + path + body


def body_of(command: bytes) -> Any:
    """Return the decoded body of a rare command."""
    return msgspec.msgpack.decode(command[HEAD.size + HEAD.unpack_from(command)[-1] :])


def as_sent(command: bytes) -> bytes:
    """Return a multi with the command if the command is only an operation of a multi; otherwise the command."""
    kind, length, session, epoch, _, _ = HEAD.unpack_from(command)
    head = HEAD.pack(CommandKind.MULTI, HEAD.size + OPCODE.size + length, session, epoch, 0, 0)
    return head + OPCODE.pack(0) + command if kind in ONLY_IN_MULTI else command


def mutations(command: bytes) -> Iterator[bytes]:
    """Yield copies of a rare command in which one part of the body is replaced, removed or added."""
    for body in _variants(body_of(command)):
        yield with_body(command, msgspec.msgpack.encode(body))


def _variants(value: object) -> Iterator[object]:
    yield from VALUES
    if isinstance(value, dict):
        yield {**value, "unknown": 0}
        for key, item in value.items():
            yield {other: kept for other, kept in value.items() if other != key}
            yield from ({**value, key: variant} for variant in _variants(item))
    elif isinstance(value, list):
        yield value[:-1]
        yield value * 2
        for place, item in enumerate(value[:5]):
            yield from ([*value[:place], variant, *value[place + 1 :]] for variant in _variants(item))


class TwoMachines:
    """The state machines of two members with the same log, which begins with a session, a lease and some znodes."""

    def __init__(self) -> None:
        self.machine, self._other = Machine(Watches()), Machine(Watches())
        self._sequence = 1
        configuration = encode_configuration(Configuration((MEMBER,)))
        self._apply(EntryBatch(Index(1), 1, Term(1), configuration, is_configuration=True))
        identity = commands.block(CLUSTER_SENDER, 1, 1, [commands.init_cluster(1, b"secret")])
        self._apply(batch_of(2, 1, 1000, 1_700_000_000_000, [identity]))
        self.forward(commands.create_session(10_000, "10.0.0.1"))
        self.session = session = self.machine.applied_index
        self.forward(commands.lease_grant(session, session, 10_000, "", b""))
        self.lease = self.machine.applied_index
        for path in ("/a", "/a/b", *ITEMS, CLAIM, "/zookeeper/quota/a/zookeeper_limits"):
            mode = commands.EPHEMERAL if path == CLAIM else commands.PERSISTENT
            self.forward(commands.create(session, session, path, b"count=10,bytes=10", ANYONE, mode))

    def forward(self, command: bytes) -> str:
        """Check a command as the leader does, and apply the result. Return why it was not admitted, or ""."""
        block, reason = admit_at_once(commands.block(MEMBER, 1, self._sequence, [command]), MEMBER)
        self._sequence += 1
        self._apply(batch_of(self.machine.applied_index + 1, 1, 1000, 1_700_000_000_000, [block]))
        return reason

    def _apply(self, batch: EntryBatch) -> None:
        for machine in (self.machine, self._other):
            machine.apply(batch, Origin(MEMBER, 1), _ignore)

    def check(self) -> None:
        """Restart the second member from its snapshot, and check that both members have the same, valid state."""
        frozen, loader = freeze(self._other), Loader()
        while (piece := frozen.next_piece(100, MAX_BYTES)) is not None:
            loader.add(piece)
        self._other = Machine(Watches())
        self._other.adopt(loader.finish())
        assert self.machine.digest() == self._other.digest()
        check_invariants(self.machine)


def apply_hostile_commands(seed: int) -> int:
    """Return the number of admitted commands. Raises any error of applying them."""
    random = Random(seed)
    hostile = Hostile(random)
    machines = TwoMachines()
    machine, session = machines.machine, machines.session
    admitted = 0
    for _ in range(ROUNDS):
        try:
            command = made(hostile, session, machines.lease)
            is_damaged = bool(random.randrange(2))
            if is_damaged:
                is_structured = command[0] in BODIES and len(command) < 5000 and random.randrange(4)
                command = random.choice(list(mutations(command))) if is_structured else damaged(random, command)
            if len(command) > MAX_BYTES:
                continue
            began = thread_time()
            reason = machines.forward(command)
        except (MarshallingError, InvalidCommand):  # values that no server accepts, or a damaged length
            continue
        if reason:
            assert is_damaged or command[0] in OF_NO_CLIENT, f"{commands.describe(command)}: {reason}"
            continue
        admitted += 1
        seconds = thread_time() - began
        assert seconds < MAX_SECONDS, f"{commands.describe(command)} took {seconds:.2f} s"
        if machine.members.target is not None and random.randrange(2):
            machines.forward(commands.give_up_change(machine.members.target.index, hostile.text()))
        if not random.randrange(10):
            machines.check()
        if machine.leases.session(session) is None:
            break
    machines.check()
    return admitted


def _ignore(zxid: int, outcome: object) -> None:
    """Ignore the result: there is no client."""


def admit_at_once(block: bytes, sender: int) -> tuple[bytes, str]:
    """Take all steps of `admit`, and return its result."""
    steps = admit(block, sender, LATEST_FEATURE_LEVEL)
    while True:
        try:
            next(steps)
        except StopIteration as end:
            result: tuple[bytes, str] = end.value
            return result

"""What other clients store. Each function adds `size` items of one kind to a scene, or as many as the limit allows."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import cycle, islice
from typing import Final

from coord.core.state.log import command_bodies as bodies
from coord.core.state.log import commands
from coord.core.state.subtrees.crdt.delta import Delta, DeltaId
from coord.core.state.subtrees.crdt.entries import Element
from coord.core.state.znodes.acl import MAX_ID_LENGTH
from coord_protocol.errors import Code
from coord_protocol.frames import MAX_FRAME_BYTES
from coord_protocol.leases import MAX_LEASE_TTL_MS
from coord_protocol.numbering import MAX_PENDING_WRITES
from coord_protocol.policies import POLICY_PATH
from coord_protocol.queues import item_prefix
from coord_protocol.records import MAX_ACL_ENTRIES, OPEN_ACL_UNSAFE
from coord_protocol.requests import CreateRequest, OpCode
from tests.core.state import make
from tests.core.state.world import delaying, ensuring
from tests.fuzz.costs.scene import (
    CHAIN,
    DEEP,
    EMPTY,
    LOCKS,
    NESTED,
    OTHERS,
    OWN,
    PARENT,
    QUEUE,
    SET,
    Scene,
    ancestors,
)

State = Callable[[Scene, int], None]

_YEAR_MS: Final = MAX_LEASE_TTL_MS
_MAX_CONNECTIONS: Final = 3000


def children(scene: Scene, size: int) -> None:
    scene.apply(scene.other.create(f"{PARENT}/child-{number}", b"data") for number in range(size))


def deep_paths(scene: Scene, size: int) -> None:
    paths = (path for number in range(size) for path in ancestors(f"/deep-{number}{DEEP}"))
    scene.apply(map(scene.other.create, islice(paths, size)))


def large_data(scene: Scene, size: int) -> None:
    data = bytes(min(100 * size, MAX_FRAME_BYTES - 1000))
    scene.apply([scene.other.set_data(PARENT, data), scene.other.create(f"{PARENT}/large", data)])


def long_acls(entry: Callable[[int], tuple[str, str]], scene: Scene, size: int) -> None:
    """Give the client's znode and its parent an ACL whose last entry is the only one that permits anything to it."""
    acl = [(31, *entry(number)) for number in range(min(size, MAX_ACL_ENTRIES - 1))] + [(31, "ip", "10.0.0.0/8")]
    scene.apply(make.set_acl(*scene.other.ids, path, acl, -1) for path in (PARENT, OWN, EMPTY))


def expirable_znodes(scene: Scene, size: int) -> None:
    modes = cycle([(commands.CONTAINER,), (commands.TTL_MODES[0], _YEAR_MS)])
    scene.apply(scene.other.create(f"{PARENT}/expirable-{number}", b"", *next(modes)) for number in range(size))


def ephemerals(scene: Scene, size: int) -> None:
    scene.apply(scene.other.create(f"{PARENT}/ephemeral-{number}", mode=commands.EPHEMERAL) for number in range(size))


def items(scene: Scene, size: int) -> None:
    """Add held, delayed and free items to the client's queue, and as many other queues."""
    other, prefix = scene.new_session(), f"{QUEUE}/{item_prefix(100)}"
    count, free = size // 4 + 1, other.create(prefix, mode=commands.SEQUENTIAL)
    scene.apply([other.multi(free, free, delaying(prefix, _YEAR_MS)), other.claim(QUEUE)] * count)
    scene.apply(other.multi(ensuring(f"{OTHERS}/queue-{number}/item-100-0000000000")) for number in range(count))


def contenders(scene: Scene, size: int) -> None:
    """Add waiting writers, readers and permits, and contenders of the client's own session."""
    mode, own = commands.EPHEMERAL | commands.SEQUENTIAL, scene.client.connection.caller
    for lock, marker in LOCKS.items():
        scene.apply([scene.other.create(f"{lock}/other{marker}", mode=mode)] * (size // 4 + 1))
    create = make.create(own.session, own.epoch, f"{OTHERS}/own__lock__", b"", OPEN_ACL_UNSAFE, mode)
    scene.apply([create] * (size // 4 + 1))


def remembered_outcomes(scene: Scene, size: int) -> None:
    for _ in range(size // MAX_PENDING_WRITES + 1):
        write = scene.new_session().set_data(OTHERS, b"")
        scene.apply(make.numbered(write, number, 0) for number in range(min(size, MAX_PENDING_WRITES)))


def sessions(scene: Scene, size: int) -> None:
    scene.apply(make.create_session(_YEAR_MS - number, "10.9.9.9", "name") for number in range(size))


def leases(scene: Scene, size: int) -> None:
    ids = scene.other.ids
    scene.apply(make.acquire_lease(*ids, f"{OTHERS}/lock-{number}", "job", _YEAR_MS - number) for number in range(size))


def lease_waiters(scene: Scene, size: int) -> None:
    """Add contenders that all wait for a lease of the client's owner, on another lock."""
    lock = f"{OTHERS}/contended"
    scene.apply([make.acquire_lease(*scene.other.ids, lock, "holder", _YEAR_MS)])
    prefixes = [f"{lock}/{number}__lock__" for number in range(size)]
    session = scene.new_session()
    scene.apply(make.contend(*session.ids, prefix) for prefix in prefixes)

    index = scene.machine.indexes.contenders
    for prefix in prefixes:
        contender = index.find(session.ids[0], prefix)
        assert contender is not None
        index.wait(contender, -1, "job")  # no real connection has a negative id


def connections(scene: Scene, size: int) -> None:
    for _ in range(min(size, _MAX_CONNECTIONS)):
        scene.world.client().greet()
    scene.world.settle()


def watches(scene: Scene, size: int) -> None:
    """Add watches of all kinds that no probe fires: many of one connection, and many on one path."""
    table = scene.replica.frontend.watches
    for add in table.add_data, table.add_child, table.add_persistent, table.add_recursive, table.add_consumer:
        for number in range(1, size // 2 + 2):
            add(-1, f"{PARENT}/watched-{number}")  # no real connection has a negative id
            add(-number, f"{PARENT}/watched")


def deleted_children(scene: Scene, size: int) -> None:
    """Leave the tables that held many znodes, all but the client's child."""
    paths = [f"{OWN}/deleted-{number}" for number in range(size)]
    scene.apply(scene.other.create(path, mode=commands.CONTAINER) for path in paths)
    scene.apply(map(scene.other.delete, paths))


def undone_children(scene: Scene, size: int) -> None:
    creates = [scene.other.create(f"{OWN}/undone-{number}", mode=commands.EPHEMERAL) for number in range(size)]
    scene.attempt([make.multi(*scene.other.ids, [(0, one) for one in (*creates, scene.other.delete("/missing"))])])


def deleted_ephemerals(scene: Scene, size: int) -> None:
    paths = [f"{OTHERS}/deleted-{number}" for number in range(size)]
    scene.apply(scene.other.create(path, mode=commands.EPHEMERAL) for path in paths)
    scene.apply(map(scene.other.delete, paths))


def ended_leases(scene: Scene, size: int) -> None:
    locks = [f"{OTHERS}/released-{number}" for number in range(size)]
    scene.apply(make.acquire_lease(*scene.other.ids, lock, "job", _YEAR_MS) for lock in locks)
    scene.apply(make.command(bodies.ReleaseLease(lock, "job", 0), *scene.other.ids) for lock in locks)


def policies(texts: Sequence[bytes], scene: Scene, size: int) -> None:
    roots = [f"{OTHERS}/policy-{next(scene.numbers)}" for _ in range(size)]
    other, text = scene.other, cycle(texts)
    with _room_for_probes(scene):
        _fill(scene, ([other.create(root), other.create(POLICY_PATH + root, next(text))] for root in roots))


def policies_below_own(scene: Scene, size: int) -> None:
    with _room_for_probes(scene):
        _fill(scene, ([scene.other.create(f"{POLICY_PATH}{EMPTY}/{one}", b"reads=any")] for one in range(size)))


def nested_policies(scene: Scene, size: int) -> None:
    scene.apply(scene.other.create(POLICY_PATH + path, b"reads=any") for path in ancestors(NESTED)[:size])


def quotas(scene: Scene, size: int) -> None:
    with _room_for_probes(scene):
        _fill(scene, (scene.other.create_quota(f"{OTHERS}/quota-{number}") for number in range(size)))


def nested_quotas(scene: Scene, size: int) -> None:
    scene.apply(command for path in ancestors(NESTED)[:size] for command in scene.other.create_quota(path))


def crdt_elements(scene: Scene, size: int) -> None:
    entries = {f"{SET}/{number}": Element(1) for number in range(size)}
    scene.apply([make.merge(Delta(DeltaId(2, 1, 1), {**entries}))])


def chain_znodes(scene: Scene, size: int) -> None:
    paths = [f"{CHAIN}/{number}" for number in range(size)]
    scene.ask([(OpCode.CREATE, CreateRequest(path, b"", OPEN_ACL_UNSAFE, 0)) for path in paths], times=1)


def _fill(scene: Scene, items: Iterable[list[bytes]]) -> None:
    """Apply the commands of each item, until the server refuses one because of a limit."""
    remaining = iter(items)
    while some := [command for item in islice(remaining, 500) for command in item]:
        refusals = [outcome for outcome in scene.attempt(some) if isinstance(outcome, int)]
        if refusals:
            assert refusals[0] == Code.QUOTA_EXCEEDED, f"refused with {refusals[0]}"
            return


@contextmanager
def _room_for_probes(scene: Scene) -> Iterator[None]:
    """Keep room for the policies and quotas that probes create, while others fill the limits."""
    own = scene.own
    subtrees = [f"{PARENT}/room-{number}" for number in range(4)]
    for subtree in subtrees:
        scene.apply([own.create(POLICY_PATH + subtree, b"reads=any"), *own.create_quota(subtree)])
    yield
    for subtree in subtrees:
        scene.apply([own.delete(POLICY_PATH + subtree), *own.delete_quota(subtree)])


_TEXTS: Final = (
    b"reads=linearizable",
    b"reads=any",
    b"kind=crdt type=counter",
    b"kind=crdt type=set writes=off",
    b"kind=chain",
)

COMBINED: Final[dict[str, State]] = {
    "children": children,
    "deep paths": deep_paths,
    "large data": large_data,
    "long ACLs of networks": partial(long_acls, lambda number: ("ip", f"192.168.{number}.0/{24 + number % 3}")),
    "containers and TTL znodes": expirable_znodes,
    "ephemerals": ephemerals,
    "items": items,
    "remembered outcomes": remembered_outcomes,
    "sessions": sessions,
    "leases": leases,
    "watches": watches,
    "deleted children": deleted_children,
    "nested policies": nested_policies,
    "policies of all kinds": partial(policies, _TEXTS),
    "quotas": quotas,
}
"""States that one scene can hold together."""

STATES: Final[dict[str, State]] = {
    **COMBINED,
    "long ACLs of users": partial(long_acls, lambda number: ("sasl", f"{number:0{MAX_ID_LENGTH}}")),
    "connections": connections,
    "undone children": undone_children,
    "deleted ephemerals": deleted_ephemerals,
    "ended leases": ended_leases,
    "waiters of one owner": lease_waiters,
    "contenders": contenders,
    **{f"policies {text.decode()}": partial(policies, [text]) for text in _TEXTS},
    "policies below the client's subtree": policies_below_own,
    "nested quotas": nested_quotas,
    "elements of a CRDT set": crdt_elements,
    "chain znodes": chain_znodes,
}

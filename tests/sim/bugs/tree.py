"""Bugs of the tree: operations, multi, watches, and the order of events and replies."""

from collections.abc import Iterator
from typing import Any

import pytest
from msgspec.structs import replace

from coord.core.frontend.flow.output import ClientOutput
from coord.core.frontend.handlers import reads
from coord.core.state import machine
from coord.core.state.machine import Machine
from coord.core.state.outcomes import Created
from coord.core.state.znodes import znode_operations
from coord.core.state.znodes.transaction import Transaction
from coord.core.state.znodes.tree import Tree
from coord.core.state.znodes.watches import Watches
from coord.core.state.znodes.znode import Znode
from coord.core.state.znodes.znode_operations import create, set_data
from coord_protocol.errors import Code
from coord_protocol.jute import encode_texts
from coord_protocol.requests import WatcherType
from tests.sim import scenarios
from tests.sim.bugs.registry import bug

# -- operations


@bug(scenarios.PAIRS, "all or nothing")
def failed_multi_leaves_traces(patch: pytest.MonkeyPatch) -> None:
    """The operations before the refused one are not reverted."""
    patch.setattr(Transaction, "revert", lambda self: iter(()))


@bug(scenarios.REGISTERS, "a replay of the writes explains every answer")
def deletion_has_no_effect(patch: pytest.MonkeyPatch) -> None:
    """It is acknowledged, and the znode stays."""
    patch.setattr(machine, "delete", lambda tree, leases, session, path, *rest: tree.znodes.get(path, Code.NO_NODE))


@bug(scenarios.REGISTERS, "one value per zxid")
def data_of_a_new_znode_is_lost(patch: pytest.MonkeyPatch) -> None:
    """Each znode is created without data."""

    def create_empty(tree: Tree, leases: Any, session: Any, path: str, data: Any, *rest: Any) -> Any:
        return create(tree, leases, session, path, b"", *rest)

    patch.setattr(machine, "create", create_empty)


@bug(scenarios.REGISTERS, "a replay of the writes explains every answer")
def version_does_not_rise(patch: pytest.MonkeyPatch) -> None:
    """Conditional writes cannot detect that the data has changed."""

    def keep_version(tree: Tree, leases: Any, session: Any, path: str, *rest: Any) -> Any:
        outcome = set_data(tree, leases, session, path, *rest)
        if isinstance(outcome, Znode):
            tree.znodes[path] = outcome = replace(outcome, version=outcome.version - 1)
        return outcome

    patch.setattr(machine, "set_data", keep_version)


@bug(scenarios.WATCHES, "event before the reply that reveals it")
def creations_are_not_reported(patch: pytest.MonkeyPatch) -> None:
    """Clients that wait for a znode are not notified."""
    patch.setattr(Watches, "fire_created", lambda self, *_: None)


@bug(scenarios.WATCHES, "event before the reply that reveals it")
def deletions_are_not_reported(patch: pytest.MonkeyPatch) -> None:
    """Clients that wait for a lock are not notified."""
    patch.setattr(Watches, "fire_deleted", lambda self, *_: None)


@bug(scenarios.WATCHES, "event before the reply that reveals it", "a persistent watch fires once per change")
def data_changes_are_not_reported(patch: pytest.MonkeyPatch) -> None:
    """Clients keep an outdated configuration."""
    patch.setattr(Watches, "fire_data_changed", lambda self, path, zxid, acl: None)


@bug(scenarios.WATCHES, "events only for watches")
def one_shot_watch_stays(patch: pytest.MonkeyPatch) -> None:
    """A one-shot watch fires more than once."""
    patch.setattr(Watches, "_take", lambda self, table, path: dict(self._tables[table].get(path, {})))


@bug(scenarios.WATCHES, "a persistent watch fires once per change")
def persistent_watch_is_used_up(patch: pytest.MonkeyPatch) -> None:
    """A persistent watch fires only once."""
    take = Watches._take_watchers

    def take_all(self: Watches, path: str) -> dict[int, None]:
        watchers = dict(take(self, path))
        for connection in watchers:
            self.remove(connection, path, WatcherType.PERSISTENT)
        return watchers

    patch.setattr(Watches, "_take_watchers", take_all)


@bug(scenarios.RECONNECTS, "event before the reply that reveals it")
def watches_of_a_broken_connection_miss_what_happened(patch: pytest.MonkeyPatch) -> None:
    """As in ZOOKEEPER-3145 and etcd #18089: the event between disconnect and setWatches is lost."""
    set_watches = Watches.set_watches

    def set_without_looking(self: Watches, connection: int, relative_zxid: int, *rest: Any, **more: Any) -> Any:
        return set_watches(self, connection, 1 << 60, *rest, **more)

    patch.setattr(Watches, "set_watches", set_without_looking)


@bug(scenarios.WATCHES, "a persistent watch fires once per change")
def recursive_watch_stops_at_the_parent(patch: pytest.MonkeyPatch) -> None:
    """A recursive watch does not report changes of deeper znodes."""
    take = Watches._take_watchers

    def take_near(self: Watches, path: str) -> Any:
        recursive, self._recursive = self._recursive, {}
        watchers = take(self, path)
        self._recursive = recursive
        return watchers

    patch.setattr(Watches, "_take_watchers", take_near)


def _is_event(data: bytes) -> bool:
    """Return whether `data` is exactly one frame that contains an event."""
    return data.startswith((len(data) - 4).to_bytes(4, "big") + b"\xff\xff\xff\xff")


@bug(scenarios.WATCHES, "event before the reply that reveals it", "a persistent watch fires once per change")
def events_come_after_the_replies_that_reveal_them(patch: pytest.MonkeyPatch) -> None:
    """A client sees the new data before the event that announces it."""
    take_replies = ClientOutput.take_replies

    def take_sorted(self: ClientOutput) -> Any:
        for connection in self._ready:
            connection.outbox.frames.sort(key=_is_event)
        return take_replies(self)

    patch.setattr(ClientOutput, "take_replies", take_sorted)


@bug(scenarios.REGISTERS, "linearizability")
def version_is_not_compared(patch: pytest.MonkeyPatch) -> None:
    """A conditional write succeeds with any version, so updates of other clients are lost."""

    def set_anyway(tree: Tree, leases: Any, session: Any, path: str, data: Any, version: int, *rest: Any) -> Any:
        return set_data(tree, leases, session, path, data, -1, *rest)

    patch.setattr(machine, "set_data", set_anyway)


@bug(scenarios.LOCK, "fencing tokens strictly increase", "never too many believers of one lock")
def sequence_numbers_are_given_again_after_a_delete(patch: pytest.MonkeyPatch) -> None:
    """Two clients get the same sequential name."""
    remove = Tree.remove

    def remove_and_count_down(self: Tree, path: str, parent_path: str, parent: Any, zxid: int) -> None:
        remove(self, path, parent_path, parent, zxid)
        self.znodes[parent_path] = replace(self.znodes[parent_path], creates=parent.creates - 1)

    patch.setattr(Tree, "remove", remove_and_count_down)


@bug(scenarios.HEALTHY, "equal state at equal index")
def state_depends_on_the_server(patch: pytest.MonkeyPatch) -> None:
    """Member 2 computes another state than the others."""
    steps = Machine.steps

    def apply_and_differ(self: Machine, run: Any, origin: Any, on_outcome: Any) -> Iterator[None]:
        yield from steps(self, run, origin, on_outcome)
        if origin.member == 2 and run.first > 50:
            self.time_ms += 1
            self.clock_ms += 1

    patch.setattr(Machine, "steps", apply_and_differ)


@bug(scenarios.REGISTERS, "one value per zxid", "a replay of the writes explains every answer")
def create_succeeds_if_the_znode_exists(patch: pytest.MonkeyPatch) -> None:
    """Two clients that create the same lock both believe that they hold it."""

    def create_anyway(tree: Tree, leases: Any, session: Any, path: str, *rest: Any) -> Any:
        outcome = create(tree, leases, session, path, *rest)
        return Created(path, tree.znodes[path]) if outcome == Code.NODE_EXISTS else outcome

    patch.setattr(machine, "create", create_anyway)


@bug(scenarios.REGISTERS, "one value per zxid")
def write_keeps_the_old_mzxid(patch: pytest.MonkeyPatch) -> None:
    """Clients that reconnect are not told about the change, because their watches compare the mzxid."""

    def keep_mzxid(tree: Tree, leases: Any, session: Any, path: str, *rest: Any) -> Any:
        old, outcome = tree.znodes.get(path), set_data(tree, leases, session, path, *rest)
        if old is not None and isinstance(outcome, Znode):
            tree.znodes[path] = outcome = replace(outcome, mzxid=old.mzxid)
        return outcome

    patch.setattr(machine, "set_data", keep_mzxid)


@bug(scenarios.PAIRS, "a multi fails at the expected operation")
def check_in_a_multi_always_succeeds(patch: pytest.MonkeyPatch) -> None:
    """The other operations are applied although their condition is not met."""
    patch.setattr(znode_operations, "check", lambda *_: None)


@bug(scenarios.PAIRS, "all or nothing")
def multi_applies_only_its_first_write(patch: pytest.MonkeyPatch) -> None:
    """The other writes are acknowledged, and have no effect."""
    write = Transaction.set_data

    def write_once(self: Transaction, path: str, *rest: Any) -> Znode | Code:
        return self.tree.znodes[path] if self.size else write(self, path, *rest)

    patch.setattr(Transaction, "set_data", write_once)


@bug(scenarios.QUEUE, "acknowledged writes survive")
def listing_lacks_the_newest_child(patch: pytest.MonkeyPatch) -> None:
    """A client that waits for a lock does not see the one before it."""

    def encode_some(path: str, znode: Znode) -> bytes:
        names = sorted(znode.children or ())[:-1]
        return len(names).to_bytes(4, "big") + encode_texts([name.rpartition("/")[2] for name in names])

    patch.setattr(reads, "encode_names", encode_some)


@bug(scenarios.RECONNECTS, "event before the reply that reveals it")
def child_watches_are_not_set_again(patch: pytest.MonkeyPatch) -> None:
    """After a reconnect, changes of the children are not reported."""
    set_watches = Watches.set_watches

    def set_without(self: Watches, connection: int, zxid: int, znodes: Any, data: Any, exist: Any, *rest: Any) -> Any:
        return set_watches(self, connection, zxid, znodes, data, exist, (), *rest[1:])

    patch.setattr(Watches, "set_watches", set_without)


@bug(scenarios.EPHEMERALS, "all members reach the same state")
def znodes_with_a_ttl_never_expire(patch: pytest.MonkeyPatch) -> None:
    """The tree grows with every znode whose client relies on the TTL."""
    patch.setattr(Znode, "is_expired", lambda self, clock_ms: False)

"""Shows a state machine and skips its commands, for `coord replicated`. Neither needs the application's classes."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, NamedTuple

from coord_client._operations.base_client import BaseClient
from coord_client._operations.transaction import Op, Set
from coord_client.recipes.log._layout import Layout
from coord_client.recipes.log._log import Log
from coord_client.recipes.replicated._batches import FOREIGN, decode_batch
from coord_client.recipes.replicated._consumers import consumer_path, read_cursor
from coord_client.recipes.replicated._readable import readable, text_or_base64
from coord_client.recipes.replicated._snapshots import Snapshots
from coord_client.recipes.replicated._votes import decode_vote
from coord_protocol.errors import BadArguments, LocalProtocolError, MarshallingError, NoNode
from coord_protocol.paths import join


class RepairRefused(Exception):
    """Nothing was changed. The message has the reason and the remedy."""


async def describe_machine(client: BaseClient, path: str) -> dict[str, Any]:
    """Return the stored data of a state machine as plain JSON. Damaged parts are listed under "problems"."""
    await client.sync(path)
    if {"log", "checkpoint"}.isdisjoint(await client.get_children(path)):
        raise RepairRefused(f"{path} is not a replicated state machine; give the path that `client.replicated` gets")
    found: dict[str, Any] = {
        "snapshot": None,
        "commands": [],
        "foreign_entries": [],
        "consumers": {},
        "verdict": None,
        "running_replicas": len(await _children(client, join(path, "checkpoint"))),
        "problems": [],
    }

    @contextmanager
    def reporting(part: str) -> Iterator[None]:
        try:
            yield
        except (NoNode, MarshallingError, BadArguments, LocalProtocolError, ValueError) as error:
            found["problems"].append(f"{part}: {error}")

    snapshot = None
    with reporting("snapshot"):
        snapshot = await Snapshots(client, path).load()
    with reporting("log"):
        log = Log(client, join(path, "log"))
        for position in range(await log.first(), await log.last() + 1):
            with reporting(f"entry {position}"):
                data, _ = await client.get(Layout(log.path).entry_at(position))
                if (batch := decode_batch(data)) is FOREIGN:
                    found["foreign_entries"].append({"position": position, "data": text_or_base64(data)})
                for offset, command in enumerate(map(readable, batch.commands)):
                    place = {"position": position, "offset": offset}
                    found["commands"].append(place | {"skipped": offset in batch.skipped, "command": command})
    for name in await _children(client, join(path, "consumers")):
        with reporting(f"consumer {name}"):
            found["consumers"][name] = (await read_cursor(client, consumer_path(path, name)))._asdict()
    with suppress(NoNode):
        if verdict := decode_vote((await client.get(join(path, "checkpoint"))).data):
            hashes = verdict.digest.fields if verdict.digest else {}
            hashes = {name: each for name, each in hashes.items() if isinstance(each, str)}
            found["verdict"] = {"position": verdict.position, "version": verdict.version, "hashes": hashes}
    if snapshot is not None:  # last, because the session may expire while a large state is converted
        found["snapshot"] = {"position": snapshot.position, "state": readable(snapshot.data)}
    return found


class Skip(NamedTuple):
    """The plan to skip a command, or to apply a skipped command again."""

    command: bytes
    later_entries: int
    dropped_snapshots: list[int]
    """Positions of the snapshots that depend on the command."""
    writes: list[Op]
    """The transaction that carries out the plan; empty if there is nothing to do."""


async def plan_skip(client: BaseClient, path: str, position: int, offset: int, *, undo: bool) -> Skip:
    """Plan to change a command's mark, and to drop the snapshots and the verdict that depend on the command.

    Raises `RepairRefused`.
    """
    log, checkpoint = Log(client, join(path, "log")), join(path, "checkpoint")
    first, last = await log.first(), await log.last()
    missing = RepairRefused(f"{path} has no command at {position} {offset}; see `coord replicated show {path}`")
    too_old = RepairRefused(
        f"{path}: each snapshot contains the entry at position {position}; reverse its effect with another command and"
        " call `snapshot()`, or restore a backup"
    )
    if not first <= position <= last:
        raise too_old if position < first else missing
    entry = Layout(log.path).entry_at(position)
    data, stat = await client.get(entry)
    batch = decode_batch(data)
    if offset >= len(batch.commands):
        raise missing
    if (offset in batch.skipped) != undo:
        return Skip(batch.commands[offset], last - position, [], [])
    if running := await _children(client, checkpoint):
        raise RepairRefused(
            f"{path}: running replicas ({len(running)}) would keep their present state; stop their processes first,"
            " and wait until their sessions have ended"
        )

    marked = batch._replace(skipped=tuple({*batch.skipped} ^ {offset}))
    writes: list[Op] = [Set(entry, marked.encode(), stat.version)]
    snapshots = Snapshots(client, path)
    dropped, listing = await snapshots.plan_drop(position)
    if dropped:
        base = await snapshots.load(before=position)
        if (0 if base is None else base.position) + 1 < first:
            raise too_old
        writes.append(listing)
    with suppress(NoNode):
        data, stat = await client.get(checkpoint)
        # Each new snapshot follows a new verdict, so this version protects the list of snapshots too.
        verdict = decode_vote(data)
        writes.append(Set(checkpoint, data if verdict and verdict.position < position else b"", stat.version))
    return Skip(batch.commands[offset], last - position, dropped, writes)


async def _children(client: BaseClient, path: str) -> list[str]:
    with suppress(NoNode):
        return sorted(await client.get_children(path, in_pages=True))
    return []

"""Short logs with every kind of command, valid or not. The sample's log has only the successful writes of one client.

The logs are frozen as bytes, so that later changes to their generators do not affect them.
"""

import lzma
from contextlib import suppress
from random import Random
from typing import Final

import msgspec

from coord.core.raft import MalformedMessage
from coord.core.raft.types import EntryBatch
from coord.core.state.log import command_bodies as bodies
from coord.core.state.log.commands import KINDS
from coord_protocol.errors import MarshallingError
from tests.core.state.world import batch_of
from tests.fuzz.commands import Hostile, TwoMachines, as_sent, example_of, made, mutations
from tests.release import LOGS

RANDOM_LOGS: Final = 20
RANDOM_COMMANDS: Final = 100  # in each of these logs
MAX_COMMAND_BYTES: Final = 10_000  # keeps the file small
LATER_CLOCKS_MS: Final = (2_000, 11_000, 12_000, 100_000)  # before and after the ends of delays, sessions and leases

Logs = dict[str, list[EntryBatch]]


def read_logs() -> Logs:
    return msgspec.msgpack.decode(lzma.decompress(LOGS.read_bytes()), type=Logs)


def write_logs() -> None:
    logs: Logs = {}
    for kind in KINDS.values():
        if kind is not bodies.InitCluster:  # each log begins with it
            example = example_of(kind)
            logs[kind.__name__] = _build_log([as_sent(kind, command) for command in (example, *mutations(example))])
    for seed in range(RANDOM_LOGS):
        logs[f"random-{seed}"] = _build_log(_draw_commands(seed))
    LOGS.write_bytes(lzma.compress(msgspec.msgpack.encode(logs)))


def _draw_commands(seed: int) -> list[bytes]:
    hostile = Hostile(Random(seed))
    machines = TwoMachines()
    drawn = []
    for _ in range(RANDOM_COMMANDS):
        with suppress(MarshallingError):
            drawn.append(made(hostile, machines.session, machines.lease))
    return [command for command in drawn if len(command) <= MAX_COMMAND_BYTES]


def _build_log(commands: list[bytes]) -> list[EntryBatch]:
    """Return a log that applies the commands at this release's feature level, and then lets time pass."""
    machines = TwoMachines()
    for command in commands:
        with suppress(MalformedMessage):
            machines.forward(command)

    log = machines.log
    for clock_ms in LATER_CLOCKS_MS:
        log.append(batch_of(log[-1].last + 1, 1, clock_ms, machines.machine.time_ms + clock_ms, []))
    return log

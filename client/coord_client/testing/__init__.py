"""Checks an application's replicated state machine in its tests, without a server."""

from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, TypeVar

import anyio

from coord_client.recipes.codec import Codec
from coord_client.testing._processes import call_in_process
from coord_client.testing._runs import Definition, Step

__all__ = ["check_state_machine"]

S = TypeVar("S")


def check_state_machine(
    initial: Callable[[], S],
    commands: Iterable[object],
    *,
    command_codec: Codec[Any] | None = None,
    snapshot_codec: Codec[S] | None = None,
    hash_seeds: Iterable[int] = (1, 2, 3, 4),
) -> S:
    """Check that all replicas would get the same results and states from `commands`. Return the final state.

    The commands are applied to `initial()` several times: without snapshots, with a snapshot that is loaded after each
    command, and in a new process for each `PYTHONHASHSEED` in `hash_seeds`. An exception of `apply` counts as a result.
    `command_codec` and `snapshot_codec` are the arguments `commands` and `snapshots` of `Client.replicated`.

    The new processes import `initial` and the codecs' functions, so define them at the top level of a module. A script
    must make this call under `if __name__ == "__main__":`. With `hash_seeds=()`, no process is started.

    Raises `AssertionError`, which names the first command that fails the check, and the field. Raises `TypeError` for
    an unsupported type, and for a command that does not fit the annotations of `apply`.
    """
    definition, commands = Definition(initial, command_codec, snapshot_codec), list(commands)
    with ThreadPoolExecutor() as threads:  # the caller's thread may already run an event loop
        log = threads.submit(anyio.run, definition.encode, commands).result()
        state, expected = threads.submit(anyio.run, partial(definition.run, log, reloads=False)).result()
        _, reloaded = threads.submit(anyio.run, partial(definition.run, log, reloads=True)).result()
        _compare(commands, expected, reloaded, "a second replica, which loads a snapshot after each command")
        runs = {seed: threads.submit(call_in_process, partial(definition.steps, log), seed) for seed in hash_seeds}
        for seed, run in runs.items():
            _compare(commands, expected, run.result(), f"a process with PYTHONHASHSEED={seed}")
    final: S = state
    return final


def _compare(commands: list[object], expected: list[Step], actual: list[Step], replica: str) -> None:
    for number, (one, other) in enumerate(zip(expected, actual, strict=True)):
        if problem := one.problem(other, replica):
            subject = f"command {number}, {commands[number - 1]!r:.200}" if number else "the initial state"
            raise AssertionError(f"{subject}: {problem}")

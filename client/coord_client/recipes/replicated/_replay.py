"""Checks a replica's state by doing what a new process would do: decode an earlier state, and apply the later entries.

The result differs if the program has changed the state outside of `apply`, if `apply` is not deterministic, or if the
encoding leaves out something that `apply` uses. Temporal checks its workflows by a replay too.
"""

import gc
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from threading import Lock
from typing import Final

import anyio

from coord_client.recipes.replicated._batches import Batch
from coord_client.recipes.replicated._formats import Encoded
from coord_client.recipes.replicated._machine import Program, Snapshot
from coord_protocol.errors import StateDiverged, UnknownState, UnsupportedState

STEP_SECONDS: Final = 0.005
"""Time after which a replay lets other tasks run."""

LARGE_STATE_BYTES: Final = 1024 * 1024
"""Size of an encoded state above which its copy prolongs the pauses of the garbage collector."""


class _Collector:
    """Pauses Python's collector of cycles while any replica has a large copy of its state.

    Otherwise the copy would cause full collections, which stop all threads, and it would double their duration.
    """

    def __init__(self) -> None:
        self._lock = Lock()
        self._copies = 0
        self._was_enabled = False

    @contextmanager
    def paused(self) -> Iterator[None]:
        with self._lock:
            self._copies += 1
            if self._copies == 1:
                self._was_enabled = gc.isenabled()
                gc.disable()
        try:
            yield
        finally:
            with self._lock:
                self._copies -= 1
                if not self._copies and self._was_enabled:
                    gc.enable()


_collector: Final = _Collector()


class Replay:
    """The last state of a replica that has passed a check, and the entries after it."""

    def __init__(self, program: Program, base: Snapshot) -> None:
        self._program = program
        self._base = base
        self.batches: list[Batch] = []

    def accept(self, snapshot: Snapshot) -> None:
        """Begin later replays with a state that is known to be right."""
        del self.batches[: snapshot.position - self._base.position]
        self._base = snapshot

    async def check(self, position: int, state: Encoded) -> None:
        """Accept the state at `position` if a replay gives the same state.

        Raises `StateDiverged` otherwise, and `UnsupportedState`.
        """
        if field := await self._difference(self._base, self.batches[: position - self._base.position], state):
            raise StateDiverged(
                self._program.path,
                position,
                field,
                "a replay of its own commands; change the state only in `apply`, let `apply` depend only on the"
                " state and the command, and store only copies of global objects",
            )
        self.accept(Snapshot(position, state.data))

    async def check_snapshot(self, position: int, state: Encoded) -> None:
        """Raise `UnsupportedState` unless a new process could load this state."""
        if field := await self._difference(Snapshot(position, state.data), [], state):
            raise UnsupportedState(self._program.path, position, f"decoding and encoding it again changes {field}")

    async def _difference(self, base: Snapshot, batches: list[Batch], expected: Encoded) -> str | None:
        with _collector.paused() if len(expected.data) > LARGE_STATE_BYTES else nullcontext():
            difference = (await self._replay(base, batches)).digest.difference(expected.digest)
            await anyio.lowlevel.checkpoint()  # freeing the copy was a long step
            return difference

    async def _replay(self, base: Snapshot, batches: list[Batch]) -> Encoded:
        try:
            copy = await self._program.restore(base)
        except UnknownState as error:
            raise UnsupportedState(self._program.path, base.position, f"it cannot be decoded: {error.reason}") from None
        pause_at = anyio.current_time() + STEP_SECONDS
        for batch in batches:
            copy.apply(batch)
            if anyio.current_time() > pause_at:
                await anyio.lowlevel.checkpoint()
                pause_at = anyio.current_time() + STEP_SECONDS
        return await copy.encode(is_strict=True)

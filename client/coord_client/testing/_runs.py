"""Applies commands as a replica does, and records each outcome in a form that processes can compare."""

import dataclasses
import re
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Set
from functools import partial
from itertools import zip_longest
from typing import Any, Final, NamedTuple

import anyio

from coord_client.recipes.codec import Codec
from coord_client.recipes.replicated._batches import NO_CHECKPOINT, Batch
from coord_client.recipes.replicated._formats import Digest
from coord_client.recipes.replicated._machine import Program, Raised, Snapshot
from coord_protocol.errors import ReplicaStopped, UnsupportedState

_REMEDY: Final = "use only the command and the stored fields, and no clock, random number, `hash` or order of a set"


class Step(NamedTuple):
    """The outcome of one command."""

    state: Digest = Digest({}, {})
    result: tuple[str, ...] = ()
    """The result's parts, such as `result.owner = 'ann'`."""
    failure: str | None = None
    """The reason why the run has ended at this command."""

    def problem(self, other: "Step", replica: str) -> str | None:
        """Describe a failure, or the first difference from the step of another `replica`; None if the steps agree."""
        if self.failure or other.failure:
            return self.failure or f"{other.failure} in {replica}"
        if field := self.state.difference(other.state):
            return f"the state differs in {field} from {replica}; {_REMEDY}"
        for one, two in zip_longest(self.result, other.result, fillvalue="no further item"):
            if one != two:
                return f"{one:.200}, but {two:.200} in {replica}; {_REMEDY}"
        return None


class Definition(NamedTuple):
    """The arguments of `Client.replicated` that define a state machine."""

    initial: Callable[[], Any]
    commands: Codec[Any] | None
    snapshots: Codec[Any] | None

    async def encode(self, commands: list[object]) -> list[bytes]:
        """Return the commands as the log stores them. Raises `TypeError`."""
        program = await self._read()
        return [program.encode_command(command)[0] for command in commands]

    async def run(self, log: list[bytes], *, reloads: bool) -> tuple[Any, list[Step]]:
        """Return the final state, and a step for the initial state and for each command up to the first failure."""
        program = await self._read()
        steps: list[Step] = []
        try:
            machine = await program.restore(program.initial)
            steps.append(Step((await machine.encode(is_strict=True)).digest))
            for command in log:
                (outcome,) = machine.apply(Batch(b"", NO_CHECKPOINT, [command]))
                result = tuple(_parts(outcome.error, "error") if type(outcome) is Raised else _parts(outcome, "result"))
                if reloads:
                    saved = await machine.encode(is_strict=True)
                    machine = await program.restore(Snapshot(machine.position, saved.data))
                steps.append(Step((await machine.encode(is_strict=True)).digest, result))
        except (ReplicaStopped, UnsupportedState) as error:
            return None, [*steps, Step(failure=f"{type(error).__name__} after {error.__cause__!r}")]
        return machine.state, steps

    def steps(self, log: list[bytes]) -> list[Step]:
        """Return the steps of a run without snapshots."""
        return anyio.run(partial(self.run, log, reloads=False))[1]

    async def _read(self) -> Program:
        return await Program.read("check_state_machine", self.initial, self.commands, self.snapshots)


def _parts(result: Any, name: str) -> Iterator[str]:
    """Describe a value of any type, without memory addresses and without the order of its sets."""
    waiting = deque([(name, result)])
    seen: dict[int, Any] = {}
    while waiting:
        place, value = waiting.popleft()
        kind: Any = type(value)
        if isinstance(value, Set):
            yield f"{place} = {sorted(', '.join(_parts(item, 'item')) for item in value)}"
        elif (items := _items(value)) is None:
            text = repr(value)
            yield f"{place} = {text if isinstance(value, str | bytes) else re.sub(' at 0x[0-9a-fA-F]+', '', text)}"
        elif id(value) not in seen:
            if kind.__hash__ in (None, object.__hash__):  # a snapshot may split an immutable value
                seen[id(value)] = value
            yield f"{place} is a {kind.__name__}"
            waiting.extend((place + key, item) for key, item in items)


def _items(value: Any) -> list[tuple[str, Any]] | None:
    """Return the items of a value with their names; None for a value that its `repr` describes."""
    kind: Any = type(value)
    if isinstance(value, Mapping):
        return [(f"[{key!r}]", item) for key, item in value.items()]
    if isinstance(value, list | tuple | deque):
        return [(f"[{index}]", item) for index, item in enumerate(value)]
    if dataclasses.is_dataclass(kind):
        return [(f".{each.name}", getattr(value, each.name)) for each in dataclasses.fields(value)]
    attributes = [(f".{name}", item) for name, item in getattr(value, "__dict__", {}).items()]
    if isinstance(value, BaseException):
        return [(".args", value.args), *attributes]
    return attributes if kind.__repr__ is object.__repr__ else None

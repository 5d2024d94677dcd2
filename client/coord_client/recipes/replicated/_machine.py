"""A state and the program that changes it, without I/O."""

from collections.abc import Callable, Iterable
from functools import partial
from inspect import iscoroutinefunction
from typing import Any, NamedTuple, Self

from coord_client._runtime.callbacks import call_application
from coord_client.recipes.codec import Codec
from coord_client.recipes.replicated._batches import Batch
from coord_client.recipes.replicated._formats import CustomStates, Encoded, StateFormat, TypedStates, typed_commands
from coord_client.recipes.replicated._values import SCALARS
from coord_protocol.arguments import require_type
from coord_protocol.errors import CommandAborted, UnknownCommand, UnknownState, UnsupportedState


class Snapshot(NamedTuple):
    """The encoded state after the entry at `position`."""

    position: int
    data: bytes


class Raised(NamedTuple):
    """The outcome of a command for which `apply` has raised an exception."""

    error: Exception


class Program(NamedTuple):
    """This release's definition of the state machine at `path`."""

    path: str
    states: StateFormat
    commands: Codec[Any]
    initial: Snapshot
    has_exact_commands: bool
    """Whether decoding gives an exact copy of a command. A codec of the program may change the command."""

    @classmethod
    async def read(
        cls, path: str, initial: Callable[[], Any], commands: Codec[Any] | None, snapshots: Codec[Any] | None
    ) -> Self:
        """Check the arguments of `Client.replicated`. Raises `TypeError`."""
        if not callable(initial):
            raise TypeError(f"{path}: pass the class {type(initial).__name__} or a function, not an object")
        state = initial()
        kind, apply = type(state), getattr(state, "apply", None)
        if not callable(apply) or iscoroutinefunction(apply):
            raise TypeError(f"{path}: {kind.__name__} needs a method `def apply(self, command)`, without `async`")
        try:
            codec = typed_commands(kind) if commands is None else _guarded(commands)
            states = TypedStates(kind) if snapshots is None else CustomStates(snapshots)
            encoded = await states.encode(state, is_strict=True)
        except TypeError as error:
            raise TypeError(f"{path}: {error}") from error
        return cls(path, states, codec, Snapshot(0, encoded.data), has_exact_commands=commands is None)

    def encode_command(self, command: object) -> tuple[bytes, Any]:
        """Return a command's bytes, and the command as all replicas will decode it. Raises `TypeError`."""
        try:
            data = self.commands.encode(command)
            needs_no_copy = self.has_exact_commands and type(command) in SCALARS
            return data, command if needs_no_copy else self.commands.decode(data)
        except Exception as error:  # a codec may raise anything
            raise TypeError(f"{self.path}: the command was not submitted: {describe(error)}") from error

    def decode_commands(self, position: int, batch: Batch) -> dict[int, Any]:
        """Return the commands of an entry that are not skipped, by their offsets. Raises `UnknownCommand`."""
        commands, decode, offset = {}, self.commands.decode, 0
        try:
            for offset, data in enumerate(batch.commands):
                if offset not in batch.skipped:
                    commands[offset] = decode(data)
        except Exception as error:  # a codec may raise anything
            raise UnknownCommand(self.path, position, offset, describe(error)) from error
        return commands

    async def restore(self, snapshot: Snapshot) -> "Machine":
        """Return a new copy of the state in a snapshot. Raises `UnknownState`."""
        try:
            return Machine(self, await self.states.decode(snapshot.data), snapshot.position)
        except Exception as error:  # a codec may raise anything
            raise UnknownState(self.path, snapshot.position, describe(error)) from error


class Machine:
    """The state after the entries up to `position`."""

    def __init__(self, program: Program, state: Any, position: int) -> None:
        self._program = program
        self.state = state
        self.position = position

    def apply(self, batch: Batch) -> list[Any]:
        """Apply the next entry, like `apply_decoded`. Raises `UnknownCommand` before it changes the state."""
        return self.apply_decoded(self._program.decode_commands(self.position + 1, batch).items())

    def apply_decoded(self, commands: Iterable[tuple[int, Any]]) -> list[Any]:
        """Apply the commands of the next entry. Return each result, or a `Raised`. Raises `CommandAborted`."""
        outcomes = []
        for offset, command in commands:
            try:
                outcomes.append(self.state.apply(command))
            except KeyboardInterrupt:
                raise
            except BaseException as error:
                # Another process may have more memory or a shorter stack, and may complete the command.
                if not isinstance(error, Exception) or isinstance(error, MemoryError | RecursionError):
                    raise CommandAborted(self._program.path, self.position + 1, offset, repr(error)) from error
                outcomes.append(Raised(error))
        self.position += 1
        return outcomes

    async def encode(self, *, is_strict: bool) -> Encoded:
        """Encode the state. Apply no entry meanwhile. Raises `UnsupportedState`."""
        try:
            return await self._program.states.encode(self.state, is_strict=is_strict)
        except Exception as error:  # a codec may raise anything
            raise UnsupportedState(self._program.path, self.position, describe(error)) from error


def _guarded(codec: Codec[Any]) -> Codec[Any]:
    """Return the program's own codec for commands, with checks of its results and exceptions."""

    def encode(command: Any) -> bytes:
        data = codec.encode(command)
        require_type("the encoded command", data, bytes)
        return data

    return Codec(encode, partial(call_application, codec.decode))


def describe(error: Exception) -> str:
    """Return the text of a codec's error."""
    return str(error) if type(error) in (TypeError, ValueError) else repr(error)

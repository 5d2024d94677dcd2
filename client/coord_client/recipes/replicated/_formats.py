"""Converts the states and commands of one program to bytes: by their annotations, or with the program's own codecs."""

from dataclasses import is_dataclass
from functools import lru_cache
from hashlib import blake2b
from inspect import signature
from io import BytesIO
from typing import Any, Final, NamedTuple, Protocol

import anyio

from coord_client._runtime.callbacks import call_application
from coord_client.recipes.codec import Codec
from coord_client.recipes.replicated._decoder import Binding, Builder, Decoder, decode_at_once, from_line
from coord_client.recipes.replicated._encoder import (
    LINE_TOKENS,
    Encoder,
    Shape,
    describe_classes,
    encode_at_once,
    to_line,
)
from coord_client.recipes.replicated._schema import Schema, annotations_of, members_of, stored_name
from coord_client.recipes.replicated._values import SCALARS
from coord_protocol.arguments import require_type

HASH_BYTES: Final = 8


class Digest(NamedTuple):
    """Hashes of a state. They depend neither on the order of fields nor on fields that have their defaults."""

    fields: dict[str, str]
    """Hash of each stored field of the state."""
    details: dict[str, str]
    """Defaults and names of classes. Only the details that both releases have are compared."""

    def difference(self, other: "Digest") -> str | None:
        """Name the first field or detail in which two states differ; None if they agree."""
        for name in sorted(self.details.keys() & other.details.keys()):
            if self.details[name] != other.details[name]:
                return name
        names = sorted(self.fields.keys() | other.fields.keys())
        return next((name for name in names if self.fields.get(name) != other.fields.get(name)), None)


class Encoded(NamedTuple):
    """A state as a snapshot stores it."""

    data: bytes
    digest: Digest


class StateFormat(Protocol):
    """Converts states to bytes and back. Both methods may raise any exception, and may let other tasks run."""

    async def encode(self, state: Any, *, is_strict: bool) -> Encoded:
        """Encode a state, which must not change meanwhile. `is_strict`: see `Encoder`."""

    async def decode(self, data: bytes) -> Any: ...


def _hash(data: bytes) -> str:
    return blake2b(data, digest_size=HASH_BYTES).hexdigest()


def _without_classes(shapes: list[Shape]) -> bytes:
    return to_line([shape[1:] for shape in shapes])


class CustomStates(NamedTuple):
    """States with the program's own codec, which blocks the event loop while it runs."""

    codec: Codec[Any]

    async def encode(self, state: Any, *, is_strict: bool) -> Encoded:
        data = call_application(self.codec.encode, state)
        require_type("the encoded state", data, bytes)
        return Encoded(data, Digest({"the encoded state": _hash(data)}, {}))

    async def decode(self, data: bytes) -> Any:
        return call_application(self.codec.decode, data)


class TypedStates:
    """States of a dataclass. Raises `TypeError`."""

    def __init__(self, kind: type) -> None:
        if not is_dataclass(kind):
            raise TypeError(f"{kind.__name__} is not a dataclass; make it one, or pass `snapshots=Codec(…)`")
        self._kind = kind
        self._schema = Schema(kind, kind.__name__)
        self._header = describe_classes(self._schema) | {"root": stored_name(kind)}
        self._defaults: dict[str, str] = {}
        self._variants: set[str] = set()
        """Names of the classes that share an annotation with other classes, so that only the name tells them apart."""
        for record in self._schema.records.values():
            for name, default in record.defaults.items():
                shapes, tokens = encode_at_once(self._schema, default)
                self._defaults[f"the default of {record.place}{name}"] = _hash(
                    _without_classes(shapes) + to_line(tokens)
                )
            for classes in record.classes.values():
                if len(classes) > 1:
                    self._variants.update(map(stored_name, classes))

    async def encode(self, state: Any, *, is_strict: bool) -> Encoded:
        encoder = Encoder(self._schema, is_strict=is_strict)
        while True:
            token, fields = encoder.begin_root(state)
            lines, digest = [to_line([token])], Digest({}, dict(self._defaults))
            for name, value in fields.items():
                try:
                    lines += await self._encode_field(encoder, name, value, digest)
                except (TypeError, ValueError, AttributeError) as error:
                    raise TypeError(f"{self._kind.__name__}.{name}: {error}") from None
            if not encoder.must_repeat():
                return Encoded(b"\n".join([to_line({"shapes": list(encoder.shapes), **self._header}), *lines]), digest)

    async def _encode_field(self, encoder: Encoder, name: str, value: Any, digest: Digest) -> list[bytes]:
        """Return the lines of one field of the state, and add that field to `digest`."""
        lines, hashed, known_shapes = [], blake2b(digest_size=HASH_BYTES), len(encoder.shapes)
        for tokens in encoder.lines(value):
            lines.append(to_line(tokens))
            hashed.update(lines[-1])
            await _pause_after(tokens)
        shapes = list(encoder.shapes)[known_shapes:]
        hashed.update(_without_classes(shapes))
        digest.fields[name] = hashed.hexdigest()
        for number, kind in enumerate(dict.fromkeys(shape[0] for shape in shapes), 1):
            if kind in self._variants:
                digest.details[f"class {number} in {name}"] = kind
        return lines

    async def decode(self, data: bytes) -> Any:
        lines = map(from_line, BytesIO(data))
        header = next(lines)
        decoder = Decoder(Binding(header, self._schema, self._kind).builders(header["shapes"]))
        for tokens in lines:
            decoder.feed(tokens)
            await _pause_after(tokens)
        return decoder.finish()


async def _pause_after(line: list[Any]) -> None:
    if len(line) == LINE_TOKENS:
        await anyio.lowlevel.checkpoint()


def typed_commands(kind: Any) -> Codec[Any]:
    """Return the codec for the commands that `kind.apply` takes. Raises `TypeError`.

    `decode` refuses a command that does not fit the annotations.
    """
    parameters, subject = list(signature(kind.apply).parameters), f"the command of {kind.__name__}.apply"
    annotation = annotations_of(kind.apply).get(parameters[1], Any) if len(parameters) > 1 else Any
    if annotation in (Any, object):
        raise TypeError(
            f"{kind.__name__}.apply must name the classes of its commands, as in `def apply(self, command: Deposit |"
            " Withdraw)`; or pass `commands=Codec(encode, decode)`"
        )
    schema = Schema(annotation, subject)
    everything = describe_classes(schema)
    descriptions = {each: describe_classes(schema, Schema(each, subject).names) for each in members_of(annotation)}

    @lru_cache
    def header_of(command_class: type, *shapes: Shape) -> bytes:
        return to_line({"shapes": shapes, **descriptions.get(command_class, everything if shapes else {})})

    @lru_cache
    def builders_for(line: bytes) -> dict[Any, Builder]:
        header = from_line(line)
        return Binding(header, schema).builders(header.get("shapes", []))

    def checked(command: Any) -> Any:
        if problem := schema.check(command):
            raise TypeError(f"{type(command).__name__ if problem.startswith('.') else subject}{problem}")
        return command

    def encode(command: Any) -> bytes:
        if type(checked(command)) in SCALARS:  # an `Encoder` would double the time
            return b"{}\n" + to_line([command])
        shapes, tokens = encode_at_once(schema, command)
        return b"%b\n%b" % (header_of(command.__class__, *shapes), to_line(tokens))

    def decode(data: bytes) -> Any:
        header, _, tokens = data.partition(b"\n")
        return checked(decode_at_once(builders_for(header), from_line(tokens)))

    return Codec(encode, decode)

"""ZooKeeper's encoding, "jute". Records are declared as classes, and their codecs are compiled from the declarations.

    class SetDataRequest(Record):
        path: pathname
        data: buffer
        version: int32

    SetDataRequest("/a", b"x", -1).encode()      the body: no header, no length
    SetDataRequest.decode(frame, offset=8)       raises MarshallingError; bytes after the record are ignored

All numbers are big-endian; fields follow each other without tags or padding. Strings and buffers start with their
length, vectors with their count; -1 means null. A null vector is read as an empty one, and a null `ustring` as ""
(kazoo writes "" as null). A null `pathname` does not decode, as ZooKeeper answers it with MarshallingError.

On the first use of a class, its codec is generated as source code, compiled and added to the class. Consecutive fields
of fixed size become one `struct`, which also contains the length of a string that follows them. Decoders do not trust
lengths: each length is compared with the number of remaining bytes before any memory is allocated.

In the generated code, `o` is the current offset, `n` is a length or a count, and `e` is the end of a string.
"""

from annotationlib import Format, get_annotate_from_class_namespace
from collections.abc import Callable, Sequence
from struct import Struct
from struct import error as struct_error
from typing import (
    Annotated,
    Any,
    Final,
    NamedTuple,
    NoReturn,
    Self,
    dataclass_transform,
    get_args,
    get_origin,
)

from coord_protocol.arguments import wrong_type
from coord_protocol.errors import MarshallingError


class Fixed(NamedTuple):
    """A field of fixed size; `code` is its letter in `struct`."""

    code: str


class Counted(NamedTuple):
    """A field that consists of a length and that many bytes.

    If `text` is true, the bytes are a string in UTF-8. If `nullable` is true, the length -1 is read as None, or as ""
    for text. Otherwise the length -1 is an error.
    """

    text: bool
    nullable: bool


class Custom(NamedTuple):
    """A field with a hand-written codec.

    `decode(frame, offset)` returns the value and the offset after it.
    """

    encode: Callable[[Any], bytes]
    decode: Callable[[bytes, int], tuple[Any, int]]


Wire = Fixed | Counted | Custom

boolean = Annotated[bool, Fixed("?")]
int32 = Annotated[int, Fixed("i")]
int64 = Annotated[int, Fixed("q")]
ustring = Annotated[str, Counted(text=True, nullable=True)]
pathname = Annotated[str, Counted(text=True, nullable=False)]
buffer = Annotated[bytes | None, Counted(text=False, nullable=True)]

_TEMPORARIES: Final = frozenset({"self", "cls", "frame", "size", "n", "o", "e", "item", "new", "join", "refuse"})
_DECODE_FAILED: Final = "except struct_error: refuse(cls, frame, o)"
_ENCODE_FAILED: Final = "except (struct_error, TypeError, AttributeError) as e: _refuse_values(self, e)"


# The length prefixes of texts of up to 127 bytes, as strings, so that they can be joined with the texts.
_LENGTHS: Final = tuple("\0\0\0" + chr(length) for length in range(128))

_pack_length: Final = Struct(">i").pack


def encode_texts(texts: Sequence[str]) -> bytes:
    r"""Return the encoded strings of a vector, without their count.

    >>> encode_texts(["a", "\xe4"])
    b'\x00\x00\x00\x01a\x00\x00\x00\x02\xc3\xa4'
    """
    lengths = list(map(len, texts))
    if lengths and max(lengths) < len(_LENGTHS):
        # Encoding one joined text takes 0.14 ms for 1,000 names, and encoding each string takes 0.32 ms (measured).
        pieces = [""] * (2 * len(texts))
        pieces[::2] = map(_LENGTHS.__getitem__, lengths)
        pieces[1::2] = texts
        text = "".join(pieces)
        if text.isascii():
            return text.encode()
    encoded = [text.encode("utf-8", "surrogatepass") for text in texts]
    return b"".join([_pack_length(len(text)) + text for text in encoded])


class _RecordType(type):
    """Metaclass that turns the annotated fields of a record into slots.

    A decorator would have to create each class a second time.
    """

    wire_fields: dict[str, Any]
    field_defaults: tuple[Any, ...]

    def __new__(mcs, name: str, bases: tuple[type, ...], namespace: dict[str, Any]) -> _RecordType:
        annotate = get_annotate_from_class_namespace(namespace)
        declared = namespace.get("__annotations__", {}) if annotate is None else annotate(Format.VALUE)
        assert _TEMPORARIES.isdisjoint(declared), f"{name}: a field's name is taken by the generated code"

        # As in a data class, the last fields may have defaults. They must leave the namespace, because a slot cannot
        # have the same name as a class attribute.
        defaults = [namespace.pop(field) for field in declared if field in namespace]
        namespace["field_defaults"] = tuple(defaults)
        namespace["__slots__"] = tuple(declared)
        namespace["__match_args__"] = tuple(declared)
        namespace["wire_fields"] = declared
        return super().__new__(mcs, name, bases, namespace)


@dataclass_transform()
class Record(metaclass=_RecordType):
    """Base class of all records. They compare and print like data classes.

    `__init__`, `encode`, `decode` and `decode_from` are placeholders until the class's own versions are compiled, at
    the first use. Call `compile_codec` before you store a bound method for a hot path.
    """

    def __init__(self, *values: Any, **named: Any) -> None:
        compile_codec(type(self))
        type(self).__init__(self, *values, **named)

    def encode(self) -> bytes:
        """Return the record's bytes. Raises `TypeError`, or `ValueError` for a number out of range."""
        compile_codec(type(self))
        return self.encode()

    @classmethod
    def decode(cls, frame: bytes, offset: int = 0) -> Self:
        """Return the record at `offset`. Bytes after it are ignored. Raises `MarshallingError`."""
        compile_codec(cls)
        return cls.decode(frame, offset)

    @classmethod
    def decode_from(cls, frame: bytes, offset: int) -> tuple[Self, int]:
        """Return the record at `offset`, and the offset after it. Raises `MarshallingError`."""
        compile_codec(cls)
        return cls.decode_from(frame, offset)

    def __eq__(self, other: object) -> bool:
        if type(self) is not type(other):
            return NotImplemented
        return all(getattr(self, name) == getattr(other, name) for name in type(self).wire_fields)

    __hash__ = None  # type: ignore[assignment]

    def __repr__(self) -> str:
        values = ", ".join(f"{name}={getattr(self, name)!r}" for name in type(self).wire_fields)
        return f"{type(self).__name__}({values})"


def compile_codec(record: type[Record]) -> None:
    """Generate, compile and install the codec of `record`, unless it already has one."""
    if "encode" in record.__dict__:
        return

    scope: dict[str, Any] = {  # the globals of the generated code
        "cls": record,
        "struct_error": struct_error,
        "refuse": _refuse,
        "_refuse_values": _refuse_values,
        "_as_buffer": _as_buffer,
        "join": b"".join,
        "new": object.__new__,
    }
    _define_constructor(scope, record)
    _define_decoders(scope, record.wire_fields)
    _define_encoder(scope, record.wire_fields)

    for name in ("decode", "decode_from"):
        setattr(record, name, classmethod(scope[name]))
    for name in ("__init__", "encode"):
        setattr(record, name, scope[name])


def _define_constructor(scope: dict[str, Any], record: type[Record]) -> None:
    parameters = ", ".join(["self", *record.wire_fields])
    _define(scope, f"def __init__({parameters}):", [*_generate_assignments(record.wire_fields), "return None"])
    scope["__init__"].__defaults__ = record.field_defaults


def _define_decoders(scope: dict[str, Any], declared: dict[str, Any]) -> None:
    reads = _Decoder(scope).generate(declared)
    body = ["size = len(frame)", *reads, "self = new(cls)", *_generate_assignments(declared)]
    _define(scope, "def decode(cls, frame, o=0):", _wrap_in_try([*body, "return self"], _DECODE_FAILED))
    _define(scope, "def decode_from(cls, frame, o):", _wrap_in_try([*body, "return self, o"], _DECODE_FAILED))


def _define_encoder(scope: dict[str, Any], declared: dict[str, Any]) -> None:
    statements, pieces = _Encoder(scope).generate(declared)
    body = [*statements, f"return {_generate_join(pieces)}"]
    _define(scope, "def encode(self):", _wrap_in_try(body, _ENCODE_FAILED))


def _define(scope: dict[str, Any], head: str, body: list[str]) -> None:
    """Compile a function, and add it to `scope`."""
    source = "\n".join([head, *_indent(body)])
    filename = f"<codec of {scope['cls'].__name__}>"
    exec(compile(source, filename, "exec"), scope)


def _generate_assignments(declared: dict[str, Any]) -> list[str]:
    return [f"self.{name} = {name}" for name in declared]


def _indent(lines: list[str]) -> list[str]:
    return [f" {line}" for line in lines]


def _wrap_in_try(body: list[str], handler: str) -> list[str]:
    """Return `body` in a `try` statement, which costs no time unless it fails."""
    return ["try:", *_indent(body), handler]


def _as_buffer(name: str, value: object) -> bytes:
    """Convert the value of a buffer field to `bytes`, or raise `TypeError`.

    The conversion is needed because the `len` of a memoryview counts items, which may have several bytes each.
    """
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value)
    raise wrong_type(name, value, "bytes")


def _refuse_values(record: Record, error: Exception) -> NoReturn:
    """Raise an error that says why the record cannot be encoded."""
    for name, hint in type(record).wire_fields.items():
        value = getattr(record, name)
        kind = get_args(hint)[0] if get_origin(hint) is Annotated else hint
        if kind in (int, str) and not isinstance(value, kind):
            raise wrong_type(name, value, kind.__name__) from None
        if get_origin(kind) is tuple:
            element = get_args(kind)[0]
            for item in value:
                if not isinstance(item, element):
                    raise wrong_type(f"each item of {name}", item, element.__name__) from None

    if isinstance(error, struct_error):
        raise ValueError(f"{type(record).__name__}: a number does not fit its field: {error}") from None
    raise error


def _refuse(record: type[Record], frame: bytes, offset: int) -> NoReturn:
    size = len(frame)
    raise MarshallingError(detail=f"{record.__name__}: invalid or truncated at byte {min(offset, size)} of {size}")


def _get_element_type(hint: Any) -> Any:
    """Return the element type of a vector; None if `hint` is not a vector."""
    return get_args(hint)[0] if get_origin(hint) is list else None


def _is_text(hint: Any) -> bool:
    wire = _resolve_wire_format(hint)
    return isinstance(wire, Counted) and wire.text


def _resolve_wire_format(hint: Any) -> Wire:
    """Return how a field with this annotation is encoded. A nested record is compiled first."""
    if get_origin(hint) is Annotated:
        wire: Wire = hint.__metadata__[0]
        return wire

    assert isinstance(hint, type), f"not a type of the wire: {hint}"
    assert issubclass(hint, Record), f"not a type of the wire: {hint}"
    compile_codec(hint)  # otherwise the outer record's codec would keep the placeholder methods
    return Custom(hint.encode, hint.decode_from)


class _FixedField(NamedTuple):
    """A fixed-size field that will share one `struct` with its neighbors."""

    code: str
    """The field's letter in `struct`."""

    source: str
    """The variable that receives the field in a decoder, or the expression that provides it in an encoder."""


def _build_struct(fields: list[_FixedField]) -> Struct:
    return Struct(">" + "".join(field.code for field in fields))


class _Decoder:
    """Generates the statements that read fields from `frame` at `o` into variables with the fields' names."""

    def __init__(self, scope: dict[str, Any]) -> None:
        self.scope = scope
        self.lines: list[str] = []
        self.pending: list[_FixedField] = []
        """Consecutive fixed-size fields, which `flush` will unpack with one struct."""

    def generate(self, declared: dict[str, Any]) -> list[str]:
        for name, hint in declared.items():
            self.add_field(name, hint)
        self.flush()
        return self.lines

    def add_field(self, name: str, hint: Any) -> None:
        element = _get_element_type(hint)
        if element is not None:
            self.add_vector(name, element)
            return

        wire = _resolve_wire_format(hint)
        match wire:
            case Fixed():
                self.pending.append(_FixedField(wire.code, name))
            case Counted():
                self.add_counted(name, wire)
            case Custom():
                self.flush()
                decode = _add_global(self.scope, wire.decode)
                self.lines.append(f"{name}, o = {decode}(frame, o)")

    def add_counted(self, name: str, wire: Counted) -> None:
        self.add_length()
        value = 'frame[o:e].decode("utf-8", "replace")' if wire.text else "frame[o:e]"
        self.lines += [
            "if n >= 0:",
            " e = o + n",
            " if e > size: refuse(cls, frame, o)",
            f" {name} = {value}",
            " o = e",
        ]
        if wire.nullable:
            null = '""' if wire.text else "None"
            self.lines.append(f"elif n == -1: {name} = {null}")
        self.lines.append("else: refuse(cls, frame, o)")

    def add_vector(self, name: str, element: Any) -> None:
        self.add_length()
        read_item = _Decoder(self.scope).generate({"item": element})
        self.lines += [
            # An element has at least one byte, so a count above the number of remaining bytes is invalid.
            "if n > size - o: refuse(cls, frame, o)",
            f"{name} = []",
            "for _ in range(n):",
            *_indent(read_item),
            f" {name}.append(item)",
        ]

    def add_length(self) -> None:
        """Read a length or a count into `n`, together with the pending fields."""
        self.pending.append(_FixedField("i", "n"))
        self.flush()

    def flush(self) -> None:
        if not self.pending:
            return
        struct = _build_struct(self.pending)
        unpack = _add_global(self.scope, struct.unpack_from)
        variables = "".join(f"{field.source}, " for field in self.pending)
        self.lines += [f"{variables}= {unpack}(frame, o)", f"o += {struct.size}"]
        self.pending = []


class _Encoder:
    """Generates the code that encodes `self`: preparatory statements, and expressions for the pieces of the result."""

    def __init__(self, scope: dict[str, Any]) -> None:
        self.scope = scope
        self.statements: list[str] = []
        self.pieces: list[str] = []
        self.pending: list[_FixedField] = []
        """Consecutive fixed-size fields, which `flush` will pack with one struct."""

    def generate(self, declared: dict[str, Any]) -> tuple[list[str], list[str]]:
        for name, hint in declared.items():
            self.add_field(name, f"self.{name}", hint)
        self.flush()
        return self.statements, self.pieces

    def add_field(self, name: str, value: str, hint: Any) -> None:
        element = _get_element_type(hint)
        if element is not None:
            self.add_vector(name, value, element)
            return

        wire = _resolve_wire_format(hint)
        match wire:
            case Fixed():
                self.pending.append(_FixedField(wire.code, value))
            case Counted(text=True):
                self.add_text(name, value)
            case Counted():
                self.add_buffer(name, value)
            case Custom():
                self.flush()
                encode = _add_global(self.scope, wire.encode)
                self.pieces.append(f"{encode}({value})")

    def add_text(self, name: str, value: str) -> None:
        # A lone surrogate is not a valid character. It is encoded anyway, so that the server refuses the path.
        self.statements.append(f'{name} = {value}.encode("utf-8", "surrogatepass")')
        self.add_length(f"len({name})")
        self.pieces.append(name)

    def add_buffer(self, name: str, value: str) -> None:
        needs_conversion = f"{name}.__class__ is not bytes and {name} is not None"
        self.statements += [f"{name} = {value}", f"if {needs_conversion}: {name} = _as_buffer({name!r}, {name})"]
        self.add_length(f"(-1 if {name} is None else len({name}))")
        self.pieces.append(f'({name} or b"")')

    def add_vector(self, name: str, value: str, element: Any) -> None:
        self.add_length(f"len({value})")
        if _is_text(element):
            encode = _add_global(self.scope, encode_texts)
            self.pieces.append(f"{encode}({value})")
            return

        item_encoder = _Encoder(self.scope)
        item_encoder.add_field("item", "item", element)
        item_encoder.flush()
        self.statements += [
            f"{name} = []",
            f"for item in {value}:",
            *_indent(item_encoder.statements),
            f" {name}.append({_generate_join(item_encoder.pieces)})",
        ]
        self.pieces.append(f"join({name})")

    def add_length(self, expression: str) -> None:
        """Write a length or a count, together with the pending fields."""
        self.pending.append(_FixedField("i", expression))
        self.flush()

    def flush(self) -> None:
        if not self.pending:
            return
        pack = _add_global(self.scope, _build_struct(self.pending).pack)
        values = ", ".join(field.source for field in self.pending)
        self.pieces.append(f"{pack}({values})")
        self.pending = []


def _generate_join(pieces: list[str]) -> str:
    """Return an expression that concatenates the pieces."""
    if not pieces:
        return 'b""'
    if len(pieces) == 1:
        return pieces[0]
    return f"join(({', '.join(pieces)}))"


def _add_global(scope: dict[str, Any], value: Any) -> str:
    """Add a value to the globals of the generated code, and return its name there."""
    name = f"_{len(scope)}"
    scope[name] = value
    return name

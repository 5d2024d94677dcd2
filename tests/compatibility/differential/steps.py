"""Steps of the clients in a sequence, as data that can be printed and read back.

Paths are below the sequence's own root, written `~`: `~/a` is `/d/7/a` if the sequence runs below `/d/7`. Paths without
`~` are sent unchanged.
"""

from collections.abc import Iterable
from dataclasses import MISSING, dataclass, fields
from enum import Enum
from typing import Any, Final

from coord_protocol import records, requests
from coord_protocol.jute import Record

Operations = tuple[tuple[int, Record], ...]
"""Opcode and record of each operation in a multi or multiRead."""

Body = Record | Operations | bytes


class Seen(Enum):
    """The last zxid that a reconnecting client claims to have seen."""

    NOTHING = "nothing"
    ALL_IT_SAW = "all it saw"
    FUTURE = "more than there is"


@dataclass(frozen=True)
class Connect:
    """Open a new session on a new connection. The client's previous session is abandoned."""

    client: int
    timeout_ms: int = 30_000
    has_read_only: bool = True


@dataclass(frozen=True)
class Drop:
    """Close the connection without closing the session."""

    client: int


@dataclass(frozen=True)
class Resume:
    """Reconnect to the session. The server must close the previous connection if it is still open."""

    client: int
    seen: Seen = Seen.ALL_IT_SAW
    has_right_password: bool = True


@dataclass(frozen=True)
class Ask:
    """Send a request. With `flows` the next step does not wait for the answer."""

    client: int
    opcode: int
    body: Body = b""
    xid: int | None = None
    """None for the next xid."""
    flows: bool = False


@dataclass(frozen=True)
class Rewatch:
    """Send setWatches2 with the watches that a client had when its connection broke."""

    client: int
    seen: Seen
    data: tuple[str, ...] = ()
    exist: tuple[str, ...] = ()
    child: tuple[str, ...] = ()
    persistent: tuple[str, ...] = ()
    recursive: tuple[str, ...] = ()


@dataclass(frozen=True)
class Break:
    """Send bytes that are not a valid frame: an invalid length, or one that is less than a header."""

    client: int
    data: bytes


Step = Connect | Drop | Resume | Ask | Rewatch | Break

_NAMES: Final = {
    **{kind.__name__: kind for kind in (Connect, Drop, Resume, Ask, Rewatch, Break, Seen)},
    **{
        name: value
        for module in (records, requests)
        for name, value in vars(module).items()
        if isinstance(value, type) and (issubclass(value, Record) or value in (requests.OpCode, records.ACL))
    },
}


def line_of(step: Step) -> str:
    """Format a step as a line that `read` accepts.

    >>> line_of(Ask(0, 2, requests.DeleteRequest("~/a", -1)))
    "Ask(0, OpCode.DELETE, DeleteRequest(path='~/a', version=-1))"
    """
    arguments = []
    for field in fields(step):
        value = getattr(step, field.name)
        text = _opcode(value) if field.name == "opcode" else _literal(value)
        if field.default is MISSING and field.name != "seen":
            arguments.append(text)
        elif value != field.default:
            arguments.append(text if field.name == "body" else f"{field.name}={text}")
    return f"{type(step).__name__}({', '.join(arguments)})"


def read(lines: Iterable[str]) -> list[Step]:
    """Parse lines written by `line_of`. Uses `eval`, so only read lines that this tool has printed."""
    return [eval(line, {"__builtins__": {}}, _NAMES) for line in lines if line.strip() and not line.startswith("#")]


def _opcode(number: int) -> str:
    return f"OpCode.{requests.OpCode(number).name}" if number in set(requests.OpCode) else str(number)


def _literal(value: Any) -> str:
    if isinstance(value, Seen):
        return str(value)
    if isinstance(value, tuple) and value and isinstance(value[0], tuple) and not isinstance(value[0], records.ACL):
        return f"({''.join(f'({_opcode(opcode)}, {record!r}), ' for opcode, record in value)})"
    return repr(value)

"""The layouts of the records, as lines. Each line of a release must also be a line of the next release.

    client SetDataRequest(path: pathname, data: buffer, version: int32)
    client OpCode.SET_DATA = 5

A record without keys is one line, so a new field changes that line. A new record, a new value of an enum, and a new
optional key of the status only add a line.
"""

import pkgutil
from collections.abc import Iterator
from dataclasses import is_dataclass
from enum import Enum
from importlib import import_module
from struct import Struct
from types import ModuleType
from typing import Any, get_args, get_origin

import msgspec
from msgspec import inspect

import coord.core
import coord_protocol
from coord.core import status
from coord.core.features.crdt import deltas
from coord.core.frontend.operations import OPERATIONS
from coord.core.raft.types import Index, MemberId
from coord.core.replica.messages import CompareState
from coord.core.state.log.feature_levels import FEATURE_LEVELS
from coord.server.peers import codec, handshake
from coord_protocol import frames, jute, multi, numbering, records, requests
from coord_protocol.extensions.consistency import _DATA_TYPES, OptionalDataType

_WIRE_TYPES: dict[object, str] = {
    jute.boolean: "boolean",
    jute.int32: "int32",
    jute.int64: "int64",
    jute.ustring: "ustring",
    jute.pathname: "pathname",
    jute.buffer: "buffer",
    records.StatField: "Stat",
    records.AclsField: "list[ACL]",
    records.RequestAclsField: "list[ACL]",
    requests.OptionalFlag: "optional boolean",
    OptionalDataType: "optional DataType",
}

_RULE_CONSTANTS = {
    "coord.core.state.cluster.members": "MAX_MEMBERS",
    "coord.core.state.locks.lease_operations": "APPLICATION_SHARE LEASES_SHARE",
    "coord.core.state.log.commands": "MAX_BLOCK_BYTES MAX_BLOCK_COUNT MAX_FORWARDED_BYTES",
    "coord.core.state.sessions.leases": """EXPIRED_ZNODES_PER_MS LEASE_BYTES MAX_EXPIRED_ZNODES MAX_GRACE_MS
        MAX_IDENTITIES MAX_LEASES_BYTES MAX_SESSIONS_BYTES SMALL_BYTES""",
    "coord.core.state.sessions.releases": "MAX_DELAY_TIMEOUTS MAX_RELEASES",
    "coord.core.state.sessions.remembered": "MAX_SESSION_BYTES MAX_SESSION_OUTCOMES MAX_TOTAL_BYTES _SHRINKING_SHARES",
    "coord.core.state.subtrees.chain": "START_MS",
    "coord.core.state.subtrees.crdt.delta": "MAX_CLIENTS VERSION_BITS",
    "coord.core.state.subtrees.policies": "MAX_POLICY_BYTES",
    "coord.core.state.znodes.acl": "ENTRY_BYTES",
    "coord.core.state.znodes.quotas": "BASE_OVERHEAD_BYTES MAX_QUOTA_TEXT_BYTES OVERHEAD_BYTES_PER_ZNODE",
    "coord.core.state.znodes.system": "MAX_SYSTEM_ZNODES",
    "coord_protocol.locks": "MAX_PERMITS",
    "coord_protocol.numbering": "OUTCOME_BYTES SMALL_OUTCOMES_BYTES",
    "coord_protocol.paths": "MAX_DEPTH MAX_PATH_LENGTH MAX_SEQUENCE",
    "coord_protocol.policies": "MAX_SUBTREE_DEPTH MAX_SUBTREE_LENGTH",
    "coord_protocol.queues": "MAX_RETRY_DELAY_MS RESERVATION_MS SHORT_TEXT_BYTES",
}
"""Constants that decide the outcome of a command, by module. The frozen logs are too small to reach most of them."""


def layouts() -> list[str]:
    """Return the lines for this commit."""
    lines = {f"client {line}" for line in _client_protocol()}
    lines |= {f"status {line}" for line in _status_document()}
    lines |= {f"member {line}" for line in _member_formats()}
    lines |= {f"rule {line}" for line in _rules()}
    lines |= {f"link {line}" for line in _links()}
    return sorted(lines)


def _classes(package: ModuleType) -> Iterator[type]:
    """Yield the classes that the modules of a package define."""
    for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
        for value in vars(import_module(module.name)).values():
            if isinstance(value, type) and value.__module__ == module.name:
                yield value


def _client_protocol() -> Iterator[str]:
    for kind in _classes(coord_protocol):
        if issubclass(kind, jute.Record):
            fields = [f"{name}: {_jute_type(hint)}" for name, hint in kind.wire_fields.items()]
            yield f"{kind.__name__}({', '.join(fields)})"
        elif issubclass(kind, Enum):
            yield from _values(kind)

    # These records and headers have hand-written codecs.
    for record in records.Stat, records.ACL, numbering.WriteNumber:
        yield f"{record.__name__}({', '.join(record._fields)})"
    for module in frames, multi, numbering, records:
        yield from _structs(module)

    # These tables decide how a record is read.
    yield f"FIRST_NUMBERED_XID = {numbering.FIRST_NUMBERED_XID}"
    for number, data_type in enumerate(_DATA_TYPES):
        yield f"data type {number} = {data_type and data_type.name}"
    for operation in OPERATIONS.values():
        is_numbered = operation.opcode in numbering.NUMBERED_WRITES
        yield f"{operation.opcode.name} takes {_name_of(operation.record)}, numbered: {is_numbered}"
    for opcode, request in (multi._WRITES | multi._READS).values():
        yield f"{opcode.name} in a multi takes {_name_of(request)}"
    for number, result in multi._RESULTS.items():
        yield f"{requests.OpCode(number).name} in a multi returns {_name_of(result)}"


def _structs(module: ModuleType) -> list[str]:
    return [f"{name} = {value.format}" for name, value in vars(module).items() if isinstance(value, Struct)]


def _name_of(record: type | None) -> str:
    return "no record" if record is None else record.__name__


def _jute_type(hint: Any) -> str:
    if get_origin(hint) is list:
        return f"list[{_jute_type(get_args(hint)[0])}]"
    return hint.__name__ if isinstance(hint, type) else _WIRE_TYPES[hint]


def _values(kind: type[Enum]) -> list[str]:
    return [f"{kind.__name__}.{name} = {member.value!r}" for name, member in kind.__members__.items()]


def _status_document() -> Iterator[str]:
    for kind in vars(status).values():
        if isinstance(kind, type) and issubclass(kind, Enum):
            yield from _values(kind)
        elif is_dataclass(kind):
            record = inspect.type_info(kind)
            assert isinstance(record, inspect.DataclassType)
            name = record.cls.__name__
            required = sorted(field.name for field in record.fields if field.required)
            yield f"{name} requires ({', '.join(required)})"
            yield from (f"{name}.{field.name}: {_msgspec_type(field.type)}" for field in record.fields)


def _member_formats() -> Iterator[str]:
    """Yield the commands of the log, the messages between members, and the records in snapshots and history files."""
    for module in codec, deltas, handshake:
        yield from _structs(module)
    for kind in _classes(coord.core):
        if issubclass(kind, msgspec.Struct) and kind.__struct_config__.array_like:
            record = inspect.type_info(kind)
            assert isinstance(record, inspect.StructType)
            tag = "" if record.tag is None else f" tag {record.tag}"
            yield f"{kind.__name__}({_msgspec_fields(record.fields)}){tag}"


def _rules() -> Iterator[str]:
    """Yield the tables and limits with which all members must apply the log."""
    for number, level in FEATURE_LEVELS.items():
        yield f"feature level {number} has the tags {sorted(level.tags)} and the modes {sorted(level.modes)}"
    for module, names in _RULE_CONSTANTS.items():
        for name in names.split():
            yield f"{name} = {getattr(import_module(module), name)}"


def _links() -> Iterator[str]:
    """Yield what the layouts of the messages do not show about a link between members."""
    oldest, newest = handshake.SUPPORTED_VERSIONS
    for version in range(oldest, newest + 1):
        yield f"version {version}"
    for name, value in vars(handshake).items():
        if name.endswith("MAGIC"):
            yield f"{name} = {value!r}"
    hello = handshake.LinkHello(handshake.Versions(1, 2), 3, MemberId(4), MemberId(5), 6, 7, Index(8), 9)
    yield f"hello {hello.encode().hex()}"
    yield f"frame {codec.encode_frame([CompareState(Index(7))]).hex()}"


def _msgspec_fields(fields: tuple[inspect.Field, ...]) -> str:
    return ", ".join(f"{field.name}: {_msgspec_type(field.type)}" for field in fields)


def _msgspec_type(kind: inspect.Type) -> str:
    """Describe a type with its limits, because a member refuses values outside of them."""
    parts: list[str] = []
    match kind:
        case inspect.EnumType() if "UNKNOWN" not in kind.cls.__members__:  # the decoder refuses a new value
            parts = _values(kind.cls)
        case inspect.StructType() | inspect.DataclassType() | inspect.EnumType() | inspect.CustomType():
            return kind.cls.__name__
        case inspect.NamedTupleType():
            parts = [_msgspec_fields(kind.fields)]
        case inspect.UnionType():
            return " | ".join(sorted(map(_msgspec_type, kind.types)))
        case inspect.TupleType():
            parts = [_msgspec_type(item) for item in kind.item_types]
        case inspect.CollectionType():
            parts = [_msgspec_type(kind.item_type)]
        case inspect.DictType():
            parts = [_msgspec_type(kind.key_type), _msgspec_type(kind.value_type)]
    for limit in "ge", "gt", "le", "lt", "min_length", "max_length", "pattern", "values":
        value = getattr(kind, limit, None)
        if value is not None:
            parts.append(f"{limit}={value}")
    name = type(kind).__name__.removesuffix("Type").lower()
    return f"{name}[{', '.join(parts)}]" if parts else name

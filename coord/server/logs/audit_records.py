"""Content of the audit log: the client, its request, and the result. `coord/docs/guides/logs.md` has the fields.

A record contains no data of znodes, no secret of a lease, and no digest of a password.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

from coord.core.frontend.operations import OPERATIONS
from coord.core.frontend.request import BODY
from coord.core.replica.events import Audited
from coord.core.state.acl import is_admissible, without_passwords
from coord.core.state.leases import EndedLease
from coord_protocol.errors import Code, MarshallingError
from coord_protocol.extensions import ChangeMembersRequest, CrdtRequest, LeaseGrantResponse
from coord_protocol.frames import LENGTH, REPLY_HEADER
from coord_protocol.jute import Record
from coord_protocol.multi import decode_multi_request, decode_multi_response, find_failure
from coord_protocol.records import ACL, Permission
from coord_protocol.requests import CreateMode, CreateResponse, OpCode

Fields = dict[str, Any]

_REPLY_BODY: Final = LENGTH.size + REPLY_HEADER.size

MAX_NAME_BYTES: Final = 64
"""Length at which names that a client has chosen are truncated. Each record repeats these names, so a request of 22
bytes could otherwise cause a record of 90 KB."""

_PUBLIC_SCHEMES: Final = ("world", "ip", "sasl", "x509")

_COPIED: Final = ("path", "ttl_ms", "name", "joining", "leaving", "new_members")
"""Fields of requests that are recorded as they are."""

_NAMES: Final = {int(op): "create" if op.name.startswith("CREATE") else op.name.lower() for op in OpCode}
_NAMES[OpCode.CRDT] = "crdt_write"
_RESULTS: Final = {int(code): code.name.lower() for code in Code}
_MODES: Final = {int(mode): mode.name.lower() for mode in CreateMode}
_LETTERS: Final = {int(Permission[name]): name[0].lower() for name in ("CREATE", "DELETE", "READ", "WRITE", "ADMIN")}


def record_of_request(event: Audited) -> Fields | None:
    """Return the record of a request; None for a read of a CRDT znode, which has the opcode of a write."""
    op, reply = event.opcode, event.reply
    fields: Fields = {
        "session": hex(event.session),
        "session_name": _shortened(event.session_name),
        "ip": event.address,
        "users": [_user(scheme, id_) for scheme, id_ in event.identities if scheme != "ip"],
        "operator": event.is_operator,
        "operation": _NAMES[op],
        "result": "unknown" if reply is None else _RESULTS[REPLY_HEADER.unpack_from(reply, LENGTH.size)[2]],
    }
    if event.zxid:
        fields["zxid"] = event.zxid
    success = reply if fields["result"] == "ok" else None
    record = OPERATIONS[op].record
    with suppress(MarshallingError):  # a malformed request was refused, and is recorded without arguments
        if op == OpCode.MULTI:
            return fields | _multi(event.request, success)
        if record is None:  # the request has no arguments
            return fields
        request = record.decode(event.request, BODY)
        if isinstance(request, CrdtRequest) and request.data is None:
            return None
        fields |= _arguments(request)
    if success and fields["operation"] == "create":
        fields["path"] = CreateResponse.decode_from(success, _REPLY_BODY)[0].path  # with its sequence number
    elif success and op == OpCode.LEASE_GRANT:
        fields["lease"] = hex(LeaseGrantResponse.decode(success, _REPLY_BODY).lease_id)
    return fields


def record_of_end(ended: EndedLease) -> Fields:
    """Return the record of a session or lease whose end has deleted znodes."""
    kind = ended.lease.kind
    return {
        kind: hex(ended.lease.id),
        "operation": f"{kind}_{ended.how}",
        "result": "ok",
        "deleted": ended.deleted,
        "first_paths": ended.first_deleted,
    }


def _multi(request: bytes, reply: bytes | None) -> Fields:
    """Return the fields for a multi. `reply` is None unless the reply's header reports success."""
    operations = [{"operation": _NAMES[op], **_arguments(one)} for op, one in decode_multi_request(request, BODY)]
    results = decode_multi_response(reply, _REPLY_BODY) if reply else []
    failure = find_failure(results)
    if failure is not None:
        return {"result": _RESULTS[failure[1]], "failed": failure[0], "operations": operations}
    for operation, (_, result) in zip(operations, results, strict=False):
        operation["path"] = getattr(result, "path", operation["path"])
    return {"operations": operations}


def _arguments(request: Record) -> Fields:
    """Return the fields for the arguments of a request. Of a znode's data, only the length is recorded."""
    fields = {name: getattr(request, name) for name in _COPIED if hasattr(request, name)}
    if hasattr(request, "data"):
        fields["bytes"] = len(request.data or b"")
    if hasattr(request, "flags"):
        fields["mode"] = _MODES.get(request.flags, "invalid")
    if hasattr(request, "acl"):
        fields["acl"] = _acl(request.acl)
    if hasattr(request, "lease_id"):
        fields["lease"] = hex(request.lease_id)
    if hasattr(request, "member"):
        fields["target"] = request.member
    if isinstance(request, ChangeMembersRequest):  # recorded as text, like the members of a reconfig
        joining = (f"{one.member}={one.address}{':observer' if one.is_learner else ''}" for one in request.joining)
        fields |= {"joining": ",".join(joining), "leaving": ",".join(map(str, request.leaving))}
    return fields


def _acl(acl: Sequence[ACL]) -> list[str]:
    """Return the ACL's entries as text for the audit log. Return no entries for an invalid ACL, because it may have a
    password in any place."""
    entries = without_passwords(acl) if is_admissible(acl) else ()
    return [f"{_user(scheme, id_)}:{_letters(perms)}" for perms, scheme, id_ in entries]


def _user(scheme: str, id_: str) -> str:
    """Return an identity without the digest of its password.

    >>> _user("digest", "alice:aYXlLOpEooaV1cRAvUL1fp9Qt7E="), _user("ip", "::1"), _user("auth", "0")
    ('digest:alice', 'ip:::1', 'auth:')
    """
    if scheme in _PUBLIC_SCHEMES:
        return f"{scheme}:{id_}"
    return f"{scheme}:{_shortened(id_.partition(':')[0]) if scheme == 'digest' else ''}"


def _shortened(name: str) -> str:
    encoded = name.encode()
    return name if len(encoded) <= MAX_NAME_BYTES else encoded[:MAX_NAME_BYTES].decode(errors="ignore") + "..."


def _letters(permissions: int) -> str:
    return "".join(letter for bit, letter in _LETTERS.items() if permissions & bit)

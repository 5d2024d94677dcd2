"""The data types of CRDT subtrees, in which every server accepts writes alone.

    # once, in a shell: coord policy set /visits kind=crdt type=counter
    await client.crdt.counter("/visits/home").add(1)

    policy                     method of client.crdt   class
    kind=crdt type=counter     counter                 CrdtCounter
    kind=crdt type=max         max_register            CrdtMaxRegister
    kind=crdt type=register    register                CrdtRegister
    kind=crdt type=set         grow_only_set           CrdtSet

A write creates its znode if necessary, and raises `NoNode` if the znode's parent does not exist. Each call raises
`ApiError` if the subtree has no CRDT policy, or another type.

A new znode gets the ACL of its parent. If the client has a `default_acl` that differs from that ACL, a write that would
create a znode raises `ApiError`.

The objects also work without a quorum if the client was opened with `read_only=True`. The servers merge all writes as
soon as they reach each other. Until then, a read may lack writes that other servers have accepted.

Lost replies: a write is sent again, and takes effect once. The write's result is unknown only if no server can be
reached within the client's `retry_timeout`. The exception is `CrdtRegister.write`, which raises `ConnectionLost`.
"""

from __future__ import annotations

from contextlib import nullcontext
from typing import Final, NamedTuple

from coord_client._operations.pages import ChildPages
from coord_client._session.request import ANSWER_OFFSET, Request
from coord_client._session.session import Session
from coord_protocol.arguments import require_type, wrong_type
from coord_protocol.errors import (
    ApiError,
    ClientClosed,
    ClusterReset,
    ConnectionLost,
    NoNode,
)
from coord_protocol.extensions import CrdtRequest, CrdtResponse
from coord_protocol.paths import join, parent_of, validate_path
from coord_protocol.policies import DataType
from coord_protocol.records import ACL
from coord_protocol.requests import OpCode

__all__ = ["CrdtCounter", "CrdtMaxRegister", "CrdtRegister", "CrdtSet", "Crdts", "Texts"]

ID_BYTES: Final = 12
NOTHING_SEEN: Final = b"{}"  # `Texts.seen` of a register that no client has written


class Additions:
    """Numbers the additions of a client, so that servers recognize one that is sent again."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._connection_number = 0
        self._id = b""
        self._number = 0
        self._unacknowledged: set[int] = set()
        """Numbers of the additions that have no reply yet."""

    async def send(self, full: str, amount: int, acl: tuple[ACL, ...]) -> CrdtResponse:
        """Add `amount` to the counter whose path on the server is `full`."""
        if self._connection_number != self._session.connections or not self._id:
            # Use a new id on each connection. Unanswered additions are sent again with their old id.
            self._connection_number = self._session.connections
            self._id, self._number, self._unacknowledged = self._session.rng.randbytes(ID_BYTES), 0, set()
        self._number += 1
        number, unacknowledged = self._number, self._unacknowledged
        unacknowledged.add(number)
        request = CrdtRequest(full, b"%+d" % amount, self._id, number, min(unacknowledged), None, DataType.COUNTER, acl)
        try:
            return await send(self._session, request)
        finally:
            unacknowledged.discard(number)


async def send(session: Session, request: CrdtRequest) -> CrdtResponse:
    """Send a request for a CRDT znode, and repeat it until it is answered, also in a new session.

    The write of a register is not repeated: another client may have replaced the text in the meantime. No write is
    repeated after the cluster was restored or replaced.
    """
    is_repeatable = request.data is None or request.type is not DataType.REGISTER
    answer = Request(OpCode.CRDT, request.encode(), request.path or "", is_repeatable=is_repeatable)
    connection = session.connections
    try:
        with nullcontext() if request.data is None else session.lineage.pinned(session.chroot.to_client(answer.path)):
            await session.call_extension(answer)
    except (ConnectionLost, ClientClosed, ClusterReset) as error:
        error.definite = not answer.xid  # a request gets its xid when it is sent
        raise
    except ApiError as error:
        if isinstance(error, NoNode) and request.data is not None:  # a write creates its znode, but not the parent
            error = NoNode(parent_of(error.path), f"create it first, as the parent of {error.path}")
        error.definite = connection == session.connections  # after a reconnect, an earlier server may have accepted it
        raise error from None
    return CrdtResponse.decode(answer.frame, ANSWER_OFFSET)


async def _read(session: Session, full: str, type_: DataType) -> CrdtResponse | None:
    """Read a CRDT znode. Return None if it does not exist."""
    try:
        return await send(session, CrdtRequest(full, None, None, 0, 0, None, type_))
    except NoNode:
        return None


async def _write(
    session: Session, full: str, acl: tuple[ACL, ...], type_: DataType, data: bytes, seen: bytes | None = None
) -> CrdtResponse:
    return await send(session, CrdtRequest(full, data, None, 0, 0, seen, type_, acl))


def _require_whole(name: str, number: object) -> None:
    if not isinstance(number, int) or isinstance(number, bool):
        raise wrong_type(name, number, "int")


class CrdtCounter:
    """A whole number that clients add to at any server, also without a quorum. `Crdts.counter` returns it.

    Two additions may return the same value, so do not use it for ids or limits. `Client.counter` is the
    ordinary counter: it needs no policy, and puts all additions in one order.
    """

    def __init__(self, additions: Additions, session: Session, full: str, acl: tuple[ACL, ...]) -> None:
        self._additions = additions
        self._session = session
        self._full = full
        self._acl = acl

    async def add(self, amount: int = 1) -> int:
        """Add `amount`, which may be negative, and return the value on this server.

        Raises `ApiError` if this client has begun 1,000 further additions while an earlier addition still has no
        reply.
        """
        _require_whole("amount", amount)
        return int((await self._additions.send(self._full, amount, self._acl)).data or 0)

    async def value(self) -> int:
        """Return the value on this server; 0 if no client has added to it."""
        response = await _read(self._session, self._full, DataType.COUNTER)
        return int(response.data) if response is not None and response.data else 0


class CrdtMaxRegister:
    """The highest whole number that any client has written. `Crdts.max_register` returns it."""

    def __init__(self, session: Session, full: str, acl: tuple[ACL, ...]) -> None:
        self._session = session
        self._full = full
        self._acl = acl

    async def write(self, number: int) -> int:
        """Raise the value to `number` unless it is higher already, and return the value on this server."""
        _require_whole("number", number)
        return int((await _write(self._session, self._full, self._acl, DataType.MAXIMUM, b"%d" % number)).data or 0)

    async def value(self) -> int | None:
        """Return the value on this server, or None if no client has written a value.

        Creating the znode without data, as `Client.ensure_path` does, writes 0.
        """
        response = await _read(self._session, self._full, DataType.MAXIMUM)
        return int(response.data) if response is not None and response.data else None


class Texts(NamedTuple):
    """The current `texts` of a register. Pass `seen` to `CrdtRegister.write` to replace exactly these texts."""

    texts: tuple[str, ...]
    seen: bytes


class CrdtRegister:
    """One line of text, or several texts if clients have written at the same time. `Crdts.register` returns it."""

    def __init__(self, session: Session, full: str, acl: tuple[ACL, ...]) -> None:
        self._session = session
        self._full = full
        self._acl = acl

    async def read(self) -> Texts:
        """Return the current texts, which are empty if no client has written a text."""
        response = await _read(self._session, self._full, DataType.REGISTER)
        return Texts((), NOTHING_SEEN) if response is None else _texts_of(response)

    async def write(self, text: str, seen: bytes | None = None) -> Texts:
        """Replace the texts that were read with `seen`, or by default all texts that this server has.

        A text that this server has not received yet is not replaced. An empty `text` clears the register: a read then
        returns no texts, unless another client has written a text at the same time.

        Returns the current texts. Raises `ConnectionLost` if the reply is lost: the write may have been applied.
        """
        require_type("text", text, str)
        return _texts_of(await _write(self._session, self._full, self._acl, DataType.REGISTER, text.encode(), seen))


def _texts_of(response: CrdtResponse) -> Texts:
    text = (response.data or b"").decode()
    return Texts(tuple(text.split("\n")) if text else (), response.seen or NOTHING_SEEN)


class CrdtSet:
    """A set of names that only grows. Each element is a child of the set's znode. `Crdts.grow_only_set` returns it."""

    def __init__(self, session: Session, full: str, acl: tuple[ACL, ...]) -> None:
        self._session = session
        self._full = full
        self._acl = acl

    async def add(self, element: str) -> None:
        """Add `element`, which must be a valid name of a znode. Adding it again has no effect."""
        path = self._path_of(element)
        try:
            await _write(self._session, path, self._acl, DataType.SET, b"")
        except NoNode:
            await _write(self._session, self._full, self._acl, DataType.SET, b"")
            await _write(self._session, path, self._acl, DataType.SET, b"")

    async def contains(self, element: str) -> bool:
        """Return whether this server has `element`."""
        return await _read(self._session, self._path_of(element), DataType.SET) is not None

    async def elements(self) -> frozenset[str]:
        """Return the elements that this server has. The set is empty if its znode does not exist."""
        if await _read(self._session, self._full, DataType.SET) is None:
            return frozenset()
        return frozenset(await ChildPages(self._session, self._full).read_all())

    def _path_of(self, element: str) -> str:
        require_type("element", element, str)
        shown = self._session.chroot.to_client(self._full)
        if not element or "/" in element:
            raise ValueError(f"{shown}: an element is the name of a znode, without a slash, not {element!r}")
        validate_path(join(shown, element))
        return join(self._full, element)


class Crdts:
    """The data types of CRDT subtrees; see `coord_client.crdt`. `Client.crdt` is this object."""

    def __init__(self, session: Session, acl: tuple[ACL, ...]) -> None:
        self._session = session
        self._acl = acl
        self._additions = Additions(session)

    def counter(self, path: str) -> CrdtCounter:
        """Return the counter at `path`, in a subtree with `kind=crdt type=counter`.

        The ordinary counter, which needs no policy and gives unique values, is `Client.counter`.
        """
        return CrdtCounter(self._additions, self._session, self._session.chroot.to_server(path), self._acl)

    def max_register(self, path: str) -> CrdtMaxRegister:
        """Return the max-register at `path`, in a subtree with `kind=crdt type=max`."""
        return CrdtMaxRegister(self._session, self._session.chroot.to_server(path), self._acl)

    def register(self, path: str) -> CrdtRegister:
        """Return the register at `path`, in a subtree with `kind=crdt type=register`."""
        return CrdtRegister(self._session, self._session.chroot.to_server(path), self._acl)

    def grow_only_set(self, path: str) -> CrdtSet:
        """Return the set at `path`, in a subtree with `kind=crdt type=set`."""
        return CrdtSet(self._session, self._session.chroot.to_server(path), self._acl)

"""Handles for merged subtrees (`coord policy set PATH kind=crdt type=…`): every server accepts writes alone.

    visits = client.counter("/visits/home")
    await visits.add(1)
    colour = client.register("/settings/colour")
    texts, seen = await colour.read()         # several texts, if clients have written at the same time
    await colour.write("green", seen)         # replaces only what this client has seen

They also work without a quorum if the client was opened with `read_only=True`. The servers merge all writes as soon as
they reach each other, so a value may be lower at first than what another client has read. For the other types, use
`client.set` (the highest number wins) and `client.create` (elements of a set).

Lost replies: an addition is sent again, and counts once. Its result is unknown only if no server can be reached within
the client's `retry_timeout`. A write to a register raises `ConnectionLost`: it may have been applied.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

from coord_client.connection import ANSWER_OFFSET, Fate, Request
from coord_protocol.errors import ApiError, ClientClosed, ConnectionLost, LocalProtocolError, SessionExpired
from coord_protocol.extensions import MergedRequest, MergedResponse
from coord_protocol.requests import OpCode

if TYPE_CHECKING:
    from coord_client.session import Session

ID_BYTES: Final = 12


class Additions:
    """Numbers the additions of a client, so that servers recognize one that is sent again."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._connection = 0
        self._id = b""
        self._number = 0
        self._open: set[int] = set()
        """Numbers without a reply."""

    async def send(self, full: str, amount: int) -> MergedResponse:
        """Add `amount` to the counter at `full`, its path on the server."""
        if self._connection != self._session.connections or not self._id:
            # What was sent on the earlier connection may be sent again, and must be remembered under its own id.
            self._connection = self._session.connections
            self._id, self._number, self._open = self._session.chance.randbytes(ID_BYTES), 0, set()
        self._number += 1
        number, open_ = self._number, self._open
        open_.add(number)
        try:
            return await send(self._session, MergedRequest(full, b"%+d" % amount, self._id, number, min(open_), None))
        finally:
            open_.discard(number)


async def send(session: Session, request: MergedRequest) -> MergedResponse:
    """Send a request for merged data. Reads and additions are repeated until they are answered, also in a new session.

    A text is not: another client may have replaced it in the meantime.
    """
    is_repeatable = request.data is None or request.number > 0
    answer = Request(OpCode.MERGED, request.encode(), request.path or "", is_repeatable=is_repeatable)
    connection = session.connections
    try:
        while answer.fate is not Fate.ANSWERED:
            with suppress(SessionExpired):  # only raised while the request waits for a connection
                await session.call_extension(answer)
    except (ConnectionLost, ClientClosed) as error:
        error.definite = not answer.xid  # a request gets its xid when it is sent
        raise
    except ApiError as error:
        error.definite = connection == session.connections  # another server may have accepted it before
        raise
    return MergedResponse.decode(answer.frame, ANSWER_OFFSET)


class MergedCounter:
    """A number that clients only add to; see the module docstring. `client.counter` returns it."""

    def __init__(self, additions: Additions, session: Session, full: str) -> None:
        self._additions = additions
        self._path = session.watches.shown(full)
        self._session = session
        self._full = full

    async def add(self, amount: int = 1) -> int:
        """Add `amount`, which may be negative, and return the value on this server. Creates the znode if necessary."""
        if not isinstance(amount, int):
            raise LocalProtocolError(f"{self._path}: a merged counter has whole numbers, not {amount!r}")
        return int((await self._additions.send(self._full, amount)).data or 0)

    async def value(self) -> int:
        """Return the value on this server. Raises `NoNode`."""
        data = (await send(self._session, MergedRequest(self._full, None, None, 0, 0, None))).data
        try:
            return int(data or 0)
        except ValueError:
            raise LocalProtocolError(f"{self._path}: not a counter, but a register or an element of a set") from None


class Texts(NamedTuple):
    """Current texts of a register, and a value that tells a later write which ones its writer has seen."""

    texts: tuple[str, ...]
    seen: bytes


class MergedRegister:
    """A text, or several if clients have written at the same time. `client.register` returns it."""

    def __init__(self, session: Session, full: str) -> None:
        self._session = session
        self._full = full

    async def read(self) -> Texts:
        """Return the current texts. Raises `NoNode`."""
        response = await send(self._session, MergedRequest(self._full, None, None, 0, 0, None))
        return _texts_of(response)

    async def write(self, text: str, seen: bytes | None = None) -> Texts:
        """Replace the texts that were read with `seen`, or by default all that this server has.

        Returns the current texts. Creates the znode if necessary.
        """
        return _texts_of(await send(self._session, MergedRequest(self._full, text.encode(), None, 0, 0, seen)))


def _texts_of(response: MergedResponse) -> Texts:
    text = (response.data or b"").decode()
    return Texts(tuple(text.split("\n")) if text else (), response.seen or b"")

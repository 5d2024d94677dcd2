"""The details that follow an error code, and the exceptions that a client builds from them."""

from coord_protocol.errors import CoordError, ExtensionError, MarshallingError, QuotaExceeded, error_for
from coord_protocol.jute import Record, ustring


class ExtensionFailure(Record):
    """The details that follow an error code from -1000 down, or QuotaExceeded.

    `leader_hint`: address of the server to ask instead, or "".
    """

    text: ustring
    leader_hint: ustring


def quota_error(frame: bytes, offset: int, path: str) -> QuotaExceeded:
    """Return the exception for the code QuotaExceeded. It names the limit if an `ExtensionFailure` is at `offset`."""
    try:
        return QuotaExceeded(path, summary=ExtensionFailure.decode(frame, offset).text)
    except MarshallingError:
        return QuotaExceeded(path)


def extension_error(code: int, frame: bytes, offset: int, path: str = "") -> CoordError:
    """Return the exception for an error code from -1000 down, with the `ExtensionFailure` at `offset`."""
    try:
        failure = ExtensionFailure.decode(frame, offset)
    except MarshallingError:
        return error_for(code, path)
    error = error_for(code, path, failure.text)
    if isinstance(error, ExtensionError):
        error.leader_hint = failure.leader_hint
    return error

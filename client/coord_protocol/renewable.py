"""Certificates and passwords that change while a client or a server runs."""

import logging
import os
import threading
from collections.abc import Callable, Sequence
from typing import Generic, TypeAlias, TypeVar

_client_log = logging.getLogger("coord_client")

T_co = TypeVar("T_co", covariant=True)

File: TypeAlias = str | os.PathLike[str]


class Renewable(Generic[T_co]):
    """A value that can be read again. A client does that before each connection. Clients and threads can share it."""

    def __init__(
        self,
        what: str,
        read: Callable[[], T_co],
        files: Sequence[File] = (),
        *,
        warn: Callable[[str], None] = _client_log.warning,
        errors: tuple[type[Exception], ...] = (OSError, ValueError),
    ) -> None:
        """`what` names the value in log messages. `read` returns the value, and may block. It is called at once, and
        later in other threads. With `files`, it is called again only if one of them has changed.
        `warn` is called with the text of each warning. `errors` are the exceptions with which `read` reports an
        unusable value."""
        self._what = what
        self._read = read
        self._files = files
        self._warn = warn
        self._errors = errors
        self._is_forced = False
        self._seen = [*map(_state_of, files)]
        self._last_error = ""
        self._reading = threading.Lock()
        self.value = read()
        """The latest value that could be read."""

    def renew(self, *, force: bool = False) -> T_co:
        """Read the value again, and return `value`. Blocks, unless another thread is reading already.

        With `force`, unchanged files are read too. If another thread is reading, the next call does that.

        If `read` raises one of `errors`, the earlier value stays in use, with a warning, and the next call tries again.
        For example, a certificate may have been replaced, and its key not yet.
        """
        if force:
            self._is_forced = True
        if not self._reading.acquire(blocking=False):
            return self.value
        try:
            if self._is_forced:
                self._is_forced, self._seen, self._last_error = False, [], ""
            state = [*map(_state_of, self._files)]  # taken first, so that a change during the read is not missed
            if not state or state != self._seen:
                self.value = self._read()
                self._seen, self._last_error = state, ""
        except self._errors as error:
            if str(error) != self._last_error:
                self._warn(f"cannot renew {self._what}; the earlier version stays in use: {error}")
            self._last_error = str(error)
        finally:
            self._reading.release()
        return self.value


def _state_of(file: File) -> tuple[int, ...]:
    """Return a value that changes whenever the file, or the target of a symbolic link, changes."""
    try:
        status = os.stat(file)
    except OSError:
        return ()  # reading the file will report the reason
    return status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns  # `cp -p` can keep the mtime

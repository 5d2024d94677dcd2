"""Files with certificates or secrets, read at the start and again whenever they change or the operator requests it.

Certificates are renewed while a server runs, so the files are checked every few seconds. New connections use the new
certificates; existing connections keep the old certificates. If the new files do not match, for example because only
one of two is written yet, the server logs an error and the old certificates stay in use. The same holds
for a new certificate that is not valid yet, or has expired, as long as the old certificate is valid.
"""

import logging
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Generic, TypeVar

import trio

from coord.server.configuration.settings import ConfigError
from coord.server.security.validity import describe, is_valid
from coord_protocol.status import CertificateStatus

log = logging.getLogger("coord.server")

T = TypeVar("T")


class Reloadable(Generic[T]):
    """A value that is read from files, and read again when one of them changes."""

    def __init__(
        self,
        what: str,
        files: Sequence[Path | None],
        read: Callable[[], T],
        read_validities: Callable[[], tuple[CertificateStatus, ...]] = tuple,
    ) -> None:
        """`what` describes the files in log messages. `read` returns the value, or raises a `ConfigError` that names
        the unusable file. `read_validities` does the same for the validity of the certificates in the files."""
        self._what = what
        self._files = files
        self._read = read
        self._read_validities = read_validities
        self._seen = self._state()
        self._last_error = ""
        """Error of the last attempt to read changed files; "" after a success. The same error is logged only once."""
        self._is_checking = False
        self.value = read()
        """Current value, for new connections."""
        self.validities = read_validities()
        """Validity of the certificates in `value`."""

    async def check(self, *, is_forced: bool = False) -> None:
        """Read the files again if they have changed, or if `is_forced`. Return at once if an earlier check still runs.

        The files are used only in a thread, so a disk that hangs delays neither a turn nor the end of the server.
        """
        if self._is_checking or not any(self._files):
            return
        if is_forced:
            self._seen, self._last_error = [], ""
        self._is_checking = True
        try:
            await trio.to_thread.run_sync(self._check_files, abandon_on_cancel=True)
        finally:
            self._is_checking = False

    def _check_files(self) -> None:
        state = self._state()  # taken first, so that the next check notices a change during the read
        if state == self._seen:
            return
        try:
            value, validities = self._read(), self._read_validities()
            self._refuse_invalid(validities)
        except ConfigError as error:
            # The files are read again next time, as the error may be temporary, such as a lack of file descriptors.
            if str(error) != self._last_error:
                log.error("%s have changed, and cannot be used; the earlier ones stay in use: %s", self._what, error)
            self._last_error = str(error)
        else:
            self.value, self.validities = value, validities
            self._seen, self._last_error = state, ""
            log.info("%s have changed, and are in use for new connections", self._what)

    def _refuse_invalid(self, validities: Sequence[CertificateStatus]) -> None:
        """Raise `ConfigError` if an invalid certificate would replace a valid one. Files of CAs are exempt: they may
        contain unused CAs."""
        now = time.time()
        valid = {old.setting for old in self.validities if old.setting.endswith(".cert") and is_valid(old, now)}
        for new in validities:
            if new.setting in valid and not is_valid(new, now):
                raise ConfigError(f"{new.setting}: {describe(new, now)}")

    def _state(self) -> list[tuple[int, ...]]:
        return [_state_of(file) for file in self._files]


def _state_of(path: Path | None) -> tuple[int, ...]:
    """Return a value that changes whenever the file, or the target of a symbolic link, changes."""
    if path is None:
        return ()
    try:
        status = path.stat()
    except OSError:
        return ()  # reading the file will report the reason
    return status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns  # `cp -p` can keep the mtime

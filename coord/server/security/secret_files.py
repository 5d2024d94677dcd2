"""Files with certificates or secrets, read at the start and again whenever they change or the operator requests it.

Certificates are renewed while a server runs, so the files are checked every few seconds. New connections use the new
certificates; existing connections stay open unless their CA is removed (`coord.server.revocations`). If the new files
do not match, for example because only one of two is written yet, the server logs an error and the old certificates stay
in use. The same holds for new files with which a handshake in memory fails.
"""

import logging
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

import trio

from coord.core.status import CertificateStatus, SettingWarning
from coord.server.configuration.settings import ConfigError
from coord_protocol.renewable import Renewable

log = logging.getLogger("coord.server")


class SecretFiles[T]:
    """A server's `Renewable` secret, together with the validity of its certificates."""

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
        self._files = [file for file in files if file is not None]
        self._read = read
        self._read_validities = read_validities
        self.validities: tuple[CertificateStatus, ...] = ()
        """Validity of the certificates in `value`."""
        self._renewable = Renewable(
            what, self._read_with_validities, self._files, warn=log.error, errors=(ConfigError,)
        )
        self._logged_value = self.value

    @property
    def value(self) -> T:
        """Current value, for new connections."""
        return self._renewable.value

    def reload_warning(self) -> SettingWarning | None:
        """Return a warning for the status if the latest check has failed.

        It names the files but not the reason, which may contain a user's name: any client can read the status.
        """
        error = self._renewable.last_error
        if not error:
            return None
        names = [repr(str(file)) for file in dict.fromkeys(self._files)]
        unusable = [name for name in names if name in error] or names
        return SettingWarning(
            table="security",
            text=f"cannot reload {', '.join(unusable)}; the earlier version of {self._what} stays in use",
            remedy="fix this before a restart, which would fail; the log has the reason, after `cannot renew`",
        )

    async def check(self, *, is_forced: bool = False) -> None:
        """Read the files again if they have changed, or if `is_forced`. Return at once if an earlier check still runs.

        The files are used only in a thread, so a disk that hangs delays neither a turn nor the end of the server.
        """
        if self._files:
            await trio.to_thread.run_sync(partial(self._renewable.renew, force=is_forced), abandon_on_cancel=True)
        if self.value is not self._logged_value:
            self._logged_value = self.value
            log.info("%s were loaded, and are in use for new connections", self._what)

    def _read_with_validities(self) -> T:
        value = self._read()
        self.validities = self._read_validities()
        return value

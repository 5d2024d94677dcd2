"""Files with certificates or secrets, read at the start and again whenever they change or the operator requests it.

Certificates are renewed while a server runs, so the files are checked every few seconds. New connections use the new
certificates; existing connections keep the old certificates. If the new files do not match, for example because only
one of two is written yet, the server logs an error and the old certificates stay in use. The same holds
for a new certificate that is not valid yet, or has expired, as long as the old certificate is valid.
"""

import logging
import ssl
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final, Generic, TypeVar

import trio

from coord.server.configuration.settings import ConfigError, PeerTls, TlsSettings
from coord.server.security.validity import describe, is_valid, read_validities
from coord_protocol.status import CertificateStatus

log = logging.getLogger("coord.server")

T = TypeVar("T")

CHECK_INTERVAL: Final = 2.0  # seconds between two checks of the files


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
        self._requested = trio.Event()
        self.value = read()
        """Current value, for new connections."""
        self.validities = read_validities()
        """Validity of the certificates in `value`."""

    async def watch_files(self) -> None:
        """Check the files periodically and read them again when they change. Runs until cancelled, if there are files.

        The files are used only in a thread, so a disk that hangs delays neither a turn nor the end of the server.
        """
        while any(self._files):
            with trio.move_on_after(CHECK_INTERVAL):
                await self._requested.wait()
                self._requested = trio.Event()
                self._seen, self._last_error = [], ""
            await trio.to_thread.run_sync(self._check_files, abandon_on_cancel=True)

    def reload(self) -> None:
        """Make `watch_files` treat the files as changed, at once."""
        self._requested.set()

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


Certificates = Reloadable[ssl.SSLContext]
"""The server's TLS context for clients."""


def load_certificates(settings: TlsSettings) -> Certificates:
    """Read the certificates for clients. Raises `ConfigError`, which names the unusable file."""
    files = settings.cert, settings.key, settings.ca
    validities = partial(read_validities, settings, "tls")
    return Reloadable("the certificates for clients", files, partial(context_of, settings), validities)


def context_of(
    settings: TlsSettings | PeerTls, table: str = "tls", protocol: int = ssl.PROTOCOL_TLS_SERVER
) -> ssl.SSLContext:
    """Create a TLS context from the current files. Raises `ConfigError`, which names the unusable file as a key of
    `table`."""
    cert, key, ca = settings.cert, settings.key, settings.ca
    assert cert is not None, "the caller creates a TLS context only if a certificate is configured"
    assert key is not None, "`settings.check` requires a key for each certificate"
    context = ssl.SSLContext(protocol)
    context.check_hostname = False  # the CA decides which certificates are valid, not the host name
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.options |= ssl.OP_NO_RENEGOTIATION  # renegotiation is only useful for attacks on the server's CPU
    # Load the certificate alone first, so that an error in it is not blamed on the key file.
    _trust(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), f"{table}.cert", cert)
    try:
        # With an empty password, loading an encrypted key fails. Without any password, OpenSSL would ask for one at the
        # terminal.
        context.load_cert_chain(cert, key, password="")
    except OSError as error:
        reason = "expected a private key in PEM, without a password"
        if isinstance(error, ssl.SSLError) and error.reason == "KEY_VALUES_MISMATCH":
            reason = f"it does not belong to {table}.cert = {str(cert)!r}; give the two that were made together"
        raise _unusable(f"{table}.key", key, error, reason) from error
    if ca is not None:
        _trust(context, f"{table}.ca", ca)
        context.verify_mode = ssl.CERT_REQUIRED
        # Trust every certificate in the file, root or not, as Java does for ZooKeeper.
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    return context


def _trust(context: ssl.SSLContext, name: str, path: Path) -> None:
    try:
        context.load_verify_locations(path)
    except OSError as error:
        raise _unusable(name, path, error, "expected certificates in PEM") from error


def _unusable(name: str, path: Path, error: OSError, reason: str) -> ConfigError:
    if not isinstance(error, ssl.SSLError):
        reason = f"{error.strerror}; give a readable file"
    return ConfigError(f"{name} = {str(path)!r}: {reason}")


def _state_of(path: Path | None) -> tuple[int, ...]:
    """Return a value that changes whenever the file, or the target of a symbolic link, changes."""
    if path is None:
        return ()
    try:
        status = path.stat()
    except OSError:
        return ()  # reading the file will report the reason
    return status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns  # `cp -p` can keep the mtime

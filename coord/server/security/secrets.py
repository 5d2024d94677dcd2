"""All certificates and secrets of a server. Each is read again when its files change (`certificates.Reloadable`).

The keytab is not among them, because the Kerberos library reads it for each login.
"""

import logging
import time
from dataclasses import replace
from functools import partial
from typing import Any, Final, NoReturn

import trio

from coord.config import ReplicaConfig
from coord.server.configuration.settings import Settings, read_super_digest
from coord.server.security.certificates import CHECK_INTERVAL, Reloadable, load_certificates
from coord.server.security.peer_credentials import credentials_of
from coord.server.security.users import read_users
from coord.server.security.validity import DAY, describe, is_valid, needs_attention, remedy_for
from coord_protocol.status import CertificateStatus

log = logging.getLogger("coord.server")

REMINDER_INTERVAL: Final = DAY  # seconds between two log lines about the same problem of a certificate


class Secrets:
    """The current certificates and secrets of a server."""

    def __init__(self, settings: Settings) -> None:
        """Read all files. Raises `ConfigError`, which names the unusable file."""
        read = partial(read_users, settings.sasl_users, settings.sasl_passwords)
        self._users = Reloadable("the passwords of SASL users", [settings.sasl_users], read)
        self._super_digest = _super_digest_of(settings)
        self.certificates = None if settings.tls.cert is None else load_certificates(settings.tls)
        self.credentials = credentials_of(settings)
        self._all: list[Reloadable[Any]] = [self._users, self._super_digest]
        if self.certificates is not None:
            self._all.append(self.certificates)
        self._all.append(self.credentials)

    def add_to(self, config: ReplicaConfig) -> ReplicaConfig:
        """Return `config` with access to the current passwords, and to the validity of the certificates."""
        return replace(
            config,
            super_digest=lambda: self._super_digest.value,
            sasl_users=lambda: self._users.value,
            certificates=self._validities,
        )

    def reload(self) -> None:
        """Make `watch` read all files again, at once."""
        for each in self._all:
            each.reload()

    async def watch(self) -> None:
        """Take up changed files, and log warnings about certificates. Runs until cancelled."""
        async with trio.open_nursery() as nursery:
            for each in self._all:
                nursery.start_soon(each.watch_files)
            if self._validities():
                nursery.start_soon(self._warn_of_expiry)

    def _validities(self) -> tuple[CertificateStatus, ...]:
        return tuple(validity for each in self._all for validity in each.validities)

    async def _warn_of_expiry(self) -> NoReturn:
        reported: set[tuple[CertificateStatus, bool]] = set()
        reminder_at = trio.current_time() + REMINDER_INTERVAL
        while True:
            if trio.current_time() >= reminder_at:
                reported, reminder_at = set(), trio.current_time() + REMINDER_INTERVAL
            now = time.time()
            problems = [(each, is_valid(each, now)) for each in self._validities() if needs_attention(each, now)]
            for validity, is_usable in problems:
                if (validity, is_usable) not in reported:
                    level = logging.WARNING if is_usable else logging.ERROR
                    log.log(level, "%s: %s; %s", validity.setting, describe(validity, now), remedy_for(validity, now))
            reported = set(problems)
            await trio.sleep(CHECK_INTERVAL)


def _super_digest_of(settings: Settings) -> Reloadable[str]:
    what, path = "the contents of super_digest_file", settings.super_digest_file
    if path is None or not path.is_file():  # a pipe can be read only once, and the settings have its content
        return Reloadable(what, [], lambda: settings.super_digest)
    return Reloadable(what, [path], partial(read_super_digest, path))

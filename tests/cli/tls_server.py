"""A server that requires mutual TLS."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from coord.server.configuration.settings import Settings, TlsSettings
from coord.testing.local.embedded import Embedding
from coord.testing.local.ports import free_ports
from coord_protocol.address import Address
from tests.certificates import Authority, CertFiles
from tests.cli.commands import Shell


@dataclass(frozen=True)
class Secured:
    """A server that accepts only TLS with client certificates."""

    shell: Shell
    authority: Authority
    cert_files: CertFiles

    @property
    def options(self) -> list[str]:
        return [
            f"--tls-ca={self.authority.pem}",
            f"--tls-cert={self.cert_files.cert}",
            f"--tls-key={self.cert_files.key}",
        ]


@contextmanager
def serving(directory: Path, days: float = 365) -> Iterator[Secured]:
    authority = Authority(directory)
    own = authority.issue("127.0.0.1", days=days)
    tls = TlsSettings(ca=authority.pem, cert=own.cert, key=own.key, required=True)
    settings = Settings(client=Address("127.0.0.1", free_ports(1)[0]), tls=tls, four_letter_words=("*",))
    with Embedding(settings, in_memory=True) as server:
        yield Secured(Shell(server.address), authority, authority.issue("alice"))

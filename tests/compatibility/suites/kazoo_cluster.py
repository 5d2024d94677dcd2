"""A pytest plugin that makes kazoo's tests start coord servers.

kazoo's test harness starts, stops and resets its servers through one class. This plugin replaces it with a class that
has the same methods.
"""

import json
import logging
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

from kazoo.testing import common, harness
from OpenSSL import crypto

from coord.testing.local.blocking import Cluster, open_cluster

SUPER_DIGEST = "-Dzookeeper.DigestAuthenticationProvider.superDigest="
SASL_USERS = {"super": "super_secret", "jaasuser": "jaas_password"}  # the same users as the harness writes for Java


class Server:
    """The attributes and methods of a server that the tests use."""

    def __init__(self, member: int) -> None:
        self.running = False
        self.cluster: Cluster
        """Set when the server is started."""

        self._member = member

    @property
    def address(self) -> str:
        return self.cluster.address(self._member)

    secure_address = address  # the same port speaks TLS

    def run(self) -> None:
        self.cluster.start(self._member)
        self.running = True

    def stop(self) -> None:
        self.cluster.stop(self._member)
        self.running = False

    def get_logs(self) -> list[str]:
        """The end of the server's log, which the harness shows for a failed test."""
        return [self.cluster.log_tail(self._member, lines=100)]


class CoordCluster(common.ZookeeperCluster):
    """Starts new servers on new ports each time."""

    def __init__(
        self, *, size: int, java_system_properties: Sequence[str], jaas_config: str | None, **_others: object
    ) -> None:
        self._servers = [Server(member) for member in range(1, size + 1)]
        # As with the harness's ZooKeeper servers, clients need neither TLS nor a login.
        self._options = ["--reconfig", "--read-only-mode", "--no-tls-required", "--required-auth=none"]
        self._super_digests = [
            each.removeprefix(SUPER_DIGEST) for each in java_system_properties if each.startswith(SUPER_DIGEST)
        ]
        self._has_sasl = jaas_config is not None
        self._scope = ExitStack()
        self._ssl_configuration: dict[str, crypto.X509 | crypto.PKey | bytes] = {}
        self.perform_ssl_certs_generation()  # a method of the harness, from which clients get their certificates, too

    def start(self) -> None:
        directory = Path(self._scope.enter_context(TemporaryDirectory(prefix="kazoo-tests-")))
        ours = self._ssl_configuration
        files = {
            "--tls-ca": ours["ca_cert_pem"],
            "--tls-cert": crypto.dump_certificate(crypto.FILETYPE_PEM, ours["server_cert"]),
            "--tls-key": crypto.dump_privatekey(crypto.FILETYPE_PEM, ours["server_key"]),
        }
        for digest in self._super_digests:
            files["--super-digest-file"] = digest.encode()
        if self._has_sasl:
            files["--sasl-users"] = json.dumps(SASL_USERS).encode()
        options = list(self._options)
        for option, content in files.items():
            file = directory / option.lstrip("-")
            file.write_bytes(content)
            options += [option, str(file)]
        cluster = self._scope.enter_context(open_cluster(directory, len(self._servers), options))
        for server in self._servers:
            server.cluster, server.running = cluster, True

    def terminate(self) -> None:
        self._scope.close()
        for server in self._servers:
            server.running = False


harness.ZookeeperCluster = CoordCluster
# Some tests leave a client open, which would print warnings when the servers stop after the last test.
logging.getLogger("kazoo").addHandler(logging.NullHandler())

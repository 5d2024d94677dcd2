"""The servers and clients of these tests."""

import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from coord.testing.local.ports import free_ports
from coord_client import Client
from coord_client._session.request import ANSWER_OFFSET, Request
from coord_protocol.requests import OpCode, WhoAmIResponse
from tests.compatibility.foreign.clients import CLASSPATH, compile_java
from tests.e2e.clusters import TEST_TIMEOUT
from tests.java import SHORT_LIVED
from tests.servers import serving, zookeeper_command


class Server(NamedTuple):
    address: str
    log: Path


@contextmanager
def coord_server(directory: Path, *options: str) -> Iterator[Server]:
    address = f"127.0.0.1:{free_ports(1)[0]}"
    command = [sys.executable, "-m", "coord", "serve", "--data", str(directory / "data"), "--client", address, *options]
    with serving(command, address, directory):
        yield Server(address, directory / "log")


@contextmanager
def zookeeper_server(directory: Path, module: str, *options: str) -> Iterator[Server]:
    """Run a ZooKeeper whose JAAS section `Server` has this login module."""
    address = f"127.0.0.1:{free_ports(1)[0]}"
    with serving(
        zookeeper_command(directory, address, _jaas(directory, {"Server": module}), *options), address, directory
    ):
        yield Server(address, directory / "log")


def java_logins(directory: Path, address: str, modules: Mapping[str, str], *options: str) -> list[str]:
    """Log in with ZooKeeper's Java client once for each JAAS section. Return the user names, or "AuthFailed"."""
    compile_java([Path(__file__).with_name("Login.java")], directory)
    command = ["java", *SHORT_LIVED, _jaas(directory, modules), *options, "-cp", f"{directory}:{CLASSPATH}", "Login"]
    result = subprocess.run(
        [*command, address, *modules], capture_output=True, text=True, timeout=TEST_TIMEOUT, check=True
    )
    return [line.removeprefix("result ") for line in result.stdout.splitlines() if line.startswith("result ")]


def _jaas(directory: Path, modules: Mapping[str, str]) -> str:
    """Write a JAAS file with one login module in each section, and return Java's option for that file."""
    file = directory / "jaas.conf"
    file.write_text("".join(f"{name} {{ {module}; }};\n" for name, module in modules.items()), encoding="utf-8")
    return f"-Djava.security.auth.login.config={file}"


async def sasl_users_of(client: Client) -> list[str]:
    """Return the SASL identities that the server has for the client's connection."""
    answered = await client.session.call(Request(OpCode.WHO_AM_I, b"", is_repeatable=True))
    identities = WhoAmIResponse.decode(answered.frame, ANSWER_OFFSET).client_info
    return [each.user for each in identities if each.auth_scheme == "sasl"]

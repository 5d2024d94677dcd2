"""Look-ups of host names. tests/packaging/test_name_servers.py has the tests with real name servers."""

import socket
import threading
import time
from collections.abc import Iterator
from queue import SimpleQueue
from typing import Any
from uuid import uuid4

import pytest

from coord.platform.sockets import open_listener
from coord_client import OperationTimeout, connect
from coord_protocol import dns
from coord_protocol.address import Address
from coord_protocol.dns import LookupResult, connect_blocking, look_up

DENIED = socket.gaierror(socket.EAI_NONAME, "no such name")
DOWN = socket.gaierror(socket.EAI_AGAIN, "no name server")


class Resolver:
    """The system's resolver, in which each look-up of `host` waits for an outcome from the test."""

    def __init__(self) -> None:
        self.host = f"{uuid4()}.test"
        self.outcomes: SimpleQueue[list[str] | OSError] = SimpleQueue()
        self.threads: list[threading.Thread] = []
        self._real = socket.getaddrinfo

    def getaddrinfo(self, host: str, *arguments: Any, **options: Any) -> list[Any]:
        if host != self.host:
            return self._real(host, *arguments, **options)
        self.threads.append(threading.current_thread())
        if isinstance(outcome := self.outcomes.get(timeout=30), OSError):
            raise outcome
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (ip, 0)) for ip in outcome]

    def answer(self, outcome: list[str] | OSError) -> LookupResult:
        """End the running look-up, or a new one, with `outcome`. Return what the process knows afterwards."""
        time.sleep(2 * dns.PROMPT_ANSWER)
        name = look_up(self.host)
        self.outcomes.put(outcome)
        for thread in threading.enumerate():
            if thread.name == "coord look-up":
                thread.join(30)
        return name.answer


@pytest.fixture
def resolver(monkeypatch: pytest.MonkeyPatch) -> Iterator[Resolver]:
    resolver = Resolver()
    monkeypatch.setattr(socket, "getaddrinfo", resolver.getaddrinfo)
    monkeypatch.setattr(dns, "PROMPT_ANSWER", 0.005)
    yield resolver
    resolver.outcomes.put(DOWN)


def test_impatient_callers_share_one_daemon_thread_and_its_late_answer(resolver: Resolver) -> None:
    for _ in range(5):
        with pytest.raises(OSError, match="the name server has not answered yet"):
            look_up(resolver.host).resolve_blocking(max_wait=0)

    assert resolver.answer(["::1", "10.0.0.1", "10.0.0.1"]) == LookupResult(("10.0.0.1", "::1"))
    assert [thread.daemon for thread in resolver.threads] == [True]


def test_last_known_address_is_used_until_a_slow_look_up_has_a_new_one(resolver: Resolver) -> None:
    resolver.answer(["10.0.0.1"])
    time.sleep(2 * dns.PROMPT_ANSWER)

    assert look_up(resolver.host).resolve_blocking() == ("10.0.0.1",)
    assert resolver.answer(["10.0.0.2"]) == LookupResult(("10.0.0.2",))


def test_address_is_forgotten_only_if_its_name_is_denied_for_long(
    resolver: Resolver, monkeypatch: pytest.MonkeyPatch
) -> None:
    resolver.answer(["10.0.0.1"])
    assert resolver.answer(DENIED) == LookupResult(("10.0.0.1",), f"cannot resolve {resolver.host}: no such name")

    monkeypatch.setattr(dns, "GRACE_PERIOD", -1.0)
    resolver.answer(["10.0.0.1"])
    assert resolver.answer(DOWN).ips == ("10.0.0.1",)
    assert resolver.answer(DENIED).ips == ()


def test_blocking_connection_tries_each_address(resolver: Resolver) -> None:
    resolver.answer(["100::1", "127.0.0.1", "0.0.0.1"])

    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        connect_blocking(Address(resolver.host, listener.getsockname()[1]), 0.1) as connection,
    ):
        assert connection.getpeername() == listener.getsockname()


def test_listener_skips_the_addresses_of_other_machines(resolver: Resolver) -> None:
    resolver.answer(["127.0.0.1", "192.0.2.1"])

    with open_listener(resolver.host, 0, backlog=1) as listener:
        assert listener.getsockname()[0] == "127.0.0.1"


@pytest.mark.ci
async def test_error_names_the_step_for_each_server(resolver: Resolver) -> None:
    """The name without an answer delays neither the other servers nor the end of `connect_timeout`."""
    with socket.create_server(("127.0.0.1", 0)) as silent:
        hosts = f"{resolver.host}:1,127.0.0.1:1"
        with pytest.raises(OperationTimeout) as first:
            await connect(hosts, connect_timeout=0.5).__aenter__()
        with pytest.raises(OperationTimeout) as second:
            await connect(f"127.0.0.1:{silent.getsockname()[1]}", connect_timeout=0.3, tls=True).__aenter__()

    assert f"{resolver.host}:1: cannot resolve {resolver.host}: the name server has not" in str(first.value)
    assert "127.0.0.1:1: the connection failed: Connection refused" in str(first.value)
    assert "TLS failed: no answer yet" in str(second.value)
    assert "quorum" not in f"{first.value} {second.value}"

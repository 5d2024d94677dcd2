"""Arguments of a wrong type raise a `TypeError` that names them, and nothing is sent."""

from array import array
from collections.abc import Awaitable, Callable
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from coord.admin import Admin
from coord_client import OPEN_ACL_UNSAFE, Create, connect
from tests.client.inline_server import InlineServer
from tests.client.opening import client_of

CALLS: dict[str, Callable[[Any], Awaitable[object]]] = {
    "data must be bytes, not str: use data.encode()": lambda client: client.put("/a", "text"),
    "data must be bytes, not dict: use json.dumps(data).encode()": lambda client: client.put("/a", {}),
    "data must be bytes, not list: use json.dumps(data).encode()": lambda client: client.create("/a", []),
    "data must be bytes, not int": lambda client: client.transaction(Create("/a", 7)),
    "ephemeral must be bool, not tuple": lambda client: client.transaction(Create("/a", b"", OPEN_ACL_UNSAFE)),
    "head must be LogHead, not NoneType": lambda client: Admin(client).prove(None),
    "head must be LogHead, not str": lambda client: Admin(client).prove("1:1:00"),
    "path must be str, not PosixPath": lambda client: client.get(Path("/a")),
    "path must be str, not bytes": lambda client: client.create(b"/a", sequence=True),
    "version must be int, not NoneType": lambda client: client.delete("/a", None),
    "each item of acl must be ACL, not str": lambda client: client.create("/a", acl="world:anyone:r"),
    "ttl must be a number of seconds, not str": lambda client: client.create("/a", ttl="5"),
    "ttl must be a number of seconds, not timedelta": lambda client: client.lock("/a").lease("b").renew(timedelta(1)),
    "owner must be str, not int": lambda client: client.lock("/a").lease(7),
    "timeout must be a number of seconds, not str": lambda client: client.lock("/a", timeout="5").__aenter__(),
    "interval must be a number of seconds, not bytes": lambda client: client.once_per("/a", b"5").__aenter__(),
    "interval must be a number of seconds, not NoneType": lambda client: client.once_per("/a", None).__aenter__(),
    "margin must be a number of seconds, not NoneType": lambda client: client.lock("/a", margin=None).__aenter__(),
    "max_age must be a number of seconds, not str": lambda client: client.reads(max_age="5"),
    "name must be str, not int": lambda client: client.lock("/a", name=7).__aenter__(),
    "at_least must be int, not str": lambda client: client.sync(at_least="5"),
    "permits must be int, not float": lambda client: client.lock("/a", permits=2.0),
    "converter must be Converter, not dict": lambda client: client.replicated("/a", converter={}).__aenter__(),
    "path must be str, not int": lambda client: client.replicated(7).__aenter__(),
    "priority must be int, not str": lambda client: client.queue("/a").put(b"", "2"),
    "default must be int or float, not str": lambda client: client.counter("/a", default="0"),
    "ttl must be a number of seconds, not bytes": lambda client: client.counter("/a", ttl=b"5"),
}


@pytest.mark.parametrize("message", CALLS)
async def test_operation_names_the_wrong_argument(message: str) -> None:
    async with client_of(InlineServer()) as client:
        with pytest.raises(TypeError) as raised:
            await CALLS[message](client)

        assert str(raised.value) == message
        assert await client.exists("/a") is None


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("hosts", ["a:1"]),
        ("auth", ("digest", "a:b")),
        ("session_timeout", "9"),
        ("drift", "0"),
        ("name", 7),
        ("profile", 7),
        ("tls", "ca.pem"),
        ("max_request_bytes", "9"),
    ],
)
async def test_connect_names_the_wrong_argument(name: str, value: object) -> None:
    options: dict[str, Any] = {"hosts": "a:1", name: value}

    with pytest.raises(TypeError, match=f"{name} must be"):
        await connect(**options).__aenter__()


async def test_buffer_with_wide_items_is_sent_whole() -> None:
    data: Any = memoryview(array("i", [1, 2]))
    async with client_of(InlineServer()) as client:
        await client.create("/a", data)

        assert (await client.get("/a")).data == bytes(data)


async def test_recipes_name_a_wrong_timeout() -> None:
    async with client_of(InlineServer()) as client:
        calls: list[Callable[[Any], Any]] = [
            lambda client: client.lock("/a").acquire(timeout="5"),
            lambda client: client.lock("/a", permits=2, timeout="5"),
            lambda client: client.queue("/a").take(timeout="5").__aenter__(),
        ]
        for call in calls:
            with pytest.raises(TypeError, match="timeout must be a number of seconds"):
                await call(client)


async def test_reads_refuse_an_infinite_max_age() -> None:
    async with client_of(InlineServer()) as client:
        with pytest.raises(ValueError, match="max_age must be a finite"):
            client.reads(max_age=float("inf"))


@pytest.mark.parametrize("values", ["hello", b"hello", {"to": "ann"}], ids=repr)
async def test_put_all_refuses_a_single_value(values: Any) -> None:
    async with client_of(InlineServer()) as client:
        with pytest.raises(TypeError, match="/a: put_all takes several values"):
            await client.queue("/a", Any).put_all(values)

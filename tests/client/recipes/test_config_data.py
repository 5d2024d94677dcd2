"""Data that people write for a configuration: invalid data never turns on a default."""

import math
import tomllib
from codecs import BOM_UTF8
from dataclasses import dataclass, field
from datetime import date
from typing import Any

import pydantic
import pytest
from cattrs.preconf.json import make_converter

from coord_client import InvalidRecord
from coord_client._connecting import open_client
from tests.client.client_world import ClientWorld, in_every_way
from tests.client.inline_server import InlineServer
from tests.client.opening import client_of

PATH = "/mailer"


@dataclass
class Relay:
    hostname: str = "localhost"


@dataclass
class Settings:
    is_sending: bool = True
    limit: int = 5
    timeout_s: float | str = "never"
    since: date | None = None
    relays: list[Relay] = field(default_factory=list)
    quotas: dict[str, int] = field(default_factory=dict)


@dataclass
class Unlimited:
    limit: float = math.inf  # JSON has no such number


class Extensible(pydantic.BaseModel, extra="allow"):
    limit: int = 5


class Renamed(pydantic.BaseModel):
    maximum: int = pydantic.Field(5, validation_alias="limit")


class Aliased(pydantic.BaseModel):
    colour: str = pydantic.Field("red", validation_alias=pydantic.AliasChoices("colour", "color"))


def parse_toml(data: bytes) -> dict[str, Any]:
    return tomllib.loads(data.decode())


async def start(data: bytes, kind: Any = Settings, **options: Any) -> object:
    """Return the value with which a configuration starts."""
    server = InlineServer()
    server.create(PATH, data)
    async with client_of(server) as client, client.config(PATH, kind, default=kind(), **options) as config:
        return config.value


@in_every_way
async def test_invalid_data_fails_the_start_despite_a_default(world: ClientWorld) -> None:
    async with world.connect() as client:
        await client.create(PATH)
        async with client.config(PATH, Settings, default=Settings()) as config:
            assert config.value == Settings(), "a znode that was never written"

        for data in b'{"is_sending": false,}', b"":
            await client.set(PATH, data)
            with pytest.raises(InvalidRecord):
                await client.config(PATH, Settings, default=Settings()).__aenter__()


async def test_client_that_does_not_wait_starts_with_the_default_and_reports_invalid_data() -> None:
    server = InlineServer()
    server.create(PATH, b"oops")
    async with (
        open_client("a:1", wait=False, dial=server.dial, rng=server.rng) as client,
        client.config(PATH, int, default=0) as config,
    ):
        assert config.value == 0
        assert config.refused is not None


@pytest.mark.parametrize(
    "data",
    [
        *(b'{"is_sendig": false}', b'{"isSending": false}', b'{"Limit": 1}', b'{"limti": 1}', b'{"limits": 1}'),
        *(b'{"timeuot_s": 1}', b'{"relays": [{}, {"host_name": "a"}]}', b'{"relay": [{}]}'),
        *(b'{"isSending": "false"}', b'{"limt": "many"}'),
    ],
)
async def test_near_miss_of_an_absent_field_is_invalid(data: bytes) -> None:
    with pytest.raises(InvalidRecord, match="correct the key"):
        await start(data)


@pytest.mark.parametrize(
    "data",
    [
        *(b'{"timeout_ms": 1}', b'{"timeout": 1}', b'{"limit2": 1}', b'{"limit": 5, "limits": 1}'),
        *(b'{"limits": {"a": 1}}', b'{"#limit": 1}', b'{"_limit": 1}'),
    ],
)
async def test_key_of_another_release_is_ignored(data: bytes) -> None:
    assert await start(data) == Settings()


async def test_near_miss_is_invalid_with_a_converter_that_omits_the_defaults() -> None:
    with pytest.raises(InvalidRecord, match="correct the key"):
        await start(b'{"limt": 1}', converter=make_converter(omit_if_default=True))


@pytest.mark.parametrize("kind", [Unlimited, Extensible, Renamed])
async def test_near_miss_is_invalid_in_any_class(kind: Any) -> None:
    assert await start(b'{"size": 1}', kind)
    with pytest.raises(InvalidRecord, match="correct the key"):
        await start(b'{"limt": 1}', kind)


async def test_alias_is_no_near_miss() -> None:
    assert await start(b'{"color": "blue"}', Aliased) == Aliased(colour="blue")


async def test_json_may_start_with_a_byte_order_mark() -> None:
    assert await start(BOM_UTF8 + b'{"timeout_s": 30}\r\n') == Settings(timeout_s=30)


async def test_type_checks_and_converts_the_result_of_a_parser() -> None:
    data = b'since = 2026-05-01\n[[relays]]\nhostname = "a"'

    assert await start(data, parse=parse_toml) == Settings(since=date(2026, 5, 1), relays=[Relay("a")])
    for invalid in b"limit = 5.5", b"limt = 1":
        with pytest.raises(InvalidRecord):
            await start(invalid, parse=parse_toml)
    with pytest.raises(InvalidRecord, match="result of `parse`"):
        await start(b"data", parse=lambda _: object())


@pytest.mark.parametrize(("data", "parse"), [(b'{\n"a": secret}', None), (b"\nkey =secret", parse_toml)])
async def test_log_has_the_position_of_a_syntax_error_but_not_the_data(
    data: bytes, parse: Any, caplog: pytest.LogCaptureFixture
) -> None:
    with pytest.raises((InvalidRecord, ValueError)):
        await start(data, parse=parse)

    assert "line 2, column 6" in caplog.text
    assert "secret" not in caplog.text

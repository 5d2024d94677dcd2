"""Timeouts of the connection attempts of a client that has one address."""

from math import inf
from random import Random
from typing import NoReturn

import pytest
import trio
from trio.testing import MockClock

from coord_client._session.connector import Connector
from coord_client._session.host_provider import HostProvider
from coord_client._session.options import SessionOptions
from coord_protocol.address import Address


class Reached(Exception):
    """A server has answered before the attempt's timeout."""


@pytest.mark.parametrize(
    ("delays", "deadline", "within"),
    [
        pytest.param([inf, 0.1], 0, 3, id="first server is silent"),
        pytest.param([inf, inf, 0.1], 3, 2, id="two silent servers before a deadline"),
        pytest.param([4] * 20, 0, 10, id="slow server"),
        pytest.param([4] * 20, 3, 10, id="slow server after a deadline"),
    ],
)
def test_server_is_reached_in_time(delays: list[float], deadline: float, within: float) -> None:
    remaining, rng = iter(delays), Random(0)

    async def answer(*_: object) -> NoReturn:
        await trio.sleep(next(remaining))
        raise Reached

    async def connect() -> None:
        hosts = HostProvider([Address("balancer", 2181)], shuffle=rng.shuffle, jitter=rng.random)
        connector = Connector(hosts, SessionOptions(dial=answer), rng)
        with trio.fail_after(within), pytest.raises(Reached):
            await connector.connect(answer, 6, lambda now: deadline if now < deadline else inf)

    trio.run(connect, clock=MockClock(autojump_threshold=0))

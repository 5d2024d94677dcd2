"""Tests of lease loss: the body ends before the lease can expire, and before another client can take over."""

import random
from collections.abc import Awaitable, Callable
from dataclasses import replace
from pathlib import Path

import anyio
import pytest

from coord.admin import Admin
from coord.core.state.sessions.leases import grace_ms
from coord.core.status import OperatorSocketAddress, encode_json
from coord_client import Client, Lease
from coord_protocol.errors import (
    Code,
    ConnectionLost,
    LockLost,
    NodeExists,
    NoLease,
    NotOperator,
    SessionExpired,
)
from coord_protocol.extensions import StatusResponse
from coord_protocol.requests import OpCode
from tests import statuses
from tests.client.backends import backend_of, block, on_both_backends
from tests.client.inline_server import TICK, Action, InlineServer, Reply
from tests.client.opening import client_of
from tests.client.trouble import OF_LEASES, trouble
from tests.tiers import seeds


async def hold_until_lost(client: Client, lose: Callable[[Lease], Awaitable[None]], ttl: float = 9.0) -> float:
    """Hold a lease, run `lose`, and wait until cancelled. Returns the time of the cancellation."""
    cancelled_at = 0.0

    async def work() -> None:
        nonlocal cancelled_at
        async with client.lease(ttl) as lease:
            try:
                await lose(lease)
                await anyio.sleep(600)
            finally:
                cancelled_at = anyio.current_time()

    with pytest.raises(LockLost):
        await work()
    return cancelled_at


@on_both_backends
async def test_body_is_cancelled_before_lease_can_expire() -> None:
    """The session lasts longer, but does not extend the lease."""
    server = InlineServer()
    async with server.expiring_in_time(), client_of(server, timeout=60.0) as client:

        async def lose(lease: Lease) -> None:
            await anyio.sleep(2.5)
            server.is_silent = True

        started = anyio.current_time()
        cancelled_at = await hold_until_lost(client, lose)

        assert cancelled_at - started == pytest.approx(9.0 * 0.9)


@on_both_backends
async def test_next_holder_starts_after_first_body_has_ended() -> None:
    """The first client's keep-alives no longer arrive, so the server ends the lease by its own clock."""
    server = InlineServer()
    ended_at = begun_at = 0.0

    async def isolated_holder() -> None:
        nonlocal ended_at
        async with client_of(server, name="a", timeout=60.0) as client:

            async def lose(lease: Lease) -> None:
                await lease.create("/owner")
                await anyio.sleep(5.0)
                server.partitioned.add("a")

            ended_at = await hold_until_lost(client, lose)

    async with server.expiring_in_time(), anyio.create_task_group() as tasks:
        tasks.start_soon(isolated_holder)
        await anyio.sleep(0.5)
        async with client_of(server, name="b") as client, client.lease(60.0) as lease:
            while True:
                stat, change = await client.exists_and_watch("/owner")
                if stat is not None:
                    await change.wait()
                try:
                    await lease.create("/owner")
                    break
                except NodeExists:
                    continue
            begun_at = anyio.current_time()
            await anyio.sleep(5.0)
        server.heal()

    assert begun_at - ended_at == pytest.approx(9.0 * 0.1 + grace_ms(9000) / 1000, abs=5 * TICK)


@pytest.mark.ci
@pytest.mark.parametrize("seed", seeds(range(6), default=2))
def test_lease_never_has_two_holders_at_once(seed: int) -> None:
    """Four workers compete for one path, with random partitions, broken connections and lost replies."""

    @on_both_backends
    async def story() -> None:
        rng = random.Random(seed)
        server = InlineServer()
        inside: set[str] = set()
        tokens: list[int] = []

        async def worker(name: str) -> None:
            async with client_of(server, name=name, timeout=6.0, retry_timeout=3.0) as client:
                while True:
                    try:
                        async with client.lease(rng.choice([2.0, 4.0])) as lease:
                            _, stat = await lease.create("/owner", include_stat=True)
                            inside.add(name)
                            assert inside == {name}
                            tokens.append(stat.czxid)
                            try:
                                await anyio.sleep(rng.random() * 6)
                            finally:
                                inside.remove(name)
                    except (LockLost, NoLease, NodeExists, SessionExpired, ConnectionLost):
                        await anyio.sleep(rng.random())

        async with server.expiring_in_time(), anyio.create_task_group() as tasks:
            for name in "abcd":
                tasks.start_soon(worker, name)
            await trouble(server, rng, OF_LEASES)
            before = len(tokens)
            await anyio.sleep(30)
            assert len(tokens) > before + 3, "the path is stuck: a client left a lease behind"
            tasks.cancel_scope.cancel()

        assert tokens == sorted(set(tokens))

    story(backend_of(seed))


@on_both_backends
async def test_blocking_body_raises_lease_loss_afterwards() -> None:
    """Code that blocks the event loop cannot be cancelled, but its caller must learn that it ran too long."""
    server = InlineServer()
    async with client_of(server, timeout=60.0) as client:
        with pytest.raises(LockLost, match="could not be confirmed in time"):
            async with client.lease(9.0):
                block(9.0)


@on_both_backends
async def test_uncancelled_code_can_check_or_wait_for_loss() -> None:
    """Threads and tasks outside the body are not cancelled."""
    server = InlineServer()
    losses: list[tuple[str, float]] = []

    async def watch_over(lease: Lease) -> None:
        losses.append((await lease.wait_lost(), anyio.current_time()))
        assert lease.remaining() == 0.0
        with pytest.raises(LockLost, match=losses[-1][0]):
            lease.check()

    async with client_of(server, timeout=60.0) as client, anyio.create_task_group() as tasks:

        async def lose(lease: Lease) -> None:
            lease.check()
            assert lease.lost is None
            tasks.start_soon(watch_over, lease)
            server.is_silent = True

        started = anyio.current_time()
        await hold_until_lost(client, lose)
        server.heal()
        async with client.lease(9.0) as left:
            tasks.start_soon(watch_over, left)
            await anyio.sleep(1.0)

    assert [reason for reason, _ in losses] == ["the lease could not be confirmed in time", "it was released"]
    assert losses[0][1] == pytest.approx(started + 9.0 * 0.9)


@on_both_backends
async def test_late_keep_alive_reply_does_not_hide_the_loss() -> None:
    """A keep-alive is answered while the cancelled body cleans up. The body must not appear to have succeeded."""
    server = InlineServer()
    async with client_of(server, timeout=60.0) as client:

        async def lose(_: Lease) -> None:
            server.is_silent = True
            try:
                await anyio.sleep(600)
            finally:
                server.heal()
                with anyio.CancelScope(shield=True):
                    await anyio.sleep(1.0)

        await hold_until_lost(client, lose)


@on_both_backends
async def test_holder_notices_revocation_at_next_keep_alive() -> None:
    server = InlineServer()
    async with client_of(server) as client, client_of(server) as other:

        async def lose(lease: Lease) -> None:
            await other.leases.revoke(lease.key)
            with pytest.raises(NoLease):
                await lease.create("/late")

        started = anyio.current_time()
        cancelled_at = await hold_until_lost(client, lose)

        assert cancelled_at - started == pytest.approx(9.0 / 3)


@on_both_backends
async def test_lease_is_lost_when_client_is_closed() -> None:
    """The lease is not revoked, so it expires."""
    server = InlineServer()
    ended: list[float] = []

    async def holder(client: Client) -> None:
        async def wait(_: Lease) -> None:
            await anyio.sleep(600)

        ended.append(await hold_until_lost(client, wait))

    async with anyio.create_task_group() as tasks, client_of(server) as client:
        started = anyio.current_time()
        tasks.start_soon(holder, client)
        await anyio.sleep(1.0)

    assert ended == [pytest.approx(started + 1.0)]
    assert len(server.leases) == 1


@on_both_backends
async def test_loss_of_one_lease_does_not_affect_others() -> None:
    server = InlineServer()
    async with server.expiring_in_time(), client_of(server) as client, client.lease(9.0) as stays:

        async def lose(lease: Lease) -> None:
            server.expire(lease.id)

        await hold_until_lost(client, lose)
        await anyio.sleep(20.0)

        assert stays.remaining() > 0


# Operators.


@on_both_backends
async def test_operator_ends_leases_and_sessions_of_other_clients() -> None:
    server = InlineServer(has_operators=True)
    async with client_of(server) as operator, client_of(server) as client:
        session_id = client.session_id

        async def lose(lease: Lease) -> None:
            await Admin(operator).revoke_lease(lease.id)

        await hold_until_lost(client, lose)
        await Admin(operator).revoke_lease(session_id)
        await anyio.sleep(1.0)

        assert client.session_id != session_id
        with pytest.raises(NoLease):
            await Admin(operator).revoke_lease(session_id)


@on_both_backends
async def test_client_without_operator_rights_is_refused() -> None:
    server = InlineServer()
    async with client_of(server) as stranger, client_of(server) as client:
        with pytest.raises(NotOperator):
            await Admin(stranger).revoke_lease(client.session_id)


async def test_socket_of_another_server_grants_no_operator_rights(socket_directory: Path) -> None:
    """The socket may have the same path in another container, but the name to which the server bound it differs."""
    server = InlineServer()
    path = str(socket_directory / "socket")
    socket = OperatorSocketAddress(path=path, name="/tmp/coord-1234/operators")
    status = StatusResponse(encode_json(replace(statuses.LEADER, operator_socket=socket))).encode()
    server.on_request = lambda opcode, _: Reply(Code.OK, status) if opcode == OpCode.STATUS else Action.SERVE
    async with await anyio.create_unix_listener(path), client_of(server) as client:
        with pytest.raises(NotOperator):
            await Admin(client).revoke_lease(client.session_id)

"""Tests of leases in virtual time: keep-alives, connection loss, release, and attaching to an existing lease."""

import anyio
import pytest

from coord.admin import Admin
from coord.core.state.sessions.leases import grace_ms
from coord_client import Client, LeaseKey, Set
from coord_protocol.errors import (
    Code,
    ExtensionError,
    ExtensionUnavailable,
    LockLost,
    NodeExists,
    NoLease,
)
from coord_protocol.extensions import LeaseKeepAliveRequest
from coord_protocol.requests import OpCode
from tests.client.backends import on_both_backends
from tests.client.inline_server import Action, InlineServer, Once, Reply
from tests.client.opening import client_of, cut


def keep_alives(server: InlineServer) -> list[list[int]]:
    """Lease ids of each received keep-alive."""
    return [
        [one.lease_id for one in record.leases]
        for _, record in server.seen
        if isinstance(record, LeaseKeepAliveRequest)
    ]


# Basics.


@on_both_backends
async def test_lease_lasts_as_long_as_its_scope() -> None:
    server = InlineServer()
    async with server.expiring_in_time(), client_of(server, name="worker 7") as client:
        async with client.lease(9.0, meta=b"db7") as lease:
            await lease.create("/owner")
            await anyio.sleep(100.0)

            await client.sync()  # the server logs a heartbeat for it, so `remaining_ms` is the same in both reads
            (info,) = await client.leases.list("lease")
            assert info == await client.leases.get(lease.id)
            assert (info.name, info.ttl_ms, info.znodes, info.meta) == ("worker 7", 9000, ["/owner"], b"db7")
            assert (lease.name, lease.ttl, lease.id) == ("worker 7", 9.0, info.lease_id)

        assert await client.exists("/owner") is None, "leaving revokes it, and its znodes are gone at once"
        with pytest.raises(NoLease):
            await client.leases.get(lease.id)


@on_both_backends
async def test_lease_is_revoked_when_body_fails() -> None:
    server = InlineServer()
    async with client_of(server) as client:
        with pytest.raises(ZeroDivisionError):
            async with client.lease():
                raise ZeroDivisionError

        assert server.leases == {}


@on_both_backends
async def test_remaining_time_counts_from_sending_the_keep_alive() -> None:
    """The time of the reply does not count: the server may have renewed the lease right after the request was sent."""
    server = InlineServer()
    async with client_of(server, timeout=60.0) as client:
        sent_at = anyio.current_time()
        server.is_silent = True
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(heal_after, server, 2.0)
            async with client.lease(10.0) as lease:
                assert anyio.current_time() - sent_at == pytest.approx(2.0)
                assert lease.deadline == pytest.approx(sent_at + 9.5)
                assert lease.remaining() == pytest.approx(7.5)

                await anyio.sleep(3.0)  # after the first keep-alive

                assert lease.deadline == pytest.approx(sent_at + 10 / 3 + 9.5)


async def heal_after(server: InlineServer, seconds: float) -> None:
    await anyio.sleep(seconds)
    server.heal()


@on_both_backends
async def test_invalid_ttl_is_refused_by_server() -> None:
    server = InlineServer()
    async with client_of(server) as client:
        with pytest.raises(ExtensionError):
            await client.lease(0.5).__aenter__()
        with pytest.raises(ValueError, match="not inf"):
            await client.lease(float("inf")).__aenter__()


@on_both_backends
async def test_lease_requests_are_not_sent_to_zookeeper() -> None:
    server = InlineServer(extensions=False)
    async with client_of(server) as client:
        with pytest.raises(ExtensionUnavailable, match="LEASE_GRANT"):
            await client.lease().__aenter__()
        with pytest.raises(ExtensionUnavailable, match="CREATE_WITH_LEASE"):
            await client.create("/a", lease=LeaseKey(7, bytes(16)))
        with pytest.raises(ExtensionUnavailable, match="END_LEASE"):
            await Admin(client).revoke_lease(7)

        assert server.count(OpCode.LEASE_GRANT) == 0


# Znodes of a lease.


@on_both_backends
async def test_znodes_of_a_lease_are_deleted_with_it() -> None:
    server = InlineServer()
    async with client_of(server) as client, client.lease() as lease:
        assert await lease.create("/a/b/c", b"1", make_parents=True) == "/a/b/c"
        assert await lease.create("/a/n-", sequence=True) == "/a/n-0000000001"
        path, stat = await lease.create("/a/d", include_stat=True)

        assert (path, stat.ephemeral_owner) == ("/a/d", lease.id)
        with pytest.raises(NodeExists):
            await lease.create("/a/d")
        with pytest.raises(ValueError, match="at most one of"):
            await client.create("/a/e", ephemeral=True, lease=lease.key)


@on_both_backends
async def test_grant_with_a_lost_reply_makes_one_lease_with_its_full_time() -> None:
    server = InlineServer()

    async def come_back() -> None:
        await anyio.sleep(4)
        server.is_reachable = True

    async with client_of(server, timeout=30) as client, server.expiring_in_time():
        server.on_request, server.is_reachable = Once(Action.CUT_AFTER, OpCode.LEASE_GRANT), False
        client.session.start_soon(come_back)

        async with client.lease(ttl=10) as lease:
            assert list(server.leases) == [lease.id]
            assert lease.remaining() > 8
            assert server.count(OpCode.LEASE_GRANT) == 1


@on_both_backends
async def test_fence_refuses_writes_after_lease_has_ended() -> None:
    server = InlineServer()
    async with client_of(server) as client:
        await client.create("/report")
        async with client.lease() as lease:
            fence = lease.fence()
            await client.transaction(fence, Set("/report", b"1"))
            await client.counter("/count").add(1, fence=fence)

        with pytest.raises(LockLost, match=f"lease {lease.id:#x}"):
            await client.transaction(fence, Set("/report", b"stale"))
        with pytest.raises(LockLost):
            await client.counter("/count").add(1, fence=fence)

        assert server.znodes["/count"].data == b"1"
        assert server.znodes["/report"].data == b"1"


# Connection and session loss.


@on_both_backends
async def test_lease_body_continues_through_reconnects() -> None:
    server = InlineServer()
    async with server.expiring_in_time(), client_of(server) as client, client.lease(9.0) as lease:
        await lease.create("/owner")
        for _ in range(10):
            await anyio.sleep(3.0)
            server.is_reachable = False
            server.cut_all()
            await anyio.sleep(3.0)
            server.is_reachable = True

        assert await client.exists("/owner")


@on_both_backends
async def test_lease_survives_session_expiry() -> None:
    server = InlineServer()
    async with server.expiring_in_time(), client_of(server) as client, client.lease(9.0) as lease:
        await lease.create("/owner")
        session_id = client.session_id
        server.expire(session_id)
        await anyio.sleep(60.0)

        assert client.session_id not in (0, session_id)
        assert await client.exists("/owner")


@on_both_backends
async def test_client_leaves_silent_server_before_lease_expires() -> None:
    """The session lasts longer, so it would wait for this server for 40 seconds."""
    server = InlineServer()
    async with server.expiring_in_time(), client_of(server, timeout=60.0) as client, client.lease(9.0):
        for number in range(5):
            await anyio.sleep(3.5)
            server.links[-1].label = f"silent {number}"
            server.partitioned.add(server.links[-1].label)
            await anyio.sleep(10.0)

        assert [address.host for address in server.dialled] == ["a", "b", "a", "b", "a", "b"]


@pytest.mark.parametrize("action", [Action.CUT_BEFORE, Action.CUT_AFTER])
@pytest.mark.parametrize("opcode", [OpCode.LEASE_GRANT, OpCode.LEASE_KEEP_ALIVE, OpCode.LEASE_REVOKE])
def test_lease_requests_are_repeated_after_lost_replies(action: Action, opcode: OpCode) -> None:
    @on_both_backends
    async def story() -> None:
        server = InlineServer()
        server.on_request = Once(action, opcode)
        async with server.expiring_in_time(), client_of(server) as client:
            async with client.lease(9.0) as lease:
                await lease.create("/owner")
                await anyio.sleep(20.0)
            await anyio.sleep(5.0)
            with pytest.raises(NoLease):
                await client.leases.get(lease.id)

    for backend in ("trio", "asyncio"):
        story(backend)


@on_both_backends
async def test_refused_keep_alive_is_repeated_soon() -> None:
    """An overloaded server, for example, replies with an error."""
    throttled = Reply(Code.THROTTLED_OP)
    server = InlineServer()
    async with server.expiring_in_time(), client_of(server) as client, client.lease(9.0) as lease:
        server.on_request = lambda opcode, _: throttled if opcode == OpCode.LEASE_KEEP_ALIVE else Action.SERVE
        await anyio.sleep(4.0)
        server.on_request = lambda *_: Action.SERVE
        await anyio.sleep(20.0)

        assert lease.remaining() > 0
        assert 2 <= len(keep_alives(server)) < 20


@on_both_backends
async def test_lease_left_while_disconnected_is_revoked_after_reconnect() -> None:
    server = InlineServer()
    async with client_of(server) as client:
        async with client.lease(60.0) as lease:
            await lease.create("/owner")
            server.is_reachable = False
            cut(server, client)
            await anyio.sleep(1.0)
            left_at = anyio.current_time()
        assert anyio.current_time() == left_at, "leaving must not wait for an unreachable server"

        server.is_reachable = True
        await anyio.sleep(5.0)

        assert await client.exists("/owner") is None


# Detached leases.


@on_both_backends
async def test_another_client_can_attach_to_detached_lease() -> None:
    server = InlineServer()
    async with server.expiring_in_time():
        async with client_of(server) as client, client.lease(9.0, name="nightly") as lease:
            await lease.create("/owner")
            stored = str(lease.detach())
        await anyio.sleep(5.0)

        async with client_of(server) as client:
            async with client.leases.resume(LeaseKey.parse(stored)) as resumed:
                assert (resumed.id, resumed.name, resumed.ttl) == (lease.id, "nightly", 9.0)
                assert resumed.remaining() == pytest.approx(9.0 * 0.95)
                await anyio.sleep(60.0)
                assert await client.exists("/owner")

            assert await client.exists("/owner") is None


@on_both_backends
async def test_detached_lease_expires() -> None:
    server = InlineServer()
    async with server.expiring_in_time(), client_of(server) as client:
        async with client.lease(9.0) as lease:
            key = lease.detach()
        await anyio.sleep(8.9)
        assert await client.leases.get(lease.id)
        await anyio.sleep(0.2 + grace_ms(9000) / 1000)

        with pytest.raises(NoLease, match="ended"):
            await client.leases.resume(key).__aenter__()


@on_both_backends
async def test_attach_with_wrong_secret_is_refused() -> None:
    server = InlineServer()
    async with client_of(server) as client, client.lease() as lease:
        wrong = bytes(range(16))
        with pytest.raises(NoLease, match=f"{lease.id:#x} has ended, or") as refused:
            await client.leases.resume(LeaseKey(lease.id, wrong)).__aenter__()

        assert wrong.hex() not in str(refused.value)


def test_lease_key_converts_to_text_and_hides_secret_in_repr() -> None:
    key = LeaseKey(0x1A2B, bytes(range(16)))

    assert str(key) == "1a2b-000102030405060708090a0b0c0d0e0f"
    assert LeaseKey.parse(f"{key}\n") == key
    assert "0102" not in repr(key)
    for text in ("", "1a2b", "1a2b-00", f"-{key}", f"0-{key.secret.hex()}", str(key).replace("-", " ")):
        with pytest.raises(ValueError, match="32 hex digits"):
            LeaseKey.parse(text)


# Several leases.


@pytest.mark.ci
@on_both_backends
async def test_one_keep_alive_renews_all_leases_of_a_client() -> None:
    """Leases granted at different times are synchronized. Leases with another TTL are included when they are due."""
    server = InlineServer()
    async with server.expiring_in_time(), client_of(server) as client, anyio.create_task_group() as tasks:
        for number in range(20):
            tasks.start_soon(hold, client, 9.0)
            await anyio.sleep(0.05 * (number % 3))
        tasks.start_soon(hold, client, 90.0)
        await anyio.sleep(90.0)

        rounds = [len(ids) for ids in keep_alives(server)]
        assert len(rounds) == pytest.approx(90.0 / 3, abs=1)
        assert rounds.count(20) > 20
        assert rounds.count(21) in (2, 3, 4, 5, 6)
        assert set(rounds) == {20, 21}
        tasks.cancel_scope.cancel()


async def hold(client: Client, ttl: float) -> None:
    async with client.lease(ttl):
        await anyio.sleep(600)


@on_both_backends
async def test_short_lease_is_renewed_before_long_one() -> None:
    server = InlineServer()
    async with server.expiring_in_time(), client_of(server) as client, client.lease(600.0):
        await anyio.sleep(1.0)
        async with client.lease(1.0):
            await anyio.sleep(5.0)


@on_both_backends
async def test_client_without_leases_sends_no_keep_alives() -> None:
    server = InlineServer()
    async with client_of(server) as client:
        async with client.lease(9.0):
            await anyio.sleep(10.0)
        before = len(keep_alives(server))
        await anyio.sleep(60.0)

        assert len(keep_alives(server)) == before

"""Tests of a session when connections are lost and restored, with a scripted server and virtual time."""

import anyio
import anyio.lowlevel
import pytest

from coord_client import SessionState, connect
from coord_client.validity import ValidityScope
from coord_protocol.address import Address
from coord_protocol.errors import (
    AuthFailed,
    ClientClosed,
    ConnectionLost,
    NoNode,
    OperationTimeout,
    SessionExpired,
)
from coord_protocol.requests import OpCode, SetWatches2
from tests.client.backends import on_both_backends
from tests.client.keeper import Action, Keeper, Once
from tests.client.opening import calm, client_of


@on_both_backends
async def test_client_uses_first_server_that_accepts_it() -> None:
    keeper = Keeper()
    refusals = iter([False, True])

    async def dial(address: Address) -> object:
        keeper.is_reachable = next(refusals)
        return await keeper.dial(address)

    async with connect("a,b", dial=dial, host_provider=calm(Address("a", 1), Address("b", 2))) as client:  # type: ignore[arg-type]
        assert client.state is SessionState.CONNECTED
        assert client.session_id in keeper.sessions

    assert [address.host for address in keeper.dialled] == ["a", "b"]


@on_both_backends
async def test_connect_without_server_fails_and_lists_the_attempts() -> None:
    keeper = Keeper()
    keeper.is_reachable = False
    started = anyio.current_time()

    with pytest.raises(OperationTimeout, match="b:2 refuses"):
        async with connect(
            "a:1,b:2", connect_timeout=7.0, dial=keeper.dial, host_provider=calm(Address("a", 1), Address("b", 2))
        ):
            pass

    assert anyio.current_time() - started == pytest.approx(7.0)
    assert len(keeper.dialled) < 30


@on_both_backends
async def test_client_leaves_unresponsive_server_for_the_next() -> None:
    keeper = Keeper()
    keeper.is_silent = True

    with pytest.raises(OperationTimeout, match="no answer in"):
        async with client_of(keeper, timeout=6.0):
            pass

    assert {address.host for address in keeper.dialled} == {"a", "b"}


@on_both_backends
async def test_read_is_repeated_after_connection_loss() -> None:
    keeper = Keeper()
    keeper.on_request = Once(Action.CUT_AFTER, OpCode.GET_DATA)
    async with client_of(keeper) as client:
        assert (await client.get("/")).data == b""
        assert keeper.count(OpCode.GET_DATA) == 2


@pytest.mark.parametrize("action", [Action.CUT_BEFORE, Action.CUT_AFTER])
def test_write_is_not_repeated_after_connection_loss(action: Action) -> None:
    """The write may have been applied, so the caller must decide whether to repeat it."""

    async def story() -> None:
        keeper = Keeper()
        keeper.on_request = Once(action, OpCode.CREATE2)
        async with client_of(keeper) as client:
            with pytest.raises(ConnectionLost) as lost:
                await client.create("/a")

            assert not lost.value.definite
            assert (await client.exists("/a") is not None) == (action is Action.CUT_AFTER)
            assert keeper.count(OpCode.CREATE2) == 1

    for backend in ("trio", "asyncio"):
        anyio.run(story, backend=backend)


@on_both_backends
async def test_unsent_write_waits_for_next_connection() -> None:
    keeper = Keeper()
    async with client_of(keeper) as client:
        keeper.is_reachable = False
        keeper.cut_all()
        await anyio.sleep(1.0)
        assert client.state is SessionState.SUSPENDED

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(client.create, "/a")
            await anyio.sleep(1.0)
            keeper.is_reachable = True

        assert "/a" in keeper.znodes
        assert keeper.count(OpCode.CREATE2) == 1


@on_both_backends
async def test_request_waits_for_connection_up_to_retry_timeout() -> None:
    keeper = Keeper()
    async with client_of(keeper, retry_timeout=3.0) as client:
        keeper.is_reachable = False
        keeper.cut_all()
        await anyio.sleep(1.0)
        started = anyio.current_time()

        with pytest.raises(ConnectionLost, match="refuses") as lost:
            await client.create("/a")

        assert lost.value.definite
        assert anyio.current_time() - started == pytest.approx(3.0)


@on_both_backends
async def test_read_that_breaks_every_connection_fails() -> None:
    """Its reply may be too large, for example. It must not be repeated forever."""
    keeper = Keeper()
    keeper.on_request = lambda opcode, _: Action.CUT_BEFORE if opcode == OpCode.GET_DATA else Action.SERVE
    async with client_of(keeper, retry_timeout=3.0) as client:
        with pytest.raises(ConnectionLost):
            await client.get("/")

        assert keeper.count(OpCode.GET_DATA) < 40


@on_both_backends
async def test_client_resumes_its_session() -> None:
    keeper = Keeper()
    async with client_of(keeper) as client:
        session_id = client.session_id
        await client.create("/mine", ephemeral=True)
        with client.states() as states:
            keeper.cut_all()
            await client.sync()

            assert [await anext(states) for _ in range(3)] == [
                SessionState.CONNECTED,
                SessionState.SUSPENDED,
                SessionState.CONNECTED,
            ]

        assert client.session_id == session_id
        assert "/mine" in keeper.znodes
    assert "/mine" not in keeper.znodes


@on_both_backends
async def test_expired_session_is_reported_and_replaced() -> None:
    keeper = Keeper()
    async with client_of(keeper) as client:
        before = client.session_id
        await client.create("/mine", ephemeral=True)
        _, change = await client.get_and_watch("/mine")
        with client.states() as states:
            keeper.is_reachable = False
            keeper.cut_all()
            keeper.expire(before)
            await anyio.sleep(0.5)
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(expect_expiry, client.get, "/")
                tasks.start_soon(expect_expiry, client.create, "/b")
                tasks.start_soon(expect_expiry, change.wait)
                await anyio.sleep(0.5)
                keeper.is_reachable = True

            assert [await anext(states) for _ in range(4)] == [
                SessionState.CONNECTED,
                SessionState.SUSPENDED,
                SessionState.LOST,
                SessionState.CONNECTED,
            ]

        assert client.session_id not in (0, before)
        assert await client.exists("/mine") is None
        assert "/b" not in keeper.znodes


async def expect_expiry(operation, *arguments) -> None:  # type: ignore[no-untyped-def]
    with pytest.raises(SessionExpired):
        await operation(*arguments)


@on_both_backends
async def test_validity_scope_of_older_session_ends_at_once() -> None:
    keeper = Keeper()
    async with client_of(keeper) as client:
        validity = ValidityScope(client.session_deadline)
        with client.session.lifetime.guarding(validity, client.session_id):
            assert validity.lost is None
        with client.session.lifetime.guarding(validity, client.session_id - 1):
            assert validity.lost == "the session has expired"


@on_both_backends
async def test_new_session_starts_without_old_zxid() -> None:
    """A server that was restored from a backup would refuse the old zxid forever (python-zk/kazoo#42)."""
    keeper = Keeper()
    async with client_of(keeper) as client:
        before = client.session_id
        await client.create("/a")
        keeper.expire(before)
        await anyio.sleep(1.0)

        await client.sync()
        handshakes = [(each.session_id, each.last_zxid_seen) for each in keeper.handshakes]
        assert handshakes == [(0, 0), (before, 2), (0, 0)]


@on_both_backends
async def test_credentials_and_name_are_sent_first_on_each_connection() -> None:
    keeper = Keeper()
    async with connect(
        "a",
        name="worker 7",
        auth=[("digest", "bob:pw")],
        dial=keeper.dial,
        host_provider=calm(Address("a", 1)),
    ) as client:
        await client.add_auth("digest", b"eve:pw")
        _, change = await client.exists_and_watch("/a")
        keeper.seen.clear()
        keeper.cut_all()
        await client.sync()

        assert [opcode for opcode, _ in keeper.seen] == [
            OpCode.AUTH,
            OpCode.AUTH,
            OpCode.SET_WATCHES2,
            OpCode.NAME_SESSION,
            OpCode.SYNC,
        ]
        assert [session.name for session in keeper.sessions.values()] == ["worker 7"]
        change.cancel()


@on_both_backends
async def test_refused_credentials_close_the_client() -> None:
    keeper = Keeper()

    with pytest.raises(AuthFailed, match="nonsense"):
        async with connect("a", auth=[("nonsense", "x")], dial=keeper.dial, host_provider=calm(Address("a", 1))):
            raise AssertionError("connected without its credentials")


@on_both_backends
async def test_added_credentials_are_kept_only_if_accepted() -> None:
    keeper = Keeper()
    async with client_of(keeper) as client:
        with pytest.raises(AuthFailed):
            await client.add_auth("nonsense", "x")
        keeper.seen.clear()

        await client.sync()

        assert keeper.count(OpCode.AUTH) == 0


@on_both_backends
async def test_client_name_is_not_sent_to_zookeeper() -> None:
    """ZooKeeper would close the connection because of the unknown opcode."""
    keeper = Keeper(extensions=False)
    async with client_of(keeper, name="worker 7") as client:
        await client.sync()

        assert keeper.count(OpCode.NAME_SESSION) == 0


@on_both_backends
async def test_pings_keep_idle_session_alive() -> None:
    keeper = Keeper()
    async with keeper.expiring_in_time(), client_of(keeper, timeout=9.0) as client:
        session_id = client.session_id
        await anyio.sleep(600)

        assert client.session_id == session_id
        assert 190 < keeper.count(OpCode.PING) < 210
        assert client.session_deadline - anyio.current_time() > 9.0 * (1 - 0.05) - 3.1


@on_both_backends
async def test_session_deadline_is_before_session_expiry() -> None:
    """Whenever the server stops replying, the client's deadline is before the earliest possible expiry."""
    for silent_after in (0.0, 0.9, 2.99, 3.01, 5.7, 8.9):
        keeper = Keeper()
        async with client_of(keeper, timeout=9.0) as client:
            await anyio.sleep(silent_after)
            keeper.is_silent = True
            session = keeper.sessions[client.session_id]
            await anyio.sleep(20)

            assert client.state is SessionState.SUSPENDED
            assert client.session_deadline < session.heard_at + session.timeout
            keeper.heal()


@on_both_backends
async def test_read_replies_do_not_extend_session_deadline() -> None:
    """A follower that lost its leader may still reply to reads, while the leader expires the session."""
    keeper = Keeper()
    async with client_of(keeper, timeout=9.0) as client:
        deadline = client.session_deadline
        for _ in range(20):
            await anyio.sleep(0.1)
            await client.get("/")

        assert client.session_deadline == deadline


@on_both_backends
async def test_silence_suspends_session_before_it_can_expire() -> None:
    keeper = Keeper()
    async with client_of(keeper, timeout=9.0) as client:
        with client.states() as states:
            await anext(states)
            keeper.is_silent = True
            fell_silent_at = anyio.current_time()

            assert await anext(states) is SessionState.SUSPENDED
            assert anyio.current_time() - fell_silent_at == pytest.approx(6.0)
            keeper.heal()


@on_both_backends
async def test_concurrent_requests_share_one_send_and_one_receive() -> None:
    """The cost is per event loop turn, not per request."""
    keeper = Keeper()
    async with client_of(keeper) as client:
        await client.get("/")
        sends_before = keeper.sends

        async with anyio.create_task_group() as tasks:
            for _ in range(64):
                tasks.start_soon(client.get, "/")

        assert keeper.sends - sends_before <= 2
        assert keeper.count(OpCode.GET_DATA) == 65


@on_both_backends
async def test_client_pauses_when_server_closes_connections_at_once() -> None:
    keeper = Keeper()
    async with client_of(keeper) as client:
        keeper.on_request = lambda opcode, record: Action.CUT_BEFORE
        with anyio.move_on_after(10.0):
            while True:
                with pytest.raises(ConnectionLost):
                    await client.create("/a")

        assert len(keeper.dialled) < 40
        keeper.on_request = lambda opcode, record: Action.SERVE


@on_both_backends
async def test_closing_client_ends_session_on_server() -> None:
    keeper = Keeper()
    async with client_of(keeper) as client:
        await client.create("/mine", ephemeral=True)

    assert keeper.sessions == {}
    assert "/mine" not in keeper.znodes
    with pytest.raises(ClientClosed):
        await client.get("/")


@on_both_backends
async def test_closing_client_does_not_block_on_silent_server() -> None:
    keeper = Keeper()
    async with client_of(keeper):
        keeper.is_silent = True
        started = anyio.current_time()

    assert anyio.current_time() - started < 3.0


@on_both_backends
async def test_closing_client_ends_operations_of_other_tasks() -> None:
    keeper = Keeper()
    async with anyio.create_task_group() as tasks, client_of(keeper) as client:
        _, change = await client.exists_and_watch("/never")
        tasks.start_soon(expect_closed, change.wait)
        keeper.is_silent = True
        tasks.start_soon(expect_closed, client.get, "/")
        await anyio.sleep(0.1)


async def expect_closed(operation, *arguments) -> None:  # type: ignore[no-untyped-def]
    with pytest.raises(ClientClosed):
        await operation(*arguments)


@on_both_backends
async def test_body_error_is_raised_unwrapped() -> None:
    """The error is not in an exception group: the client's internal tasks are not visible to the caller."""
    keeper = Keeper()

    with pytest.raises(NoNode):
        async with client_of(keeper) as client:
            await client.get("/missing")


@on_both_backends
async def test_cancelled_request_does_not_affect_others() -> None:
    keeper = Keeper()
    keeper.on_request = Once(Action.HOLD, OpCode.GET_DATA)
    async with client_of(keeper) as client:
        await client.create("/a", b"1")
        with anyio.move_on_after(1.0) as scope:
            await client.get("/")
        assert scope.cancelled_caught
        keeper.links[-1].release()

        assert (await client.get("/a")).data == b"1"


@on_both_backends
async def test_one_shot_watches_miss_nothing_during_reconnect() -> None:
    keeper = Keeper()
    async with client_of(keeper) as client, client_of(keeper) as other:
        await client.create("/a")
        _, data = await client.get_and_watch("/a")
        _, created = await client.exists_and_watch("/b")
        _, children = await client.get_children_and_watch("/")
        _, untouched = await client.get_and_watch("/")
        keeper.is_reachable = False
        next(link for link in keeper.links if link.session_id == client.session_id).cut()
        await anyio.sleep(0.1)
        await other.set("/a", b"2")
        await other.create("/b")
        keeper.is_reachable = True

        assert (await data.wait()).path == "/a"
        assert (await created.wait()).path == "/b"
        assert (await children.wait()).path == "/"
        with anyio.move_on_after(5.0) as scope:
            await untouched.wait()
        assert scope.cancelled_caught
        await other.set("/", b"x")
        await untouched.wait()


@on_both_backends
async def test_watches_are_registered_at_new_server_with_last_zxid() -> None:
    keeper = Keeper()
    async with client_of(keeper) as client:
        await client.create("/a")
        seen = keeper.zxid
        _, change = await client.get_and_watch("/a")
        keeper.cut_all()
        await client.sync()

        (rearm,) = [record for opcode, record in keeper.seen if opcode == OpCode.SET_WATCHES2]
        assert rearm == SetWatches2(seen, ["/a"], [], [], [], [])
        change.cancel()


@on_both_backends
async def test_cancelled_client_ends_its_session() -> None:
    """Otherwise other clients would wait for its locks until the session expires."""
    keeper = Keeper()

    with anyio.CancelScope() as scope:
        async with client_of(keeper) as client:
            await client.create("/lock", ephemeral=True)
            scope.cancel()
            await anyio.sleep_forever()

    assert keeper.sessions == {}
    async with client_of(keeper) as client:
        assert await client.exists("/lock") is None

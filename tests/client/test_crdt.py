"""Policies and the data types of CRDT subtrees in the client library, on a simulated cluster."""

from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

import pytest
import trio

import coord
from coord import SimulatedWorld
from coord.admin import Admin, Policy
from coord.core.features.crdt.backend import CrdtBackend
from coord.testing.local.cluster import LocalCluster
from coord.testing.local.ports import free_ports
from coord_client import (
    CREATOR_ALL_ACL,
    OPEN_ACL_UNSAFE,
    Client,
    ExtensionUnavailable,
    NotEmpty,
    WaitTimeout,
    connect,
)
from coord_client.sync import connect as connect_in_thread
from coord_protocol.errors import BadArguments, ExtensionError, NoAuth, NoNode, NotReadOnly, OperationTimeout
from coord_protocol.policies import DataType, policy_path
from tests.operating import operate

COUNTER = "kind=crdt type=counter"

CALLS: dict[DataType, list[Callable[[Client, str], Awaitable[object]]]] = {
    DataType.COUNTER: [lambda c, path: c.crdt.counter(path).add(), lambda c, path: c.crdt.counter(path).value()],
    DataType.MAXIMUM: [
        lambda c, path: c.crdt.max_register(path).write(1),
        lambda c, path: c.crdt.max_register(path).value(),
    ],
    DataType.REGISTER: [
        lambda c, path: c.crdt.register(path).write("+1"),
        lambda c, path: c.crdt.register(path).read(),
    ],
    DataType.SET: [
        lambda c, path: c.crdt.grow_only_set(path).add("a"),
        lambda c, path: c.crdt.grow_only_set(path).contains("a"),
        lambda c, path: c.crdt.grow_only_set(path).elements(),
    ],
}


@pytest.fixture
async def client() -> AsyncIterator[Client]:
    async with coord.simulated(servers=1) as world:
        yield await world.connect()


async def create_each_type(client: Client) -> None:
    """Create the subtrees /counter, /max, /register and /set."""
    for type_ in DataType:
        await Admin(client).set_policy(f"/{type_}", Policy(type=type_))


@pytest.mark.parametrize("type_", DataType)
async def test_new_znode_has_the_default_acl_or_is_refused(type_: DataType) -> None:
    write, read, *_ = CALLS[type_]
    async with coord.simulated(servers=1) as world:
        stranger = await world.connect()
        owner = await world.connect(auth=[("digest", "ann:secret")], default_acl=CREATOR_ALL_ACL)
        await Admin(stranger).set_policy("/open", Policy(type=type_))
        await Admin(owner).set_policy("/own", Policy(type=type_))

        await write(owner, "/own/written")
        await owner.ensure_path("/own/created")
        with pytest.raises(ExtensionError):
            await write(owner, "/open/a")
        with pytest.raises(ExtensionError):
            await owner.create("/open/a")

        assert await owner.get_children("/open", in_pages=True) == []
        for path in ("/own/written", "/own/created"):
            with pytest.raises(NoAuth):
                await read(stranger, path)


async def test_default_acl_does_not_apply_to_a_znode_that_exists() -> None:
    async with coord.simulated(servers=1) as world:
        client = await world.connect(auth=[("digest", "ann:secret")], default_acl=CREATOR_ALL_ACL)
        await Admin(await world.connect()).set_policy("/open", COUNTER)
        await client.ensure_path("/open/a", acl=OPEN_ACL_UNSAFE)

        await client.ensure_path("/open/a")

        assert await client.crdt.counter("/open/a").add(2) == 2


async def test_unwritten_objects_are_empty(client: Client) -> None:
    await create_each_type(client)

    for below in ("", "/missing"):
        assert await client.crdt.counter(f"/counter{below}").value() == 0
        assert await client.crdt.max_register(f"/max{below}").value() is None
        assert (await client.crdt.register(f"/register{below}").read()).texts == ()
        assert await client.crdt.grow_only_set(f"/set{below}").elements() == set()


async def test_write_after_reading_an_unwritten_register_replaces_nothing(client: Client) -> None:
    await create_each_type(client)
    register = client.crdt.register("/register/colour")
    nothing = await register.read()
    await register.write("red")

    assert (await register.write("blue", nothing.seen)).texts == ("blue", "red")


async def test_objects_refuse_other_subtrees(client: Client) -> None:
    await create_each_type(client)

    for type_, calls in CALLS.items():
        for call in calls:
            with pytest.raises(ExtensionError, match=f"not in a CRDT subtree: set kind=crdt type={type_} with"):
                await call(client, "/plain")
            for other in set(DataType) - {type_}:
                with pytest.raises(ExtensionError, match=f"has type={other}, .* needs .* type={type_}"):
                    await call(client, f"/{other}/a")
    with pytest.raises(ExtensionError, match=r"the ordinary counter is `client\.counter\(path\)`"):
        await client.crdt.counter("/plain").add()
    for element in ("", "a/b"):
        with pytest.raises(ValueError, match="an element is the name of a znode"):
            await client.crdt.grow_only_set("/set").add(element)


async def test_invalid_writes_are_explained(client: Client) -> None:
    await create_each_type(client)
    counter = client.crdt.counter("/counter/a")

    for amount in (1.5, True):
        with pytest.raises(TypeError, match="amount must be int"):
            await counter.add(amount)
    with pytest.raises(ExtensionError, match=r"refused: '\+\d+' is not \+N or -N with at most 18 digits$"):
        await counter.add(2**70)
    with pytest.raises(NoNode, match=r"^/counter/a: no such znode: create it first, as the parent of /counter/a/b"):
        await client.crdt.counter("/counter/a/b").add()
    for path in ("/counter", "/counter/a"):
        with pytest.raises(ExtensionError, match=rf"^{path}: .* use `client\.crdt\.counter`"):
            await client.counter(path).add(1)
    assert await client.get_children("/counter") == []


async def test_register_write_without_seen_replaces_all_texts(client: Client) -> None:
    await create_each_type(client)
    register = client.crdt.register("/register")
    await register.write("red")

    assert [(await register.write(text)).texts for text in ("blue", "")] == [("blue",), ()]


async def test_conflicting_policy_is_named_and_creates_no_znode(client: Client) -> None:
    await Admin(client).set_policy("/totals", COUNTER)
    await Admin(client).set_policy("/flags", "kind=chain")
    await Admin(client).set_policy("/app/a/config", "reads=linearizable")
    await Admin(client).set_policy("/site/visits", COUNTER)

    for path, policy, conflict in (
        ("/totals/a/b", "kind=chain", f"is inside /totals ({COUNTER})"),
        ("/totals/a", COUNTER, f"is inside /totals ({COUNTER})"),
        ("/totals/a", "reads=linearizable", f"is inside /totals ({COUNTER})"),
        ("/flags/a", COUNTER, "is inside /flags (kind=chain)"),
        ("/app", COUNTER, "contains /app/a/config (reads=linearizable)"),
        ("/site", "kind=chain", f"contains /site/visits ({COUNTER})"),
    ):
        with pytest.raises(BadArguments) as refused:
            await Admin(client).set_policy(path, policy)
        assert str(refused.value).startswith(f"{path}: {conflict}; choose ")
    assert [await client.exists(path) for path in ("/totals/a", "/flags/a", "/app")] == [None] * 3


@pytest.mark.ci
async def test_errors_without_a_quorum_say_so(coord_world: SimulatedWorld) -> None:
    majority = await coord_world.connect(servers=[1])
    await Admin(majority).set_policy("/totals", COUNTER)
    await Admin(majority).set_policy("/flags", "kind=chain")
    await trio.sleep(1)
    coord_world.partition({1, 2}, {3})
    await trio.sleep(5)

    with pytest.raises(NotReadOnly, match=r"/flags: the server has no quorum.* chain subtrees"):
        await (await coord_world.connect(servers=[3], read_only=True)).get("/flags")
    with pytest.raises(OperationTimeout, match="read_only=True"):
        await coord_world.connect(servers=[3], connect_timeout=1)


async def test_closed_subtree_is_reopened_by_its_policy(client: Client) -> None:
    await Admin(client).set_policy("/totals", f"{COUNTER} writes=off")
    with pytest.raises(ExtensionError, match="reopen the subtree with `coord policy set`"):
        await client.crdt.counter("/totals").add()

    await Admin(client).set_policy("/totals", COUNTER)

    assert await client.crdt.counter("/totals").add() == 1


@pytest.mark.ci
async def test_set_and_max_register_merge_after_a_partition(coord_world: SimulatedWorld) -> None:
    majority = await coord_world.connect(servers=[1])
    await create_each_type(majority)
    await trio.sleep(1)
    coord_world.partition({1, 2}, {3})
    await trio.sleep(5)
    minority = await coord_world.connect(servers=[3], read_only=True)

    for client, name, number in ((minority, "a", 7), (majority, "b", -5)):
        names, highest = client.crdt.grow_only_set("/set/names"), client.crdt.max_register("/max/highest")
        await names.add(name)
        await names.add(name)
        assert await names.elements() == {name}
        assert [await highest.write(number), await highest.write(number - 1)] == [number, number]
    coord_world.heal()
    await trio.sleep(5)

    assert await majority.crdt.grow_only_set("/set/names").elements() == {"a", "b"}
    assert [await majority.crdt.grow_only_set("/set/names").contains(name) for name in "ac"] == [True, False]
    assert await majority.crdt.max_register("/max/highest").value() == 7


@pytest.mark.ci
async def test_new_cluster_accepts_a_policy_at_once(tmp_path: Path) -> None:
    ports = free_ports(6)
    async with LocalCluster(tmp_path, ports[:3], ports[3:]) as cluster:
        await cluster.start(1, 2, 3)
        async with connect(cluster.address(1)) as client:
            await Admin(client).set_policy("/totals", COUNTER, timeout=30)

            assert await client.crdt.counter("/totals").add(5) == 5


async def test_nearest_policy_is_inherited(client: Client) -> None:
    await Admin(client).set_policy("/a", "reads=linearizable")
    await Admin(client).set_policy("/a/b/c", "reads=any")

    assert await Admin(client).get_policy("/a/b") is None
    assert str(await Admin(client).get_policy("/a/b", inherited=True)) == "reads=linearizable"
    assert str(await Admin(client).get_policy("/a/b/c/d", inherited=True)) == "reads=any"
    assert [await Admin(client).clear_policy(path) for path in ("/a", "/a", "/a/b/c")] == [True, False, True]
    assert await client.exists(policy_path("/a/b/c")) is None


async def test_crdt_policy_is_replaced_unless_data_would_be_converted(client: Client) -> None:
    await Admin(client).set_policy("/totals", "kind=crdt type=set")
    await Admin(client).set_policy("/totals", COUNTER)
    await client.crdt.counter("/totals/home").add(5)

    with pytest.raises(NotEmpty, match=r"^/totals: is not empty, [^:]*; choose a new path"):
        await Admin(client).set_policy("/totals", "kind=crdt type=max")
    assert await client.crdt.counter("/totals/home").add(1) == 6
    await Admin(client).set_policy("/totals", "reads=linearizable")

    assert (await client.get("/totals/home")).data == b"6"
    assert str(await Admin(client).get_policy("/totals")) == "reads=linearizable"


@pytest.mark.ci
async def test_crdt_policy_stays_open_until_each_member_has_merged(coord_world: SimulatedWorld) -> None:
    client = await coord_world.connect(servers=[1])
    await Admin(client).set_policy("/totals", COUNTER)
    await trio.sleep(1)
    coord_world.partition({1, 2}, {3})
    await trio.sleep(5)
    await (await coord_world.connect(servers=[3], read_only=True)).crdt.counter("/totals").add(5)

    with pytest.raises(WaitTimeout, match="/totals: the subtree keeps its CRDT policy"):
        await Admin(client).clear_policy("/totals", timeout=0.5)
    assert await client.crdt.counter("/totals").add(1) == 1
    with trio.move_on_after(0.5):
        await Admin(client).clear_policy("/totals")
    assert await client.crdt.counter("/totals").add(1) == 2
    coord_world.heal()

    assert await Admin(client).clear_policy("/totals")
    assert (await client.get("/totals")).data == b"7"


@pytest.mark.ci
async def test_policy_is_cleared_although_another_client_gives_up_clearing_it(coord_world: SimulatedWorld) -> None:
    patient, impatient = await coord_world.connect(servers=[1]), await coord_world.connect(servers=[1])
    await Admin(patient).set_policy("/totals", COUNTER)
    coord_world.partition({1, 2}, {3})
    await trio.sleep(5)

    async def give_up() -> None:
        with trio.move_on_after(1):
            await Admin(impatient).clear_policy("/totals")
        coord_world.heal()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(give_up)
        await trio.sleep(0.5)
        assert await Admin(patient).clear_policy("/totals")


async def test_addition_is_sent_again_if_the_server_sends_its_client_away(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    await Admin(client).set_policy("/totals", COUNTER)
    answers = iter([False, True])
    monkeypatch.setattr(CrdtBackend, "accepts_writes", lambda self, has_session: next(answers))

    assert await client.crdt.counter("/totals").add(5) == 5


@pytest.mark.ci
async def test_configuration_follows_a_counter_through_merges_and_the_end_of_its_policy(client: Client) -> None:
    await Admin(client).set_policy("/totals", COUNTER)
    async with client.config("/totals") as config:

        async def cached() -> bytes:
            await trio.sleep(1)
            return config.value

        async with trio.open_nursery() as nursery:
            for _ in range(200):  # many more writes than merges
                nursery.start_soon(client.crdt.counter("/totals").add)
        await client.crdt.counter("/totals").add()
        assert await cached() == b"201"

        await Admin(client).clear_policy("/totals")
        await client.set("/totals", b"plain")
        assert await cached() == b"plain"


async def test_max_register_that_is_created_without_data_is_zero(client: Client) -> None:
    await create_each_type(client)
    await client.ensure_path("/max/peak")

    assert await client.crdt.max_register("/max/peak").write(-5) == 0


def test_policy_is_relative_to_the_chroot(coord_address: str) -> None:
    with connect_in_thread(f"{coord_address}/crdt-tenant") as tenant, connect_in_thread(coord_address) as outside:
        operate(tenant, Admin.set_policy, "/totals", COUNTER)

        assert tenant.crdt.counter("/totals/home").add(-2) == -2
        assert str(operate(outside, Admin.get_policy, "/crdt-tenant/totals")) == COUNTER
        assert operate(outside, Admin.get_policy, "/totals") is None
        with pytest.raises(BadArguments, match=r"^/totals/a: is inside /totals "):
            operate(tenant, Admin.set_policy, "/totals/a", "kind=chain")
        with pytest.raises(ValueError, match=r"^invalid path '/totals/\.\.': "):
            tenant.crdt.grow_only_set("/totals").add("..")
        assert operate(tenant, Admin.clear_policy, "/totals")
        assert operate(outside, Admin.get_policy, "/crdt-tenant/totals") is None


@pytest.mark.needs("zookeeper")
async def test_zookeeper_has_no_policies(zookeeper_address: str) -> None:
    async with connect(zookeeper_address) as client:
        with pytest.raises(ExtensionUnavailable, match="/totals: policies need coord's servers"):
            await Admin(client).set_policy("/totals", COUNTER)

        assert await client.exists("/totals") is None

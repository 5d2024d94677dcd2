"""A client with a chroot uses a subtree as any other client does. The servers see only full paths."""

import pytest
import trio

from coord.admin import Admin
from coord_client import connect
from coord_protocol.errors import ExtensionError
from coord_protocol.records import EventType
from tests.conformance.exemptions import Exemption
from tests.conformance.kinds import Kind
from tests.e2e.clusters import TEST_TIMEOUT

pytestmark = pytest.mark.e2e


async def test_chroot_above_or_at_the_subtree_changes_only_the_paths(coord_address: str, kind: Kind) -> None:
    root = kind.root.removeprefix("/app")
    async with connect(coord_address) as client:
        await client.ensure_path(kind.root)
        async with connect(f"{coord_address}/app") as above, connect(coord_address + kind.root) as inside:
            if kind.policy:
                await Admin(above).set_policy(root, kind.policy)
            _, change = await above.exists_and_watch(f"{root}/a")

            assert await inside.create("/a", kind.data(1)) == "/a"
            with trio.fail_after(TEST_TIMEOUT):
                event = await change.wait()
            await above.set(f"{root}/a", kind.data(2))

            assert (event.type, event.path) == (EventType.CREATED, f"{root}/a")
            assert await inside.get_children("/") == ["a"]
            assert (await inside.get("/a")).data == (await client.get(f"{kind.root}/a")).data == kind.shown(2)
        policies = {subtree.path: subtree.policy for subtree in (await Admin(client).status()).subtrees}
        assert policies == ({kind.root: kind.policy} if kind.policy else {})


async def test_queue_and_counter_work_below_a_chroot(coord_address: str, kind: Kind) -> None:
    async with connect(coord_address) as client:
        await kind.prepare(client)
        async with connect(coord_address + kind.root) as inside:
            queue = inside.queue("/jobs")
            if Exemption.MULTI.covers(kind):
                with pytest.raises(ExtensionError):
                    await queue.put(b"job", delay=0.01)
                return
            await queue.put(b"job", delay=0.01)
            await inside.counter("/a/n").add(5)

            with trio.fail_after(TEST_TIMEOUT):
                async with queue.take() as item:
                    assert item.data == b"job"

        assert await client.get_children(f"{kind.root}/jobs/items") == []
        assert (await client.get(f"{kind.root}/a/n")).data == b"5"

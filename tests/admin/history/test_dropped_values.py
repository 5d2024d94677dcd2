"""No query takes a value that the history has dropped for an empty value."""

import pytest

import coord
from coord.admin import Admin
from coord_client import Delete, HistoryCompacted, Set
from tests.admin.history.dropping import LENGTH, PATHS, shrink_backlog


@pytest.mark.ci
async def test_queries_report_a_dropped_value(monkeypatch: pytest.MonkeyPatch) -> None:
    shrink_backlog(monkeypatch)
    async with coord.simulated(servers=1) as world:
        client = await world.connect("deployer")
        await client.create("/holder", b"small", ephemeral=True)
        small = client.session.last_zxid
        await client.set("/holder", b"x" * 1000)
        for path in PATHS:
            await client.create(path, bytes(LENGTH))
        before = client.session.last_zxid
        await client.transaction(Set("/holder", b"y" * 1000), *map(Delete, PATHS))

        write = (await Admin(client).history.changes("/holder")).items[-1]

        assert write.old is not None
        assert (write.old.is_data_dropped, write.old.data, write.old.stat.data_length) == (True, None, 1000)
        assert (await Admin(client).history.read("/holder", at=small))["/holder"].data == b"small"
        assert [each.name for each in (await Admin(client).history.holders("/holder")).items] == ["deployer"]
        assert PATHS[0][1:] in await Admin(client).history.children("/", at=before)
        with pytest.raises(HistoryCompacted, match="large value of 1,000 bytes"):
            await Admin(client).history.read("/holder", at=before)
        with pytest.raises(HistoryCompacted):
            async with client.watch("/holder", after=before) as changes:
                await anext(changes)

"""A request to reload files is not lost."""

from pathlib import Path

import trio

from coord.server.security.certificates import CHECK_INTERVAL, Reloadable


async def test_reload_that_is_requested_before_the_watch_starts_is_carried_out(tmp_path: Path) -> None:
    """A server may get SIGHUP while it starts. The file is unchanged, so only the request can cause the second read."""
    reads = iter(range(10))
    reloadable = Reloadable("the files", [tmp_path], lambda: next(reads))

    reloadable.reload()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(reloadable.watch_files)
        deadline = trio.current_time() + 5 * CHECK_INTERVAL
        while not reloadable.value and trio.current_time() < deadline:
            await trio.sleep(0.01)
        nursery.cancel_scope.cancel()

    assert reloadable.value == 1

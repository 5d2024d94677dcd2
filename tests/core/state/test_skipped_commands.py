"""Removing one command from an entry batch keeps the indexes of all others."""

from coord.core.state.log import commands


def test_command_is_replaced_by_one_without_effect() -> None:
    paths = [["/a"], ["/b", "/cc"], ["/d"]]
    blocks = [
        commands.block(member, 1, 1, [commands.prune([path]) for path in each]) for member, each in enumerate(paths)
    ]
    run = commands.batch_data(5, 6, blocks)
    written = [commands.command_at(run, position) for position in range(4)]
    assert written == [commands.prune([path]) for each in paths for path in each]

    for position in range(4):
        read = commands.without_command(run, position)
        expected = [*written]
        expected[position] = commands.keep_alive([])
        assert [commands.command_at(read, each) for each in range(4)] == expected
        assert len(read) == sum(map(len, expected)) + commands.BATCH_HEAD.size + 3 * commands.BLOCK_HEAD.size

"""Skipped entries: recovery replaces exactly their commands, and the list of them is durable."""

from contextlib import suppress

import pytest

from coord.core.raft.types import EntryBatch
from coord.core.state.log import commands
from coord.server.storage.errors import DamagedFile
from coord.server.storage.skipped import SKIPPED_NAME, read_skipped, write_skipped
from coord.testing.sim.servers.disk import PowerLost
from tests.core.state import make
from tests.server.storage.building import ME, append, entry_batch, found_in, write_log
from tests.server.storage.simulated import SimulatedFiles, all_but_first, call_numbers, nothing


def three_commands(first: int) -> EntryBatch:
    block = commands.block(ME, 1, first, [make.prune(["/a"])] * 3)
    return entry_batch(first, commands.batch_data(0, 0, [block]), count=3)


@pytest.mark.parametrize("skipped", [[], [1], [3], [4], [2, 5, 6]], ids=str)
def test_recovery_empties_only_the_skipped_commands(skipped: list[int]) -> None:
    files = SimulatedFiles()
    write_log(files, append(three_commands(1), three_commands(4)))

    write_skipped(files, skipped)

    batches = found_in(files.after_crash(nothing)).batches
    found = [command for batch in batches for command in commands.decode_commands(batch)]
    assert [index for index, command in enumerate(found, 1) if not command.body] == skipped


def test_member_that_receives_a_skipped_entry_has_another_head() -> None:
    """Records a limit that `coord/docs/guides/backup.md` documents: the receiver's log hash lacks the command.

    The sender's log hash must not change, because its files still contain that command.
    """
    sender, receiver = SimulatedFiles(), SimulatedFiles()
    write_log(sender, append(three_commands(1)))
    original = found_in(sender).hashes.log_hash
    write_skipped(sender, [2])

    write_log(receiver, append(*found_in(sender).batches))

    assert found_in(receiver).batches == found_in(sender).batches
    assert found_in(sender).hashes.log_hash == original != found_in(receiver).hashes.log_hash


def test_crash_leaves_the_old_list_or_the_new_one() -> None:
    for number in call_numbers():
        files = SimulatedFiles()
        write_skipped(files, [1])
        files.crash_at = files.operations + number
        with suppress(PowerLost):
            write_skipped(files, [1, 2])
            break

        for survives in nothing, all_but_first():
            assert read_skipped(files.after_crash(survives)) in ([1], [1, 2])


def test_damaged_list_is_refused() -> None:
    """Without the list, this member would apply an entry that the others skip."""
    files = SimulatedFiles()
    write_skipped(files, [1])
    assert read_skipped(files) == [1]

    files.content(SKIPPED_NAME).pop()

    with pytest.raises(DamagedFile, match="coord admin skip"):
        found_in(files)

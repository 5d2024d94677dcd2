"""A trial shows the changes of a directory, and leaves the real files as they are."""

from contextlib import closing
from pathlib import Path

from coord.server.storage.files import Files, RealFiles
from coord.server.storage.trial import TrialFiles, is_in_use


def change(files: Files) -> dict[str, list[bytes]]:
    """Change the directory. Return some ranges of each file, by its name."""
    with closing(files):
        files.lock()
        files.write("old", 2, b"abcd")
        files.grow("old", 14)
        files.write("old", 5, b"uvwxyz")
        files.write("old", 0, b"z")
        files.write("partly", 3, b"ab")
        files.rename("old", "renamed")
        files.create("old", 4)
        files.write("old", 1, b"n")
        files.remove("removed")
        ranges = (0, 100), (3, 4), (9, 3), (20, 1)
        return {name: [files.read(name, *each) for each in ranges] for name in files.names()}


def test_trial_reads_what_a_real_change_would_leave(tmp_path: Path) -> None:
    original = {"lock": b"", "old": b"0123456789", "partly": b"0123456789", "removed": b"x"}
    for name, data in original.items():
        (tmp_path / name).write_bytes(data)

    tried = change(TrialFiles(str(tmp_path)))

    assert {path.name: path.read_bytes() for path in tmp_path.iterdir()} == original
    assert tried == change(RealFiles(str(tmp_path)))


def test_server_can_start_during_a_trial(tmp_path: Path) -> None:
    (tmp_path / "lock").touch()
    assert not is_in_use(str(tmp_path))

    with closing(TrialFiles(str(tmp_path))) as trial, closing(RealFiles(str(tmp_path))) as real:
        trial.lock()
        real.lock()

        assert is_in_use(str(tmp_path))

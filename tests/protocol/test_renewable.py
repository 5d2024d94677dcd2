"""Values that are read again. The tests of the client and of the server renew real certificates."""

import os
from itertools import count
from pathlib import Path

import pytest

from coord_protocol.renewable import Renewable


def test_forced_renewal_during_a_read_happens_at_the_next_call(tmp_path: Path) -> None:
    versions = count()

    def read() -> int:
        version = next(versions)
        if version == 1:
            renewable.renew(force=True)
        return version

    renewable = Renewable("the password", read, [tmp_path / "unchanged"])

    assert renewable.renew(force=True) == 1
    assert renewable.renew() == 2
    assert renewable.renew() == 2


def test_error_of_any_class_causes_one_warning_even_without_a_message() -> None:
    warnings: list[str] = []
    renewable = Renewable("the password", iter(["first"]).__next__, warn=warnings.append)

    assert [renewable.renew(), renewable.renew()] == ["first", "first"]
    assert warnings == ["cannot renew the password; the earlier version stays in use: StopIteration()"]


@pytest.mark.skipif(os.name == "nt", reason="symbolic links need a privilege, and wine creates none")
def test_error_ends_when_a_link_points_to_the_earlier_file_again(tmp_path: Path) -> None:
    link = tmp_path / "current"
    (tmp_path / "valid").write_text("1")
    (tmp_path / "invalid").write_text("one")
    link.symlink_to("valid")
    warnings: list[str] = []
    renewable = Renewable("the number", lambda: int(link.read_text()), [link], warn=warnings.append)
    has_error = []

    for target in "invalid", "valid", "invalid":
        link.unlink()
        link.symlink_to(target)
        assert renewable.renew() == 1
        has_error.append(bool(renewable.last_error))

    assert has_error == [True, False, True]
    assert len(warnings) == 2


def test_single_file_name_is_not_taken_for_a_sequence_of_names() -> None:
    with pytest.raises(TypeError, match="files must be a list of paths, not str"):
        Renewable("the password", str, "password.txt")

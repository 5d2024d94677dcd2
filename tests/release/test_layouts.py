"""The records of the last release still have their layouts."""

from typing import Final

from tests.release import LAYOUTS
from tests.release.layouts import layouts

ADVICE: Final = {
    "client": "add a new record with a new opcode instead, and increase EXTENSIONS_VERSION",
    "status": "add a key with a default instead",
    "member": "add a new class with a new tag instead, and use it from a new feature level on",
    "rule": "add a feature level, and use the new value only while that level is active",
    "link": "add a version to SUPPORTED_VERSIONS, and keep the old format for links of the old version",
}


def test_released_layouts_are_unchanged() -> None:
    changed = set(LAYOUTS.read_text().splitlines()) - set(layouts())

    problems = [f"{line}\n    restore this; {ADVICE[line.split()[0]]}" for line in sorted(changed)]

    heading = "the last release depends on layouts that have changed; see coord/docs/contributing/releasing.md"
    assert not problems, "\n".join([heading, *problems])

"""Each page is in the table of contents, and the documented installations are tested."""

import re
import shlex
from pathlib import Path

from tests.docs.reader import (
    CLIENT_GUIDE,
    SITE,
    installations,
    shell_blocks,
)


def test_installations_are_those_that_the_tests_run() -> None:
    """The fixture `install` runs the commands of these two pages, which also install pytest."""
    commands = installations("README.md") + installations(CLIENT_GUIDE)
    tested = [[word for word in shlex.split(command, comments=True) if word != "pytest"] for command in commands]

    assert [text for text in shell_blocks("coord/docs/installation.md") if shlex.split(text) not in tested] == []


def pages_below(page: Path) -> list[Path]:
    """Return a page, and all pages that its toctrees lead to."""
    trees = re.findall(r"(?ms)^```\{toctree\}\n(.*?)^```$", page.read_text())
    names = [line.rpartition("<")[2].rstrip(">") for tree in trees for line in tree.splitlines() if line[:1] not in ":"]
    return [page, *(each for name in names for each in pages_below(page.parent / f"{name}.md"))]


def test_each_page_is_in_exactly_one_toctree() -> None:
    assert sorted(pages_below(SITE / "index.md")) == sorted(SITE.rglob("*.md"))

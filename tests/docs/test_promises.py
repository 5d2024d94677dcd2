"""Each promise names its tests, and the files that the pages name exist. A promise is an item of a bulleted list."""

import re

import pytest

from tests.docs.reader import ROOT, SITE
from tests.docs.test_security import ITEM

PATH = re.compile(r"`((?:tests|coord|client)/[^`]*)`")

each_page = pytest.mark.parametrize("name", ["promises.md", "client.md"])


def untested(page: str) -> list[str]:
    return [promise for promise in ITEM.findall(page) if not re.search(r"\n  - Tests?: .*`tests/", promise)]


def missing(page: str) -> list[str]:
    return [path for path in PATH.findall(page) if not (ROOT / path).exists()]


@each_page
def test_each_promise_names_a_test(name: str) -> None:
    assert untested((SITE / "guarantees" / name).read_text()) == []


@each_page
def test_each_named_file_exists(name: str) -> None:
    assert missing((SITE / "guarantees" / name).read_text()) == []


def test_untested_promises_and_missing_files_are_found() -> None:
    """Ensures that the two tests above can fail."""
    page = "* One.\n  - Code: `coord/raft`\n* Two.\n  - Tests: `tests/gone`\n"

    assert untested(page) == ["* One.\n  - Code: `coord/raft`"]
    assert missing(page) == ["tests/gone"]

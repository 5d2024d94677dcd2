"""All documentation is on the site, each page is in its table of contents, and each example has a test."""

import re
import shlex
from collections import Counter
from pathlib import Path
from typing import Final

from tests.docs.reader import (
    BLOCK,
    CLIENT_GUIDE,
    GENERATED,
    MARKDOWN,
    ROOT,
    SITE,
    Example,
    examples_in,
    installations,
    shell_blocks,
)
from tests.docs.test_pages import PAGES, RUNNERS

MAX_README_LINES: Final = 20

OPERATIONS: Final = "tests/docs/test_operations.py::test_operations"
TUTORIAL: Final = "tests/docs/test_tutorial.py::test_tutorial_prints_what_it_shows"
APPLICATIONS: Final = "tests/apps/__main__.py::main"
"""Runs the real applications. It is in no tier, because it takes 40 minutes."""

RUN_BY: Final = {
    "README.md": [("sh", 1, "tests/docs/conftest.py::server")],
    "contributing/architecture.md": [("diff", 1, "tests/docs/test_architecture.py::test_example_adds_a_request_type")],
    "contributing/releasing.md": [
        ("sh", 1, "tests/packaging/test_release.py::test_documented_steps_build_complete_packages")
    ],
    "guides/applications/celery.md": [
        ("sh", 1, "tests/apps/test_apps.py::test_one_celery_beat_runs_through_all_faults")
    ],
    "guides/applications/clickhouse.md": [("xml", 1, APPLICATIONS), ("sql", 1, APPLICATIONS)],
    "guides/applications/flink.md": [("yaml", 1, APPLICATIONS)],
    "guides/applications/patroni.md": [("yaml", 1, APPLICATIONS)],
    "guides/applications/prometheus.md": [("yaml", 1, APPLICATIONS)],
    "guides/applications/spark.md": [("properties", 1, APPLICATIONS)],
    "guides/applications/tooz.md": [("python", 1, APPLICATIONS)],
    "guides/backup.md": [("sh", 4, OPERATIONS)],
    "guides/cluster.md": [
        ("sh", 2, "tests/docs/test_operations.py::test_cluster_of_three_machines"),
        ("sh", 1, OPERATIONS),
    ],
    "guides/command-line.md": [("toml", 1, "tests/cli/test_profiles.py::test_profiles_of_the_guide")],
    "guides/connecting.md": [("sh", 1, "tests/docs/test_pages.py::test_examples_run_twice")],
    "guides/deployment.md": [
        ("yaml", 1, "tests/packaging/test_chart.py::test_values_of_the_guide_open_the_http_port_to_a_namespace"),
    ],
    "guides/from-zookeeper.md": [
        ("sh", 4, "tests/docs/test_migration.py::test_applications_keep_sessions_writes_and_locks"),
        ("sh", 2, "tests/docs/test_migration.py::test_standalone_server_keeps_its_sessions"),
    ],
    "guides/history.md": [("sh", 3, OPERATIONS)],
    "guides/logs.md": [
        ("json", 1, "tests/server/test_audit_log.py::test_server_records_changes_once_across_a_restart")
    ],
    "guides/members.md": [("sh", 7, OPERATIONS)],
    "guides/monitoring.md": [
        ("yaml", 1, "tests/admin/test_metrics.py::test_promtool_accepts_the_documented_configuration_and_the_dashboard")
    ],
    "guides/production.md": [
        ("sh", 11, "tests/docs/test_production.py::test_no_write_is_lost_from_installation_to_replacement")
    ],
    "guides/readers.md": [("sh", 2, "tests/docs/test_performance.py::test_guide_starts_a_server_with_readers")],
    "guides/recovery.md": [("sh", 1, OPERATIONS)],
    "guides/sasl.md": [
        ("sh", 4, "tests/docs/test_security.py::test_guide_requires_a_login_with_a_password"),
        ("sh", 4, "tests/logins/test_kerberos.py::test_commands_of_the_guide_make_a_keytab_and_log_in"),
    ],
    "guides/security.md": [("sh", 7, "tests/docs/test_security.py::test_guide_closes_a_cluster_and_sets_up_a_tenant")],
    "guides/testing.md": [
        ("sh", 1, "tests/docs/test_pages.py::test_examples_run_twice"),
        ("sh", 1, "tests/sim/test_simulated.py::test_example_finds_the_double_execution_and_its_command_repeats_it"),
    ],
    "guides/tls.md": [("sh", 10, "tests/docs/test_security.py::test_guide_protects_members_and_clients")],
    "guides/zookeeper-settings.md": [
        ("sh", 1, "tests/docs/test_migration.py::test_server_starts_from_debians_zoo_cfg")
    ],
    "installation.md": [("sh", 2, "tests/docs/test_contents.py::test_installations_are_those_that_the_tests_run")],
    "reference/settings.md": [("toml", 1, "tests/docs/test_generated.py::test_example_of_settings_is_valid")],
    "tutorial.md": [("python", 4, TUTORIAL), ("sh", 20, TUTORIAL)],
}
"""The blocks that `test_pages.py` does not run, by page: their language, their number, and the test that runs them.
Raise a number only after you have made the test run the new block."""

CANNOT_RUN: Final = {
    "guides/sasl.md": [
        ("sh", 1, "It installs the extra `kerberos`, which takes minutes to compile."),
        ("dockerfile", 1, "The tests have no container engine."),
    ],
}
"""The blocks that no test runs, in the form of `RUN_BY`, with the reason."""

LOOKS_LIKE_CODE: Final = re.compile(
    r"^(\$ |pip |uv |coord .*--|import |from \S+ import |await |async |def )", re.MULTILINE
)


def name_of(page: Path) -> str:
    return str(page.relative_to(SITE if page.is_relative_to(SITE) else ROOT))


def needs_entry(page: Path, example: Example) -> bool:
    """Whether a block must be in one of the tables above.

    A `text` block is output or a listing. Commands with `uv run` are for developers: they run the tests themselves, or
    take minutes. `test_references.py` checks that their modules and files exist.
    """
    if example.language == "sh":
        return not all(line.startswith("uv run ") for line in example.text.replace("\\\n", "").splitlines())
    return example.language != "text" and not (example.language in RUNNERS and str(page.relative_to(ROOT)) in PAGES)


def test_each_block_is_run_or_is_known_not_to_run() -> None:
    found = Counter(
        (name_of(page), example.language)
        for page in MARKDOWN
        for example in examples_in(str(page))
        if needs_entry(page, example)
    )
    listed: Counter[tuple[str, str]] = Counter()
    for page, entries in (*RUN_BY.items(), *CANNOT_RUN.items()):
        for language, number, _ in entries:
            listed[page, language] += number

    assert dict(found) == dict(listed)


def test_each_named_test_exists() -> None:
    for test in {test for entries in RUN_BY.values() for _, _, test in entries}:
        file, function = test.split("::")
        assert f"def {function}(" in (ROOT / file).read_text(), test


def test_no_block_hides_from_the_tests() -> None:
    """A block needs a language, and code is not marked as text. Directives of MyST have no examples of their own."""
    for page in MARKDOWN:
        text = GENERATED.sub("", page.read_text())
        rest = BLOCK.sub("", re.sub(r"(?ms)^```\{.*?^```$", "", text))
        listings = [block["text"] for block in BLOCK.finditer(text) if block["language"] == "text"]

        assert not re.search(r"(?m)^[ >]*(```|~~~)", rest), page
        assert [listing for listing in listings if LOOKS_LIKE_CODE.search(listing)] == [], page


def test_installations_are_those_that_the_tests_run() -> None:
    """The fixture `install` runs the commands of these two pages, which also install pytest."""
    commands = installations("README.md") + installations(CLIENT_GUIDE)
    tested = [[word for word in shlex.split(command, comments=True) if word != "pytest"] for command in commands]

    assert [text for text in shell_blocks("coord/docs/installation.md") if shlex.split(text) not in tested] == []


def test_other_markdown_files_are_short_readmes_that_point_to_the_site() -> None:
    """The README of the repository may be longer. `MARKDOWN` leaves out `.github`, whose files GitHub requires."""
    for page in MARKDOWN:
        if not page.is_relative_to(SITE):
            text = page.read_text()

            assert page.name == "README.md", page
            assert "coord/docs" in text, page
            assert page.parent == ROOT or len(text.splitlines()) <= MAX_README_LINES, page


def pages_below(page: Path) -> list[Path]:
    """Return a page, and all pages that its toctrees lead to."""
    trees = re.findall(r"(?ms)^```\{toctree\}\n(.*?)^```$", page.read_text())
    names = [line.rpartition("<")[2].rstrip(">") for tree in trees for line in tree.splitlines() if line[:1] not in ":"]
    return [page, *(each for name in names for each in pages_below(page.parent / f"{name}.md"))]


def test_each_page_is_in_exactly_one_toctree() -> None:
    assert sorted(pages_below(SITE / "index.md")) == sorted(SITE.rglob("*.md"))

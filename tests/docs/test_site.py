"""The site builds without a network, and works in a browser: search, dark mode, copy buttons, a phone's screen."""

import os
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Any
from urllib.parse import unquote, urlsplit

import pytest

from tests.docs.browser import PHONE_WIDTH, build, chromium, show
from tests.docs.reader import ROOT, SITE

pytestmark = [pytest.mark.needs("site"), pytest.mark.timeout(600)]

MAX_SIDEBAR_LINKS = 40
"""Links that are visible at first. A further topic joins a page, or becomes the child of a page."""
EXTERNAL_RESOURCE = re.compile(
    r"""(?:\b(?:src|srcset|poster|data)=|<(?:link|image|use)\b[^>]*href=|url\(|@import\s)["']?(?:https?:)?//[^\s>]*"""
)


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    output = tmp_path_factory.mktemp("site")
    built = build(SITE, output)
    assert built.returncode == 0, built.stderr
    return output


@pytest.fixture(scope="module")
def browser() -> Iterator[Any]:
    with chromium() as started:
        yield started


def test_build_fails_on_each_broken_link(tmp_path: Path) -> None:
    example = os.path.relpath(ROOT / "examples" / "absent.py", tmp_path)
    links = ["missing.md", "other.md#no-such-heading", "#not-on-this-page", example]
    text = "".join(f"[link]({link})\n\n" for link in links)
    (tmp_path / "index.md").write_text(f"# Index\n\n{text}![image](lost.svg)\n\n```{{toctree}}\nother\n```\n")
    (tmp_path / "other.md").write_text("# Other\n")

    built = build(tmp_path, tmp_path / "_build")

    assert built.returncode == 1
    for name in "missing.md", "no-such-heading", "not-on-this-page", "absent.py", "lost.svg":
        assert name in built.stderr


def test_site_loads_no_external_resource(site: Path) -> None:
    files = [file for file in site.rglob("*") if file.suffix in (".html", ".css", ".svg")]

    assert EXTERNAL_RESOURCE.search('<link rel="stylesheet" href="https://example.org/a.css">')
    assert EXTERNAL_RESOURCE.search('<script src="//example.org/a.js">')
    assert [(file, found) for file in files for found in EXTERNAL_RESOURCE.findall(file.read_text())] == []


def test_each_link_of_the_html_leads_to_a_file_of_the_site(site: Path) -> None:
    @cache
    def exists(directory: Path, address: str) -> bool:
        parts = urlsplit(address)
        target = (directory / unquote(parts.path)).resolve()
        return bool(parts.scheme) or (target.is_relative_to(site.resolve()) and target.exists())

    broken = [
        (page, address)
        for page in site.rglob("*.html")
        for address in re.findall(r'''<\w+ [^>]*?\b(?:href|src)="([^"]*)"''', page.read_text())
        if not exists(page.parent, address)
    ]

    assert broken == []


def test_names_link_to_the_reference_unless_they_belong_to_another_library(site: Path) -> None:
    def links(page: str) -> dict[str, str]:
        found = re.findall(r'href="../reference/([^"]*)"><code.*?>(.*?)</code>', (site / f"{page}.html").read_text())
        return {re.sub(r"<.*?>", "", name): address for address, name in found}

    assert links("guides/locks")["held.check()"] == "recipes.html#coord_client.Held.check"
    assert links("guides/workers")["Partition"] == "recipes.html#coord_client.Partition"
    assert links("guides/troubleshooting")["coord queue list /mails"] == "commands.html#coord-queue-list"
    assert links("concepts/raft")["timing.election"] == "settings.html#timing-election"
    assert {"Counter", "Lock", "Queue"} & links("guides/from-kazoo-or-redis").keys() == set()


def test_reference_shows_each_entry_once_in_full_and_links_its_types(site: Path) -> None:
    page = (site / "reference/client.html").read_text()

    assert page.count("Make sure that a znode exists") == 1
    assert "Raises:" in page
    assert 'href="client.html#coord_client.Stat"' in (site / "reference/admin.html").read_text()


def test_search_leads_to_the_page(site: Path, browser: Any) -> None:
    show(browser, site / "index.html")

    browser.find_element("css selector", "input.sidebar-search").send_keys("heartbeat\n")
    result = browser.find_element("css selector", "ul.search a[href^='reference/settings.html']")
    result.send_keys("\n")  # a click can miss, because the results move when the search finishes

    assert "heartbeat" in browser.find_element("css selector", "article span.highlighted").text.lower()
    assert browser.find_element("css selector", "article h1").text.startswith("Settings")


@pytest.mark.parametrize(
    ("query", "page"),
    [
        ("lock", "guides/locks"),
        ("graceful shutdown", "guides/workers"),
        ("idempotent", "guides/queues"),
        ("exponential backoff", "guides/queues"),
        ("reentrant", "guides/locks"),
        ("try-lock", "guides/locks"),
        ("uncontended", "guarantees/performance"),
        ("deadlock", "guides/locks"),
        ("contention", "reference/lock-rules"),
        ("split brain", "concepts/raft"),
        ("network partition", "concepts/raft"),
        ("heartbeat", "concepts/sessions"),
        ("autocommit", "guides/sql"),
        ("SQLAlchemy", "guides/sql"),
        ("Flask", "guides/frameworks"),
        ("local cache", "guides/replicated-state"),
        ("glossary", "concepts/glossary"),
        ("Locks", "guides/locks"),
        ("LockLost", "guides/locks"),
        ("configuration", "guides/configuration"),
        ("pydantic", "guides/replicated-state"),
        ("queue", "guides/queues"),
        ("retry dead letters", "guides/troubleshooting"),
        ("leader election", "guides/elections"),
        ("backup", "guides/backup"),
        ("TLS", "guides/security"),
        ("fencing", "concepts/locks"),
        ("PostgreSQL", "guarantees/comparison"),
        ("SessionExpired", "reference/errors"),
        ("mTLS", "guides/security"),
        ("mutual TLS", "guides/security"),
        ("quorum loss", "guides/backup"),
        ("disaster recovery", "guides/backup"),
        ("rolling upgrade", "guides/production"),
        ("CPU time", "guides/production"),
    ],
)
def test_search_finds_the_home_of_a_topic_first(site: Path, browser: Any, query: str, page: str) -> None:
    show(browser, site / "index.html")

    browser.find_element("css selector", "input.sidebar-search").send_keys(f"{query}\n")

    first = browser.find_element("css selector", "ul.search a").get_attribute("href")
    assert urlsplit(first).path.endswith(f"/{page}.html")


def test_search_for_partitioned_finds_both_meanings_first(site: Path, browser: Any) -> None:
    """The search compares stems, so it cannot tell a partitioned server from the partitions of a worker pool."""
    show(browser, site / "index.html")

    browser.find_element("css selector", "input.sidebar-search").send_keys("partitioned\n")

    assert browser.find_element("css selector", "ul.search li:nth-child(1) a[href^='guides/workers.html']")
    assert browser.find_element("css selector", "ul.search li:nth-child(2) a[href^='concepts/raft.html']")


def test_sidebar_is_short_enough_to_read(site: Path, browser: Any) -> None:
    show(browser, site / "index.html")

    links = browser.find_elements("css selector", ".sidebar-tree a")

    assert 0 < sum(link.is_displayed() for link in links) <= MAX_SIDEBAR_LINKS


def test_link_to_a_file_of_the_repository_shows_its_text(site: Path, browser: Any) -> None:
    show(browser, next(page for page in sorted(site.rglob("*.html")) if 'worker_pool.py.html"' in page.read_text()))

    browser.find_element("css selector", "article a[href$='worker_pool.py.html']").click()

    code = browser.find_element("css selector", "article pre:has(span.k)").get_attribute("textContent")
    assert code.strip() == (ROOT / "examples" / "worker_pool.py").read_text().strip()


@pytest.mark.parametrize("dark", [False, True])
def test_colours_follow_the_system(site: Path, browser: Any, dark: bool) -> None:
    show(browser, site / "index.html", dark=dark)

    colour = browser.execute_script("return getComputedStyle(document.body).backgroundColor")

    assert (max(map(int, re.findall(r"\d+", colour)[:3])) < 128) == dark


def test_copy_button_leaves_out_prompt_and_output(site: Path, browser: Any) -> None:
    show(browser, site / "guides/command-line.html")
    browser.execute_script("document.addEventListener('copy', event => { window.copied = event.target.value })")

    block = browser.find_element("css selector", ".highlight-console:has(.go)")
    block.find_element("css selector", "button.copybtn").click()

    shown = block.text.splitlines()
    commands = [line.removeprefix("$ ") for line in shown if line.startswith("$ ")]
    assert 0 < len(commands) < len(shown)
    assert [line for line in browser.execute_script("return window.copied").splitlines() if line] == commands


def test_no_page_scrolls_sideways_on_a_phone(site: Path, browser: Any) -> None:
    widths = {}
    for page in sorted(site.rglob("*.html")):
        show(browser, page, width=PHONE_WIDTH)
        widths[str(page.relative_to(site))] = browser.execute_script("return document.documentElement.scrollWidth")

    assert "index.html" in widths
    assert {page: width for page, width in widths.items() if width > PHONE_WIDTH} == {}

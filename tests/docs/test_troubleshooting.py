"""The troubleshooting page has a section for each shipped alert, and quotes only messages that coord prints."""

import ast
import re
from typing import Final

from tests.docs.reader import ROOT, anchors

PATH: Final = "coord/docs/guides/troubleshooting.md"
PAGE: Final = (ROOT / PATH).read_text()


def test_each_alert_links_to_the_section_that_names_it() -> None:
    sections = {anchor: text for text in re.split(r"^(?=### )", PAGE, flags=re.MULTILINE) for anchor in anchors(text)}
    rules = (ROOT / "coord/packaging/monitoring/alerts.yml").read_text().split("- alert: ")[1:]

    assert len(rules) > 10
    for rule in rules:
        name, link = rule.split()[0], re.search(rf"runbook_url: {PATH}#(\S+)", rule)
        assert link is not None, name
        assert f"`{name}`" in sections[link[1]], name


def test_each_quoted_message_is_in_the_code() -> None:
    quotes = re.findall(r"^> (.*)", PAGE, re.MULTILINE)
    sources = [file.read_text() for folder in ("coord", "client") for file in (ROOT / folder).rglob("*.py")]

    def is_printed(quote: str) -> bool:
        longest_word = max(quote.split(), key=len)
        return any(quote in text for source in sources if longest_word in source for text in texts_in(source))

    assert len(quotes) > 10
    assert [quote for quote in quotes if not any(quote in source for source in sources) and not is_printed(quote)] == []


def texts_in(source: str) -> list[str]:
    """Return the string constants of a module. Python joins a constant that continues on the next line."""
    constants = (node.value for node in ast.walk(ast.parse(source)) if isinstance(node, ast.Constant))
    return [value for value in constants if isinstance(value, str)]

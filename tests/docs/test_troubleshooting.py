"""The troubleshooting page has a section for each shipped alert."""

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

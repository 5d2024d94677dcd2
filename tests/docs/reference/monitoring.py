"""The reference of the metrics and the alerts, from their definitions."""

import os
import re
from collections.abc import Iterator

from coord.server.monitoring.metrics import TOPICS
from tests.docs.reader import ROOT, SITE
from tests.docs.reference.markdown import prose, table


def metrics() -> Iterator[str]:
    for topic, definitions in TOPICS.items():
        yield f"## {topic}"
        items = []
        for name, metric in definitions.items():
            labels = " and ".join(f"`{label}`" for label in metric.labels)
            items.append(f"* `{name}` ({metric.kind}{labels and f' with {labels}'}): {prose(metric.text)}")
        yield "\n".join(items)


def alerts() -> Iterator[str]:
    import yaml  # only the group `ci` has it

    (group,) = yaml.safe_load((ROOT / "coord/packaging/monitoring/alerts.yml").read_text())["groups"]
    rows = []
    for rule in group["rules"]:
        notes = rule["annotations"]
        summary = re.sub(r"\{\{ \$labels\.(\w+) \}\}", lambda label: f"`{label[1].upper()}`", notes["summary"])
        runbook = os.path.relpath(ROOT / notes["runbook_url"], SITE / "reference")
        rows.append(
            (f"[`{rule['alert']}`]({runbook})", prose(summary), rule["labels"]["severity"], rule.get("for", ""))
        )
    yield table(("Alert", "Message", "Severity", "Delay"), rows)

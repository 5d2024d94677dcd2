"""Generate the lists in coord/docs/reference from the code: `uv run --group ci python -m tests.docs.reference`.

The result is committed, so that the pages are also complete in the repository. A page marks each generated part with
`<!-- generated: NAME -->` and `<!-- end -->`; the other text is written by hand. `test_generated.py` fails if a part is
out of date.
"""

import re
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path
from typing import Final

from coord.docs._extensions.api_parts import API_PARTS
from tests.docs.reader import GENERATED, SITE
from tests.docs.reference import api, commands, monitoring, protocol, settings

PAGES: Final = [page for page in sorted((SITE / "reference").glob("*.md")) if GENERATED.search(page.read_text())]

PARTS: Final[dict[str, Callable[[], Iterable[str]]]] = {
    "overview": commands.overview,
    "connection options": commands.connection_options,
    "shared options": commands.shared_options,
    "exit codes": commands.exit_codes,
    "commands": commands.commands,
    "settings": settings.settings,
    "metrics": monitoring.metrics,
    "alerts": monitoring.alerts,
    "numbering": protocol.trailer,
    "operations of a multi": protocol.operations_of_a_multi,
    "opcodes": protocol.opcodes,
    "error codes": protocol.error_codes,
    "constants": protocol.constants,
    "records": protocol.records,
    "status": protocol.status,
    **{part: partial(api.summaries, names) for part, names in API_PARTS.items()},
}
"""The function that yields the paragraphs of each part."""


def regenerated(page: Path) -> str:
    """Return the text of a page with all its generated parts up to date."""

    def part(found: re.Match[str]) -> str:
        paragraphs = filter(None, PARTS[found["name"]]())
        return "\n\n".join([f"<!-- generated: {found['name']} -->", *paragraphs, "<!-- end -->"])

    return GENERATED.sub(part, page.read_text())

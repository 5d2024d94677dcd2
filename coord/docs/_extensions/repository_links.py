"""A Sphinx extension for links from a page to other files of the repository, such as examples and tests.

The pages use ordinary relative links, which work on GitHub. On the site, a link to a file leads to a generated page
with the file's highlighted text. A link to a directory becomes plain text. A link to a missing file is left to MyST,
which reports it.
"""

from collections.abc import Iterator
from html import escape
from pathlib import Path
from typing import Any

from docutils import nodes
from pygments.lexers import find_lexer_class_for_filename
from sphinx import addnodes
from sphinx.application import Sphinx

ROOT = Path(__file__).resolve().parents[3]
LINKED_FILES = "linked_files"
"""Key in the metadata of a page. Sphinx discards the metadata when it reads the page again."""


def target_of(link: nodes.Element, page: Path) -> Path:
    """Return the path that a link of MyST names."""
    suffix = ".md" if link["refdomain"] == "doc" else ""  # MyST takes each Markdown file for a page of the site
    target: str = link["reftarget"].partition("#")[0] + suffix
    return (page.parent / target).resolve()


def rewrite_links(app: Sphinx, document: nodes.document) -> None:
    """Replace the links of one page that lead out of the site's directory."""
    name = app.env.docname
    for link in [*document.findall(addnodes.download_reference), *document.findall(addnodes.pending_xref)]:
        if link.get("reftype") != "myst":
            continue
        target = target_of(link, Path(app.env.doc2path(name)))
        if target.is_relative_to(app.srcdir) or not target.is_relative_to(ROOT) or not target.exists():
            continue
        text = link[0].children
        if target.is_dir():
            link.replace_self(nodes.inline("", "", *text))
            continue
        file = target.relative_to(ROOT).as_posix()
        app.env.metadata[name].setdefault(LINKED_FILES, []).append(file)
        address = app.builder.get_relative_uri(name, page_of(file))
        link.replace_self(nodes.reference("", "", *text, internal=True, refuri=address))


def page_of(file: str) -> str:
    """Return the name of the page that shows a file. Web servers hide directories such as `.ci`."""
    return f"source/{file}".replace("/.", "/dot-")


def source_pages(app: Sphinx) -> Iterator[tuple[str, dict[str, str], str]]:
    """Yield the name, the content and the template of a page for each linked file."""
    for file in sorted({file for metadata in app.env.metadata.values() for file in metadata.get(LINKED_FILES, ())}):
        lexer = find_lexer_class_for_filename(file)
        text = (ROOT / file).read_text(encoding="utf-8")
        code = app.builder.highlighter.highlight_block(text, lexer.aliases[0] if lexer else "text", force=True)
        yield page_of(file), {"title": escape(file), "body": f"<h1>{escape(file)}</h1>{code}"}, "page.html"


def setup(app: Sphinx) -> dict[str, Any]:
    """Register the extension."""
    app.connect("doctree-read", rewrite_links, priority=400)  # before Sphinx collects the files to download
    app.connect("html-collect-pages", source_pages)
    return {"parallel_read_safe": True}

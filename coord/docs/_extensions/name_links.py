"""A Sphinx extension that links names in backticks to the reference, so that the Markdown needs no such links.

    `LockLost`, `Queue.put`, `connect`    a class, a member or a function, with or without its package
    `client.lock(path)`, `held.token`     a member, after a variable that is named like its class
    `coord app add NAME`                  a command
    `timing.election`, `closed_root`      a setting whose name has several words

A name stays plain if it follows "kazoo's" or the like, or if it is in a column with the name of another library.
"""

import re
from typing import Final

from docutils import nodes
from sphinx import addnodes
from sphinx.application import Sphinx
from sphinx.environment import BuildEnvironment
from sphinx.util.nodes import make_refnode

OTHER_LIBRARIES: Final = "kazoo|Curator|ZooKeeper|go-zookeeper|redis-py|pydantic"

VARIABLES: Final = {"config": "ConfigCache", "coord_world": "SimulatedWorld"}
"""The classes of variables that are not named like their class."""

ABOUT_INTERNALS: Final = ("contributing/", "reference/protocol")
"""Pages on which a name such as `Lease` is no name of the public API."""

Targets = dict[str, tuple[str, str]]
"""The page and the anchor for each name."""


def python_targets(environment: BuildEnvironment, page: str) -> Targets:
    """Return the names of the API. A short name means the object on `page` if there is one, and else the client's."""
    objects = environment.domains.python_domain.objects
    targets: Targets = {}
    for name in sorted(objects, key=lambda name: (objects[name].docname != page, not name.startswith("coord_client."))):
        entry = objects[name]
        targets[name] = entry.docname, entry.node_id
        if found := re.search(r"\.(\w+)$" if entry.objtype == "function" else r"\.([A-Z].*)", name):
            targets.setdefault(found[1], targets[name])
    return targets


def heading_targets(environment: BuildEnvironment, page: str, pattern: str) -> Targets:
    """Return the headings of `page` that match `pattern`."""
    links = environment.tocs[page].findall(nodes.reference) if page in environment.tocs else ()
    return {link.astext(): (page, link["anchorname"][1:]) for link in links if re.match(pattern, link.astext())}


def names_in(text: str) -> list[str]:
    """Return the names that a text in backticks may mean, the most exact name first."""
    words = text.split()
    if words[:1] == ["coord"]:
        return [" ".join(words[:count]) for count in (3, 2)]
    name = text.partition("(")[0]
    variable, dot, member = name.partition(".")
    return [name, f"{VARIABLES.get(variable, variable.capitalize())}.{member}"] if dot else [name]


def is_foreign(literal: nodes.literal) -> bool:
    """Whether a name belongs to another library."""
    before = literal.previous_sibling()
    if before is not None and re.search(rf"({OTHER_LIBRARIES})'s\s(\w+\s)?$", before.astext()):
        return True
    cell = literal.parent.parent
    if not isinstance(cell, nodes.entry):
        return False
    first_row = cell.parent.parent.parent.next_node(nodes.row)
    return bool(re.match(OTHER_LIBRARIES, first_row[cell.parent.index(cell)].astext()))


def link_names(app: Sphinx, tree: nodes.document, page: str) -> None:
    """Link the names on one page."""
    targets = {} if page.startswith(ABOUT_INTERNALS) else python_targets(app.env, page)
    targets |= heading_targets(app.env, "reference/commands", r"coord ")
    targets |= heading_targets(app.env, "reference/settings", r"\w+[._]")
    for literal in list(tree.findall(nodes.literal)):
        target = next((targets[name] for name in names_in(literal.astext()) if name in targets), None)
        may_link = not isinstance(literal.parent, nodes.reference | nodes.title | addnodes.pending_xref)
        if target and may_link and not is_foreign(literal):
            literal.replace_self(make_refnode(app.builder, page, *target, literal.deepcopy()))


def setup(app: Sphinx) -> dict[str, bool]:
    """Register the extension."""
    app.connect("doctree-resolved", link_names)
    return {"parallel_read_safe": True}

"""Suggestions for mistyped znode paths."""

from contextlib import suppress
from difflib import get_close_matches
from typing import Final

import anyio

from coord_client import Client
from coord_protocol.errors import CoordError
from coord_protocol.paths import is_valid_path, join, parent_of

SUGGESTION_TIMEOUT: Final = 2.0  # seconds by which a suggestion may delay the error
MAX_CHILDREN: Final = 1000  # a mistyped path must not make the server list a very large znode
MAX_COMPARED_LENGTH: Final = 100  # characters; comparing names takes at least quadratic time, and cannot be cancelled


async def find_similar_path(client: Client, path: str) -> str | None:
    """Return an existing path that is similar to `path`, or to an ancestor of `path`; None if no name is similar."""
    if not is_valid_path(path):  # such as the prefix of a sequential znode
        return None

    similar = None
    with anyio.move_on_after(SUGGESTION_TIMEOUT), suppress(CoordError):
        # Find the deepest ancestor that exists.
        parent = path
        while await client.exists(parent) is None and parent != "/":
            parent = parent_of(parent)

        # From there, correct one path component at a time.
        missing_names = [name for name in path.removeprefix(parent).split("/") if name]
        for name in missing_names:
            child = await _find_similar_child(client, parent, name)
            if child is None:
                break
            similar = join(parent, child)
            parent = similar
    return similar


async def _find_similar_child(client: Client, parent: str, name: str) -> str | None:
    if await client.exists(join(parent, name)):
        return name
    stat = await client.exists(parent)
    if stat is None or stat.num_children > MAX_CHILDREN or len(name) > MAX_COMPARED_LENGTH:
        return None

    children = await client.get_children(parent, in_pages=True)
    matches = get_close_matches(name, children, n=1)
    return matches[0] if matches else None

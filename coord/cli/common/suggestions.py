"""Suggestions for mistyped znode paths."""

from contextlib import suppress
from difflib import get_close_matches
from typing import Final

import anyio

from coord_client import Client
from coord_protocol.errors import CoordError
from coord_protocol.paths import join, parent_of

SUGGESTION_TIMEOUT: Final = 2.0  # seconds by which a suggestion may delay the error
MAX_CHILDREN: Final = 1000  # a mistyped path must not make the server list a very large znode
MAX_COMPARED_LENGTH: Final = 100  # characters; comparing names takes at least quadratic time, and cannot be cancelled


async def similar_path(client: Client, path: str) -> str | None:
    """Return `path` with its first missing component replaced by the most similar existing name, or None if no name is
    similar."""
    with anyio.move_on_after(SUGGESTION_TIMEOUT), suppress(CoordError):
        parent = path
        while (stat := await client.exists(parent)) is None and parent != "/":
            parent = parent_of(parent)
        if stat is None or parent == path or stat.num_children > MAX_CHILDREN:
            return None
        name, slash, rest = path.removeprefix(parent).lstrip("/").partition("/")
        if len(name) > MAX_COMPARED_LENGTH:
            return None
        if similar := get_close_matches(name, await client.get_children(parent, in_pages=True), n=1):
            return join(parent, similar[0]) + slash + rest
    return None

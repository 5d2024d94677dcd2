"""The znodes that read requests are answered from."""

from typing import Protocol

from coord.config import LARGEST_FRAME_BYTES
from coord.frontend.pages import Page
from coord.tree.machine import Machine
from coord.tree.znode import Znode
from coord_protocol.extensions import ChildrenPage


class View(Protocol):
    """A set of znodes. Outside of its own subtrees, the view of a backend shows the znodes of the tree."""

    def find(self, path: str) -> Znode | None:
        """Return a znode, or None if it does not exist. The path may be invalid."""

    def descendants(self, path: str) -> int:
        """Return the number of znodes below a znode that exists."""

    def list_page(self, page: Page, path: str, znode: Znode, before: int) -> ChildrenPage:
        """Return one page of a znode's children: see `Page.children`."""
        return page.children(path, znode.children or {}, before)

    def longest_data(self) -> int:
        """Return an upper bound for the length of any znode's data."""
        return LARGEST_FRAME_BYTES


class TreeView(View):
    """The znodes that the log has written."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine

    def find(self, path: str) -> Znode | None:
        return self._machine.znodes.get(path)

    def descendants(self, path: str) -> int:
        return self._machine.tree.descendants(path)

    def longest_data(self) -> int:
        return self._machine.tree.longest_data

"""The znodes that read requests are answered from."""

from abc import abstractmethod
from typing import Protocol

from msgspec.structs import replace

from coord.core.config import LARGEST_FRAME_BYTES
from coord.core.frontend.pages import Page
from coord.core.state.machine import Machine
from coord.core.state.znodes.znode import Znode
from coord_protocol.extensions.children import ChildrenPage


class View(Protocol):
    """A set of znodes. Outside of its own subtrees, the view of a backend shows the znodes of the tree."""

    has_own_acls: bool = False
    """Whether the ACLs of the znodes that `find` returns are valid. If not, the frontend ignores them, and uses the
    tree's ACLs instead: see `ViewWithTreeAcls`."""

    @abstractmethod
    def find(self, path: str) -> Znode | None:
        """Return a znode, or None if it does not exist. The path may be invalid."""

    @abstractmethod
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

    has_own_acls = True

    def __init__(self, machine: Machine) -> None:
        self._machine = machine

    def find(self, path: str) -> Znode | None:
        return self._machine.znodes.get(path)

    def descendants(self, path: str) -> int:
        return self._machine.tree.descendants(path)

    def longest_data(self) -> int:
        return self._machine.indexes.longest_data


class ViewWithTreeAcls(View):
    """Gives each znode of a backend the ACL that the tree has for it, or else for its nearest ancestor.

    A setACL on the root of a backend's subtree therefore protects the whole subtree at once.
    """

    has_own_acls = True

    def __init__(self, view: View, machine: Machine) -> None:
        self._view = view
        self._machine = machine

    def find(self, path: str) -> Znode | None:
        znode = self._view.find(path)
        return znode and replace(znode, acl=self._machine.tree.nearest_acl(path))

    def descendants(self, path: str) -> int:
        return self._view.descendants(path)

    def list_page(self, page: Page, path: str, znode: Znode, before: int) -> ChildrenPage:
        return self._view.list_page(page, path, znode, before)

    def longest_data(self) -> int:
        return self._view.longest_data()

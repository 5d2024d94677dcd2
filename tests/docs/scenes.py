"""What the examples of the pages need in order to run as tests. The pages show only what a user would write."""

from typing import NamedTuple


class Scene(NamedTuple):
    """The surroundings of one example. Code is in the example's language, and is dedented."""

    before: str = ""
    """Code in front of the example. It prepares znodes, and defines the application's own names."""

    after: str = ""
    """Code behind the example. It checks the result, or cleans up."""

    prints: str = ""
    """Text in the output of a Python example. `...` stands for anything."""

    is_endless: bool = False
    """Whether the Python example is killed when it has printed that text."""


SCENES: dict[str, dict[str, Scene]] = {}
"""The scenes by the page, and by a text that only one example of that page contains."""

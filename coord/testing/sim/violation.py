"""Error that ends a simulation because a named rule was broken."""

from coord_protocol.pickling import PicklableError


class Violation(PicklableError, AssertionError):
    """A rule that must always hold was broken. `rule` names the rule; `text` says which object broke it, and how."""

    def __init__(self, rule: str, text: str) -> None:
        super().__init__(f"{rule}: {text}")
        self.rule = rule
        self.text = text

"""The screen after a sequence of keys."""

from functools import reduce

from coord.cli.tui.model import ClusterView
from coord.cli.tui.screen import Page, Screen, press
from tests.cli.tui.scene import model

MODEL = model()
AT_ELECTION = Screen(Page(selected="/pool/leader"))


def after(*keys: str, start: Screen = Screen(), seen: ClusterView = MODEL) -> Screen:  # noqa: B008  (it is frozen)
    return reduce(lambda screen, key: press(screen, key, seen), keys, start)

"""The table of effects, in Markdown."""

from collections.abc import Sequence
from typing import Final

from tests.compatibility.apps.application import Application
from tests.compatibility.apps.faults import Effect, Effects, Fault

COLUMNS: Final = ("application", "on", "passed", *(fault.value for fault in Fault))
HEAD: Final = f"| {' | '.join(COLUMNS)} |\n|{'---|' * len(COLUMNS)}"


def row(application: Application, service: str, passed: Sequence[Effects], runs: int) -> str:
    """Return the line for the runs of an application on one kind of server."""
    cells = [cell([effects[fault] for effects in passed], application.outage) for fault in Fault]
    return f"| {application.title} | {service} | {len(passed)} of {runs} | {' | '.join(cells)} |"


def cell(effects: Sequence[Effect], outage: str) -> str:
    """Describe the effects of one fault in several runs.

    >>> cell([Effect(), Effect()], "read-only")
    'no effect'
    >>> cell([Effect(9.5, has_reconnected=True), Effect(3, has_failed_over=True)], "read-only")
    'failover or reconnect; read-only for 3.0–9.5 s'
    """
    text = " or ".join(sorted(set(map(summary, effects)))) or "–"
    seconds = [effect.outage for effect in effects]
    if not any(seconds):
        return text
    bounds = dict.fromkeys(f"{bound:.1f}" for bound in (min(seconds), max(seconds)))
    return f"{text}; {outage} for {'–'.join(bounds)} s"


def summary(effect: Effect) -> str:
    """Name the most severe part of an effect."""
    if effect.has_failed_over:
        return "failover"
    if effect.has_restarted:
        return "restart"
    if effect.has_reconnected:
        return "reconnect"
    return "outage" if effect.outage else "no effect"

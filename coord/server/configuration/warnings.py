"""Valid settings that the operator probably did not intend. A server logs them and lists them in its status.

The usual cause is a wrong unit: ZooKeeper and etcd take milliseconds where coord takes seconds.
"""

from collections.abc import Iterator
from dataclasses import asdict
from typing import Final

from coord.core.status import SettingWarning
from coord.server.configuration.settings import Settings

BUSY_STALL: Final = 0.3  # seconds for which a busy machine or a garbage collection can stop a healthy leader
FEW_BYTES: Final = 16 * 1024  # a size up to this number is probably meant in KiB or MiB
LOW_DRIFT: Final = 0.001  # NTP changes the speed of each clock by up to 0.0005

_RANGES: Final = {
    "heartbeat": (0.005, "heartbeats keep a CPU core busy", 2, "the election timeout must be even longer"),
    "election": (0.02, "a short delay causes an election", 20, "a frozen leader stops all writes for that long"),
    "tick": (0.005, "keep-alives flood the log", 2, "sessions are confirmed late"),
    "min_session": (0.05, "such sessions expire at once", 120, "each dead client keeps its locks for that long"),
    "max_session": (
        1,
        "each short pause of a client ends its session",
        3600,
        "a dead client can keep locks for that long",
    ),
    "member_change_timeout": (1, "a new member has no time to start", 21_600, "a failed change blocks other changes"),
    "prune": (0.01, "the search keeps a CPU core busy", 3600, "expired znodes remain for that long"),
}
"""For each duration in [timing]: the lowest and the highest plausible seconds, each with the effect of passing it."""


def implausible_settings(settings: Settings) -> tuple[SettingWarning, ...]:
    """Return a warning for each implausible value."""
    # Compare the durations only if each is plausible. Otherwise the advice would be to adapt them to a mistyped one.
    durations = list(_check_ranges(settings)) or _check_proportions(settings)
    return (*durations, *_check_drift(settings), *_check_sizes(settings))


def _check_ranges(settings: Settings) -> Iterator[SettingWarning]:
    for name, (lowest, if_less, highest, if_more) in _RANGES.items():
        seconds = getattr(settings.timing, name)
        if seconds < lowest:
            yield _build_timing_warning(name, f"{seconds:g} s is implausibly short: {if_less}", f"{lowest:g} s or more")
        elif seconds > highest:
            remedy = f"{highest:g} s or less"
            is_plausible_in_ms = lowest <= seconds / 1000 <= highest
            if is_plausible_in_ms:
                remedy += f"; a number without a unit means seconds, so write {seconds:g}ms for milliseconds"
            yield _build_timing_warning(name, f"{seconds:g} s is implausibly long: {if_more}", remedy)


def _check_proportions(settings: Settings) -> Iterator[SettingWarning]:
    election = settings.timing.election
    tick = settings.timing.tick
    session = settings.timing.min_session

    if election < BUSY_STALL and len(settings.voters) != 1:
        effect = "a busy machine can stall for as long, and the leader loses leadership"
        yield _build_timing_warning("election", f"{election:g} s: {effect}", f"{BUSY_STALL:g} s or more")

    # A client disconnects from a server that has been silent for 2/3 of the session timeout. An election takes up to
    # two election timeouts.
    if session * 2 / 3 < 2 * election:
        effect = f"such clients lose their connection in every election (election = {election:g} s)"
        yield _build_timing_warning("min_session", f"{session:g} s: {effect}", f"{3 * election:g} s or more")

    # A client pings after 1/3 of the session timeout, so the answer may take another third.
    if tick * 10 > session:
        effect = f"confirmations of sessions of {session:g} s come late"
        yield _build_timing_warning("tick", f"{tick:g} s: {effect}", f"{session / 10:g} s or less")


def _check_drift(settings: Settings) -> Iterator[SettingWarning]:
    if (drift := settings.timing.max_clock_drift) < LOW_DRIFT:
        effect = "real clocks differ more, and reads in a chain subtree can then be stale"
        yield _build_timing_warning("max_clock_drift", f"{drift:g}: {effect}", f"{LOW_DRIFT:g} or more")


def _build_timing_warning(name: str, observation: str, better: str) -> SettingWarning:
    remedy = f"set timing.{name} to {better}"
    return SettingWarning(table="timing", text=f"timing.{name} = {observation}", remedy=remedy)


def _check_sizes(settings: Settings) -> Iterator[SettingWarning]:
    for table, values in ("limits", asdict(settings.limits)), ("snapshots", asdict(settings.snapshots)):
        for name, value in values.items():
            if name.endswith("_bytes") and value <= FEW_BYTES:
                yield SettingWarning(
                    table=table,
                    text=f"{table}.{name} = {value} is implausibly small",
                    remedy=f"a number without a unit means bytes; write a unit, as in {value}MiB",
                )

"""Checks of `coord doctor` for the security of running servers: unsafe settings, and differences between members."""

from collections import defaultdict
from collections.abc import Iterator, Sequence

from coord.cli.servers.doctor.findings import Finding, ok, warn
from coord.core.status import ServerStatus, SettingWarning


def check_security(statuses: Sequence[ServerStatus]) -> Iterator[Finding]:
    """Judge the security of members. `statuses` has one status of each member that has answered."""
    members_by_warning: dict[SettingWarning, list[int]] = defaultdict(list)
    members_by_value: dict[str, dict[str, list[int]]] = defaultdict(lambda: defaultdict(list))
    for status in sorted(statuses, key=lambda status: status.member):
        for warning in status.security.warnings:
            members_by_warning[warning].append(status.member)
        for setting in status.security.settings:
            members_by_value[setting.name][setting.value].append(status.member)
    findings = [
        warn("security", f"{_name(members)}: {warning.text}", warning.remedy)
        for warning, members in members_by_warning.items()
    ]
    for name, values in members_by_value.items():
        if len(values) > 1:
            listed = "; ".join(f"{value} at {_name(members)}" for value, members in values.items())
            remedy = "give all members the same value, because a client can choose the member with the least protection"
            findings.append(warn("security", f"the members differ in {name}: {listed}", remedy))
    yield from findings
    if is_trial(statuses):
        yield ok("security", "plain text, but only on loopback; `coord init` sets up a cluster with TLS")
    elif members_by_value and not findings:
        yield ok("security", "no setting is unsafe, and none differs between the members")


def is_trial(statuses: Sequence[ServerStatus]) -> bool:
    """Return whether the statuses are of a single server on loopback, which needs no protection."""
    return bool(statuses) and all(status.security.is_trial for status in statuses)


def _name(members: Sequence[int]) -> str:
    return f"member{'s' if len(members) > 1 else ''} {', '.join(map(str, members))}"

"""Checks of `coord doctor` for the security of running servers: unsafe settings, and differences between members."""

from collections import defaultdict
from collections.abc import Iterator, Sequence

from coord.cli.common.formatting import format_members
from coord.cli.servers.doctor.findings import Finding, ok, warn
from coord.core.status import ServerStatus, SettingWarning


def check_security(statuses: Sequence[ServerStatus]) -> Iterator[Finding]:
    """Check the members' security settings. `statuses` has one status for each member that has answered."""
    by_member_id = sorted(statuses, key=lambda status: status.member)
    findings = [*_report_unsafe_settings(by_member_id), *_report_differences(by_member_id)]
    yield from findings

    has_settings = any(status.security.settings for status in statuses)
    if is_trial(statuses):
        yield ok("security", "plain text, but only on loopback; `coord init` sets up a cluster with TLS")
    elif has_settings and not findings:
        yield ok("security", "no setting is unsafe, and none differs between the members")


def _report_unsafe_settings(statuses: Sequence[ServerStatus]) -> Iterator[Finding]:
    """Yield each distinct warning once, with the members that report it."""
    members_by_warning: dict[SettingWarning, list[int]] = defaultdict(list)
    for status in statuses:
        for warning in status.security.warnings:
            members_by_warning[warning].append(status.member)

    for warning, members in members_by_warning.items():
        names = format_members(members, last_separator=", ")
        yield warn("security", f"{names}: {warning.text}", warning.remedy)


def _report_differences(statuses: Sequence[ServerStatus]) -> Iterator[Finding]:
    """Yield a warning for each security setting whose value differs between the members."""
    values_by_setting: dict[str, dict[str, list[int]]] = defaultdict(lambda: defaultdict(list))
    for status in statuses:
        for setting in status.security.settings:
            values_by_setting[setting.name][setting.value].append(status.member)

    for name, members_by_value in values_by_setting.items():
        if len(members_by_value) > 1:
            listed = "; ".join(
                f"{value} at {format_members(members, last_separator=', ')}"
                for value, members in members_by_value.items()
            )
            remedy = "give all members the same value, because a client can choose the member with the least protection"
            yield warn("security", f"the members differ in {name}: {listed}", remedy)


def is_trial(statuses: Sequence[ServerStatus]) -> bool:
    """Return whether the statuses come from a single server on loopback, which needs no protection."""
    return bool(statuses) and all(status.security.is_trial for status in statuses)

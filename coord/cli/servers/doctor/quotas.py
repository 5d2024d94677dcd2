"""The check of `coord doctor` for quotas that are nearly full."""

import shlex
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

import trio

from coord.admin.quotas import read_quotas
from coord.cli.common.cluster import ClusterOptions
from coord.cli.common.unfiltered import read_unfiltered
from coord.cli.servers.doctor.acls import MAX_NAMED, SURVEY_TIMEOUT
from coord.cli.servers.doctor.findings import Finding, bad, ok, unknown, warn
from coord.cli.servers.doctor.servers import FULL
from coord.core.state.znodes.quotas import QuotaUse
from coord_client import Client
from coord_client._runtime.concurrency import for_each
from coord_protocol.errors import CoordError, ExtensionUnavailable, NoAuth, NoNode
from coord_protocol.paths import is_within, join, split
from coord_protocol.queues import DEAD, ITEMS

MAX_VISITED: Final = 500
"""Number of znodes that the search for a subtree's largest directories reads."""


@dataclass(slots=True)
class Survey:
    """The findings about quotas, and whether ACLs have hidden something."""

    findings: list[Finding] = field(default_factory=list)
    is_filtered: bool = False


async def check_quotas(cluster: ClusterOptions) -> list[Finding]:
    """Judge the quotas at, above and below the chroot of `cluster`. A cluster without quotas gets no finding."""
    try:
        with trio.move_on_after(SURVEY_TIMEOUT):
            async with cluster.connect(connect_timeout=cluster.timeout) as client:
                return (await read_unfiltered(client, _survey, lambda survey: survey.is_filtered)).findings
    except ExtensionUnavailable:
        return []
    except CoordError as error:
        return [unknown("quotas", f"not checked: {error}")]
    return [unknown("quotas", f"not checked: they could not be read in {SURVEY_TIMEOUT:g} s")]


async def _survey(client: Client) -> Survey:
    listing, chroot = await read_quotas(client), client.session.chroot
    survey = Survey(is_filtered=listing.is_filtered)
    quotas = sorted(listing.quotas, key=lambda use: -use.fraction)
    nearly_full = [use for use in quotas if use.is_nearly_full]
    for use in nearly_full[:MAX_NAMED]:
        root = chroot.to_client(use.path) if is_within(use.path, chroot.to_server("/")) else "/"
        survey.findings.append(_judge(use, await _count_children(client, root, survey)))
    if more := nearly_full[MAX_NAMED:]:
        survey.findings.append(warn("quotas", f"also nearly full: {len(more):,} more", "see `coord quota list`"))
    if quotas and quotas[0].fullest is not None and not nearly_full:
        survey.findings.append(ok("quotas", f"the fullest is {quotas[0].path}, with {quotas[0].fullest}"))
    if listing.is_filtered:
        survey.findings.append(unknown("quotas", "not checked: ACLs hide some quotas", "use the operator's profile"))
    return survey


async def _count_children(client: Client, root: str, survey: Survey) -> Counter[str]:
    """Return the number of children of up to `MAX_VISITED` znodes at and below `root`, the upper levels first."""
    counts: Counter[str] = Counter()
    waiting, room = [root], MAX_VISITED - 1

    async def visit(path: str) -> None:
        nonlocal room
        try:
            counts[path] = count = 0 if (stat := await client.exists(path)) is None else stat.num_children
            if 0 < count <= room and split(path)[1] not in (ITEMS, DEAD):
                room -= count
                with suppress(NoNode):
                    waiting.extend([join(path, name) for name in (await client.get_children(path))[:count]])
        except NoAuth:
            survey.is_filtered = True

    while waiting:
        level, waiting = waiting, []
        await for_each(level, visit)
    return +counts


def _judge(use: QuotaUse, children: Counter[str]) -> Finding:
    """Return the finding for a nearly full quota. `children` has the paths that this client can type."""
    message = f"{use.path} uses {use.fullest}: at the limit, new znodes, items and locks are refused"
    remedy = f"run `{use.raising_command()}` with the operator's profile"
    if dead := next((path for path, _ in children.most_common() if split(path)[1] == DEAD), None):
        queue = split(dead)[0]
        message += f"; dead letters of {queue}: {children[dead]:,}"
        remedy = f"drop the dead letters with `coord queue drop {shlex.quote(queue)} --dead`, or {remedy}"
    else:
        remedy = f"delete znodes, or {remedy}"
    for path, count in children.most_common(1):
        if path != dead:
            message += f"; children of {path}: {count:,}"
    return (bad if use.fraction >= FULL else warn)("quota", message, remedy)

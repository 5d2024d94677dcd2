"""The check of `coord doctor` for quotas that are nearly full."""

from collections.abc import Iterator

import trio

from coord.admin.quotas import QuotaListing, read_quotas
from coord.cli.common.cluster import ClusterOptions
from coord.cli.common.unfiltered import read_unfiltered
from coord.cli.servers.doctor.acls import MAX_NAMED, SURVEY_TIMEOUT
from coord.cli.servers.doctor.findings import Finding, bad, ok, unknown, warn
from coord.cli.servers.doctor.servers import FULL
from coord.core.state.znodes.quotas import QuotaUse
from coord_protocol.errors import CoordError, ExtensionUnavailable


async def check_quotas(cluster: ClusterOptions) -> list[Finding]:
    """Judge the quotas at, above and below the chroot of `cluster`. A cluster without quotas gets no finding."""
    try:
        with trio.move_on_after(SURVEY_TIMEOUT):
            async with cluster.connect(connect_timeout=cluster.timeout) as client:
                return list(_findings(await read_unfiltered(client, read_quotas, lambda found: found.is_filtered)))
    except ExtensionUnavailable:
        return []
    except CoordError as error:
        return [unknown("quotas", f"not checked: {error}")]
    return [unknown("quotas", f"not checked: they could not be read in {SURVEY_TIMEOUT:g} s")]


def _findings(listing: QuotaListing) -> Iterator[Finding]:
    quotas = sorted(listing.quotas, key=lambda use: -use.fraction)
    nearly_full = [use for use in quotas if use.is_nearly_full]
    yield from map(_judge, nearly_full[:MAX_NAMED])
    if more := nearly_full[MAX_NAMED:]:
        yield warn("quotas", f"also nearly full: {len(more):,} more", "see `coord quota list`")
    if quotas and quotas[0].fullest is not None and not nearly_full:
        yield ok("quotas", f"the fullest is {quotas[0].path}, with {quotas[0].fullest}")
    if listing.is_filtered:
        yield unknown("quotas", "not checked: ACLs hide some quotas", "use the operator's profile")


def _judge(use: QuotaUse) -> Finding:
    """Return the finding for a nearly full quota. It advises no deletion, because dead letters may be good jobs."""
    return (bad if use.fraction >= FULL else warn)(
        "quota",
        f"{use.path} uses {use.fullest}: at the limit, new znodes, items and locks are refused",
        f"run `{use.raising_command()}` with the operator's profile; then `coord top` shows the queues with dead"
        " letters, and `coord queue list PATH` shows their errors",
    )

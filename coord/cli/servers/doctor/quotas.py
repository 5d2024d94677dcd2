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
    """Check the quotas at, above and below the chroot of `cluster`. A cluster without quotas gets no finding."""
    try:
        with trio.move_on_after(SURVEY_TIMEOUT):
            async with cluster.connect(connect_timeout=cluster.timeout) as client:
                listing = await read_unfiltered(client, read_quotas, lambda listing: listing.is_filtered)
                return list(_evaluate(listing))
    except ExtensionUnavailable:
        return []
    except CoordError as error:
        return [unknown("quotas", f"not checked: {error}")]
    return [unknown("quotas", f"not checked: they could not be read in {SURVEY_TIMEOUT:g} s")]


def _evaluate(listing: QuotaListing) -> Iterator[Finding]:
    fullest_first = sorted(listing.quotas, key=lambda use: use.fraction, reverse=True)
    nearly_full = [use for use in fullest_first if use.is_nearly_full]
    for use in nearly_full[:MAX_NAMED]:
        yield _report_nearly_full(use)
    if len(nearly_full) > MAX_NAMED:
        yield warn("quotas", f"also nearly full: {len(nearly_full) - MAX_NAMED:,} more", "see `coord quota list`")

    if fullest_first and not nearly_full:
        use = fullest_first[0]
        if use.fullest is not None:
            yield ok("quotas", f"the fullest is {use.path}, with {use.fullest}")
    if listing.is_filtered:
        yield unknown("quotas", "not checked: ACLs hide some quotas", "use the operator's profile")


def _report_nearly_full(use: QuotaUse) -> Finding:
    message = f"{use.path} uses {use.fullest}: at the limit, new znodes, items and locks are refused"
    # The remedy does not suggest deleting anything, because dead letters may be valid jobs.
    remedy = (
        f"run `{use.raising_command()}` with the operator's profile; then `coord top` shows the queues with dead"
        " letters, and `coord queue list PATH` shows their errors"
    )
    if use.fraction >= FULL:
        return bad("quota", message, remedy)
    return warn("quota", message, remedy)

"""The check of `coord doctor` for quotas that are nearly full, or too small for their ACLs."""

from collections.abc import Iterator

import trio

from coord.admin.quotas import QUEUE_MAY_STALL, QuotaListing, advise_on_overhead, read_quotas
from coord.cli.common.cluster import ClusterOptions
from coord.cli.common.unfiltered import read_unfiltered
from coord.cli.servers.doctor.acls import MAX_NAMED, SURVEY_TIMEOUT
from coord.cli.servers.doctor.findings import Finding, bad, ok, unknown, warn
from coord.cli.servers.doctor.servers import FULL
from coord.core.state.znodes.quotas import QuotaUse
from coord_client import Client
from coord_client._runtime.concurrency import for_each
from coord_protocol.errors import CoordError, ExtensionUnavailable


async def check_quotas(cluster: ClusterOptions) -> list[Finding]:
    """Check the quotas at, above and below the chroot of `cluster`. A cluster without quotas gets no finding."""
    try:
        with trio.move_on_after(SURVEY_TIMEOUT):
            async with cluster.connect(connect_timeout=cluster.timeout) as client:
                listing, warnings = await read_unfiltered(client, _read, lambda found: found[0].is_filtered)
                return [*warnings[:MAX_NAMED], *_evaluate(listing)]
    except ExtensionUnavailable:
        return []
    except CoordError as error:
        return [unknown("quotas", f"not checked: {error}")]
    return [unknown("quotas", f"not checked: they could not be read in {SURVEY_TIMEOUT:g} s")]


async def _read(client: Client) -> tuple[QuotaListing, list[Finding]]:
    """Return the quotas, and a warning for each quota that needs more overhead."""
    listing = await read_quotas(client)
    warnings: list[Finding] = []

    async def check(use: QuotaUse) -> None:
        if command := await advise_on_overhead(client, use):
            remedy = f"run `{command}` with the operator's profile"
            warnings.append(warn("quota overhead", f"{use.path}: {QUEUE_MAY_STALL}", remedy))

    await for_each(listing.quotas, check)
    return listing, sorted(warnings, key=lambda warning: warning.message)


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
    # The remedy does not suggest deleting anything, because dead letters may be valid items.
    remedy = (
        f"run `{use.raising_command()}` with the operator's profile; then `coord top` shows the queues with dead"
        " letters, and `coord queue list PATH` shows their errors"
    )
    if use.fraction >= FULL:
        return bad("quota", message, remedy)
    return warn("quota", message, remedy)

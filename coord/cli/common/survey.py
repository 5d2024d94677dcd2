"""Ask all members of a cluster for their status. This opens no session, so it also works without a quorum."""

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from coord_client.concurrency import for_each
from coord_client.members import members_to_ask
from coord_protocol.address import Address
from coord_protocol.errors import AuthFailed, CoordError, OperationTimeout, SessionRequiresSasl
from coord_protocol.status import ServerStatus

if TYPE_CHECKING:
    from coord.cli.common.cluster import ClusterOptions

STATUS_TIMEOUT: Final = 2.0  # seconds to connect to one server, again for an election, and again for its status
OTHER_CLUSTER: Final = "other cluster"


@dataclass(slots=True)
class StatusAnswer:
    """Status of the server at `address`, or the reason why its status is unknown."""

    address: Address
    status: ServerStatus | None = None
    why_no_status: str = "no answer"
    """Short text that a table shows in place of the role if `status` is None."""

    problem: str = ""
    """Full message about this server; "" if there is no problem."""


async def ask_cluster(
    cluster: "ClusterOptions", timeout: float = STATUS_TIMEOUT, *, awaits_election: bool = True
) -> list[StatusAnswer]:
    """Ask the given servers, and the other members that they know. See `ClusterOptions.status_of` for the rest."""

    async def ask(answer: StatusAnswer) -> None:
        try:
            answer.status = await cluster.status_of(answer.address, timeout, awaits_election=awaits_election)
        except OperationTimeout as error:
            answer.problem = str(error)
        except CoordError as error:
            answer.problem = f"{answer.address}: {error}"
            if isinstance(error, AuthFailed | SessionRequiresSasl):
                answer.why_no_status = "login needed"

    answers = [StatusAnswer(address) for address in dict.fromkeys(cluster.addresses)]
    await for_each(answers, ask)
    cluster_id = _main_cluster_id(statuses_of(answers))
    _exclude_other_clusters(answers, cluster_id)
    others = [StatusAnswer(address) for address in members_to_ask(statuses_of(answers), cluster.addresses)]
    await for_each(others, ask)
    _exclude_other_clusters(others, cluster_id)
    return [*answers, *others]


def statuses_of(answers: Iterable[StatusAnswer]) -> list[ServerStatus]:
    """Return the statuses of the servers that have answered."""
    return [answer.status for answer in answers if answer.status is not None]


def _main_cluster_id(statuses: Sequence[ServerStatus]) -> str | None:
    """Return the cluster id that most servers report, or None if no server reports one.

    In a tie, the cluster with more members wins, and then the cluster of the first server.
    """
    servers: Counter[str | None] = Counter(status.cluster_id for status in statuses if status.cluster_id is not None)
    if not servers:
        return None
    return max(statuses, key=lambda status: (servers[status.cluster_id], len(status.members))).cluster_id


def _exclude_other_clusters(answers: Iterable[StatusAnswer], cluster_id: str | None) -> None:
    """Replace each status from another cluster by a problem: its terms, indexes and members cannot be compared."""
    for answer in answers:
        if cluster_id is not None and answer.status is not None and answer.status.cluster_id not in (None, cluster_id):
            answer.problem = (
                f"{answer.address}: belongs to cluster {answer.status.cluster_id}, not to {cluster_id}; correct"
                " --servers, or if it should be a member, start it with an empty data directory and --join"
            )
            answer.status, answer.why_no_status = None, OTHER_CLUSTER

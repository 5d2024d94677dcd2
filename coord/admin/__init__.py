"""Calls for operators."""

from typing import TYPE_CHECKING

from coord.admin.admin import Admin
from coord.admin.history.queries import ClusterHistory
from coord.admin.history.results import Gap, History, Moment, PastChange, PastZnode, Tenure
from coord.admin.recognition import HoldingKind
from coord.core.proofs import LogHead
from coord_protocol.extensions import Actor, JoiningMember, SnapshotResponse
from coord_protocol.policies import Policy, SubtreeConsistency

if TYPE_CHECKING:
    from coord.core.status import ServerStatus
else:

    def __getattr__(name: str) -> object:
        if name != "ServerStatus":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from coord.core.status import ServerStatus  # noqa: PLC0415  (its many data classes load slowly)

        return ServerStatus


__all__ = [
    "Actor",
    "Admin",
    "ClusterHistory",
    "Gap",
    "History",
    "HoldingKind",
    "JoiningMember",
    "LogHead",
    "Moment",
    "PastChange",
    "PastZnode",
    "Policy",
    "ServerStatus",
    "SnapshotResponse",
    "SubtreeConsistency",
    "Tenure",
]

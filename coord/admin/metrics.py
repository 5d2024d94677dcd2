"""`/metrics` in the text format of Prometheus, version 0.0.4.

Metrics without a prefix have the names, types and units of ZooKeeper's PrometheusMetricsProvider: durations are in
milliseconds, and counters do not end in `_total`. Values that coord does not measure are left out. Names that begin
with `coord_` or `process_` follow the conventions of Prometheus.

No label contains text that a client has chosen, so the number of series is bounded. The package `prometheus_client`
does not fit: it appends `_total` to ZooKeeper's counters.
"""

import time
from collections.abc import Callable, Iterator, Mapping
from typing import Final

from coord.admin.four_letter_words import monitored
from coord.admin.statistics import Statistics
from coord.platform.process import resident_bytes
from coord_protocol.status import ReaderState, ReaderStatus, Role

CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"

QUANTILES: Final = (0.5, 0.9, 0.99)

_GAUGES: Final = {
    "znode_count": "Znodes.",
    "ephemerals_count": "Znodes of sessions and leases.",
    "approximate_data_size": "Bytes of all paths and data, estimated from a sample.",
    "watch_count": "Watches of the clients of this server.",
    "global_sessions": "Sessions in the cluster.",
    "local_sessions": "Always 0.",
    "num_alive_connections": "Connections of clients.",
    "outstanding_requests": "Writes that wait for the log.",
    "packets_received": "Requests since the start or srst.",
    "packets_sent": "Replies and watch events since the start or srst.",
    "min_latency": "Shortest write since the start or srst, in ms.",
    "avg_latency": "Mean duration of writes since the start or srst, in ms.",
    "max_latency": "Longest write since the start or srst, in ms.",
    "open_file_descriptor_count": "Open files.",
    "max_file_descriptor_count": "Limit of open files.",
    "uptime": "Time since the start, in ms.",
    "quorum_size": "Voters.",
    "leader_uptime": "Time since this member became the leader, in ms.",
    "learners": "Other members that the leader reaches.",
    "synced_followers": "Other voters that keep up with the leader.",
    "synced_observers": "Members without a vote that keep up with the leader.",
    "synced_non_voting_followers": "Always 0.",
    "pending_syncs": "Always 0.",
    "coord_term": "Raft term.",
    "coord_commit_index": "Last entry that is known to be committed.",
    "coord_applied_index": "Last applied entry.",
    "coord_leases": "Leases, without sessions.",
    "coord_unmerged_entries": "Entries of CRDT subtrees that the log does not contain yet.",
    "coord_chain_serving": "1 if this member holds a read lease for chain subtrees.",
    "coord_chain_dirty_updates": "Log entries that replies of chain subtrees wait for.",
    "coord_znodes_running_out_of_numbers": "Znodes that have used half of their versions or sequence numbers.",
}
"""Help texts of the gauges that `mntr` has under the same name."""

_SUMMARIES: Final = {
    "updatelatency": "Duration of writes in ms, with one sample for each entry batch.",
    "fsynctime": "Time spent waiting for a write to the log on disk, in ms.",
    "snapshottime": "Duration of snapshots in ms, with the pauses between their pieces.",
    "election_time": "Time without a known leader, in ms.",
}


def exposition(stats: Statistics) -> bytes:
    """Return all metrics. Unlike `mntr`, they are also available without a leader."""
    parts = _zookeeper, _own, _certificates, _peers, _readers, _process
    return "".join(family for part in parts for family in part(stats)).encode()


def _zookeeper(stats: Statistics) -> Iterator[str]:
    values = monitored(stats) | {"quorum_size": stats.voters}
    for name, text in _GAUGES.items():
        if name in values:
            yield _family(name, "gauge", text, {"": values[name]})
    yield _counter(
        "connection_rejected", "Connections that were refused at a limit.", stats.totals.rejected_connections
    )
    yield _counter(
        "connection_drop_count", "Connections that broke or were too slow.", stats.totals.dropped_connections
    )
    yield _counter("looking_count", "Searches for a leader.", stats.totals.leader_searches)
    yield _counter(
        "stale_sessions_expired", "Sessions that have expired in the cluster.", stats.totals.expired_sessions
    )
    for name, durations in stats.totals.durations.items():
        quantiles = {
            f'{{quantile="{fraction}"}}': "NaN" if seconds is None else round(seconds * 1000, 3)
            for fraction, seconds in zip(QUANTILES, durations.quantiles(*QUANTILES), strict=True)
        }
        totals = {"_count": durations.count, "_sum": round(durations.total * 1000, 3)}
        yield _family(name, "summary", _SUMMARIES[name], {**quantiles, **totals})


def _own(stats: Statistics) -> Iterator[str]:
    status = stats.status
    labels = f'{{member="{status.member}",version="{status.version}",cluster_id="{status.cluster_id or ""}"}}'
    yield _family("coord_info", "gauge", "Identity of this server.", {labels: 1})
    roles = {f'{{role="{role}"}}': int(role is status.role) for role in Role}
    yield _family("coord_role", "gauge", "1 for the current role.", roles)
    yield _gauge("coord_has_leader", "1 if a leader is known.", int(status.leader is not None))
    yield _gauge("coord_ready", "1 if /health/ready answers with 200.", int(not stats.health.why_not_ready))
    yield _gauge("coord_disk_full", "1 if the disk has no room for new data.", int(stats.health.is_disk_full))
    yield _gauge("coord_state_bytes", "Counted memory of all znodes and leases.", status.state_bytes)
    yield _gauge("coord_state_limit_bytes", "Limit of coord_state_bytes.", status.max_state_bytes)
    yield _gauge("coord_snapshot_index", "Last entry in the newest snapshot.", status.snapshot.index)
    yield _gauge("coord_feature_level", "Feature level that is in force.", status.feature_level.in_force)
    yield _counter(
        "coord_leases_expired_total", "Leases that have expired in the cluster.", stats.totals.expired_leases
    )
    yield _counter(
        "coord_replies_too_long_total", "Replies above ZooKeeper's default limit.", stats.totals.long_replies
    )
    yield _gauge("coord_audit_failing", "1 if the audit log cannot be written.", int(stats.health.is_audit_failing))
    yield _counter("coord_audit_lost_total", "Records that the audit log has dropped.", stats.totals.lost_audit_records)


def _certificates(stats: Statistics) -> Iterator[str]:
    files = {f'{{setting="{each.setting}"}}': each for each in stats.status.certificates}
    ends = {label: each.not_after_s for label, each in files.items()}
    starts = {label: each.not_before_s for label, each in files.items()}
    text = "Time at which the first certificate of a file expires, in seconds since 1970."
    yield _family("coord_certificate_expiry_timestamp_seconds", "gauge", text, ends)
    text = "Time from which all certificates of a file are valid, in seconds since 1970."
    yield _family("coord_certificate_start_timestamp_seconds", "gauge", text, starts)


def _peers(stats: Statistics) -> Iterator[str]:
    """Yield what only a leader knows about the members."""
    lag, silence, round_trip = {}, {}, {}
    for id_, member in stats.status.members.items():
        label = f'{{peer="{id_}"}}'
        if member.match_index is not None:
            lag[label] = max(0, stats.status.commit_index - member.match_index)
        if member.silent_ms is not None:
            silence[label] = member.silent_ms / 1000
        if member.round_trip_ms is not None:
            round_trip[label] = member.round_trip_ms / 1000
    yield _family("coord_peer_lag_entries", "gauge", "Committed entries that a member lacks.", lag)
    yield _family("coord_peer_silence_seconds", "gauge", "Time since a member last answered the leader.", silence)
    yield _family("coord_peer_round_trip_seconds", "gauge", "Round trip from the leader to a member.", round_trip)


def _readers(stats: Statistics) -> Iterator[str]:
    def family(name: str, text: str, value: Callable[[ReaderStatus], float | None]) -> str:
        samples = {f'{{reader="{reader.number}"}}': value(reader) for reader in stats.status.readers}
        return _family(f"coord_reader_{name}", "counter" if name.endswith("_total") else "gauge", text, samples)

    yield family("serving", "0 if a reader lags or restarts.", lambda each: int(each.state is ReaderState.SERVING))
    yield family("lag_seconds", "Time by which a reader is behind the main process.", lambda each: each.lag_ms / 1000)
    yield family("connections", "Connections of a reader's clients.", lambda each: each.connections)
    yield family("watches", "Watches of a reader's clients.", lambda each: each.watches)
    yield family("requests_total", "Requests of a reader's clients.", lambda each: each.requests)
    yield family("restarts_total", "Processes of a reader that failed or did not start.", lambda each: each.restarts)
    yield family("cpu_seconds_total", "Processor time of a reader.", lambda each: each.cpu_s)
    text = "Resident memory of a reader, including the pages that it shares with the main process."
    yield family("resident_memory_bytes", text, lambda each: each.pid and resident_bytes(each.pid))


def _process(stats: Statistics) -> Iterator[str]:
    yield _counter("process_cpu_seconds_total", "Processor time.", round(time.process_time(), 3))
    yield _gauge("process_open_fds", "Open files.", stats.resources.open_file_descriptors())
    yield _gauge("process_max_fds", "Limit of open files.", stats.resources.max_file_descriptors)
    yield _gauge(
        "process_start_time_seconds", "Start of the server in seconds since 1970.", stats.totals.started_ms / 1000
    )
    yield _family("process_resident_memory_bytes", "gauge", "Resident memory.", {"": resident_bytes()})


def _gauge(name: str, text: str, value: float) -> str:
    return _family(name, "gauge", text, {"": value})


def _counter(name: str, text: str, value: float) -> str:
    return _family(name, "counter", text, {"": value})


def _family(name: str, kind: str, text: str, samples: Mapping[str, object]) -> str:
    """Return the lines of one metric. Each key of `samples` is the suffix or the labels that follow the metric's name.
    A sample with the value None is left out."""
    lines = "".join(f"{name}{rest} {value}\n" for rest, value in samples.items() if value is not None)
    return lines and f"# HELP {name} {text}\n# TYPE {name} {kind}\n{lines}"

"""Commands of ZooKeeper's AdminServer at `/commands/<name>`, with the names, aliases and fields of version 3.9.5.

  {"command": "is_read_only", "error": null, "read_only": false}

Each answer begins with these two fields. If `error` is a text, other fields may be missing. Fields that have no meaning
in coord are omitted, except for a few for which ZooKeeper has a value that means "unknown". Truncated lists
(`coord.server.monitoring.statistics`) are marked with `"truncated": true`.

`snapshot` and `restore` are refused, because they would transfer all data without encryption. Use `coord backup` and
`coord restore`.
"""

from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from coord.core.frontend.visibility import Viewer
from coord.server.monitoring.four_letter_words import environment, monitored
from coord.server.monitoring.statistics import (
    NOT_SERVING,
    ZOOKEEPER_VERSION,
    ConnectionStatistics,
    Mode,
    Statistics,
    StatisticsSource,
    first_of,
    first_paths,
    group,
)
from coord_protocol.status import MemberStatus, Part

Document = dict[str, Any]

_OPERATOR = Viewer({}, is_operator=True)
"""A viewer that sees all paths. `coord.server.monitoring.http` lets only operators run the commands that show paths."""

_NO_TRACE = "coord has no trace mask; use the setting log_level"

_ELSEWHERE = {
    "snapshot": "taken by `coord backup`, or `coord snapshot` for one that stays at the server",
    "restore": "done by `coord restore`, with the cluster's servers stopped",
}

_BUFFERS = {"last_buffer_size": -1, "min_buffer_size": -1, "max_buffer_size": -1}
"""ZooKeeper's initial values. coord does not measure buffer sizes."""


class Commands:
    """HTTP commands for one server."""

    def __init__(self, source: StatisticsSource) -> None:
        self._source = source
        self._environment = environment()
        self._always: Mapping[str, Callable[[Statistics], Document]] = {
            "environment": lambda stats: self._environment,
            "system_properties": lambda stats: self._environment,
            "get_trace_mask": lambda stats: {"tracemask": 0},
            "set_trace_mask": lambda stats: {"error": _NO_TRACE, "tracemask": 0},
            "zabstate": _zabstate,
        }
        self._serving: Mapping[str, Callable[[Statistics], Document]] = {
            "configuration": _configuration,
            "connection_stat_reset": lambda stats: self._reset(source.reset_connection_counters),
            "connections": _connections,
            "dirs": _dirs,
            "dump": _dump,
            "hash": lambda stats: {"digests": []},
            "initial_configuration": lambda stats: {"initial_configuration": None},
            "is_read_only": lambda stats: {"read_only": stats.mode is Mode.READ_ONLY},
            "last_snapshot": _last_snapshot,
            "leader": _leader,
            "monitor": monitored,
            "observer_connection_stat_reset": lambda stats: {},  # members have no counters for each other
            "observers": _observers,
            "ruok": lambda stats: {},
            "server_stats": _server_stats,
            "stat_reset": lambda stats: self._reset(source.reset_statistics),
            "stats": _stats,
            "voting_view": _voting_view,
            "watch_summary": _watch_summary,
            "watches": _watches,
            "watches_by_path": _watches_by_path,
        }
        self.names = sorted([*self._always, *self._serving])

    def answer(self, name: str) -> tuple[int, Document]:
        """Return the HTTP status and the document. As in ZooKeeper, the status is 200 even for an unknown name."""
        command = _ALIASES.get(name, name)
        if command in _ELSEWHERE:
            return 501, {"command": command, "error": _ELSEWHERE[command]}
        answer = self._always.get(command)
        stats = self._source.collect()
        if answer is None and command in self._serving:
            answer = self._serving[command]
            if stats.mode is None:
                return 200, {"command": command, "error": NOT_SERVING}
        if answer is None:
            return 200, {"command": name, "error": f"Unknown command: {name}"}
        return 200, {"command": command, "error": None, **answer(stats)}

    def page(self, name: str) -> tuple[int, bytes]:
        """Return the HTTP status and the document as indented JSON, because health checks search for a line with
        "error" and null."""

        def make() -> tuple[int, bytes]:
            status, document = self.answer(name)
            return status, msgspec.json.format(msgspec.json.encode(document)) + b"\n"

        return self._source.cache.get(f"/{name}", make) if name in self.names or name in _ALIASES else make()

    def _reset(self, reset: Callable[[], None]) -> Document:
        reset()
        return {}


_ALIASES = {
    "conf": "configuration",
    "config": "configuration",
    "cons": "connections",
    "crst": "connection_stat_reset",
    "env": "environment",
    "envi": "environment",
    "gtmk": "get_trace_mask",
    "icfg": "initial_configuration",
    "isro": "is_read_only",
    "lead": "leader",
    "lsnp": "last_snapshot",
    "mntr": "monitor",
    "obsr": "observers",
    "orst": "observer_connection_stat_reset",
    "rest": "restore",
    "snap": "snapshot",
    "srst": "stat_reset",
    "srvr": "server_stats",
    "stat": "stats",
    "stmk": "set_trace_mask",
    "sysp": "system_properties",
    "wchc": "watches",
    "wchp": "watches_by_path",
    "wchs": "watch_summary",
}


def _configuration(stats: Statistics) -> Document:
    settings = stats.configuration
    return {
        "client_port": settings.client_port,
        "data_dir": settings.snapshot_directory,
        "data_log_dir": settings.log_directory,
        "tick_time": settings.tick_ms,
        "max_client_cnxns": settings.max_connections_per_address,
        "min_session_timeout": settings.min_session_ms,
        "max_session_timeout": settings.max_session_ms,
        "server_id": stats.status.member,
        "client_port_listen_backlog": settings.backlog,
    }


def _connections(stats: Statistics) -> Document:
    return _by_security(stats, lambda client: {**_connection_summary(client), **_connection_details(client)})


def _by_security(stats: Statistics, describe: Callable[[ConnectionStatistics], Document]) -> Document:
    """Describe the first connections, in separate lists for plain text and TLS."""
    clients, has_more = first_of(stats.clients.connections)
    return {
        "connections": [describe(client) for client in clients if not client.is_secure],
        "secure_connections": [describe(client) for client in clients if client.is_secure],
        **_truncated(has_more),
    }


def _connection_summary(client: ConnectionStatistics) -> Document:
    return {
        "remote_socket_address": client.address,
        "interest_ops": int(client.session != 0),
        "outstanding_requests": client.queued,
        "packets_received": client.received,
        "packets_sent": client.sent,
    }


def _connection_details(client: ConnectionStatistics) -> Document:
    """Return the additional fields of `connections`. Many of them are constant: see `_connection_details` in
    `four_letter_words`."""
    return {
        "session_id": client.session,
        "last_operation": "NA",
        "established": client.established_ms,
        "session_timeout": client.timeout_ms,
        "last_cxid": -1,
        "last_zxid": -1,
        "last_response_time": client.heard_ms,
        "last_latency": 0,
        "min_latency": 0,
        "avg_latency": 0,
        "max_latency": 0,
    }


def _dirs(stats: Statistics) -> Document:
    directories = stats.resources.directories()
    return {"datadir_size": directories.snapshot_bytes, "logdir_size": directories.log_bytes}


def _dump(stats: Statistics) -> Document:
    """Return sessions and their ephemeral znodes. Unlike in ZooKeeper, expiry times are wall-clock times in ms, and
    every server returns them."""
    sessions, has_more = first_of(stats.clients.sessions)
    paths, has_more_paths = first_paths(stats.clients.ephemeral_paths, _OPERATOR)
    return {
        "expiry_time_to_session_ids": group((each.expires_ms, each.id) for each in sessions),
        "session_id_to_ephemeral_paths": group(paths),
        **_truncated(has_more or has_more_paths),
    }


def _last_snapshot(stats: Statistics) -> Document:
    return {"zxid": f"{stats.status.snapshot.index:x}", "timestamp": stats.resources.directories().snapshot_at}


def _leader(stats: Statistics) -> Document:
    if stats.mode is Mode.STANDALONE:
        return {"error": "server is not initialized"}  # ZooKeeper's text for a standalone server
    leader = stats.status.leader
    address = next((member.peer for id_, member in stats.status.members.items() if id_ == leader), "")
    return {
        "is_leader": stats.mode is Mode.LEADER,
        "leader_id": leader,
        "leader_ip": address.rpartition(":")[0],
    }


def _observers(stats: Statistics) -> Document:
    """Return the observers. Only the leader knows their progress; other members return an empty list."""
    return {
        "synced_observers": stats.leading.synced_observers if stats.leading is not None else 0,
        "observers": [
            {"remote_socket_address": member.peer, "sid": id_, "last_zxid": member.match_index}
            for id_, member in stats.status.members.items()
            if member.part is Part.LEARNER and stats.leading is not None
        ],
    }


def _server_stats(stats: Statistics) -> Document:
    directories = stats.resources.directories()
    return {
        "version": ZOOKEEPER_VERSION,
        "read_only": stats.mode is Mode.READ_ONLY,
        "server_stats": {
            "packets_sent": stats.sent,
            "packets_received": stats.received,
            "client_response_stats": _BUFFERS,
            "server_state": stats.mode,
            "outstanding_requests": stats.status.requests.outstanding,
            "min_latency": int(stats.writes.min_ms),
            "avg_latency": stats.writes.mean_ms,
            "max_latency": int(stats.writes.max_ms),
            "data_dir_size": directories.snapshot_bytes,
            "log_dir_size": directories.log_bytes,
            "last_processed_zxid": stats.status.applied_index,
            "num_alive_client_connections": stats.clients.connection_count,
            "uptime": round(stats.status.uptime_s * 1000),
        },
        "client_response": _BUFFERS,
        **({"proposal_stats": _BUFFERS} if stats.leading is not None else {}),
        "node_count": stats.status.znodes,
    }


def _stats(stats: Statistics) -> Document:
    return {**_server_stats(stats), **_by_security(stats, _connection_summary)}


def _voting_view(stats: Statistics) -> Document:
    members = stats.status.members if stats.mode is not Mode.STANDALONE else {}
    voters = {id_: _as_quorum_server(member) for id_, member in members.items() if member.part is Part.VOTER}
    return {"current_config": voters}


def _as_quorum_server(member: MemberStatus) -> Document:
    """Describe a voter. One port is used for all connections between members."""
    return {
        "server_addresses": [member.peer],
        "election_addresses": [member.peer],
        "client_address": member.client,
        "learner_type": "participant",
    }


def _watch_summary(stats: Statistics) -> Document:
    count = stats.clients.count_watches()
    return {
        "num_connections": count.connections,
        "num_paths": count.paths,
        "num_total_watches": count.watches,
    }


def _watches(stats: Statistics) -> Document:
    watched, has_more = first_paths(stats.clients.watched_paths, _OPERATOR)
    return {"session_id_to_watched_paths": group(watched), **_truncated(has_more)}


def _watches_by_path(stats: Statistics) -> Document:
    watched, has_more = first_paths(stats.clients.watched_paths, _OPERATOR)
    return {"path_to_session_ids": group((path, session) for session, path in watched), **_truncated(has_more)}


def _truncated(has_more: bool) -> Document:
    return {"truncated": True} if has_more else {}


def _zabstate(stats: Statistics) -> Document:
    """Return the state of the consensus protocol. ZooKeeper's epoch is the Raft term; zxids do not contain it here."""
    if stats.mode is Mode.STANDALONE:
        return {"voting": False, "zabstate": ""}
    status = stats.status
    own = status.members.get(status.member)
    peer = own.peer if own is not None else ""
    return {
        "myid": status.member,
        "is_leader": stats.mode is Mode.LEADER,
        "quorum_address": {"all_addresses": [peer], "one": peer},
        "election_address": {"all_addresses": [peer], "one": peer},
        "client_address": own.client if own is not None else "",
        "voting": own is not None and own.part is Part.VOTER,
        "last_zxid": f"{status.applied_index:#x}",
        "zab_epoch": status.term,
        "zab_counter": status.applied_index,
        "zabstate": "election" if stats.mode in {None, Mode.READ_ONLY} else "broadcast",
    }

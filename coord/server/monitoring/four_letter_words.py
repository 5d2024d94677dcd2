"""ZooKeeper's four-letter words, which administrators and monitoring tools send with `echo stat | nc`.

  ruok   imok, from any server that accepts connections
  isro   rw; without a leader ro in read-only mode, otherwise null
  srvr   version, latencies, counters, mode
  stat   the same, and a line for each connection
  cons   details of all connections
  mntr   one `key TAB value` per line; coord's own keys begin with zk_coord_, all others are ZooKeeper's
  conf   settings and members
  dirs   disk usage in bytes
  dump   sessions and connections by expiry time, and ephemeral znodes by session
  wchs   number of watches
  wchc   watched paths by session
  wchp   sessions by watched path
  envi   version and environment
  srst   resets the server's counters
  crst   resets the counters of all connections
  gtmk   0, as there is no trace mask
  stmk   0, without any effect
  hash   empty: a digest of the state would require reading all of it

As in ZooKeeper, a word is answered only if it is on a list (`Settings.four_letter_words`); `srvr` always is. The
default list contains the words that monitoring tools and clients need, and that reveal nothing about clients and their
data: `stat`, `cons` and `dump` show addresses, `dump`, `wchc` and `wchp` show paths, `conf` shows directories, and
`srst` and `crst` reset counters. While no leader is known, most words get an error text, as in ZooKeeper.

A word carries no credentials, so `dump`, `wchc` and `wchp` show only the paths that every client may see
(`coord.core.frontend.visibility`). Operators get all ephemeral paths from `coord session show`.

For differences from ZooKeeper's answers, see `_connection_details` for connections and `collect_mntr_values` for mntr.
Long lists are truncated (`coord.server.monitoring.statistics`).
"""

import os
import platform
import time
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Final

from coord.core.status import DurationStatistics
from coord.server.monitoring.statistics import (
    MAX_LISTED,
    NOT_SERVING,
    ZOOKEEPER_VERSION,
    ConnectionStatistics,
    Mode,
    Statistics,
    StatisticsSource,
    group,
    take_first,
    take_visible_paths,
)
from coord.version import __version__

_AND_MORE = f"... and more; only the first {MAX_LISTED} are listed\n"


WORDS: Final = (
    *("ruok", "isro", "srvr", "stat", "cons", "mntr", "conf", "dirs", "dump", "wchs", "wchc", "wchp"),
    *("envi", "srst", "crst", "gtmk", "stmk", "hash"),
)

DEFAULT_WORDS: Final = ("srvr", "ruok", "isro", "mntr", "envi")
"""kazoo learns the server's version from `envi`; clients look for a server that accepts writes with `isro`."""


class FourLetterWords:
    """Four-letter words for one server."""

    def __init__(self, source: StatisticsSource, allowed: Collection[str] = WORDS) -> None:
        """Only the words in `allowed` are answered; the other words get a refusal."""
        self._source = source
        self._forbidden = {word.encode() for word in WORDS if word not in allowed}
        text = "".join(f"{key}={value}\n" for key, value in environment().items())
        self._commands: Mapping[bytes, Callable[[], str]] = {
            b"ruok": lambda: "imok",
            b"isro": lambda: _isro(source.collect()),
            b"envi": lambda: f"Environment:\n{text}",
            b"gtmk": lambda: "0",
            b"stmk": lambda: "0",
        }
        self._commands_while_serving: Mapping[bytes, Callable[[Statistics], str]] = {
            b"srvr": _srvr,
            b"stat": _stat,
            b"cons": _cons,
            b"mntr": _mntr,
            b"conf": _conf,
            b"dirs": _dirs,
            b"dump": _dump,
            b"wchs": _wchs,
            b"wchc": _wchc,
            b"wchp": _wchp,
            b"hash": lambda stats: "",
            b"srst": self._srst,
            b"crst": self._crst,
        }

    def answer(self, first_bytes: bytes) -> bytes | None:
        """Return the text to send before closing the connection, or None if `first_bytes` is not a four-letter word.

        As in ZooKeeper, only the first four bytes count; usually a newline follows them. Other clients begin with the
        length of a frame, which is never large enough to look like letters.
        """
        word = first_bytes[:4]
        if word in self._forbidden:
            return b"%s is not executed because it is not in the whitelist.\n" % word
        if word not in self._commands and word not in self._commands_while_serving:
            return None
        # The name of a directory need not be valid UTF-8.
        return self._source.cache.get(word.decode(), lambda: self._execute(word).encode(errors="backslashreplace"))

    def _execute(self, word: bytes) -> str:
        if word in self._commands:
            return self._commands[word]()

        stats = self._source.collect()
        if stats.mode is None:
            return f"{NOT_SERVING}\n"
        return self._commands_while_serving[word](stats)

    def _srst(self, stats: Statistics) -> str:
        self._source.reset_statistics()
        return "Server stats reset.\n"

    def _crst(self, stats: Statistics) -> str:
        self._source.reset_connection_counters()
        return "Connection stats reset.\n"


def _isro(stats: Statistics) -> str:
    if stats.mode is None:
        return "null"
    return "ro" if stats.mode is Mode.READ_ONLY else "rw"


def _srvr(stats: Statistics) -> str:
    return f"{_format_version(stats)}{_format_summary(stats)}"


def _stat(stats: Statistics) -> str:
    connections, has_more = take_first(stats.clients.connections)
    clients = "".join(f" {_connection_summary(client)})\n" for client in connections)
    return f"{_format_version(stats)}Clients:\n{clients}{_AND_MORE if has_more else ''}\n{_format_summary(stats)}"


def _format_version(stats: Statistics) -> str:
    warning = "READ-ONLY mode; serving only read-only clients\n" if stats.mode is Mode.READ_ONLY else ""
    return f"Zookeeper version: {ZOOKEEPER_VERSION}\n{warning}"


def _format_summary(stats: Statistics) -> str:
    lines = [
        f"Latency min/avg/max: {int(stats.writes.min_ms)}/{stats.writes.mean_ms}/{int(stats.writes.max_ms)}",
        f"Received: {stats.received}",
        f"Sent: {stats.sent}",
        f"Connections: {stats.clients.connection_count}",
        f"Outstanding: {stats.status.requests.outstanding}",
        f"Zxid: {stats.status.applied_index:#x}",
        f"Mode: {stats.mode}",
        f"Node count: {stats.status.znodes}",
    ]
    if stats.leading is not None:
        # ZooKeeper's initial values: coord proposes entries in batches and does not measure the size of each.
        lines.append("Proposal sizes last/min/max: -1/-1/-1")
    return "\n".join(lines) + "\n"


def _cons(stats: Statistics) -> str:
    connections, has_more = take_first(stats.clients.connections)
    clients = "".join(f" {_connection_summary(client)}{_connection_details(client)})\n" for client in connections)
    return f"{clients}{_AND_MORE if has_more else ''}\n"


def _connection_summary(client: ConnectionStatistics) -> str:
    """Return the start of a connection's line. The caller adds any details, and the closing parenthesis."""
    # The brackets contain Java's interest set: 1 while the server reads from the connection. The server stops reading
    # after a four-letter word.
    reads = int(client.session != 0)
    return f"/{client.address}[{reads}](queued={client.queued},recved={client.received},sent={client.sent}"


def _connection_details(client: ConnectionStatistics) -> str:
    """Return the additional fields of `cons`. All fields about the last request, except for `lresp`, have the values
    that ZooKeeper reports for a connection without requests since `crst`.

    The last operation, xid and zxid, and latencies per connection would have to be recorded with every request, which
    is too expensive for rarely used data. The server's latencies are in `srvr`.
    """
    if not client.session:
        return ""
    return (
        f",sid={client.session:#x},lop=NA,est={client.established_ms},to={client.timeout_ms},lzxid={UNKNOWN_ZXID:#x}"
        f",lresp={client.heard_ms},llat=0,minlat=0,avglat=0,maxlat=0"
    )


UNKNOWN_ZXID = 0xFFFF_FFFF_FFFF_FFFF  # -1 as Java prints it


def _mntr(stats: Statistics) -> str:
    return "".join(f"zk_{key}\t{value}\n" for key, value in collect_mntr_values(stats).items())


def collect_mntr_values(stats: Statistics) -> dict[str, object]:
    """Return the values of `mntr` by name, without the prefix `zk_`: ZooKeeper's values that have a meaning in coord,
    and some additional values.

    Telegraf rejects a server if any line does not begin with `zk_`; other tools warn about values that are not numbers.
    """
    status = stats.status
    writes = stats.writes
    percentiles = {"p50": writes.p50_ms, "p95": writes.p95_ms, "p99": writes.p99_ms, "p999": writes.p999_ms}
    values: dict[str, object] = {
        "version": ZOOKEEPER_VERSION,
        "server_state": stats.mode,
        "ephemerals_count": status.lease_znodes,
        "num_alive_connections": stats.clients.connection_count,
        "min_latency": int(writes.min_ms),
        "avg_latency": writes.mean_ms,
        "max_latency": int(writes.max_ms),
        "outstanding_requests": status.requests.outstanding,
        "znode_count": status.znodes,
        "global_sessions": status.sessions,
        "local_sessions": 0,  # sessions are always known to all members
        "packets_sent": stats.sent,
        "packets_received": stats.received,
        "watch_count": status.watches,
        "approximate_data_size": stats.resources.approximate_data_size(),
        "open_file_descriptor_count": stats.resources.open_file_descriptors(),
        "max_file_descriptor_count": stats.resources.max_file_descriptors,
        "connection_rejected": stats.totals.rejected_connections,
        "connection_drop_count": stats.totals.dropped_connections,
        "uptime": round(status.uptime_s * 1000),
        **_summarize("updatelatency", writes),
        **{f"{name}_updatelatency": round(ms) for name, ms in percentiles.items() if ms is not None},
        **_summarize("fsynctime", status.disk),
    }

    peer_states = {Mode.LEADER: "leading", Mode.FOLLOWER: "following", Mode.OBSERVER: "observing"}
    if stats.mode in peer_states:
        values |= {"peer_state": f"{peer_states[stats.mode]} - broadcast", "quorum_size": stats.voters}
    if stats.leading is not None:
        values |= {
            "learners": stats.leading.followers,  # the name since ZooKeeper 3.6; many tools still use `followers`
            "followers": stats.leading.followers,
            "synced_followers": stats.leading.synced_followers,
            "synced_observers": stats.leading.synced_observers,
            "synced_non_voting_followers": 0,
            "pending_syncs": 0,  # syncs are not queued: one ReadIndex round answers all of them
            "leader_uptime": stats.leading.uptime_ms,
        }
    if status.chain is not None:
        values |= {
            "coord_chain_serving": int(status.chain.is_serving),
            "coord_chain_dirty_updates": status.chain.dirty,
        }

    return values | {
        "coord_term": status.term,
        "coord_commit_index": status.commit_index,
        "coord_applied_index": status.applied_index,
        "coord_leases": status.leases,
        "coord_unmerged_entries": status.unmerged,
        "coord_znodes_running_out_of_numbers": stats.health.znodes_near_overflow,
        "coord_replies_too_long": stats.totals.long_replies,
    }


def _summarize(name: str, timing: DurationStatistics) -> dict[str, object]:
    return {
        f"avg_{name}": timing.mean_ms,
        f"min_{name}": round(timing.min_ms),
        f"max_{name}": round(timing.max_ms),
        f"cnt_{name}": timing.samples,
        f"sum_{name}": round(timing.total_ms),
    }


def _conf(stats: Statistics) -> str:
    lines = "".join(f"{key}={value}\n" for key, value in stats.configuration().items())
    return lines if stats.mode is Mode.STANDALONE else f"{lines}membership: \n{stats.membership}"


def _dirs(stats: Statistics) -> str:
    values = stats.configuration()
    return f"datadir_size: {values['dataDirSize']}\nlogdir_size: {values['dataLogSize']}\n"


def _dump(stats: Statistics) -> str:
    """Return the three sections of `dump`: sessions, ephemeral znodes and connections."""
    sessions, has_more = take_first(stats.clients.sessions)
    if stats.mode in {Mode.LEADER, Mode.STANDALONE}:
        expiring = _format_by_expiry("Session", ((session.expires_ms, f"{session.id:#x}") for session in sessions))
    else:
        lines = [f"{session.id:#x}\t{session.timeout_ms}ms\n" for session in sessions]
        expiring = f"Global Sessions({len(lines)}):\n{''.join(lines)}"

    paths, has_more_paths = take_visible_paths(stats.clients.ephemeral_paths, stats.clients.anonymous)
    owners = group(paths)
    ephemerals = _format_groups({f"{owner:#x}:": owned for owner, owned in owners.items()})

    connections, has_more_connections = take_first(stats.clients.connections)
    clients = _format_by_expiry(
        "Connections",
        ((client.expires_ms, f"ip: /{client.address} sessionId: {client.session:#x}") for client in connections),
    )

    return (
        f"SessionTracker dump:\n{expiring}{_AND_MORE if has_more else ''}"
        f"ephemeral nodes dump:\nSessions with Ephemerals ({len(owners)}):\n"
        f"{ephemerals}{_AND_MORE if has_more_paths else ''}"
        f"Connections dump:\n{clients}{_AND_MORE if has_more_connections else ''}"
    )


def _format_by_expiry(what: str, items: Iterable[tuple[int, str]]) -> str:
    """Group items (expiry time in ms, text) by their expiry time, rounded up to a second."""
    seconds = group(((expires_ms + 999) // 1000, text) for expires_ms, text in items)
    lines = [f"{what} Sets ({len(seconds)})/({sum(map(len, seconds.values()))}):\n"]
    for second, texts in sorted(seconds.items()):
        date = time.strftime("%a %b %d %H:%M:%S UTC %Y", time.gmtime(second))
        lines.append(_format_groups({f"{len(texts)} expire at {date}:": texts}))
    return "".join(lines)


def _wchs(stats: Statistics) -> str:
    count = stats.clients.count_watches()
    return f"{count.connections} connections watching {count.paths} paths\nTotal watches:{count.watches}\n"


def _wchc(stats: Statistics) -> str:
    watched, has_more = take_visible_paths(stats.clients.watched_paths, stats.clients.anonymous)
    sessions = {f"{session:#x}": paths for session, paths in group(watched).items()}
    return f"{_format_groups(sessions)}{_AND_MORE if has_more else ''}\n"


def _wchp(stats: Statistics) -> str:
    watched, has_more = take_visible_paths(stats.clients.watched_paths, stats.clients.anonymous)
    paths = group((path, f"{session:#x}") for session, path in watched)
    return f"{_format_groups(paths)}{_AND_MORE if has_more else ''}\n"


def _format_groups(groups: Mapping[str, Iterable[str]]) -> str:
    """Return a line for each key, followed by a tab-indented line for each of its items."""
    return "".join("\n\t".join([head, *items]) + "\n" for head, items in groups.items())


def environment() -> dict[str, str]:
    """Describe this process. kazoo looks for the server's version in the first 8 KiB of this description."""
    system = platform.uname()
    return {
        "zookeeper.version": ZOOKEEPER_VERSION,
        "coord.version": __version__,
        "host.name": system.node,
        "python.version": platform.python_version(),
        "python.implementation": platform.python_implementation(),
        "os.name": system.system,
        "os.arch": system.machine,
        "os.version": system.release,
        "user.name": os.environ.get("USER", str(os.getuid())),
        "user.home": os.path.expanduser("~"),
        "user.dir": os.getcwd(),
    }

"""Compare the four-letter words with recorded answers of ZooKeeper 3.8, and check what kazoo and monitoring tools
need."""

import re
from dataclasses import replace
from time import sleep

import pytest

from coord.admin.four_letter_words import ask as ask_server
from coord.core.status import ChainStatus
from coord.platform.descriptors import max_file_descriptors, open_file_descriptors
from coord.server.monitoring.four_letter_words import FourLetterWords
from coord.server.monitoring.statistics import MAX_LISTED, ZOOKEEPER_VERSION, AnswerCache, Mode, Statistics
from coord.version import __version__
from tests.server.monitoring.example import (
    CLIENTS,
    FOLLOWER,
    LEADER,
    STANDALONE,
    WITHOUT_LEADER,
    FixedSource,
    with_clients,
)

# Answers of ZooKeeper 3.8.0, recorded from an ensemble of three.
ZOOKEEPER_SRVR = """\
Zookeeper version: 3.8.0-${mvngit.commit.id}, built on 2024-12-29 17:54 UTC
Latency min/avg/max: 1/6.8571/23
Received: 10
Sent: 9
Connections: 2
Outstanding: 0
Zxid: 0x100000009
Mode: follower
Node count: 7
"""
ZOOKEEPER_STAT_OF_A_LEADER = """\
Zookeeper version: 3.8.0-${mvngit.commit.id}, built on 2024-12-29 17:54 UTC
Clients:
 /127.0.0.1:35542[0](queued=0,recved=1,sent=0)
 /127.0.0.1:59778[1](queued=0,recved=0,sent=0)

Latency min/avg/max: 2/2.5/3
Received: 6
Sent: 5
Connections: 1
Outstanding: 0
Zxid: 0x100000009
Mode: leader
Node count: 7
Proposal sizes last/min/max: 91/48/91
"""
ZOOKEEPER_CONS = """\
 /127.0.0.1:59778[1](queued=0,recved=5,sent=5,sid=0x100003d753b0001,lop=GETC,est=1795385462880,to=10000,lcxid=0x4,\
lzxid=0x100000009,lresp=4028396,llat=1,minlat=0,avglat=4,maxlat=8)
 /127.0.0.1:59842[0](queued=0,recved=1,sent=0)

"""
ZOOKEEPER_CONF = """\
clientPort=21440
secureClientPort=-1
dataDir=DIR/s3/data/version-2
dataDirSize=4194917
dataLogDir=DIR/s3/data/version-2
dataLogSize=4194917
tickTime=2000
maxClientCnxns=0
minSessionTimeout=4000
maxSessionTimeout=40000
clientPortListenBacklog=-1
serverId=3
initLimit=10
syncLimit=5
electionAlg=3
electionPort=21441
quorumPort=21442
peerType=0
membership:\x20
server.1=127.0.0.1:21422:21421:participant
version=100000000"""
ZOOKEEPER_DUMP_OF_A_LEADER = """\
SessionTracker dump:
Session Sets (1)/(2):
2 expire at Sun Nov 22 22:11:14 UTC 2026:
	0x100003d753b0001
	0x100003d753b0002
ephemeral nodes dump:
Sessions with Ephemerals (1):
0x100003d753b0001:
	/four/e
	/four/f
Connections dump:
Connections Sets (1)/(2):
2 expire at Sun Nov 22 22:11:14 UTC 2026:
	ip: /127.0.0.1:59778 sessionId: 0x100003d753b0001
	ip: /127.0.0.1:59846 sessionId: 0x0
"""
ZOOKEEPER_SESSIONS_OF_A_FOLLOWER = """\
SessionTracker dump:
Global Sessions(2):
0x100003d753b0001	10000ms
0x100003d753b0002	4000ms
ephemeral nodes dump:
"""
# Those of mntr's 500 keys that monitoring tools read. The others are internals of the Java server.
ZOOKEEPER_MNTR = """
    zk_version zk_server_state zk_peer_state zk_ephemerals_count zk_num_alive_connections zk_avg_latency
    zk_outstanding_requests zk_znode_count zk_global_sessions zk_packets_sent zk_packets_received zk_watch_count
    zk_min_latency zk_max_file_descriptor_count zk_approximate_data_size zk_open_file_descriptor_count
    zk_local_sessions zk_uptime zk_max_latency zk_quorum_size zk_connection_rejected zk_connection_drop_count
    zk_avg_updatelatency zk_min_updatelatency zk_max_updatelatency zk_cnt_updatelatency zk_sum_updatelatency
    zk_p50_updatelatency zk_p99_updatelatency
    zk_avg_fsynctime zk_min_fsynctime zk_max_fsynctime zk_cnt_fsynctime zk_sum_fsynctime
"""
ZOOKEEPER_MNTR_OF_A_LEADER = """
    zk_learners zk_synced_followers zk_synced_observers zk_synced_non_voting_followers zk_pending_syncs
    zk_leader_uptime
"""


def ask(word: str, statistics: Statistics = FOLLOWER) -> str:
    answer = FourLetterWords(FixedSource(statistics)).answer(word.encode())
    assert answer is not None
    return answer.decode()


def monitored(statistics: Statistics) -> dict[str, str]:
    """Split the lines of mntr as tools do."""
    return dict(line.split("\t") for line in ask("mntr", statistics).splitlines())


def shape(text: str) -> list[str]:
    """Return the lines without the parts that differ between servers: numbers, addresses, the version."""
    lines = [re.sub(r"version: .*", "version", line) for line in text.splitlines()]
    return [re.sub(r"/\S+?\[|ip: /\S+|0x[0-9a-f]+|-?\d+(\.\d+)?", "N", line) for line in lines]


def test_srvr_has_the_lines_of_zookeeper() -> None:
    assert shape(ask("srvr").replace("leader", "follower")) == shape(ZOOKEEPER_SRVR)


def test_srvr_shows_the_values() -> None:
    assert ask("srvr").splitlines() == [
        f"Zookeeper version: {ZOOKEEPER_VERSION}",
        "Latency min/avg/max: 0/6.8571/23",
        "Received: 11",
        "Sent: 9",
        "Connections: 2",
        "Outstanding: 2",
        "Zxid: 0x1f",
        "Mode: follower",
        "Node count: 7",
    ]


def test_stat_of_a_leader_has_the_lines_of_zookeeper() -> None:
    """The leader has one more line at the end. An empty line follows the connections."""
    assert shape(ask("stat", LEADER)) == shape(ZOOKEEPER_STAT_OF_A_LEADER)


def test_stat_lists_the_connections() -> None:
    lines = ask("stat").splitlines()

    assert lines[1:5] == [
        "Clients:",
        " /127.0.0.1:50001[1](queued=2,recved=10,sent=8)",
        " /[::1]:50002[0](queued=0,recved=1,sent=0)",
        "",
    ]


def test_stat_without_connections_equals_srvr() -> None:
    stat = ask("stat").splitlines()

    assert [stat[0], *stat[stat.index("") + 1 :]] == ask("srvr").splitlines()


def test_mntr_of_a_follower_has_the_keys_that_monitoring_reads() -> None:
    keys = set(monitored(FOLLOWER))

    assert {key for key in keys if not key.startswith("zk_coord_")} == set(ZOOKEEPER_MNTR.split())


def test_mntr_of_a_leader_counts_its_followers() -> None:
    """ZooKeeper used the name `zk_followers` until 3.5, and many tools still read it."""
    values = monitored(LEADER)

    assert {key for key in values if not key.startswith("zk_coord_")} == set(
        (ZOOKEEPER_MNTR + ZOOKEEPER_MNTR_OF_A_LEADER).split()
    ) | {"zk_followers"}
    assert (values["zk_followers"], values["zk_learners"], values["zk_synced_followers"]) == ("2", "2", "1")
    assert values["zk_peer_state"] == "leading - broadcast"


def test_mntr_of_a_single_server_has_no_peers() -> None:
    values = monitored(STANDALONE)

    assert values["zk_server_state"] == "standalone"
    assert not {"zk_peer_state", "zk_quorum_size", "zk_followers"} & values.keys()


def test_mntr_has_additional_keys_of_coord() -> None:
    values = monitored(FOLLOWER)

    assert {key: value for key, value in values.items() if key.startswith("zk_coord_")} == {
        "zk_coord_term": "4",
        "zk_coord_commit_index": "32",
        "zk_coord_applied_index": "31",
        "zk_coord_leases": "5",
        "zk_coord_unmerged_entries": "0",
        "zk_coord_znodes_running_out_of_numbers": "1",
        "zk_coord_replies_too_long": "2",
    }


def test_mntr_describes_the_chain_if_there_is_one() -> None:
    chain = ChainStatus(version=2, members=(2, 1), is_serving=False, dirty=7)
    values = monitored(replace(FOLLOWER, status=replace(FOLLOWER.status, chain=chain, unmerged=5)))

    assert (values["zk_coord_chain_serving"], values["zk_coord_chain_dirty_updates"]) == ("0", "7")
    assert values["zk_coord_unmerged_entries"] == "5"


def test_mntr_values_are_numbers_except_versions_and_states() -> None:
    texts = {"zk_version", "zk_server_state", "zk_peer_state"}

    assert all(re.fullmatch(r"-?\d+(\.\d+)?", value) for key, value in monitored(LEADER).items() if key not in texts)


def test_telegraf_can_read_every_line_of_mntr() -> None:
    """Telegraf's zookeeper input rejects a server if a single line does not match this pattern."""
    lines = ask("mntr", LEADER).splitlines()

    assert lines[0].startswith("zk_version\t")
    assert all(re.match(r"zk_(\w+)\s+([\w\.\-]+)", line) for line in lines)


def test_cons_has_the_lines_of_zookeeper() -> None:
    """Without `lcxid`, which ZooKeeper also omits for a connection without requests."""
    zookeeper = ZOOKEEPER_CONS.replace("lop=GETC", "lop=NA").replace("lcxid=0x4,", "")

    assert shape(ask("cons")) == shape(zookeeper)


def test_cons_shows_the_values() -> None:
    assert ask("cons").splitlines()[0] == (
        " /127.0.0.1:50001[1](queued=2,recved=10,sent=8,sid=0x1a,lop=NA,est=1795385414000,to=10000,"
        "lzxid=0xffffffffffffffff,lresp=1795385464000,llat=0,minlat=0,avglat=0,maxlat=0)"
    )


def test_conf_of_a_member_has_the_keys_of_zookeeper() -> None:
    """Solr reads `clientPort` and expects `key=value` in every line except `membership:`."""

    def keys(text: str) -> list[str]:
        return [line.partition("=")[0] for line in text.splitlines()]

    assert keys(ask("conf")) == keys(ZOOKEEPER_CONF)
    assert {"clientPort=2181", "maxClientCnxns=5000", "minSessionTimeout=2000"} < set(ask("conf").splitlines())


def test_conf_of_a_single_server_has_no_peers() -> None:
    assert ask("conf", STANDALONE).splitlines()[-1] == "serverId=1"


def test_dump_of_a_leader_has_the_lines_of_zookeeper() -> None:
    assert shape(ask("dump", LEADER)) == shape(ZOOKEEPER_DUMP_OF_A_LEADER)


def test_dump_shows_when_sessions_expire() -> None:
    """Sessions are grouped by second, rounded up."""
    lines = ask("dump", LEADER).splitlines()

    assert lines[2:5] == ["2 expire at Sun Nov 22 22:11:14 UTC 2026:", "\t0x1a", "\t0x1b"]


def test_dump_of_a_follower_has_the_lines_of_zookeeper() -> None:
    beginning = ask("dump")[: len(ZOOKEEPER_SESSIONS_OF_A_FOLLOWER)]

    assert shape(beginning)[:5] == shape(ZOOKEEPER_SESSIONS_OF_A_FOLLOWER)


def test_watches_are_counted_and_listed_by_session_and_by_path() -> None:
    """The lists end with an empty line, as in ZooKeeper."""
    assert ask("wchs") == "2 connections watching 2 paths\nTotal watches:3\n"
    assert ask("wchc") == "0x1a\n\t/four\n\t/\n0x1b\n\t/four\n\n"
    assert ask("wchp") == "/four\n\t0x1a\n\t0x1b\n/\n\t0x1a\n\n"


@pytest.mark.parametrize("word", ["cons", "stat", "dump"])
def test_long_lists_of_connections_are_truncated_and_marked(word: str) -> None:
    many = [CLIENTS[0]] * (MAX_LISTED + 1)

    answer = ask(word, with_clients(FOLLOWER, connections=many))

    assert f"... and more; only the first {MAX_LISTED} are listed" in answer.splitlines()
    assert answer.count(CLIENTS[0].address) == MAX_LISTED


@pytest.mark.parametrize("word", ["wchc", "wchp"])
def test_watched_path_is_hidden_when_its_parent_is_deleted(word: str) -> None:
    """The ACL of the parent may have protected the name."""
    assert "secret" not in ask(word, with_clients(LEADER, watched_paths=[(0x1A, "/deleted/secret")]))


@pytest.mark.parametrize("word", ["wchc", "wchp", "dump"])
def test_long_lists_are_truncated_and_marked(word: str) -> None:
    """Answers are created in the main loop, and a million watches would block it for half a second."""
    many = [(1, f"/{number}") for number in range(MAX_LISTED + 1)]

    lines = ask(word, with_clients(FOLLOWER, watched_paths=many, ephemeral_paths=many)).splitlines()

    assert f"... and more; only the first {MAX_LISTED} are listed" in lines
    assert sum(re.fullmatch(r"\t?/\d+", line) is not None for line in lines) == MAX_LISTED


def test_dirs_shows_disk_usage() -> None:
    assert ask("dirs") == "datadir_size: 512\nlogdir_size: 4096\n"


def test_srst_and_crst_reset_counters() -> None:
    source = FixedSource()

    assert FourLetterWords(source).answer(b"srst") == b"Server stats reset.\n"
    assert FourLetterWords(source).answer(b"crst") == b"Connection stats reset.\n"
    assert source.resets == ["statistics", "connections"]


def test_trace_mask_is_always_zero() -> None:
    """`stmk` is sent with eight bytes. ZooKeeper answers with the resulting mask."""
    assert ask("gtmk") == ask("stmk\0\0\0\0\0\0\1\2") == "0"


@pytest.mark.parametrize("word", ["srvr", "stat", "mntr", "cons", "conf", "dump", "wchs", "srst"])
def test_server_without_a_leader_does_not_serve(word: str) -> None:
    assert ask(word, WITHOUT_LEADER) == "This ZooKeeper instance is not currently serving requests\n"


def test_isro_shows_whether_there_is_a_leader() -> None:
    """Clients that look for a server compare the answer with exactly `rw`."""
    assert ask("isro") == "rw"
    assert ask("isro", WITHOUT_LEADER) == "null"


def test_server_reports_read_only_mode() -> None:
    read_only = replace(WITHOUT_LEADER, mode=Mode.READ_ONLY)

    assert ask("isro", read_only) == "ro"
    assert ask("srvr", read_only).splitlines()[1] == "READ-ONLY mode; serving only read-only clients"
    assert "Mode: read-only" in ask("srvr", read_only).splitlines()


@pytest.mark.parametrize("sent", ["ruok", "ruok\n", "ruok\r\n"])
def test_ruok_is_answered_with_and_without_a_newline(sent: str) -> None:
    assert ask(sent, WITHOUT_LEADER) == "imok"


def test_kazoo_reads_the_version_from_envi() -> None:
    """`KazooClient.server_version` splits at `=` and uses the leading numbers. It reads only 8 KiB."""
    text = ask("envi", WITHOUT_LEADER)
    head, *lines = text.splitlines()
    values = dict(line.split("=", 1) for line in lines)

    assert head == "Environment:"
    assert len(text) < 8192
    assert re.match(r"\d+\.\d+\.\d+-", values["zookeeper.version"])
    assert values["coord.version"] == __version__
    assert {"host.name", "os.name", "os.arch", "os.version", "user.name", "user.home", "user.dir"} < values.keys()


def test_path_that_is_not_utf_8_is_escaped(monkeypatch: pytest.MonkeyPatch) -> None:
    """An error in an answer would stop the server."""
    monkeypatch.setenv("HOME", "/home/ren\udce9")  # Python's form of a name in Latin-1

    assert r"user.home=/home/ren\udce9" in ask("envi").splitlines()


@pytest.mark.parametrize(
    "first_bytes", [b"", b"ruo", b"bogu", b"icfg", b"lsnp", b"orst", b"RUOK", b"GET / HTTP", b"\0\0\0\x2d\0\0\0\0"]
)
def test_other_first_bytes_are_not_a_word(first_bytes: bytes) -> None:
    """A handshake begins with its length. ZooKeeper also treats unknown letters as a length, including commands that it
    answers only over HTTP."""
    assert FourLetterWords(FixedSource()).answer(first_bytes) is None


def test_open_descriptors_are_counted() -> None:
    before = open_file_descriptors()

    with open("/dev/null", "rb"):
        assert open_file_descriptors() == before + 1

    assert max_file_descriptors() > before or max_file_descriptors() == -1


def test_learner_is_reported_as_observer() -> None:
    learner = replace(FOLLOWER, mode=Mode.OBSERVER)

    assert "Mode: observer" in ask("srvr", learner).splitlines()
    assert monitored(learner)["zk_peer_state"] == "observing - broadcast"
    assert monitored(LEADER)["zk_synced_observers"] == "3"


@pytest.mark.needs("zookeeper")
@pytest.mark.e2e
def test_word_that_is_not_allowed_is_refused_as_in_zookeeper(zookeeper_address: str, coord_address: str) -> None:
    for word in ("stat", "dump", "wchp"):
        assert ask_server(coord_address, word) == ask_server(zookeeper_address, word) != ""
    assert "Mode: standalone" in ask_server(coord_address, "srvr")


def test_slow_answers_are_cached() -> None:
    """Continuous requests must use only a small share of the server's time."""
    cache = AnswerCache()
    made = []

    def count_slowly() -> int:
        made.append(1)
        sleep(0.02)
        return len(made)

    assert [cache.get("slow", count_slowly) for _ in range(10)] == [1] * 10
    cache.clear()
    assert cache.get("slow", count_slowly) == 2


def test_list_of_long_paths_is_truncated() -> None:
    """A single path may be as long as a request."""
    statistics = with_clients(FOLLOWER, watched_paths=[(session, f"/{'x' * 500_000}") for session in range(10)])

    assert len(ask("wchc", statistics)) < 2_000_000
    assert "and more" in ask("wchc", statistics)

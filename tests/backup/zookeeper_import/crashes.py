"""Kill ZooKeeper under load. Then restart it, and import a copy of its files: clients must find the same tree in both.

Sessions write without a pause (`storm`), so that snapshots are fuzzy, the newest one is usually unfinished, and the
last transaction may be incomplete. Ephemeral znodes are gone in both in the end, because their sessions expire.

In an ensemble the leader is killed first, and restarted. This creates new epochs, and a member that received a snapshot
and lacks the logs for a part of it. Each member's files are checked separately.
"""

import shutil
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from random import Random
from signal import SIGKILL
from typing import Final

from kazoo.security import make_digest_acl_credential

import coord
from coord.admin.four_letter_words import monitor
from coord.backup.zookeeper_import.files import ServerFiles
from coord.cli.bench.load import Action
from coord_protocol.address import Address
from tests.backup.zookeeper_import.damage import state_of
from tests.backup.zookeeper_import.keeper import PROPERTIES, Tree, client_of, tree_of, zookeeper
from tests.backup.zookeeper_import.storm import hold_acls, storm
from tests.bench.ensembles import SIZE, Ensemble, Layout
from tests.bench.kinds import ZooKeeper
from tests.cli.commands import Shell
from tests.waiting import wait_until

SUPER: Final = ("digest", "super:secret")
SUPER_DIGEST: Final = make_digest_acl_credential("super", "secret")

SESSIONS_UNDER_LOAD: Final = {"tickTime": "100", "maxSessionTimeout": "1000"}
"""Short session timeouts, so that sessions expire soon after the load."""

SESSIONS_AFTERWARDS: Final = {"tickTime": "100", "maxSessionTimeout": "60000"}
"""Existing sessions keep their short timeouts."""

UNDER_LOAD: Final = {
    "zookeeper.snapCount": "1000",
    "zookeeper.preAllocSize": "1024",  # KiB
    "znode.container.checkIntervalMs": "100",
    "znode.container.maxPerMinute": "600000",
}
AFTERWARDS: Final = {
    "zookeeper.DigestAuthenticationProvider.superDigest": SUPER_DIGEST,
    "znode.container.checkIntervalMs": "86400000",  # expired znodes are not deleted, as in coord for a while
}
FORMS: Final[tuple[dict[str, str], ...]] = (
    {},
    {"zookeeper.snapshot.compression.method": "gz"},  # takes longer, so that more transactions arrive meanwhile
    {"zookeeper.closeSessionTxn.enabled": "false"},  # as up to 3.5: a closeSession does not list the session's znodes
    {"zookeeper.snapshot.compression.method": "gz", "zookeeper.digest.enabled": "false"},  # as up to 3.5
)

ENSEMBLE_SECONDS: Final = 12.0  # seconds; usually enough for the first leader to restart and catch up

OLDER_SNAPSHOTS: Final = 5
OURS: Final = frozenset({"/zookeeper", "/zookeeper/config", "/zookeeper/ext"})
"""Znodes of the servers themselves."""


@dataclass(frozen=True)
class Round:
    """Result of a round."""

    znodes: int
    snapshots: int
    """Number of snapshots from which the same state was loaded."""
    differences: tuple[str, ...]


def crash(directory: Path, seed: int) -> Round:
    """Run a round with one server. The seed determines the requests, but not their order between clients."""
    random = Random(seed)
    form = FORMS[seed % len(FORMS)]
    left = directory / "zookeeper"
    for life in range(random.choice((1, 1, 2))):
        with zookeeper(left, UNDER_LOAD | form, SESSIONS_UNDER_LOAD) as keeper:
            address, seconds = Address.parse(keeper.address), random.uniform(0.3, 2.0)
            hold_acls(address)
            storm([address], seed * 10 + life).run(0.0, seconds, actions=[(seconds, keeper.process.kill)])
    return compare_trees(left, directory, form)


def crash_ensemble(directory: Path, seed: int) -> Round:
    """Run a round with three servers."""

    def kill_all() -> None:
        for number in range(SIZE):
            ensemble.signal(number, SIGKILL)

    with Ensemble(Member()) as ensemble:
        ensemble.start()
        hold_acls(ensemble.addresses[0])
        leader = ensemble.leader()
        actions: list[Action] = [
            (1.0, lambda: ensemble.kill(leader)),
            (2.0, lambda: ensemble.launch(leader)),
            (ENSEMBLE_SECONDS, kill_all),
        ]
        storm(ensemble.addresses, seed).run(0.0, ENSEMBLE_SECONDS, actions=actions)
        for number in range(SIZE):
            ensemble.wait(number)
            shutil.copytree(ensemble.layout.of(number), directory / str(number) / "zookeeper")
    rounds = [compare_trees(directory / str(n) / "zookeeper", directory / str(n), {}) for n in range(SIZE)]
    return Round(
        sum(one.znodes for one in rounds),
        sum(one.snapshots for one in rounds),
        tuple(f"member {number}: {text}" for number, one in enumerate(rounds) for text in one.differences),
    )


class Member(ZooKeeper):
    """A server of an ensemble."""

    def __init__(self) -> None:
        super().__init__(heap="256m")

    def command(self, layout: Layout, number: int) -> list[str]:
        java, *rest = super().command(layout, number)
        with (layout.of(number) / "zoo.cfg").open("a") as configuration:
            configuration.write("minSessionTimeout=1000\nmaxSessionTimeout=2000\n")
        return [java, *(f"-D{key}={value}" for key, value in (PROPERTIES | UNDER_LOAD).items()), *rest]


def compare_trees(left: Path, directory: Path, form: dict[str, str]) -> Round:
    """Compare the restarted ZooKeeper's tree with the imported tree.

    `left`: directory of a killed server; `directory`: for the import's files; `form`: the server's entry of `FORMS`.
    """
    copy = directory / "copy"  # a copy, because ZooKeeper changes its files when it restarts
    shutil.copytree(left, copy)
    theirs = _found_at_zookeeper(left, form)
    ours = _found_at_coord(copy, directory / "data")
    found = ServerFiles(copy, None).read()
    differences = [*_differences(theirs, ours, found.zxid)]
    if found.recorded_digest not in (None, found.tree.digest()):
        differences.append("the digest in the log is another")
    state = state_of(found)
    snapshots = 1
    for name, older in _from_older_snapshots(copy):
        snapshots += 1
        if older != state:
            differences.append(f"{name} and the logs after it make another state")
    return Round(len(theirs), snapshots, tuple(differences))


def _found_at_zookeeper(directory: Path, form: dict[str, str]) -> Tree:
    with zookeeper(directory, AFTERWARDS | form, SESSIONS_AFTERWARDS) as keeper:
        wait_until(lambda: monitor(keeper.address).get("zk_ephemerals_count") == "0")
        with client_of(keeper.address, auth_data=[SUPER]) as client:
            return tree_of(client)


def _found_at_coord(directory: Path, data: Path) -> Tree:
    # With --force, because the members of an ensemble are imported one by one.
    done = Shell("127.0.0.1:1").ask("admin", "migrate", str(directory), "--data", str(data), "--force")
    assert done.code == 0, done.stderr
    with coord.embedded(data, super_digest=SUPER_DIGEST) as server:
        wait_until(lambda: monitor(server.address).get("zk_ephemerals_count") == "0")
        with client_of(server.address, auth_data=[SUPER]) as client:
            return tree_of(client)


def _differences(theirs: Tree, ours: Tree, last_zxid: int) -> Iterator[str]:
    """Compare the trees. Changes after the last transaction have different zxids in the two, and are treated as
    equal."""
    for path in sorted((theirs.keys() | ours.keys()) - OURS):
        found = []
        for tree in (theirs, ours):
            data, stat, acl = tree.get(path, (None, None, None))
            if stat is not None and stat.pzxid > last_zxid:
                stat = stat._replace(pzxid=last_zxid + 1)
            found.append((data, stat, acl))
        if found[0] != found[1]:
            yield f"{path}\n  ZooKeeper: {found[0]}\n  coord:     {found[1]}"


def _from_older_snapshots(directory: Path) -> Iterator[tuple[str, bytes]]:
    """Digests of the states from older snapshots and the logs after them. Deletes the newer snapshots."""
    snapshots = sorted(directory.glob("version-2/snapshot.*"), key=lambda path: int(path.name.split(".")[1], 16))
    for _ in range(min(OLDER_SNAPSHOTS, len(snapshots) - 1)):
        snapshots.pop().unlink()
        found = ServerFiles(directory, None).read()
        assert found.snapshot is not None
        yield found.snapshot.name, state_of(found)

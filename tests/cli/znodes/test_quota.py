"""`coord quota`."""

import re
from contextlib import suppress

import pytest

from coord.core.frontend.handlers.quotas import MAX_PAGE_QUOTAS
from coord_client import ACL, QuotaExceeded
from coord_client.sync import connect
from coord_protocol.extensions.quotas import ReadQuotasResponse
from tests.cli.commands import Shell
from tests.servers import SERVER_KINDS

pytestmark = pytest.mark.e2e


@pytest.mark.ci
def test_maximum_holds_until_it_is_replaced_or_cleared(coord_address: str) -> None:
    ask = Shell(coord_address).ask
    ask("put", "--if-absent", "-p", "/a/b", "four")

    ask("quota", "set", "/a", "--max-znodes=2")
    assert ask("put", "--if-absent", "/a/c").code == 1
    ask("quota", "set", "/a", "--max-bytes=5", "--replace")
    assert (ask("put", "--if-absent", "/a/c").code, ask("put", "/a/c", "long").code) == (0, 1)
    ask("quota", "set", "/a/b", "--warn-znodes=7")
    ask("quota", "clear", "/a")
    assert ask("put", "/a/c", "long").code == 0
    assert ask("quota", "list").text.split()[-10:] == ["/a/b", "-", "1", "7", "-", "4", "-", "-", "604", "-"]


@pytest.mark.parametrize("server", SERVER_KINDS)
def test_set_keeps_the_limits_that_it_is_not_given(server: str, request: pytest.FixtureRequest) -> None:
    ask = Shell(request.getfixturevalue(f"{server}_address")).ask
    ask("put", "--if-absent", "/kept")

    for option in "--warn-znodes=5", "--max-znodes=6", "--warn-bytes=0", "--max-bytes=8", "--max-znodes=9":
        ask("quota", "set", "/kept", option)

    (row,) = [row for row in ask("quota", "list", "--json").document if row["path"] == "/kept"]
    assert [row[name] for name in ("warn_znodes", "max_znodes", "warn_bytes", "max_bytes")] == [5, 9, 0, 8]
    ask("quota", "clear", "/kept")


@pytest.mark.parametrize("server", SERVER_KINDS)
def test_quota_is_counted_and_leaves_no_znodes(server: str, request: pytest.FixtureRequest) -> None:
    ask = Shell(request.getfixturevalue(f"{server}_address")).ask
    ask("put", "--if-absent", "-p", "/limited/a/b", "four")

    ask("quota", "set", "/limited/a", "--warn-znodes=5", "--max-znodes=6", "--warn-bytes=7", "--max-bytes=8")

    rows = [list(row.values()) for row in ask("quota", "list", "--json").document]
    overhead = [None, None] if server == "zookeeper" else [1222, 2**20 + 8 + 6 * 2048]
    assert ["/limited/a", 50, 2, 5, 6, 4, 7, 8, *overhead] in rows
    assert [ask("quota", "clear", "/limited/a").code for _ in range(2)] == [0, 1]
    assert "limited" not in ask("ls", "/zookeeper/quota").lines


@pytest.mark.ci
def test_list_has_the_quotas_of_all_pages(coord_address: str) -> None:
    paths = [f"/tenant-{number:03}" for number in range(MAX_PAGE_QUOTAS + 2)]
    with connect(coord_address) as client:
        for path in paths:
            client.create(path)
            client.create(f"/zookeeper/quota{path}/zookeeper_limits", b"count=5,bytes=-1", make_parents=True)

    assert [row["path"] for row in Shell(coord_address).ask("quota", "list", "--json").document] == paths


def test_set_reads_no_unrelated_quotas(coord_address: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Thousands of them would use up the command's timeout after its write."""
    ask = Shell(coord_address).ask
    for path in "/mine", "/theirs":
        ask("put", "--if-absent", path)
    ask("quota", "set", "/theirs", "--max-znodes=9")
    received: set[str] = set()
    decode = ReadQuotasResponse.decode

    def note_paths(data: bytes) -> ReadQuotasResponse:
        page = decode(data)
        received.update(record.path for record in page.quotas)
        return page

    monkeypatch.setattr(ReadQuotasResponse, "decode", note_paths)

    assert ask("quota", "set", "/mine", "--max-znodes=9").code == 0
    assert received == {"/mine"}


def team_acl(size: int) -> list[ACL]:
    return [ACL(31, "ip", "127.0.0.1"), *(ACL(31, "sasl", f"user{number}") for number in range(size - 1))]


@pytest.mark.ci
@pytest.mark.parametrize("limit", ["--max-znodes=100", "--max-bytes=1kB"])
def test_named_limits_let_a_full_queue_with_long_acls_drain(coord_address: str, limit: str) -> None:
    """Each item fails once, so that it also has a znode for its error."""
    ask = Shell(coord_address).ask
    with connect(coord_address, auth=[("digest", "ann:pw")]) as client:
        client.create("/team", acl=team_acl(80))

        (command,) = re.findall("`coord (.*)`", ask("quota", "set", "/team", limit).stderr)
        assert command in ask("doctor", "--json").text
        assert ask(*command.split()).stderr == ""
        assert "--max-bytes" not in ask("doctor", "--json").text

        queue = client.queue("/team/jobs", retry_delay=0.01)
        count = 0
        with suppress(QuotaExceeded):
            while count < 200:
                queue.put(b"")
                count += 1
        assert 40 < count < 100
        for _ in range(2 * count):
            with suppress(KeyError), queue.take(timeout=10) as item:
                if item.attempt == 1:
                    raise KeyError
        assert client.get_children("/team/jobs/items") == []


def test_long_acls_below_the_root_of_a_quota_are_noticed(coord_address: str) -> None:
    with connect(coord_address) as client:
        client.create("/team")
        client.create("/team/inner", acl=team_acl(40))

    assert "--max-bytes" in Shell(coord_address).ask("quota", "set", "/team", "--max-znodes=3000").stderr


@pytest.mark.parametrize(
    ("entries", "limit"),
    [(4, "--max-znodes=1000000"), (4, "--max-bytes=1"), (8, "--max-znodes=9"), (80, "--warn-znodes=9")],
)
def test_quota_with_room_for_its_acls_gets_no_warning(coord_address: str, entries: int, limit: str) -> None:
    with connect(coord_address) as client:
        client.create("/team", acl=team_acl(entries))

    ended = Shell(coord_address).ask("quota", "set", "/team", limit)

    assert (ended.code, ended.stderr) == (0, "")


def test_quota_without_effect_is_refused(coord_address: str) -> None:
    ask = Shell(coord_address).ask
    ask("put", "--if-absent", "/theirs")
    codes = {"/": 2, "/zookeeper/quota": 2, "/a/zookeeper_limits": 2, "/missing": 1}

    assert {path: ask("quota", "set", path, "--max-znodes=1").code for path in codes} == codes
    assert ask("quota", "set", "/theirs").code == 2
    assert Shell(f"{coord_address}/theirs").ask("quota", "clear", "/").code == 2

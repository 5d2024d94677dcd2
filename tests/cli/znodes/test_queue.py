"""`coord queue`, and the items of a queue in `coord history`."""

import re
import shlex
from collections.abc import Iterator
from contextlib import suppress

import pytest

import coord_client
from coord.admin.queues import find_item, settle_items
from coord_client import ACL, LockLost
from coord_client.recipes.queue._claims import SETTLE_BATCH_SIZE
from coord_client.sync import Client, Queue, connect
from coord_protocol.queues import Settlement
from tests.cli.commands import Shell
from tests.waiting import wait_until

pytestmark = [pytest.mark.ci, pytest.mark.e2e]

MISSING = "item-100-0000009999"


@pytest.fixture
def shell(coord_address: str) -> Shell:
    return Shell(coord_address)


@pytest.fixture
def client(shell: Shell) -> Iterator[Client]:
    with connect(shell.servers, name="worker") as client:
        yield client


@pytest.fixture
def jobs(client: Client) -> Queue[bytes]:
    """A queue whose items are dead after one failure."""
    return client.queue("/jobs", max_attempts=1, retry_delay=0)


def fail(queue: Queue[bytes], text: str = "refused") -> None:
    with suppress(ValueError), queue.take(timeout=10):
        raise ValueError(text)


def bury(queue: Queue[bytes], count: int) -> list[str]:
    """Add dead letters, and return their names."""
    names = queue.put_all([b"bad"] * count)
    for name in names:
        fail(queue, name)
    return names


def states(shell: Shell, path: str = "/jobs") -> dict[str, str]:
    return {item["name"]: item["state"] for item in shell.ask("queue", "list", path, "--json").document["items"]}


def test_list_shows_the_values_of_each_state(shell: Shell, jobs: Queue[bytes]) -> None:
    [dead] = bury(jobs, 1)
    held, due, delayed = jobs.put(b"\xff"), jobs.put(("x" + "é" * 200).encode()), jobs.put(b"later", delay=7200)

    with jobs.take():
        table, document = shell.ask("queue", "list", "/jobs"), shell.ask("queue", "list", "/jobs", "--json").document

    assert document["counts"] == {"held": 1, "dead": 1, "delayed": 1, "due": 1}
    keys = "name", "state", "attempt", "holder", "error", "data_start", "encoding", "data_length"
    assert [tuple(item[key] for key in keys) for item in document["items"]] == [
        (held, "held", 1, "worker", None, "/w==", "base64", 1),
        (dead, "dead", 1, None, f"ValueError: {dead}", "bad", "utf-8", 3),
        (delayed, "delayed", 0, None, None, "later", "utf-8", 5),
        (due, "due", 0, None, None, "x" + "é" * 99, "utf-8", 401),
    ]
    assert [item["held_ms"] is not None for item in document["items"]] == [True, False, False, False]
    assert [round(item["due_in_ms"], -5) for item in document["items"] if item["due_in_ms"]] == [7_200_000]
    assert table.lines[0].startswith("/jobs: 1 held, 1 dead, 1 delayed, 1 due")
    assert re.search(rf"{held} +held for .* 1 +worker +\\xff", table.text)
    assert re.search(rf"{dead} +dead .* ValueError: {dead} +bad", table.text)
    assert re.search(rf"{delayed} +delayed, due in (1h59m|2h00m)", table.text)


def test_default_flags_of_an_item_are_not_shown(shell: Shell, client: Client) -> None:
    name = client.queue("/jobs", dict[str, int]).put({"pages": 3})

    [item] = shell.ask("queue", "list", "/jobs", "--json").document["items"]
    assert (item["data_start"], item["data_length"]) == ('{"pages":3}', 11)
    for command in ("queue", "list", "/jobs"), ("history", f"/jobs/items/{name}"):
        assert re.search(r'{"pages":3} *$', shell.ask(*command).text, re.MULTILINE)


def test_one_command_lists_all_dead_letters_and_one_retries_them(shell: Shell, jobs: Queue[bytes]) -> None:
    dead, waiting = bury(jobs, 101), jobs.put_all([b"good"] * 1100)

    listed = shell.ask("queue", "list", "/jobs")

    assert all(re.search(rf"{name} +dead .* ValueError: {name}", listed.text) for name in dead)
    assert re.findall(r"(item-\S+) +due", listed.text) == waiting[:10]
    advice = re.fullmatch(r"MORE: 1,090 due items are left out; (.*) lists all", listed.lines[-1])
    assert advice is not None
    everything = shell.ask("queue", "list", "/jobs", "--json", *advice[1].split()).document
    assert ([item["name"] for item in everything["items"]], everything["is_truncated"]) == (waiting, False)

    assert shell.ask("queue", "retry", "/jobs", "--dead", "--json").document["retried"] == dead
    assert (jobs.size(), jobs.dead_letters.size()) == (1201, 0)
    due = shell.ask("queue", "list", "/jobs", "--json", "--max=2000").document["items"]
    assert [item["name"] for item in due] == waiting + dead


def test_narrow_terminal_shows_whole_names_and_errors(
    shell: Shell, jobs: Queue[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    name, error = jobs.put(b"to: ada"), "the server hooks.example.com has answered with 503"
    fail(jobs, error)

    monkeypatch.setenv("COLUMNS", "80")
    with shell.on_terminal("queue", "list", "/jobs") as terminal:
        terminal.until_shown(f"\n{name}  dead  age ")
        terminal.until_shown(f"attempt 1\r\n  error   ValueError: {error}\r\n  data    to: ada\r\n")

    monkeypatch.setenv("COLUMNS", "200")
    with shell.on_terminal("queue", "list", "/jobs") as terminal:
        terminal.until_shown(f"ValueError: {error}  to: ada")  # one row of a table


def test_history_names_the_worker_that_fails_all_jobs(shell: Shell, client: Client) -> None:
    """This is the command of the troubleshooting guide. The queue itself shows nothing, because all jobs get done."""
    queue = client.queue("/jobs", retry_delay=0)
    with connect(shell.servers, name="broken") as broken:
        for _ in range(3):
            queue.put(b"job")
            fail(broken.queue("/jobs", retry_delay=0), "wrong password")
            with queue.take(timeout=10):
                pass

    failed = [line for line in shell.ask("history", "/jobs", "--since", "10m").lines if "failed" in line]

    assert states(shell) == {}
    assert sum(bool(re.search("broken .* ValueError: wrong password", line)) for line in failed) == 3
    assert not any("worker" in line for line in failed)


async def test_item_that_is_taken_after_it_was_found_is_skipped(coord_address: str) -> None:
    async with coord_client.connect(coord_address) as client:
        queue = client.queue("/jobs")
        names = await queue.put_all([b"a", b"b"])
        found = [await find_item(client, ["/jobs/items"], name) for name in names]
        async with queue.take():
            settled: list[str] = []
            await settle_items(client, list(filter(None, found)), Settlement.CONSUME, settled)

    assert settled == names[1:]


def test_retry_that_a_quota_stops_says_how_many_items_it_has_moved(
    shell: Shell, client: Client, jobs: Queue[bytes]
) -> None:
    total = SETTLE_BATCH_SIZE + 10
    bury(jobs, total)
    max_znodes = 2 * SETTLE_BATCH_SIZE + 10  # an item counts as two znodes
    assert shell.ask("quota", "set", "/jobs/items", "--max-znodes", str(max_znodes)).code == 0

    refused = shell.ask("queue", "retry", "/jobs", "--dead")

    assert refused.code == 1
    assert f"retried at least {SETTLE_BATCH_SIZE} of {total} items" in refused.stderr
    assert len(client.get_children("/jobs/items")) == SETTLE_BATCH_SIZE
    assert "retried at least" not in shell.ask("queue", "retry", "/jobs", "--dead").stderr


def test_drop_that_an_acl_stops_says_how_many_items_it_has_deleted(shell: Shell, jobs: Queue[bytes]) -> None:
    [dead] = bury(jobs, 1)
    due = jobs.put_all([b""] * SETTLE_BATCH_SIZE)
    assert shell.ask("acl", "set", "/jobs/dead", "world:anyone:r").code == 0

    refused = shell.ask("queue", "drop", "/jobs", *due, dead, "--yes", "--json")

    assert (refused.code, refused.document) == (4, {"path": "/jobs", "dropped": due})
    assert f"dropped at least {SETTLE_BATCH_SIZE} of {SETTLE_BATCH_SIZE + 1} items" in refused.stderr
    assert states(shell) == {dead: "dead"}


def test_texts_of_clients_are_escaped(shell: Shell) -> None:
    with connect(shell.servers, name="w\x1b[2J") as client:
        queue = client.queue("/jobs", retry_delay=0)
        name = queue.put(b"[link=x]\x1b]0;\nforged")
        fail(queue, "\x1b[31m\nforged")
        with queue.take():
            texts = [shell.ask(*line).text for line in (["queue", "list", "/jobs"], ["history", "/jobs", name])]

    for text in texts:
        assert "\x1b" not in text
        assert "\nforged" not in text
        assert r"[link=x]\x1b]0;\nforged" in text


def test_items_are_named_by_their_names_or_by_printed_paths(shell: Shell, jobs: Queue[bytes]) -> None:
    first, second, third, kept = bury(jobs, 4)
    delayed = jobs.put(b"later", delay=3600)

    assert shell.ask("queue", "retry", "/jobs", first, delayed).code == 0
    assert shell.ask("queue", "retry", f"/jobs/items/{second}").code == 0
    assert shell.ask("queue", "drop", "/jobs", f"/jobs/dead/{third}", "--yes").code == 0

    assert states(shell) == {kept: "dead", first: "due", second: "due", delayed: "due"}
    for wrong in [f"/other/dead/{kept}"], ["4"], [], [kept, "--dead"]:
        assert shell.ask("queue", "drop", "/jobs", *wrong, "--yes").code == 2
    assert kept in states(shell)


def test_missing_item_does_not_stop_the_other_items(shell: Shell, jobs: Queue[bytes]) -> None:
    [dead] = bury(jobs, 1)

    ended = shell.ask("queue", "retry", "/jobs", MISSING, dead, "--json")

    assert (ended.code, ended.document["retried"], ended.document["missing"]) == (1, [dead], [MISSING])


@pytest.mark.parametrize(("command", "left"), [(["retry"], ["due"]), (["drop", "--yes"], [])])
def test_held_item_is_refused_with_a_remedy_that_works(
    shell: Shell, jobs: Queue[bytes], command: list[str], left: list[str]
) -> None:
    name = jobs.put(b"hangs")

    with pytest.raises(LockLost), jobs.take() as item:  # noqa: PT012
        refused = shell.ask("queue", *command, "/jobs", name)
        assert (refused.code, "--force" in refused.stderr, states(shell)) == (1, True, {name: "held"})
        forced = shell.ask("queue", *command, "/jobs", name, "--force")
        assert (forced.code, forced.lines[-1].startswith(f"{name}: taken away from worker; restart")) == (0, True)
        wait_until(lambda: item.lost is not None)

    assert list(states(shell).values()) == left


def test_drop_asks_and_spares_a_dead_letter_that_is_retried_meanwhile(shell: Shell, jobs: Queue[bytes]) -> None:
    retried, dropped = bury(jobs, 2)
    assert shell.ask("queue", "drop", "/jobs", "--dead").code == 2

    for answer, code, left in ("n", 1, 2), ("y", 0, 1):
        with shell.on_terminal("queue", "drop", "/jobs", "--dead") as terminal:
            terminal.until_shown("Drop 2 dead letters of /jobs?")
            jobs.requeue([retried] if answer == "y" else [])
            terminal.type(f"{answer}\n")

            assert (terminal.wait(), len(states(shell))) == (code, left)
    assert dropped not in states(shell)


def test_path_that_is_no_queue_is_an_error(shell: Shell, client: Client, jobs: Queue[bytes]) -> None:
    jobs.put(b"job")
    client.create("/shop/items/apple", make_parents=True)

    for command in ["list"], ["retry", "--dead"]:
        errors = [shell.ask("queue", *command, path) for path in ("/shop", "/jobs/items", "/jbos")]

        assert [each.code for each in errors] == [1, 1, 1]
        assert errors[0].stderr.startswith("Error: /shop: is not a queue")
        assert errors[1].stderr.endswith("name the queue /jobs\n")
        assert errors[2].stderr.endswith("did you mean /jobs?\n")


def test_application_uses_the_path_that_the_worker_logs_and_the_operator_its_name(shell: Shell, client: Client) -> None:
    client.create("/shop")
    application, ann = Shell(f"{shell.servers}/shop"), "digest:ann:a"
    with connect(application.servers, auth=[("digest", "ann:a")], default_acl=[ACL(31, "auth", "")]) as worker:
        first, second = bury(worker.queue("/jobs", max_attempts=1), 2)

    assert application.ask("queue", "list", "/jobs").code == 4
    assert first in application.ask("queue", "list", "/jobs", COORD_AUTH=ann).text
    assert application.ask("queue", "retry", f"/jobs/dead/{first}", COORD_AUTH=ann).code == 0
    refused = shell.ask("queue", "retry", "/shop/jobs", f"/jobs/dead/{second}", COORD_AUTH=ann)
    assert (refused.code, refused.stderr.split()[-1]) == (2, second), "the path may belong to the queue /jobs"
    assert shell.ask("queue", "retry", "/shop/jobs", second, COORD_AUTH=ann).code == 0
    assert "retried" in application.ask("history", "/jobs", second, COORD_AUTH=ann).text


def test_hidden_item_is_reported(shell: Shell, client: Client, jobs: Queue[bytes]) -> None:
    client.set_acl(f"/jobs/items/{jobs.put(b'secret')}", [ACL(31, "digest", "ann:a")])

    listed = shell.ask("queue", "list", "/jobs")

    assert "secret" not in listed.text
    assert listed.lines[-1].startswith("HIDDEN")


def test_history_tells_the_events_of_an_item_apart(shell: Shell, client: Client) -> None:
    queue = client.queue("/jobs", max_attempts=4, retry_delay=0)
    name = queue.put(b"job")
    fail(queue)
    with queue.take() as item:
        item.release()
    with connect(shell.servers, name="victim") as victim, suppress(LockLost), victim.queue("/jobs").take() as lost:
        shell.ask("rm", lost.fence().path)
    fail(queue, "last")
    shell.ask("queue", "retry", "/jobs", name)
    shell.ask("queue", "retry", "/jobs", name)  # deletes and creates the same path
    with queue.take(timeout=10):
        pass
    shell.ask("queue", "drop", "/jobs", queue.put(b"unwanted"), "--yes")

    for arguments in ["/jobs", name], [f"/jobs/items/{name}"], [f"/jobs/dead/{name}"]:
        events = shell.ask("history", *arguments, "--json").document["events"]
        assert [each["event"] for each in events if each["event"] != "taken"] == [
            *("added", "failed", "given back", "lost", "dead", "retried", "retried", "done")
        ]
        assert [each["error"] for each in events if each["error"]] == ["ValueError: refused", "ValueError: last"]
        assert [(each["by"]["name"], each["reason"]) for each in events if each["reason"]] == [("victim", "deleted")]
    whole = shell.ask("history", "/jobs", "--json").document
    assert [(each["part"], each["reason"]) for each in whole["holders"]] == [
        (name, reason) for reason in ("failed", "given back", "deleted", "dead", "done")
    ]
    counts = {"added": 2, "dead": 1, "done": 1, "dropped": 1, "failed": 1, "given back": 1, "retried": 2}
    assert [each["counts"] for each in whole["counts"]] == [counts]
    for text in shell.ask("history", "/jobs").text, shell.ask("history", "/jobs", name).text:
        assert re.search(r"failed.* ValueError: refused", text)
        assert re.search(r"moved to the dead letters.* ValueError: last", text)
        assert "released" not in text


def test_history_does_not_guess_the_end_of_an_attempt(shell: Shell, client: Client, jobs: Queue[bytes]) -> None:
    """After --until, the changes are not read."""
    jobs.put(b"job")
    with suppress(ValueError), jobs.take() as item:
        raise ValueError

    holders = shell.ask("history", "/jobs", "--until", str(item.token), "--json").document["holders"]

    assert [holder["reason"] for holder in holders] == ["ended"]


def test_dead_letter_is_known_without_a_history(shell: Shell, jobs: Queue[bytes]) -> None:
    [dead] = bury(jobs, 1)
    assert shell.ask("admin", "erase-history", "--yes").code == 0

    assert [shell.ask("history", "/jobs", name).code for name in (dead, MISSING)] == [0, 1]


def test_advice_for_a_missing_item_shows_its_end(shell: Shell, jobs: Queue[bytes]) -> None:
    name = jobs.put(b"job")
    with jobs.take():
        pass

    advice = re.search(r"`coord (.*)`", shell.ask("queue", "retry", "/jobs", name).stderr)

    assert advice is not None
    assert re.search(r"done +worker", shell.ask(*shlex.split(advice[1])).text)

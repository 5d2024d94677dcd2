"""After an import, no sequential znode gets a name that the original has used."""

from typing import Any

import pytest

from coord.core.state.znodes.znode import SEQUENCE_JUMP
from coord_client.sync import Client
from tests.cli.commands import Shell
from tests.cli.export_import.loading import load

pytestmark = [pytest.mark.e2e, pytest.mark.parametrize("shell", ["coord"], indirect=True)]


def counting_from(next_sequence: int) -> dict[str, Any]:
    return {"data": "", "next_sequence": next_sequence}


def copy_to_new(shell: Shell) -> None:
    assert shell.ask("import", "-", "/new", stdin=shell.ask("export", "/app").stdout).code == 0


@pytest.mark.parametrize("is_recreated", [False, True])
def test_live_import_numbers_items_above_those_of_the_file(shell: Shell, client: Client, *, is_recreated: bool) -> None:
    if is_recreated:
        client.queue("/app").put(b"new")
    znodes = {
        "/dead": "",
        "/dead/item-100-0000000003": "dead",
        "/items": counting_from(25),
        "/items/item-007-0000000020": "waiting",
        "/items/notes": "",
    }

    assert load(shell, znodes, "--live").code == 0

    assert client.get_children("/app/dead") == ["item-100-0000000025"]
    assert client.get("/app/items/item-007-0000000026").data == b"waiting"
    assert client.queue("/app").put(b"later") == "item-100-0000000027"


@pytest.mark.parametrize(("parent", "next_sequence"), [("/log", 7), ("/items", SEQUENCE_JUMP)])
def test_copy_of_a_copy_keeps_the_number_of_an_empty_parent(
    shell: Shell, client: Client, parent: str, next_sequence: int
) -> None:
    load(shell, {parent: counting_from(next_sequence)})

    copy_to_new(shell)

    assert client.create(f"/new{parent}/", sequence=True) == f"/new{parent}/{next_sequence:010}"


def test_export_has_no_number_for_ordinary_data_with_the_name_of_a_queues_directory(shell: Shell) -> None:
    load(shell, {"/items": counting_from(7), "/items/soup": ""})

    assert shell.ask("export", "/app").document["znodes"]["/items"] == {"data": ""}


def test_export_leaves_out_numbers_that_only_a_restore_has_skipped(shell: Shell) -> None:
    load(shell, {"/timeout": counting_from(SEQUENCE_JUMP)})

    assert shell.ask("export", "/app").document["znodes"]["/timeout"] == {"data": ""}


@pytest.mark.parametrize("number", [7, 2**31 + 7])
def test_items_continue_above_dead_letters_if_the_file_lacks_the_number(
    shell: Shell, client: Client, number: int
) -> None:
    load(shell, {"/dead": "", f"/dead/item-100-{number:010}": "", "/items": ""})

    assert client.queue("/app").put(b"later") == f"item-100-{number + 1:010}"


@pytest.mark.parametrize(("stored", "in_file"), [("items", "dead"), ("dead", "items"), ("dead", "dead")])
def test_name_of_an_item_or_dead_letter_is_taken_only_with_prune(
    shell: Shell, client: Client, stored: str, in_file: str
) -> None:
    client.create(f"/app/{stored}/item-100-0000000007", b"stored", make_parents=True)
    znodes = {"/dead": "", "/items": counting_from(8), f"/{in_file}/item-100-0000000007": "in the file"}

    refused = load(shell, znodes)

    assert refused.code == 1
    assert f"/app/{stored}/item-100-0000000007: has the name of" in refused.stderr
    assert load(shell, znodes, "--prune").code == 0
    assert load(shell, znodes, "--json").document == []


def test_live_import_of_a_single_dead_letter_keeps_its_error(shell: Shell, client: Client) -> None:
    letter = "/jobs/dead/item-100-0000000003"
    client.ensure_path("/jobs/items")

    assert load(shell, {"/error": "broken"}, letter, "--live").code == 0

    assert client.get_children(letter) == ["error"]

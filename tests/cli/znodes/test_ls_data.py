"""`coord ls --data`, with coord and with ZooKeeper servers."""

import pytest

from coord_client import ACL, Client, Create
from coord_client._session.request import ANSWER_OFFSET, Request
from coord_client._session.session import Session
from coord_client.sync import connect
from coord_protocol.default_flags import add_default_flags
from coord_protocol.extensions.children import ChildrenData
from coord_protocol.records import Permission
from coord_protocol.requests import DeleteRequest, OpCode
from tests.cli.commands import Shell

pytestmark = [pytest.mark.ci, pytest.mark.e2e]


def test_each_child_is_one_line_and_json_is_exact(shell: Shell) -> None:
    with connect(shell.servers) as client:
        client.create("/d/binary", b"\xff\x00", make_parents=True)
        client.create("/d/empty")
        client.create("/d/ephemeral", b"10.0.0.7:80\n", ephemeral=True)
        client.create("/d/hidden", b"secret", acl=[ACL(int(Permission.WRITE), "world", "anyone")])
        client.create("/d/lines", "é\nforged\t\x1b[2J\u2028".encode())
        client.create("/d/marked", add_default_flags(rb'{"a":"\""}', [True]))

        listed = shell.ask("ls", "--data", "/d")
        documents = shell.ask("ls", "--data", "--json", "/d").document
        long_documents = shell.ask("ls", "--data", "--json", "--long", "/d").document
        table = shell.ask("ls", "--data", "--long", "/d").text

    assert listed.code == 0
    assert listed.lines == [
        "binary\t\\xff\\x00",
        "empty\t",
        "ephemeral\t10.0.0.7:80",
        "hidden",
        "lines\té\\nforged\\t\\x1b[2J\\u2028",
        'marked\t{"a":"\\""}',
    ]
    assert "1 of 6" in listed.stderr
    assert documents[:4] == [
        {"name": "binary", "data": "/wA=", "encoding": "base64"},
        {"name": "empty", "data": "", "encoding": "utf-8"},
        {"name": "ephemeral", "data": "10.0.0.7:80\n", "encoding": "utf-8"},
        {"name": "hidden", "data": None},
    ]
    assert [each["data"] for each in long_documents] == [each["data"] for each in documents]
    assert long_documents[2]["ephemeral_owner"] != 0
    assert "10.0.0.7:80" in table


def test_list_longer_than_a_page_is_complete(shell: Shell) -> None:
    names = [f"{number:04}" for number in range(2500)]
    with connect(shell.servers) as client:
        client.transaction(Create("/d"), *(Create(f"/d/{name}", name.encode()) for name in names))

    assert shell.ask("ls", "--data", "/d").lines == [f"{name}\t{name}" for name in names]


@pytest.mark.parametrize("options", [(), ("--long",)])
def test_child_that_is_deleted_after_the_listing_is_left_out(
    coord_address: str, monkeypatch: pytest.MonkeyPatch, options: tuple[str, ...]
) -> None:
    """The children of the root are read one by one, as on ZooKeeper."""
    shell = Shell(coord_address)
    shell.ask("put", "/gone", "old")
    shell.ask("put", "/kept", "value")
    get_children = Client.get_children

    async def list_and_delete(client: Client, path: str, *, in_pages: bool) -> list[str]:
        names = await get_children(client, path, in_pages=in_pages)
        await client.delete("/gone")
        return names

    monkeypatch.setattr(Client, "get_children", list_and_delete)
    listed = shell.ask("ls", "--data", "--json", *options)

    assert [(each["name"], each["data"]) for each in listed.document] == [("kept", "value"), ("zookeeper", "")]
    assert listed.stderr == ""


def test_children_that_are_deleted_between_pages_hide_no_others(
    coord_address: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    names = [f"{number:04}" for number in range(2500)]
    deleted: list[str] = []
    call = Session.call

    async def delete_last_child_of_page(session: Session, request: Request) -> Request:
        answer = await call(session, request)
        if request.opcode == OpCode.READ_CHILDREN and not deleted:
            last = int(ChildrenData.decode(answer.frame, ANSWER_OFFSET).names[-1])
            deleted.append(names[last - 1])
            for name in (names[last], names[last - 1]):  # the next page's starting point, and its first child
                await call(session, Request(OpCode.DELETE, DeleteRequest(f"/d/{name}", -1).encode(), f"/d/{name}"))
        return answer

    with connect(coord_address) as client:
        client.transaction(Create("/d"), *(Create(f"/d/{name}") for name in names))
    monkeypatch.setattr(Session, "call", delete_last_child_of_page)
    lines = Shell(coord_address).ask("ls", "--data", "/d").lines

    assert len(deleted) == 1
    assert lines == [f"{name}\t" for name in names if name not in deleted]


def test_missing_znode_and_tree_are_refused(shell: Shell) -> None:
    assert shell.ask("ls", "--data", "/missing").code == 1
    assert shell.ask("ls", "--data", "--tree").code == 2


def test_past_values_are_listed(coord_address: str) -> None:
    with connect(coord_address) as client:
        old = client.put("/d/a", b"old", make_parents=True)
        client.put("/d/a", b"new")

    assert Shell(coord_address).ask("ls", "--data", "/d", "--at", str(old.mzxid)).lines == ["a\told"]


def test_crdt_values_are_those_of_get(coord_address: str) -> None:
    shell = Shell(coord_address)
    assert shell.ask("policy", "set", "/d/visits", "kind=crdt", "type=counter").code == 0
    with connect(coord_address) as client:
        client.create("/d/visits/home", b"+5")
        client.create("/d/visits/unwritten")

    assert shell.ask("ls", "--data", "/d/visits").lines == ["home\t5", "unwritten\t0"]

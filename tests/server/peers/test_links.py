"""Links between members over real sockets. The kernel chooses the ports. Only failing tests wait for a timeout."""

import socket

import pytest
import trio

from coord.server.peers import links
from coord.server.peers.codec import encode_frame
from coord.server.peers.handshake import SUPPORTED_VERSIONS
from coord_protocol.address import Address
from tests.server.peers.handshakes import ONE, THREE, TWO
from tests.server.peers.members import (
    CONSENT,
    HOST,
    TALK,
    TEST_TIMEOUT,
    Journal,
    Member,
    at,
    configuration,
    dial,
    hello,
    member,
    rest_of,
    running,
)
from tests.waiting import until

HELLO_BYTES = 59


async def is_steady(one: Member, other: Member) -> bool:
    """Return whether the link between the two members exists and stays."""
    await until(lambda: one.standing == [other.id] and other.standing == [one.id])
    await trio.sleep(0.1)  # time for messages in transit
    links = [*one.links, *other.links]
    await trio.sleep(0.3)
    return [one.standing, other.standing] == [[other.id], [one.id]] and links == [*one.links, *other.links]


async def test_linked_members_can_send_both_ways(journal: Journal) -> None:
    """Member 1 dials and member 2 accepts. After the handshake there is no difference."""
    async with member(ONE, cluster=7) as one, member(TWO, cluster=7) as two, running(one, two):
        at_one, at_two = await one.next_link(), await two.next_link()
        await at_one.send(TALK)
        await at_two.send(TALK[:1])

        assert (at_one.member, at_two.member) == (TWO, ONE)
        assert await at_two.receive() == TALK
        assert await at_one.receive() == TALK[:1]
        await journal.wait_for(f"INFO linked to member 2 (its incarnation 5, protocol {SUPPORTED_VERSIONS.highest})")
        await journal.wait_for(f"INFO linked to member 1 (its incarnation 5, protocol {SUPPORTED_VERSIONS.highest})")


async def test_each_pair_of_members_has_one_link() -> None:
    """Only the member with the lower id dials."""
    async with member(ONE) as one, member(TWO) as two, member(THREE) as three:
        async with running(one, two, three):
            for each in (one, two, three):
                await each.next_link()
                await each.next_link()

        assert [sorted(link.member for link in each.links) for each in (one, two, three)] == [
            [TWO, THREE],
            [ONE, THREE],
            [ONE, TWO],
        ]


async def test_sockets_have_options_for_hub() -> None:
    """Non-blocking, because the hub polls them; TCP_NODELAY for small messages; keep-alive to detect a peer without
    power."""
    async with member(ONE) as one, member(TWO) as two, running(one, two):
        for link in (await one.next_link(), await two.next_link()):
            assert not link.socket.getblocking()
            assert link.socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
            assert link.socket.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)


async def test_lost_link_is_made_again(journal: Journal) -> None:
    async with member(ONE) as one, member(TWO) as two, running(one, two):
        (await one.next_link()).lose()
        (await two.next_link()).lose()

        await (await one.next_link()).send(TALK)

        assert await (await two.next_link()).receive() == TALK
        await journal.wait_for("INFO lost the link to member 2")


async def test_member_that_starts_later_is_linked(journal: Journal) -> None:
    """Its port is closed until then. It is dialled often, but the failure is logged once."""
    async with member(ONE) as one:
        async with member(TWO) as early:
            address = early.address
        async with running(one, two=address):
            await journal.wait_for("INFO no link to member 2", "refused")
            async with member(TWO, port=Address.parse(address).port) as two, running(two, one=one.address):
                await one.next_link()

        assert len(journal.matching("no link to member 2")) == 1


async def test_member_of_other_cluster_is_refused(journal: Journal) -> None:
    """Both sides log the reason once, and keep trying until it is corrected."""
    text = "member 1 belongs to cluster 0000000000000007 and member 2 to cluster 0000000000000008"
    async with member(ONE, cluster=7) as one, member(TWO, cluster=8) as two, running(one, two):
        await journal.wait_for("WARNING no link to member 2", text)
        await journal.wait_for("WARNING refused 127.0.0.1", text)

        two.cluster = 7
        await one.next_link()

        assert len(journal.matching("no link", text)) == 1


async def test_invalid_bytes_on_peer_port_are_refused(journal: Journal) -> None:
    """The client gets the refusal, although it has sent more than the server has read. Other links are not affected."""
    async with member(ONE) as one, member(TWO) as two, running(one, two):
        browser = await dial(two.address)
        async with browser:
            await browser.send_all(b"GET / HTTP/1.1\r\nHost: db2.example\r\n\r\n")
            await browser.send_eof()

            assert b"something that is not a coord member connected" in await rest_of(browser)

        await journal.wait_for("WARNING refused 127.0.0.1", "b'GET / '")
        await one.next_link()


async def test_silent_connection_is_closed(journal: Journal, monkeypatch: pytest.MonkeyPatch) -> None:
    """The client may be a port scanner, or a member that was stopped in the middle of its hello."""
    monkeypatch.setattr(links, "HANDSHAKE_SECONDS", 0.3)
    async with member(TWO) as two, running(two):
        silent = await dial(two.address)
        async with silent:
            await silent.send_all(hello(ONE, TWO)[: HELLO_BYTES - 1])

            assert await rest_of(silent) == b""

        await journal.wait_for("WARNING disconnected 127.0.0.1", "did not finish the handshake")


async def test_oldest_silent_connection_is_closed_for_member(monkeypatch: pytest.MonkeyPatch) -> None:
    """A member is accepted at once, however many silent connections there are."""
    monkeypatch.setattr(links, "MAX_PENDING", 2)
    monkeypatch.setattr(links, "HANDSHAKE_SECONDS", 10 * TEST_TIMEOUT)
    async with member(ONE) as one, member(TWO) as two:
        strangers = [await dial(two.address) for _ in range(5)]
        async with running(one, two):
            await one.next_link()
            for stranger in strangers[:3]:
                assert await rest_of(stranger) == b""
        for stranger in strangers:
            await stranger.aclose()


async def test_acceptor_keeps_bytes_after_hello() -> None:
    """The hello and the first frame may arrive in one packet."""
    async with member(TWO) as two, running(two, one=f"{HOST}:1"), await dial(two.address) as dialler:
        await dialler.send_all(hello(ONE, TWO) + encode_frame(TALK))

        assert await (await two.next_link()).receive() == TALK


async def test_dialler_keeps_bytes_after_hello() -> None:
    (listener,) = await trio.open_tcp_listeners(0, host=HOST)
    async with listener, member(ONE) as one, running(one, two=at(listener)):
        acceptor = await listener.accept()
        async with acceptor:
            await acceptor.receive_some(HELLO_BYTES)
            await acceptor.send_all(hello(TWO, ONE) + encode_frame(TALK))

            assert await (await one.next_link()).receive() == TALK


async def test_dialler_retries_after_broken_handshake(journal: Journal) -> None:
    """The other member was stopped while it was dialled, or the port belongs to another service."""
    (listener,) = await trio.open_tcp_listeners(0, host=HOST)
    async with listener, member(ONE) as one, running(one, two=at(listener)):
        async with await listener.accept() as acceptor:
            await acceptor.receive_some(HELLO_BYTES)
        await journal.wait_for("INFO no link to member 2", "closed the connection in the middle of the handshake")

        async with await listener.accept() as acceptor:
            await acceptor.receive_some(HELLO_BYTES)
            await acceptor.send_all(b"HTTP/1.1 400 Bad Request\r\n\r\n")
            await journal.wait_for("WARNING no link to member 2", "is not a coord member")

        async with await listener.accept() as acceptor:
            await acceptor.receive_some(HELLO_BYTES)
            await acceptor.send_all(hello(TWO, ONE))
            assert (await one.next_link()).member == TWO


async def test_dialler_has_timeout_for_answer(journal: Journal, monkeypatch: pytest.MonkeyPatch) -> None:
    """The kernel accepts connections for a stopped process."""
    monkeypatch.setattr(links, "HANDSHAKE_SECONDS", 0.3)
    async with member(TWO) as stopped, member(ONE) as one, running(one, two=stopped.address):
        await journal.wait_for("INFO no link to member 2", "no answer in time")


# Changes of members


async def test_links_follow_changes_of_members(journal: Journal, monkeypatch: pytest.MonkeyPatch) -> None:
    """The link to a removed member is closed after a delay, so that the member still learns about its removal."""
    monkeypatch.setattr(links, "CLOSE_DELAY_SECONDS", 0.2)
    async with member(ONE) as one, member(TWO) as two, member(THREE) as three, running(one, two) as nursery:
        await one.next_link()
        nursery.start_soon(three.run)

        one.learn(3, configuration(one, two, three))
        two.learn(3, configuration(one, two, three))
        await until(lambda: all(len(each.standing) == 2 for each in (one, two, three)))

        one.learn(4, configuration(one, two))
        link = next(link for link in one.links if link.member == THREE)
        await link.send(TALK)
        two.learn(4, configuration(one, two))
        assert await next(link for link in three.links if link.member == ONE).receive() == TALK
        await link.gone.wait()
        await until(lambda: (one.standing, two.standing) == ([TWO], [ONE]))
        await journal.wait_for("INFO closing the link to member 3: it is no longer a member")


async def test_truncated_configuration_closes_new_links(monkeypatch: pytest.MonkeyPatch) -> None:
    """The entry of the new configuration was truncated, so the previous one is valid again."""
    monkeypatch.setattr(links, "CLOSE_DELAY_SECONDS", 0.1)
    async with member(ONE) as one, member(TWO) as two, member(THREE) as three, running(one, two) as nursery:
        nursery.start_soon(three.run)
        one.learn(3, configuration(one, two, three))
        await until(lambda: sorted(one.standing) == [TWO, THREE])

        one.learn(0, configuration(one, two))

        await until(lambda: one.standing == [TWO])


async def test_link_stays_if_member_returns_in_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(links, "CLOSE_DELAY_SECONDS", 0.2)
    async with member(ONE) as one, member(TWO) as two, running(one, two):
        await one.next_link()
        one.learn(3, configuration(one))
        await trio.testing.wait_all_tasks_blocked()
        one.learn(4, configuration(one, two))

        await trio.sleep(0.4)

        assert [link.gone.is_set() for link in one.links] == [False]


async def test_link_stays_if_other_side_has_newer_configuration(monkeypatch: pytest.MonkeyPatch) -> None:
    """Member 2 has a newer configuration with both members. Member 1 must not close the link because of its older
    one."""
    monkeypatch.setattr(links, "CLOSE_DELAY_SECONDS", 0.1)
    async with member(ONE) as one, member(TWO) as two, running(one, three="") as nursery:
        two.learn(9, configuration(one, two))
        nursery.start_soon(two.run)
        await one.next_link()

        one.learn(8, configuration(one, three=""))
        await trio.sleep(0.3)
        assert one.standing == [TWO]

        one.learn(10, configuration(one, three=""))
        await until(lambda: one.standing == [])


async def test_new_address_is_used_for_next_dial(journal: Journal) -> None:
    async with member(ONE) as one, member(TWO) as two, member(TWO) as moved, running(one, two) as nursery:
        link = await one.next_link()
        moved.learn(5, configuration(one, moved))
        nursery.start_soon(moved.run)
        one.learn(5, configuration(one, moved))
        assert not link.gone.is_set()

        two.drop_peer(ONE)
        link.lose()

        assert (await moved.next_link()).member == ONE


@pytest.mark.parametrize(
    "typo", [f"{HOST}:1", "unknown.invalid:2281", "", "db2", "db2:x", f"{HOST}:70000", "a..b:1", "[fe80::1%eth0..5]:1"]
)
async def test_other_side_dials_if_address_is_wrong(
    typo: str, journal: Journal, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The member with the lower id should have dialled. It logs that the address is wrong."""
    monkeypatch.setattr(links, "HIGHER_ID_PAUSE", 0.1)
    async with member(ONE) as one, member(TWO) as two, running(one, two=typo) as nursery:
        await journal.wait_for("no link to member 2 at")
        two.learn(0, configuration(one, two))
        nursery.start_soon(two.run)

        assert (await one.next_link()).member == TWO
        assert await is_steady(one, two)


async def test_clone_dials_no_member(journal: Journal) -> None:
    """The clone has the original's configuration, and another address. It finds first the original at its stored
    address, and then no server."""
    async with member(ONE) as clone, member(TWO) as two, trio.open_nursery() as nursery:
        clone.incarnation += 1
        async with member(ONE) as original, running(original):
            for each in (clone, two):
                each.learn(3, configuration(original, two))
            nursery.start_soon(clone.run)
            await journal.wait_for("WARNING member 1 dials no member", "another process of this member")
        nursery.start_soon(two.run)
        await trio.sleep(links.VERIFICATION_PAUSE + 0.2)

        assert two.links == []
        assert "coord restore" in clone.problem_with(TWO)
        nursery.cancel_scope.cancel()


async def test_clone_on_a_wildcard_dials_no_member_after_it_has_met_the_original(journal: Journal) -> None:
    async with member(ONE) as clone, member(TWO) as two, trio.open_nursery() as nursery:
        clone.incarnation += 1
        async with member(ONE) as original, running(original):
            clone.wildcard_for = original.address
            for each in (clone, two):
                each.learn(3, configuration(original, two))
            nursery.start_soon(clone.run)
            await journal.wait_for("WARNING member 1 dials no member until it is restarted")
        nursery.start_soon(two.run)
        await trio.sleep(0.3)

        assert two.links == []
        nursery.cancel_scope.cancel()


async def test_member_on_a_wildcard_dials_although_it_cannot_reach_itself() -> None:
    """It may be behind a NAT."""
    async with member(ONE) as one, member(TWO) as two, running(two, one="") as nursery:
        one.wildcard_for = f"{HOST}:1"
        one.learn(3, configuration(two, one=one.wildcard_for))
        nursery.start_soon(one.run)

        assert (await one.next_link()).member == TWO


async def test_member_dials_if_its_stored_address_is_another_name_of_it(journal: Journal) -> None:
    """Member 2 knows no address of member 1, so only member 1 can make the link."""
    async with member(ONE) as one, member(TWO) as two, running(two, one="") as nursery:
        one.learn(3, configuration(two, one=one.address.replace(HOST, "localhost")))
        nursery.start_soon(one.run)

        assert (await one.next_link()).member == TWO
        assert not journal.matching("WARNING refused")


async def test_member_that_has_moved_dials_when_it_learns_its_new_address(journal: Journal) -> None:
    """The operator has told the cluster while member 1 was down. Only member 2 knows the new address."""
    async with member(ONE) as one, member(TWO) as two, member(THREE) as three, running() as nursery:
        for each in (one, three):
            each.learn(3, configuration(two, three, one=f"{HOST}:1"))
        two.learn(4, configuration(one, two, three))
        for each in (one, two, three):
            nursery.start_soon(each.run)
        await journal.wait_for("WARNING member 1 dials no member", "coord member move 1")
        assert (await one.next_link()).member == TWO

        one.learn(4, configuration(one, two, three))

        assert (await one.next_link()).member == THREE


async def test_member_is_not_told_to_move_if_all_members_have_moved(journal: Journal) -> None:
    """No member dials, so `coord member move` would find no quorum."""
    async with member(ONE) as one, running() as nursery:
        one.initial_addresses = {ONE: one.address, TWO: f"{HOST}:3"}
        one.learn(3, configuration(one=f"{HOST}:1", two=f"{HOST}:2"))
        nursery.start_soon(one.run)

        await journal.wait_for("WARNING member 1 dials no member", "all members have new addresses", "coord restore")

        assert not journal.matching("member move")


# Simultaneous dials


async def test_simultaneous_dials_result_in_one_link(monkeypatch: pytest.MonkeyPatch) -> None:
    """Both sides keep the same link."""
    monkeypatch.setattr(links, "HIGHER_ID_PAUSE", 0.0)
    async with member(ONE) as one, member(TWO) as two, running(one, two):
        for _ in range(5):
            assert await is_steady(one, two)
            await one.links[-1].send(TALK)
            assert await two.links[-1].receive() == TALK
            one.links[-1].lose()
            two.links[-1].lose()


async def test_dial_from_higher_id_is_refused_if_linked() -> None:
    """The other member will find our link, or will notice that it has lost it. After a restart (new incarnation) it is
    accepted."""
    async with member(ONE) as one, member(TWO) as two, running(one, two):
        link = await one.next_link()

        async with await dial(one.address) as crossing:
            await crossing.send_all(hello(TWO, ONE, incarnation=5))
            assert b"has a link to member 2, which it dialled itself" in await rest_of(crossing)

        assert not link.gone.is_set()
        async with await dial(one.address) as restarted:
            await restarted.send_all(hello(TWO, ONE, incarnation=6))
            assert (await one.next_link()).member == TWO
        assert link.gone.is_set()


async def test_dial_from_lower_id_replaces_our_link(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(links, "HIGHER_ID_PAUSE", 0.0)
    (listener,) = await trio.open_tcp_listeners(0, host=HOST)
    async with (
        listener,
        member(TWO) as two,
        running(two, one=at(listener)),
        await listener.accept() as ours,
        await dial(two.address) as theirs,
    ):
        await ours.receive_some(HELLO_BYTES)
        await ours.send_all(hello(ONE, TWO))
        first = await two.next_link()

        await theirs.send_all(hello(ONE, TWO))

        await two.next_link()
        assert first.gone.is_set()
        assert await rest_of(ours) == CONSENT


async def test_our_dial_is_dropped_if_lower_id_was_faster(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(links, "HIGHER_ID_PAUSE", 0.0)
    (listener,) = await trio.open_tcp_listeners(0, host=HOST)
    async with (
        listener,
        member(TWO) as two,
        running(two, one=at(listener)),
        await listener.accept() as ours,
        await dial(two.address) as theirs,
    ):
        await ours.receive_some(HELLO_BYTES)
        await theirs.send_all(hello(ONE, TWO))
        link = await two.next_link()

        await ours.send_all(hello(ONE, TWO))

        assert await rest_of(ours) == CONSENT
        assert not link.gone.is_set()


# Joining


async def test_joining_member_dials_until_it_is_member(journal: Journal, monkeypatch: pytest.MonkeyPatch) -> None:
    """The new member logs once why it is not linked yet. After it was added, the other members dial it."""
    async with member(ONE) as one, member(TWO) as two, member(THREE) as new, running(one, two) as nursery:
        for each in (one, two):
            each.learn(3, configuration(one, two))
            await each.next_link()
        nursery.start_soon(new.run, two.address)
        text = "member 3 is not in the cluster's configuration: run `coord member add 3 HOST:PORT`"
        await journal.wait_for(f"WARNING no link to the cluster to join at {two.address}", text)
        await trio.sleep(1.0)
        assert len(journal.matching("the cluster to join")) == 1

        for each in (one, two):
            each.learn(4, configuration(one, two, new))

        await until(lambda: sorted(new.standing) == [ONE, TWO])


async def test_joining_member_dials_if_its_address_is_wrong() -> None:
    """The other members have a wrong address for it, so it must dial them."""
    async with member(TWO) as two, member(THREE) as new, running(two) as nursery:
        two.learn(3, configuration(two, three=f"{HOST}:1"))
        nursery.start_soon(new.run, two.address)

        assert (await new.next_link()).member == TWO
        assert (await two.next_link()).member == THREE


async def test_removed_member_logs_remedy_and_dials_rarely(journal: Journal) -> None:
    async with member(ONE) as one, member(TWO) as two, running(one, two):
        await one.next_link()
        two.learn(7, configuration(one, two))
        one.learn(8, configuration(one, three=""))
        await until(lambda: two.standing == [])

        await journal.wait_for(
            "WARNING no link to member 1", "member 2 was removed", "its data directory is no longer needed"
        )

        assert journal.matching("refused 127.0.0.1")

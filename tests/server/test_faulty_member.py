"""A whole server, linked to a member that has a defect."""

from contextlib import closing
from pathlib import Path

import pytest

from coord.core.config import TimingSettings
from coord.core.raft.messages import Append, NewerTerm, PreVoteReply, RequestPreVote, RequestVote, VoteReply
from coord.core.raft.types import BEFORE_FIRST, MAX_NUMBER, Integrity, Round, Term
from coord.core.replica.messages import StateDiffers
from coord.server.configuration.settings import Settings
from coord.server.server import RunningServer, serve
from coord.server.storage.memory import MemoryFiles
from coord.server.storage.store import Store
from coord.testing.local.ports import LOOPBACK, free_ports
from coord_protocol.address import Address
from tests.server.peers.handshakes import ONE, TWO
from tests.server.peers.members import Link, member, running
from tests.waiting import until


async def test_impossible_message_ends_the_link(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """The message is well-formed, so only the replica can refuse it."""
    address = Address(LOOPBACK, free_ports(1)[0])

    async def misbehave(_: RunningServer) -> None:
        async with running(two, one=str(address)):
            link = await two.next_link()
            await link.send([NewerTerm(Term(MAX_NUMBER))])
            await until(lambda: "closed the link to member 2: term" in caplog.text)
            await two.next_link()

    async with member(TWO) as two:
        members = {1: address, 2: Address.parse(two.address)}
        await serve(Settings(data=tmp_path / "data", client=Address(LOOPBACK, 0), members=members), misbehave)


async def test_leader_that_diverges_during_its_shutdown_stops(caplog: pytest.LogCaptureFixture) -> None:
    """The leader has closed its client port, so it cannot restart. Its next start restores the data."""
    address = Address(LOOPBACK, free_ports(1)[0])
    files = MemoryFiles()

    async def elect(link: Link) -> Term:
        while True:
            for message in await link.receive():
                match message:
                    case RequestPreVote(term):
                        await link.send([PreVoteReply(term, granted=True)])
                    case RequestVote(term, attempt=attempt):
                        await link.send([VoteReply(term, granted=True, attempt=attempt)])
                    case Append(term):
                        return term

    async def stop_as_leader(_: RunningServer) -> None:
        link = await two.next_link()
        term = Term(await elect(link) + 1)
        takeover = Append(term, BEFORE_FIRST, Term(0), BEFORE_FIRST, Round(1), ())
        await link.send([takeover, StateDiffers(BEFORE_FIRST)])  # the server reads them while it waits for a successor

    async with member(TWO) as two, running(two, one=str(address)):
        members = {1: address, 2: Address.parse(two.address)}
        timing = TimingSettings(election=10)  # the leader must not lose its quorum on a busy machine
        await serve(Settings(client=Address(LOOPBACK, 0), members=members, timing=timing), stop_as_leader, files)

    assert "the data of this member differs" in caplog.text
    with closing(Store.open(files, ONE)) as store:
        assert store.stored.integrity is not Integrity.INTACT

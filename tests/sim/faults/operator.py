"""Simulated operator: executes membership changes one after another, with the requests that a real operator sends.

It repeats a request that got no answer, and waits while another change is in progress. It accepts a refused or aborted
change.
"""

from collections import deque
from collections.abc import Sequence

import trio

from coord.core.raft.types import MemberId
from coord.testing.sim.cluster import peer_address_of
from coord_protocol.errors import Code
from coord_protocol.extensions.failures import ExtensionFailure
from coord_protocol.extensions.operators import ChangeMembersRequest, JoiningMember
from coord_protocol.requests import OpCode
from tests.sim.cluster import CheckedCluster
from tests.sim.faults.moves import Add, Mistype, Order, Remove, Replace, ReplaceAll, Return, SwapPart
from tests.sim.workloads.session import CheckedSession
from tests.sim.workloads.world import WorkloadWorld

POLL_INTERVAL = 0.05
RETRY_INTERVAL = 0.2

MAX_VOTERS = 7
MAX_SERVERS = 12
"""Limit on the number of servers. More would only make a run slow."""


class Operator:
    def __init__(self, cluster: CheckedCluster) -> None:
        self._cluster = cluster
        self._orders: deque[tuple[float, Order]] = deque()
        """Pending orders, each with the earliest time of its execution."""

    def enqueue(self, order: Order, not_before: float) -> None:
        self._orders.append((not_before, order))

    async def work(self, client: CheckedSession, world: WorkloadWorld) -> None:
        while self._orders or not world.is_stopping:
            await trio.sleep(POLL_INTERVAL)
            if world.is_stopping:
                self._orders.clear()
            due = next((entry for entry in self._orders if entry[0] <= self._cluster.timeline.now), None)
            if due is not None:
                self._orders.remove(due)
                await self._execute(client, due[1])

    async def _execute(self, client: CheckedSession, order: Order) -> None:
        cluster = self._cluster
        match order:
            case Add(count=count, as_learners=as_learners, late=late):
                await self._add(client, count, as_learners, late)
            case Mistype():
                await self._change(client, [JoiningMember(cluster.new_member_id(), "nowhere:2281", False)])
            case SwapPart():
                await self._swap_part(client)
            case Remove(member=number, stops=stops):
                await self._remove(client, cluster.member_at(number), stops)
            case Replace(member=number, is_dead=is_dead, mistake=mistake):
                await self._replace(client, [cluster.member_at(number)], is_dead, mistake)
            case ReplaceAll():
                await self._replace(client, list(cluster.configuration.voters), False)
            case Return(is_wiped=is_wiped):
                await self._return(client, is_wiped)

    # -- the moves

    async def _add(self, client: CheckedSession, count: int, as_learners: bool, late: float) -> None:
        cluster = self._cluster
        if len(cluster.servers) + count > MAX_SERVERS or len(cluster.configuration.voters) + count > MAX_VOTERS:
            return
        new = [cluster.add_server(late) for _ in range(count)]
        is_done = await self._change(client, [_joining(member, as_learners) for member in new])
        if is_done:
            cluster.trace.mark("learner added" if as_learners else "voter added")
        self._switch_off_former(new)

    async def _swap_part(self, client: CheckedSession) -> None:
        configuration = self._cluster.configuration
        if configuration.learners:
            await self._change(client, [_joining(configuration.learners[0], False)])
        else:
            await self._change(client, [_joining(configuration.voters[-1], True)])

    async def _remove(self, client: CheckedSession, member: MemberId, stops: bool) -> None:
        is_done = await self._change(client, leaving=[member])
        if is_done:
            self._cluster.trace.mark("member removed")
            if stops:
                self._switch_off_former([member])

    async def _replace(
        self, client: CheckedSession, old: list[MemberId], is_dead: bool, mistake: int | None = None
    ) -> None:
        cluster = self._cluster
        if len(cluster.servers) + len(old) > MAX_SERVERS or cluster.lost(old):
            return
        if is_dead:
            if not cluster.may_lose(old[0]):
                return
            cluster.switch_off(cluster.servers[old[0]])
        if mistake is not None:
            await self._remove(client, cluster.member_at(mistake), stops=True)
            if old[0] not in cluster.configuration.members:
                return
        is_done = False
        while not is_done:
            new = [cluster.add_server(0.0) for _ in old]
            joining = [_joining(member, old[0] in cluster.configuration.learners) for member in new]
            is_done = await self._change(client, joining, old)
            self._switch_off_former([*old, *new])
            if not is_dead:
                break
        if is_done:
            cluster.trace.mark("all replaced" if len(old) > 1 else "member replaced")

    async def _return(self, client: CheckedSession, is_wiped: bool) -> None:
        cluster = self._cluster
        former = [member for member in cluster.servers if member not in cluster.configuration.members]
        if not former or len(cluster.configuration.voters) >= MAX_VOTERS:
            return
        member = former[0]
        server = cluster.servers[member]
        if is_wiped:
            cluster.change_disk(server, (), is_lost=False)  # as an operator should before adding a member again
        server.is_off = False
        server.start()
        is_done = await self._change(client, [_joining(member, False)])
        if is_done:
            cluster.trace.mark("member returned wiped" if is_wiped else "member returned")
        self._switch_off_former([member])

    def _switch_off_former(self, members: Sequence[MemberId]) -> None:
        """Switch off the servers that are not members, because they were removed or never added."""
        for member in members:
            if member in self._cluster.servers and member not in self._cluster.configuration.members:
                self._cluster.switch_off(self._cluster.servers[member])

    # -- one change

    async def _change(
        self, client: CheckedSession, joining: Sequence[JoiningMember] = (), leaving: Sequence[MemberId] = ()
    ) -> bool:
        """Request a change until there is an answer, and wait until it is complete. Return whether it was made."""
        cluster = self._cluster
        present, new = cluster.configuration.voters, [one.member for one in joining if not one.is_learner]
        gone = {*leaving, *[one.member for one in joining if one.is_learner]}
        cluster.target_voters = tuple([MemberId(voter) for voter in {*present, *new} if voter not in gone])
        request = ChangeMembersRequest(list(joining), list(leaving), -1, False)  # forced: see `mark_unmerged`
        while True:
            await client.connected()
            call = client.send(OpCode.CHANGE_MEMBERS, request)
            await call
            if call.is_ok:
                break
            if call.error == Code.CHANGE_REFUSED:
                text = str(ExtensionFailure.decode(call.answer).text)
                if cluster.members.target is None and "ask again" not in text and "one change" not in text:
                    cluster.environment.log(f"operator is refused: {text}")
                    break
            await trio.sleep(RETRY_INTERVAL)
        # The reply can precede the end of its entry batch, and only then does `cluster.members` show the change.
        requested_at = client.session.last_zxid
        while cluster.invariants.frontier < requested_at or cluster.members.target is not None:
            await trio.sleep(POLL_INTERVAL)
        cluster.target_voters = ()
        members = cluster.configuration.members
        is_done = all(one.member in members for one in joining) and not any(one in members for one in leaving)
        failure = "" if is_done else cluster.members.failure
        if is_done:
            for member in cluster.servers.keys() & set(leaving):
                cluster.mark_unmerged(cluster.servers[member])
        cluster.trace.mark("change done" if is_done else "change given up")
        cluster.environment.log(f"operator: members are {members} {failure}")
        return is_done


def _joining(member: MemberId, is_learner: bool) -> JoiningMember:
    return JoiningMember(member, peer_address_of(member), is_learner)

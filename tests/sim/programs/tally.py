"""Workloads for CRDT subtrees: clients write on any server that they reach, with or without a quorum.

tally       Each addition is sent again until it is answered, also to other servers. No reply shows an addition twice.
            In the end, the counter has each answered addition once.
rounds      The same, with a counter whose policy the clients end and set again.
texts       In the end, the register has the answered texts that no later writer has seen.
"""

from collections.abc import Callable, Container
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING

import trio

from coord.core.state.machine import Machine
from coord.testing.sim.violation import Violation
from coord_client._operations.transaction import Create, Set
from coord_protocol.errors import BadArguments, BadVersion, ExtensionError, NodeExists, NoNode, NotEmpty
from coord_protocol.policies import POLICY_PATH, DataType, Policy, policy_path
from tests.sim.programs.program import EXPECTED, Program, Znodes

if TYPE_CHECKING:
    from tests.sim.workloads.world import WorkloadWorld

PATH = "/t"
REGISTER = "/v"

ROUND = "/u"
"""Counter of the present round. A round ends with the counter's policy."""
EARLIER_ROUNDS = "/u-sum"
"""Ordinary znode with the total of all ended rounds."""

CLEARING_SHARE = 0.1
"""Share of the steps of `rounds` that end the policy."""
CLEARING_TIMEOUT = 0.6
"""Seconds after which a client opens the subtree again if a member has not handed over its writes."""

REFUSALS = (*EXPECTED, ExtensionError)
"""Expected errors. A server without a quorum may not know the policy yet."""

LOSSES = (
    "member wiped",
    "old copy put back",
    "volume rolled back",
    "writes lost",
    "log damaged",
    "directory repaired",
    "removed with unmerged writes",
)
"""Marks in the trace after which additions may be lost that only one member had."""


@dataclass(slots=True)
class Text:
    """A write to the register."""

    seen: set[str]
    """Texts that the client had seen."""
    replaced: set[str]
    """Texts that the client had seen, and that the server also had."""
    is_answered: bool = False


@dataclass(slots=True)
class Tally:
    """Additions of all clients."""

    answered: int = 0
    unanswered: int = 0
    """Additions that may or may not count."""

    def judge(self, value: int, world: WorkloadWorld, *, may_lack: bool) -> None:
        """Check a value of the counter."""
        if value > self.answered + self.unanswered + len(world.cluster.invariants.merges.forgotten):
            raise Violation("an addition counts once", f"{value} of {self.answered}, and {self.unanswered} unanswered")
        if value < self.answered and not may_lack:
            raise Violation("no answered addition is lost", f"the counter has {value} of {self.answered}")


def judge(world: WorkloadWorld, machine: Machine, marks: Container[str]) -> None:
    """Check the final state of a member. `marks`: the situations that the trace has marked."""
    may_lack = any(loss in marks for loss in LOSSES)
    world.tally.judge(count_in(machine.znodes), world, may_lack=may_lack)
    world.rounds.judge(_rounds_in(machine.znodes), world, may_lack=may_lack)
    if REGISTER in machine.znodes and not may_lack:
        _judge_texts(world.texts, _texts_in(machine.znodes))
    if not may_lack and (lost := world.elements - machine.znodes.keys()):
        names = sorted(path[:20] for path in lost)
        raise Violation("no answered element is lost", f"the set lacks {len(lost)} of {len(world.elements)}: {names}")


def carry_over(old: WorkloadWorld, new: WorkloadWorld, recovered: Znodes) -> None:
    """Check the recovered counter, and make the recovered values the initial ones of the new cluster."""
    old.tally.judge(count_in(recovered), old, may_lack=True)  # unmerged additions are lost
    old.rounds.judge(_rounds_in(recovered), old, may_lack=True)
    new.tally.answered, new.rounds.answered = count_in(recovered), _rounds_in(recovered)
    new.texts = {text: Text(set(), set(), is_answered=True) for text in sorted(_texts_in(recovered))}


def count_in(znodes: Znodes) -> int:
    """Return the number of merged additions."""
    return int(znodes[PATH].data or 0) if PATH in znodes else 0


def _rounds_in(znodes: Znodes) -> int:
    return sum(int(znodes[path].data or 0) for path in (ROUND, EARLIER_ROUNDS) if path in znodes)


def _texts_in(znodes: Znodes) -> set[str]:
    return set((znodes[REGISTER].data or b"").decode().split()) if REGISTER in znodes else set()


def _judge_texts(texts: dict[str, Text], shown: set[str]) -> None:
    answered = {text for text, write in texts.items() if write.is_answered}
    if lost := answered.difference(shown, *[write.seen for write in texts.values()]):
        raise Violation("a register keeps texts that no writer has seen", f"{sorted(lost)} not in {sorted(shown)}")
    if old := shown.intersection(text for name in answered for text in texts[name].replaced):
        raise Violation("a register drops replaced texts", f"{sorted(old)} in {sorted(shown)}")


async def tally(program: Program) -> None:
    world = program.world
    await create_subtree(program, PATH, Policy(type=DataType.COUNTER))
    while not world.is_stopping:
        await trio.sleep(world.think_time())
        await _add(program, PATH, world.tally)


async def _add(program: Program, path: str, additions: Tally) -> bool:
    """Add 1 to a counter. Return whether the addition was answered."""
    program.disturb()
    additions.unanswered += 1
    try:
        value = await program.client.crdt.counter(path).add(1)
    except REFUSALS as error:
        additions.unanswered -= error.definite
        return False
    additions.answered += 1
    additions.unanswered -= 1
    additions.judge(value, program.world, may_lack=True)
    return True


async def rounds(program: Program) -> None:
    world = program.world
    while not world.is_stopping:
        await trio.sleep(world.think_time())
        is_added = await _add(program, ROUND, world.rounds)
        # The other errors come from clients that change the policy at the same time.
        with suppress(*REFUSALS, BadArguments, BadVersion, NodeExists, NoNode, NotEmpty):
            if not is_added:
                await _begin_round(program)
            elif world.rng.random() < CLEARING_SHARE:
                await _end_round(program)


async def _end_round(program: Program) -> None:
    """End the policy as any ZooKeeper client can, or open the subtree again."""
    client, path, policy = program.client, policy_path(ROUND), Policy(type=DataType.COUNTER)
    await client.set(path, str(policy._replace(is_closed=True)).encode())
    deadline = trio.current_time() + CLEARING_TIMEOUT
    while trio.current_time() < deadline:
        with suppress(NotEmpty):
            return await client.delete(path)
        await trio.sleep(0.05)
    await client.set(path, str(policy).encode())
    return None


async def _begin_round(program: Program) -> None:
    """If the policy has ended, add the counter to the total of the earlier rounds, and set the policy again."""
    client, path = program.client, policy_path(ROUND)
    if await client.exists(path) is not None:
        if program.world.rng.random() < CLEARING_SHARE:  # a client may have left the subtree closed
            await _end_round(program)
        return
    for missing in (ROUND, EARLIER_ROUNDS):
        await client.ensure_path(missing)
    (value, stat), (earlier, earlier_stat) = await client.get(ROUND), await client.get(EARLIER_ROUNDS)
    total = Set(EARLIER_ROUNDS, b"%d" % (int(value or 0) + int(earlier or 0)), earlier_stat.version)
    await client.transaction(
        Set(ROUND, b"", stat.version), total, Create(path, str(Policy(type=DataType.COUNTER)).encode())
    )
    if value:
        program.world.cluster.trace.mark("CRDT policy set again")


async def texts(program: Program) -> None:
    world, session, register = program.world, program.client.session, program.client.crdt.register(REGISTER)
    await create_subtree(program, REGISTER, Policy(type=DataType.REGISTER))
    seen, shown, connection = b"{}", set[str](), 0
    while not world.is_stopping:
        await trio.sleep(world.think_time())
        text = choose_unused_text(program.new_value, world.texts)
        before = session.connections
        write = world.texts[text] = Text(shown, set())
        with suppress(*REFUSALS):
            current, seen = await register.write(text, seen)
            write.is_answered = True
            if connection == session.connections:  # another server may not have the texts yet, and keeps them
                write.replaced = shown
            shown, connection = set(current), before


def choose_unused_text(new_value: Callable[[], str], used: Container[str]) -> str:
    """Return a text that identifies its write. After a restore, the programs count from 1 again."""
    text = new_value()
    while text in used:
        text = new_value()
    return text


async def create_subtree(program: Program, root: str, policy: Policy) -> None:
    """Create a znode with a policy."""
    client, data = program.client, str(policy).encode()
    while not program.world.is_stopping:
        try:
            for path, content in ((root, b""), (POLICY_PATH, b""), (policy_path(root), data)):
                if await client.exists(path) is None:
                    with suppress(NodeExists):
                        await client.create(path, content)
        except EXPECTED:
            pass
        else:
            return
        await trio.sleep(0.1)

"""Workloads for merged subtrees: clients write on any server that they reach, with or without a quorum.

counter     Each addition is sent again until it is answered, also to other servers. In the end, the counter has each
            answered addition once.
register    In the end, it has the answered texts that no later writer has seen.
"""

from collections.abc import Container
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING

import trio

from coord.sim.programs.program import EXPECTED, Program, Znodes
from coord.sim.verdict import Violation
from coord.tree.machine import Machine
from coord_protocol.errors import BadArguments, ExtensionError, NodeExists
from coord_protocol.policies import POLICY_PATH, DataType, Policy, policy_path

if TYPE_CHECKING:
    from coord.sim.world import World

PATH = "/t"
REGISTER = "/v"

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
    """Those that the server also had."""
    is_answered: bool = False


@dataclass(slots=True)
class Tally:
    """Additions of all clients."""

    answered: int = 0
    unanswered: int = 0
    """Additions that may or may not count."""

    def judge(self, value: int, *, may_lack: bool) -> None:
        """Check the final value of the counter."""
        if value > self.answered + self.unanswered:
            raise Violation("an addition counts once", f"{value} of {self.answered}, and {self.unanswered} unanswered")
        if value < self.answered and not may_lack:
            raise Violation("no answered addition is lost", f"the counter has {value} of {self.answered}")


def judge(world: "World", machine: Machine, marks: Container[str]) -> None:
    """Check the final state of a member. `marks`: those in the trace."""
    may_lack = any(loss in marks for loss in LOSSES)
    world.tally.judge(count_in(machine.znodes), may_lack=may_lack)
    if REGISTER in machine.znodes and not may_lack:
        _judge_texts(world.texts, _texts_in(machine.znodes))
    if not may_lack and (lost := world.elements - machine.znodes.keys()):
        names = sorted(path[:20] for path in lost)
        raise Violation("no answered element is lost", f"the set lacks {len(lost)} of {len(world.elements)}: {names}")


def carry_over(old: "World", new: "World", recovered: Znodes) -> None:
    """Check the recovered counter, and make the recovered values the initial ones of the new cluster."""
    old.tally.judge(count_in(recovered), may_lack=True)  # unmerged additions are lost
    new.tally.answered = count_in(recovered)
    new.texts = {text: Text(set(), set(), is_answered=True) for text in sorted(_texts_in(recovered))}


def count_in(znodes: Znodes) -> int:
    """Return the number of merged additions."""
    return int(znodes[PATH].data or 0) if PATH in znodes else 0


def _texts_in(znodes: Znodes) -> set[str]:
    return set((znodes[REGISTER].data or b"").decode().split()) if REGISTER in znodes else set()


def _judge_texts(texts: dict[str, Text], shown: set[str]) -> None:
    answered = {text for text, write in texts.items() if write.is_answered}
    if lost := answered.difference(shown, *[write.seen for write in texts.values()]):
        raise Violation("a register keeps texts that no writer has seen", f"{sorted(lost)} not in {sorted(shown)}")
    if old := shown.intersection(text for name in answered for text in texts[name].replaced):
        raise Violation("a register drops replaced texts", f"{sorted(old)} in {sorted(shown)}")


async def tally(program: Program) -> None:
    world, counter = program.world, program.client.counter(PATH)
    await create_subtree(program, PATH, Policy(type=DataType.COUNTER))
    while not world.is_stopping:
        await trio.sleep(world.think_time())
        program.disturb()
        world.tally.unanswered += 1
        try:
            await counter.add(1)
        except REFUSALS as error:
            world.tally.unanswered -= error.definite
        else:
            world.tally.answered += 1
            world.tally.unanswered -= 1


async def texts(program: Program) -> None:
    world, session, register = program.world, program.client.session, program.client.register(REGISTER)
    await create_subtree(program, REGISTER, Policy(type=DataType.REGISTER))
    seen, shown, connection = b"{}", set[str](), 0
    while not world.is_stopping:
        await trio.sleep(world.think_time())
        text, before = program.new_value(), session.connections
        write = world.texts[text] = Text(shown, set())
        with suppress(*REFUSALS):
            current, seen = await register.write(text, seen)
            write.is_answered = True
            if connection == session.connections:  # another server may not have the texts yet, and keeps them
                write.replaced = shown
            shown, connection = set(current), before


async def create_subtree(program: Program, root: str, policy: Policy) -> None:
    """Create a znode with a policy. Servers refuse the policy until all members support it."""
    client, data = program.client, str(policy).encode()
    while not program.world.is_stopping:
        try:
            for path, content in ((root, b""), (POLICY_PATH, b""), (policy_path(root), data)):
                if await client.exists(path) is None:
                    with suppress(NodeExists):
                        await client.create(path, content)
        except BadArguments:
            program.host.cluster.trace.mark("policy refused")
        except EXPECTED:
            pass
        else:
            return
        await trio.sleep(0.1)

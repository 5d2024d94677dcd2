"""Run Spin on `raft.pml` within given bounds."""

import re
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Final

MODEL: Final = Path(__file__).with_name("raft.pml")
MAX_DEPTH: Final = 100_000
MAX_MEMORY_MIB: Final = 2048


class IncompleteSearch(Exception):
    """Spin found no counterexample, but did not visit all states."""


@dataclass(frozen=True, slots=True)
class Bounds:
    """Events that one run of the model may contain. Member 0 has won term 1 when a run begins."""

    candidates: tuple[str, ...]
    """Members that may become candidates in term 1, term 2, and so on: "12" means the members 1 and 2."""
    voters: int = 3
    """Number of voters, from 2 to 5."""
    has_new_voter: bool = False
    """Whether one more member is getting its vote, which the other members have not learned."""
    links: tuple[str, ...] | None = None
    """Pairs of members that can exchange messages, such as "01"; None for all pairs."""
    writes: int = 0
    """Number of entries apart from the no-op entries."""
    losses: int = 0
    """Number of losses of data, at most 3."""
    losers: str = "01234"
    """Members that may lose data."""
    read: bool = False
    slow_disks: bool = False
    """Whether an entry becomes durable in a step of its own."""
    restarts: bool = False
    delayed: tuple[str, ...] = ()
    """Kinds of messages that the network may delay, one message at a time."""

    def macros(self) -> dict[str, object]:
        """Return the macros that the model expects."""
        campaigns = [f"m == {member} && t == {term}" for term, ids in enumerate(self.candidates, 1) for member in ids]
        links = [f"a == {a} && b == {b} || a == {b} && b == {a}" for a, b in self.links or ()]
        return {
            "VOTERS": self.voters,
            "MEMBERS": self.voters + self.has_new_voter,
            "IS_LINKED(a, b)": " || ".join(links) or 1,
            "TERMS": len(self.candidates),
            "MAY_CAMPAIGN(m, t)": " || ".join(campaigns) or 0,
            "WRITES": self.writes,
            "LOSSES": self.losses,
            "MAY_LOSE(m)": " || ".join(f"m == {member}" for member in self.losers),
            "READ": int(self.read),
            "SLOW_DISKS": int(self.slow_disks),
            "RESTARTS": int(self.restarts),
            "MAY_DELAY(kind)": " || ".join(f"kind == {kind}" for kind in self.delayed) or 0,
        }


@dataclass(frozen=True, slots=True)
class Result:
    """Outcome of a search that has found a counterexample or has visited all states."""

    violated: str | None
    """Property that a counterexample violates; None if there is no counterexample."""
    witnesses: frozenset[str]
    """Situations that the search has reached."""


def run(directory: Path, *command: str) -> str:
    """Run a program, and return its output."""
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{command[0]} failed in {directory}:\n{done.stdout}{done.stderr}"
    return done.stdout


def search(
    directory: Path, bounds: Bounds, *, without: str | None = None, depth: int = MAX_DEPTH, memory: int = MAX_MEMORY_MIB
) -> Result:
    """Search all states within the bounds, optionally without one rule. Raises `IncompleteSearch` at a limit."""
    macros = {**bounds.macros(), "REMOVED": without or 0}
    lines = [f"#define {name} ({value})\n" for name, value in macros.items()]
    (directory / "model.pml").write_text("".join(lines) + f'#include "{MODEL}"\n')
    run(directory, "spin", "-a", "model.pml")
    # A search for a counterexample ends early, so optimizing would cost more time than it saves.
    level = "-O0" if without else "-O1"
    run(directory, "gcc", level, "-w", "-DSAFETY", "-DNOREDUCE", f"-DMEMLIM={memory}", "-o", "pan", "pan.c")
    output = run(directory, "./pan", "-n", "-w22", f"-m{depth}")
    print(f"{directory}:\n{output}")  # noqa: T201  # pytest shows it for a failed test
    violation = re.search(r"assertion violated (.*) \(at depth", output)
    is_exhaustive = "Full statespace search" in output and "errors: 0" in output
    if not violation and (not is_exhaustive or re.search("depth too small|Search not completed|MEMLIM", output)):
        raise IncompleteSearch(f"the search in {directory} is incomplete: lower the bounds, or raise Spin's limits")
    return Result(violation[1] if violation else None, frozenset(re.findall(r"^witness (\w+)", output, re.MULTILINE)))

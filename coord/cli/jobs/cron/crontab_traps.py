"""Commands of a crontab that the shell accepts, but that do not do what they seem to do."""

import os
import re
import shlex
from collections.abc import Mapping
from typing import Final

from coord.cli.jobs.cron.crontab_commands import split_input

_QUOTED: Final = re.compile(r"""\\.|'[^']*'|"(?:\\.|[^"\\])*"|`[^`]*`|\$\(+[^()]*\)+|(?P<comment>(?<!\S)#.*)""")
_BACKGROUND: Final = r"(?<![&|<>;])&(?![&>])"


def find_trap(
    schedule: str, text: str, variables: Mapping[str, str], directory: str, *, has_helper: bool
) -> str | None:
    """Return a warning with the line to write, or None. `has_helper`: the job has `--stop-leftovers-after`."""
    line = _Command(re.sub(r"\\([%\\])", r"\1", text))
    is_dash = os.path.basename(os.path.realpath(variables["SHELL"])) == "dash"
    shell = ""
    if line.text != split_input(text)[0]:
        line.reasons.append("the command ends at the first `%`, and the rest is its input")
    line.repair(r"[\xa0\u202f]", " ", "the shell does not split words at a no-break space")
    if is_dash:
        line.repair(r"&(>>?\s*[^\s;&|()]+)", "{} 2>&1", "this SHELL reads `&>` as `&`, which hides a failure")

    if not has_helper and not line.has(r"\b(wait|setsid)\b"):
        line.repair(r"(?<=\w)&(?=\w+=)", r"\&", "the `&` in a URL ends the command")
        reason = "`&` hides a failure, and coord cuts off what is left running, unless `setsid -f` starts it"
        line.repair(rf"\s*{_BACKGROUND}(?=\s*$)", "", reason)
        line.repair(rf"({_BACKGROUND}.*[^\s;]);?", "{}; wait", reason)

    # A first `echo` cannot fail, and `case` has `|` in its patterns.
    if "pipefail" not in line.text + variables.get("SHELLOPTS", "") and not line.has(r"^echo [^|]*\|[^|]*$|\bcase\b"):
        reason = "a failure before `|` counts as a success"
        if line.repair(r"^(?=.*(?<![|>])\|(?!\|))", "set -o pipefail; ", reason) and is_dash:
            shell = "`SHELL=/bin/bash` at the top, and "

    program = re.match(r"[\w.-]+/[\w./-]+(?![^\s;&|<>])", text)
    if program and not os.path.exists(os.path.join(directory, program[0])):
        place = shlex.quote(os.getcwd()) if os.path.exists(program[0]) else "DIRECTORY"
        line.text = line.text.replace(program[0], f"cd {place} && {program[0]}", 1)
        line.reasons.append(f"the command runs in {directory}, which has no {program[0]}")

    escaped = re.sub(r"\\(?=[\\%])|%", r"\\\g<0>", line.text)
    return f"{'; '.join(dict.fromkeys(line.reasons))}; write {shell}`{schedule} {escaped}`" if line.reasons else None


class _Command:
    """A command that is being repaired. Patterns see neither its comment nor its quoted parts."""

    def __init__(self, text: str) -> None:
        self.text = text
        self.reasons: list[str] = []

    def has(self, pattern: str) -> bool:
        return re.search(pattern, self._mask()) is not None

    def repair(self, pattern: str, replacement: str, reason: str) -> bool:
        """Replace each match, and return whether there was one. `{}` stands for the pattern's group."""
        matches = list(re.finditer(pattern, self._mask()))
        for match in reversed(matches):
            group = self.text[slice(*match.span(match.lastindex or 0))]
            self.text = self.text[: match.start()] + replacement.format(group) + self.text[match.end() :]
            self.reasons.append(reason)
        return bool(matches)

    def _mask(self) -> str:
        return _QUOTED.sub(lambda part: (" " if part["comment"] else "_") * len(part[0]), self.text)

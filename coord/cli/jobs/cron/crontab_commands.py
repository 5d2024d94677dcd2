"""The command of a line of a crontab: its input, and the mistakes that would otherwise show only at its tick."""

import pwd
import re
import shutil
from typing import Final

_WEEKDAY: Final = "sun|mon|tue|wed|thu|fri|sat"
_SIXTH_FIELD: Final = re.compile(rf"(?i)([\d*?]|{_WEEKDAY})([\d*/,-]|{_WEEKDAY})*")
_COORD_ONCE: Final = re.compile(
    r"""(?<![^\s;&|(`'"])(\S*/)?(python[\d.]*\s+-m\s+)?coord(\s+--[\w-]+[=\s]\s*\S+)*\s+once\s(?P<arguments>.*)"""
)
_SHELL_WORDS: Final = frozenset(
    """alias builtin case cd command declare echo eval exec exit export false for function hash if kill let local
    printf pushd pwd read readonly set shopt sleep source test time trap true type typeset ulimit umask unset until wait
    while""".split()  # noqa: SIM905 (a list would take 40 lines)
)


def split_input(text: str) -> tuple[str, str]:
    r"""Return the command, and the input that follows its first `%`.

    >>> split_input(r"mail -s 100\% ann%one%two \% \n")
    ('mail -s 100% ann', 'one\ntwo % \\n\n')
    """
    end = next((token.start() for token in re.finditer(r"\\.|%", text) if token[0] == "%"), len(text))
    command = re.sub(r"\\([%\\])", r"\1", text[:end])
    command_input = re.sub(r"\\?%", lambda token: "\n" if token[0] == "%" else "%", text[end + 1 :])
    if command_input and not command_input.endswith("\n"):
        command_input += "\n"
    return command, command_input


def find_mistake(schedule: str, text: str, search_path: str | None) -> str | None:
    """Return why `text`, which follows `schedule` in a line, cannot be meant as its command; otherwise None."""
    word, rest = re.split(r"[ \t]+", f"{text} ", maxsplit=1)
    rest = rest.rstrip()
    if schedule.lower() == "@reboot":
        return f"@reboot concerns one machine, and has no tick; move `@reboot {text}` to that machine's own crontab"

    if _SIXTH_FIELD.fullmatch(word) and not schedule.startswith("@"):
        seconds, fields = schedule.split(" ", 1)
        meaning = "if the first one is the second"
        if year := re.match(r"[\d*?][\d*/,-]*[ \t]+", rest):
            meaning, rest = "this one has seven, and coord knows no year; for each year", rest[year.end() :]
        remedy = f"write `{fields} {word} {rest}`, and add `--seconds {seconds}` to the comment above"
        return f"a schedule has five fields; {meaning}, {remedy}"

    # `mail` is both a user and a program.
    if rest and (word == "root" or (_is_user(word) and not is_command(word, search_path))):
        remedy = f"write `{schedule} {rest}`, or for a program of that name, its full path"
        return f"{word!r} is a user, but each command runs as the user of `coord cron`; {remedy}"

    if once := _COORD_ONCE.search(text):
        options, _, program = once["arguments"].partition(" -- ")
        path = next((each for each in options.split() if each.startswith("/")), "PATH")
        line = f"{schedule} {text[: once.start()]}{program.lstrip() or 'COMMAND'}"
        return f"`coord once` would skip a tick that `coord cron` has claimed; write `# coord: {path}` above `{line}`"
    return None


def is_command(word: str, search_path: str | None) -> bool:
    """Return False if the first word of a command is a plain name that a shell is not going to find."""
    is_plain = re.fullmatch(r"\w[\w.-]*", word) is not None
    return not is_plain or word in _SHELL_WORDS or shutil.which(word, path=search_path) is not None


def _is_user(word: str) -> bool:
    try:
        pwd.getpwnam(word)
    except KeyError, ValueError:
        return False
    return True

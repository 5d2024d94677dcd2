"""The reference of the commands, from click's tree."""

import re
from collections import Counter
from collections.abc import Iterable, Iterator
from functools import cache
from itertools import groupby
from typing import Final

import click

from coord.cli import SECTIONS, main
from coord.cli.common.exit_codes import EXIT_CODES
from coord.server.configuration.keys import KEYS
from tests.docs.reference.markdown import link, listing, paragraphs, prose, table

MIN_SHARED: Final = 3
"""Number of commands with the same option, or of equal options of two commands, from which the page has them once."""

OPERATORS: Final = re.compile(r"The server's user and root are operators[^.]*\. Elsewhere[^.]*\.")
"""Sentences that several help texts need. The page has them once."""


def context_of(name: str, parent: click.Context | None = None) -> click.Context:
    """Return the context of a subcommand of `parent`, or of `coord` itself."""
    parent = parent or click.Context(main, info_name="coord", terminal_width=1000)
    assert isinstance(parent.command, click.Group)
    command = parent.command.get_command(parent, name)
    assert command is not None
    return click.Context(command, parent, name)


def option_rows(context: click.Context) -> list[tuple[str, str]]:
    """Return the usage and the help text of each visible option."""
    options = [each for each in context.command.params if isinstance(each, click.Option)]
    return [row for option in options if (row := option.get_help_record(context))]


def bounds(note: str) -> str:
    """Return click's note about the range of a number as a sentence; "" if the range surprises no user.

    >>> bounds("1<=x<=7"), bounds("x>=0.1"), bounds("x>0"), bounds("1<=x<=2147483647")
    ('From 1 to 7.', 'At least 0.1.', '', '')
    """
    low, *high = re.findall(r"[\d.]+", note)
    if high and float(high[0]) < 1e9:
        return f"From {low} to {high[0]}."
    return "" if low in ("0", "1") else f"At least {low}."


def option_list(rows: Iterable[tuple[str, str]]) -> str:
    """Return a list of options. The notes that click appends to a help text become sentences."""
    items = []
    for usage, text in rows:
        meaning, *brackets = re.split(r"  \[(.*?)\](?=  |$)", text)
        notes = [
            note
            for bracket in brackets
            for note in re.split(r"; (?=default: |required|\S*x[<>]|\S*<=?x)", bracket)
            if note
        ]
        items.append(f"* `{usage.replace('INTEGER RANGE', 'N')}`: {prose(' '.join([meaning, *map(sentence, notes)]))}")
    return "\n".join(items)


def sentence(note: str) -> str:
    """Return one of click's notes about an option as a sentence.

    >>> sentence("required"), sentence("default: 5"), sentence("env var: COORD_AUTH")
    ('Required.', 'Default: 5.', 'Variable: COORD_AUTH.')
    """
    if note == "required" or note.startswith(("default: ", "env var: ")):
        note = note.replace("env var", "variable")
        return f"{note[0].upper()}{note[1:]}."
    return bounds(note)


@cache
def connection_rows() -> list[tuple[str, str]]:
    """Return the options that the commands for a running cluster share."""
    others = option_rows(context_of("lock"))
    return [row for row in option_rows(context_of("get")) if row in others]


def contexts_below(context: click.Context) -> Iterator[click.Context]:
    """Yield the context of a command, and then the contexts of its subcommands."""
    yield context
    if isinstance(context.command, click.Group):
        for name in context.command.list_commands(context):
            yield from contexts_below(context_of(name, context))


@cache
def shared_rows() -> list[tuple[str, str]]:
    """Return the options, other than those of the connection, that several commands have with the same meaning."""
    contexts = [each for section in SECTIONS.values() for name in section for each in contexts_below(context_of(name))]
    counts = Counter(row for context in contexts for row in option_rows(context) if row not in connection_rows())
    # A command names a shared option only by its flag, so only the most common meaning of a flag is shared.
    rows = {flag_of(row): row for row, count in reversed(counts.most_common()) if count >= MIN_SHARED}
    return sorted(rows.values(), key=flag_of)


def flag_of(row: tuple[str, str]) -> str:
    """Return the long flag of an option.

    >>> flag_of(("-n, --max INTEGER", "Limit."))
    '--max'
    """
    return next(word for word in row[0].replace(",", " ").split() if word.startswith("--"))


def overview() -> Iterator[str]:
    yield "\n".join(
        f"* {title}: {', '.join(f'[`{name}`](#coord-{name})' for name in section)}"
        for title, section in SECTIONS.items()
    )


def shared_options() -> Iterator[str]:
    yield option_list(shared_rows())


def connection_options() -> Iterator[str]:
    yield option_list(connection_rows())


def exit_codes() -> Iterator[str]:
    for is_code, entries in groupby(re.split(r"\n+(?=\S)", EXIT_CODES.strip()), lambda entry: entry[0].isdigit()):
        if is_code:
            yield table(("Code", "Meaning"), [prose(entry).split(" ", 1) for entry in entries])
        else:
            yield prose(" ".join(entries))


def commands() -> Iterator[str]:
    described: dict[tuple[str, str], str] = {}
    for title, section in SECTIONS.items():
        yield f"## {title}"
        for name in section:
            for context in contexts_below(context_of(name)):
                yield from command(context, described)


def command(context: click.Context, described: dict[tuple[str, str], str]) -> Iterator[str]:
    """Yield the description of a command, without its subcommands.

    `described`: the first command that has each option. The options of this command are added.
    """
    name = context.command_path
    yield f"{'#' * (len(name.split()) + 1)} {name}"
    arguments = [piece for piece in context.command.collect_usage_pieces(context) if piece != "[OPTIONS]"]
    if arguments and not isinstance(context.command, click.Group):
        yield listing(" ".join([name, *arguments]))
    yield from (OPERATORS.sub("See [Operators](#operators).", text) for text in paragraphs(context.command.help))
    rows, links = option_rows(context), []
    if shared := [row for row in rows if row in shared_rows()]:
        links += [f"[`{flag_of(row)}`](#shared-options)" for row in shared]
    if all(row in rows for row in connection_rows()):
        shared += connection_rows()
        links.append("[connection options](#connection-options)")
    if name == "coord serve":
        shared += [row for row in rows if flag_of(row) in {key.flag for key in KEYS.values()}]
        links.append("[the flags of all settings](settings.md)")
    own = [row for row in rows if row not in shared]
    for other, count in Counter(described.setdefault(row, name) for row in own).items():
        if other != name and count >= MIN_SHARED:
            flags = ", ".join(f"`{flag_of(row)}`" for row in own if described[row] == other)
            links.append(f"and as for {link(other)}: {flags}")
            own = [row for row in own if described[row] != other]
    yield option_list(own)
    if links:
        yield f"{'Further options' if own else 'Options'}: {', '.join(links)}."
    yield from paragraphs(context.command.epilog)

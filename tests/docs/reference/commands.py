"""The reference of the commands, from click's tree."""

import re
from collections.abc import Iterable, Iterator
from itertools import groupby

import click

from coord.cli import SECTIONS, main
from coord.cli.common.exit_codes import EXIT_CODES
from coord.server.configuration.keys import KEYS
from tests.docs.reference.markdown import link, listing, paragraphs, prose, table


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


def option_table(rows: Iterable[tuple[str, str]]) -> str:
    """Return a table of options. The notes that click appends to a help text get columns of their own."""
    cells = []
    for usage, text in rows:
        meaning, *brackets = re.split(r"  \[(.*?)\](?=  |$)", text)
        notes = [
            note
            for bracket in brackets
            for note in re.split(r"; (?=default: |required|\S*x[<>]|\S*<=?x)", bracket)
            if note
        ]
        named = dict(note.split(": ", 1) for note in notes if note.startswith(("default: ", "env var: ")))
        meaning = prose(meaning)
        for note in notes:
            if note.partition(": ")[0] not in named:
                meaning += " Required." if note == "required" else f" Range: `{note}`."
        cells.append((f"`{usage}`", meaning, prose(named.get("default", "")), prose(named.get("env var", ""))))
    return table(("Option", "Meaning", "Default", "Variable"), cells)


def connection_rows() -> list[tuple[str, str]]:
    """Return the options that the commands for a running cluster share."""
    others = option_rows(context_of("lock"))
    return [row for row in option_rows(context_of("get")) if row in others]


def overview() -> Iterator[str]:
    rows = [
        (link(f"coord {name}"), prose(text)) for section in SECTIONS.values() for name, (_, text) in section.items()
    ]
    yield table(("Command", "Purpose"), rows)


def connection_options() -> Iterator[str]:
    yield option_table(connection_rows())


def exit_codes() -> Iterator[str]:
    for is_code, entries in groupby(re.split(r"\n+(?=\S)", EXIT_CODES.strip()), lambda entry: entry[0].isdigit()):
        if is_code:
            yield table(("Code", "Meaning"), [prose(entry).split(" ", 1) for entry in entries])
        else:
            yield prose(" ".join(entries))


def commands() -> Iterator[str]:
    for title, section in SECTIONS.items():
        yield f"## {title}"
        for name in section:
            yield from command(context_of(name), "###")


def command(context: click.Context, level: str) -> Iterator[str]:
    """Yield the description of a command and of its subcommands. `level`: the start of its heading."""
    name = context.command_path
    yield f"{level} {name}"
    yield listing(" ".join([name, *context.command.collect_usage_pieces(context)]))
    yield from paragraphs(context.command.help)
    rows, shared = option_rows(context), connection_rows()
    notes = []
    if all(row in rows for row in shared):
        rows = [row for row in rows if row not in shared]
        notes.append("This command takes the [connection options](#connection-options).")
    if name == "coord serve":
        rows = [row for row in rows if row[0].split()[0] not in {key.flag for key in KEYS.values()}]
        notes.append("The page [Settings](settings.md) lists all other options.")
    yield option_table(rows)
    yield from notes
    yield from paragraphs(context.command.epilog)
    if isinstance(context.command, click.Group):
        for subcommand in context.command.list_commands(context):
            yield from command(context_of(subcommand, context), level + "#")

"""The public names, one in each line, and the rule that says whether a line of an earlier release still holds.

    python coord_client.Client.get(path)
    command coord get --at
    setting history.max_age --history-max-age COORD_HISTORY_MAX_AGE

Additions are compatible: a new name, or a new parameter with a default.
"""

import ast
import inspect
import json
import pkgutil
import re
from collections.abc import Iterable, Iterator
from dataclasses import fields, is_dataclass
from enum import Enum
from importlib import import_module
from inspect import Parameter
from typing import Any, Final

import click

from coord.cli import main
from coord.cli.common.exit_codes import ExitCode
from coord.docs._extensions.api_parts import API_PARTS
from coord.docs._extensions.public_api import FIXTURES, INTERNAL, PACKAGES, has_public_constructor
from coord.server.configuration.keys import KEYS
from coord.server.monitoring.metrics import TOPICS
from coord_client._profiles.values import KEYS as PROFILE_KEYS
from coord_protocol.errors import Code
from coord_protocol.pickling import PicklableError
from coord_protocol.requests import OpCode
from tests.docs.reader import ROOT

_NOT_CALLED: Final = re.compile(rf"{re.escape(FIXTURES)}\.")
"""Pytest passes the arguments of a fixture."""


def public_names() -> list[str]:
    """Return the lines for this commit."""
    lines = {f"python {name}" for name in _python_names()}
    lines |= {f"command {usage}" for usage in _commands(click.Context(main, info_name="coord"))}
    lines |= {" ".join(filter(None, ("setting", key.name, key.flag, key.variable))) for key in KEYS.values()}
    for metrics in TOPICS.values():
        lines |= {" ".join(("metric", name, metric.kind, *metric.labels)) for name, metric in metrics.items()}
    for kind, codes in ("exit-code", ExitCode), ("error-code", Code), ("opcode", OpCode):
        lines |= {f"{kind} {code.name} {code.value}" for code in codes}
    lines |= {f"profile-key {key}" for key in PROFILE_KEYS}
    chart = json.loads((ROOT / "coord/packaging/helm/values.schema.json").read_text())
    lines |= {f"helm-value {name}" for name in _chart_values(chart)}
    return sorted(lines)


def broken(earlier: Iterable[str], present: Iterable[str]) -> list[str]:
    """Return the lines of an earlier release that the present lines do not fulfil."""
    by_name = {line.partition("(")[0]: line for line in present}
    return [line for line in earlier if not _is_compatible(line, by_name.get(line.partition("(")[0]))]


def _is_compatible(earlier: str, present: str | None) -> bool:
    """Return whether each call that the line `earlier` allows is still valid, and has the same meaning."""
    if present is None or "(" not in present:
        return present == earlier
    if "(" not in earlier:  # a class may get a public constructor, but an attribute must not become a method
        return earlier.rpartition(".")[2][0].isupper()
    old, new = (_Parameters(line) for line in (earlier, present))
    return (
        new.positional[: len(old.positional)] == old.positional and old.all <= new.all and new.required <= old.required
    )


class _Parameters:
    """The names of the parameters in a line."""

    def __init__(self, line: str) -> None:
        function = ast.parse(f"def function{line[line.index('(') :]}: pass").body[0]
        assert isinstance(function, ast.FunctionDef)
        listed = function.args
        self.positional = [each.arg for each in (*listed.posonlyargs, *listed.args)]
        keywords = {each.arg: default for each, default in zip(listed.kwonlyargs, listed.kw_defaults, strict=True)}
        self.all = {*self.positional, *keywords, listed.vararg and "*", listed.kwarg and "**"} - {None}
        self.required = {name for name, default in keywords.items() if default is None}
        self.required.update(self.positional[: len(self.positional) - len(listed.defaults)])


def _python_names() -> Iterator[str]:
    """Yield what the packages export and what the reference lists, with the members of classes."""
    names = {name for part in API_PARTS.values() for name in part if not name.startswith("coord_protocol")}
    for package in PACKAGES:
        names |= {package, *(f"{package}.{name}" for name in import_module(package).__all__)}
    for name in names:
        value = pkgutil.resolve_name(name)
        if ".sync." in name and not name.endswith(".connect"):  # the classes for threads mirror the async classes
            yield name
        elif inspect.isclass(value):
            yield name + (_signature(value) if has_public_constructor(value) else "")
            yield from (f"{name}.{member}" for member in _members(value))
        else:
            yield name + (_signature(value) if inspect.isfunction(value) and not _NOT_CALLED.match(name) else "")


def _members(kind: type) -> Iterator[str]:
    """Yield the public members of a class. An exception has only its bases, and what it adds to them."""
    is_error = issubclass(kind, BaseException)
    if is_error:
        yield from (f"__bases__ has {base.__name__}" for base in kind.__mro__[1:-3] if base is not PicklableError)
    internal = {name for base in kind.__mro__ for name in INTERNAL.get(base.__name__, ())}
    for base in kind.__mro__[: 1 if is_error else None]:
        if not base.__module__.startswith("coord"):
            continue
        assigned = re.findall(r"^ {8}self\.(\w+)(?::.*)? =", inspect.getsource(base), re.MULTILINE)
        declared = [field.name for field in fields(base)] if is_dataclass(base) else inspect.get_annotations(base)
        for name in {*vars(base), *assigned, *declared} - internal:
            if not name.startswith("_"):
                member = inspect.getattr_static(kind, name, None)
                yield name + (_signature(member) if inspect.isfunction(member) else "")
    if issubclass(kind, Enum):
        yield from (f"{member.name} = {member.value}" for member in kind)


def _signature(function: Any) -> str:
    """Return the parameters without their types, and with `...` for each default."""
    parameters = [
        each.replace(annotation=Parameter.empty, default=Parameter.empty if each.default is Parameter.empty else ...)
        for each in inspect.signature(function).parameters.values()
        if each.name != "self"
    ]
    return str(inspect.Signature(parameters)).replace("Ellipsis", "...")


def _chart_values(schema: dict[str, Any]) -> Iterator[str]:
    for name, inner in schema.get("properties", {}).items():
        yield name
        yield from (f"{name}.{below}" for below in _chart_values(inner))


def _commands(context: click.Context) -> Iterator[str]:
    """Yield a command, its options and variables, and its subcommands. The flags of `serve` count as settings."""
    command, settings = context.command, {key.flag for key in KEYS.values()}
    yield context.command_path
    for option in command.params:
        if isinstance(option, click.Option) and not option.hidden:
            flags = {*option.opts, *option.secondary_opts} - (settings if context.info_name == "serve" else set())
            yield from (f"{context.command_path} {flag}" for flag in flags)
            if option.envvar and flags:
                yield f"{context.command_path} ${option.envvar}"
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            inner = command.get_command(context, name)
            if inner is not None and not inner.hidden:
                yield from _commands(click.Context(inner, context, name))

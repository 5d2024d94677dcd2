"""The command line. Each command is a module that is imported when it is called, which keeps `coord --help` fast."""

import os
import sys
from collections.abc import Sequence
from importlib import import_module
from typing import Any

import click

from coord.version import __version__

# Section → command → (module, name of the click command in it, summary for `coord --help`).
SECTIONS = {
    "Servers": {
        "serve": ("coord.cli.servers.serve", "serve", "Run one server; without options, a cluster of one."),
        "dev": ("coord.cli.tryout.dev", "dev", "Run three servers on this machine until Ctrl-C."),
        "demo": ("coord.cli.tryout.demo", "demo", "Watch a cluster elect leaders and survive their failures."),
        "status": (
            "coord.cli.servers.status",
            "status",
            "Show the members of a cluster: roles, indexes, sessions, leases.",
        ),
        "top": ("coord.cli.servers.top", "top", "Watch a cluster: locks, their holders, waiting clients, events."),
        "doctor": (
            "coord.cli.servers.doctor.command",
            "doctor",
            "Check servers, configuration and machine; suggest remedies.",
        ),
    },
    "Operate": {
        "member": ("coord.cli.servers.member", "member", "List, add, remove, replace members; transfer leadership."),
        "snapshot": ("coord.cli.servers.snapshot", "snapshot", "Have a server write a snapshot now."),
        "backup": ("coord.cli.recovery.backup", "backup", "Save a cluster while it serves, whole or incrementally."),
        "restore": ("coord.cli.recovery.restore", "restore", "Create a new cluster from a backup."),
        "recover": ("coord.cli.recovery.recover", "recover", "Create a new cluster after the loss of a majority."),
        "verify": ("coord.cli.recovery.verify", "verify", "Check backups and data directories for damage."),
        "prove": ("coord.cli.servers.prove", "prove", "Verify that the history of a cluster was not changed."),
        "repair": ("coord.cli.recovery.repair", "repair", "Start a single server without its damaged data."),
        "skip": ("coord.cli.recovery.skip", "skip", "Skip a log entry that no member can apply."),
        "digest": (
            "coord.cli.servers.digest",
            "digest",
            "Print the digest of a password, for the super user or an ACL.",
        ),
        "import": ("coord.cli.recovery.zookeeper_import", "import_", "Create a new cluster from ZooKeeper's data."),
    },
    "Look and change": {
        "ls": ("coord.cli.znodes.listing", "ls", "List the children of a znode."),
        "tree": ("coord.cli.znodes.listing", "tree", "Show a znode and its descendants."),
        "get": ("coord.cli.znodes.reading", "get", "Write a znode's data to stdout."),
        "stat": ("coord.cli.znodes.reading", "stat", "Show a znode's metadata."),
        "set": ("coord.cli.znodes.writing", "set_", "Write a znode's data, optionally only at a given version."),
        "create": ("coord.cli.znodes.writing", "create", "Create a znode."),
        "put": ("coord.cli.znodes.writing", "put", "Write a znode's data, and create the znode if necessary."),
        "rm": ("coord.cli.znodes.rm", "rm", "Delete znodes, optionally with all descendants."),
        "acl": ("coord.cli.znodes.acl", "acl", "Show or replace a znode's ACL."),
        "policy": ("coord.cli.znodes.policy", "policy", "Choose how a subtree is read and replicated: chain, crdt."),
        "quota": ("coord.cli.znodes.quota", "quota", "Limit the znodes and bytes of a subtree."),
        "watch": ("coord.cli.znodes.watch", "watch", "Print changes as they happen, or run a command for each."),
        "lease": ("coord.cli.znodes.leases", "lease", "List, show and revoke leases."),
        "session": ("coord.cli.znodes.leases", "session", "List sessions, and close any of them."),
    },
    "Use": {
        "shell": ("coord.cli.shell", "shell", "Run commands in one session, at a prompt or from a script."),
        "lock": ("coord.cli.locks.lock", "lock", "Run a command while holding a lock."),
        "elect": ("coord.cli.locks.elect", "elect", "Keep a command running on exactly one machine."),
        "once": ("coord.cli.locks.once", "once", "Run a command on one machine per period."),
    },
    "Measure": {
        "tour": ("coord.cli.tryout.tour", "tour", "Compare the ways to replicate data, healthy and partitioned."),
        "bench": ("coord.cli.bench.command", "bench", "Measure any servers that speak ZooKeeper's protocol."),
    },
    "Help": {
        "completion": ("coord.cli.completion", "completion", "Print the completion script for a shell."),
        "exit-codes": ("coord.cli.common.exit_codes", "exit_codes", "Explain the exit codes."),
    },
}
COMMANDS = {name: command for section in SECTIONS.values() for name, command in section.items()}
# Commands of zkCli and of Unix that have another name here.
OTHER_NAMES = {
    "cat": "get", "delete": "rm", "deleteall": "rm -r", "mkdir": "create", "getacl": "acl get", "setacl": "acl set",
    "setquota": "quota set", "listquota": "quota list", "delquota": "quota clear", "reconfig": "member",
}  # fmt: skip


class LazyGroup(click.Group):
    """A click group that knows the names of all commands and imports only the one that is called."""

    def __init__(self, *args: Any, offered: Sequence[str] = tuple(COMMANDS), **options: Any) -> None:
        """`offered`: the names in `COMMANDS` that this group has. All other arguments are passed to `click.Group`."""
        super().__init__(*args, **options)
        self._offered = offered

    def main(self, args: Sequence[str] | None = None, *others: Any, **options: Any) -> Any:
        """Run a command, or answer a shell's completion request (click's own completion scripts do not quote names)."""
        shell = os.environ.get("_COORD_COMPLETE")
        if shell is None:
            return super().main(args, *others, **options)
        click.echo(import_module("coord.cli.completion").answer(self, shell, sys.argv[1:] if args is None else args))
        return None

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(self._offered)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in self._offered:
            return None
        module, name, _ = COMMANDS[cmd_name]
        if cmd_name == "serve":
            _import_shutil_without_compression()
        command = getattr(import_module(module), name)
        assert isinstance(command, click.Command)
        return command

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Suggest similar names for an unknown command. click alone knows only the names of imported commands."""
        try:
            return super().resolve_command(ctx, args)
        except click.NoSuchCommand as error:
            name = error.command_name
            if ours := OTHER_NAMES.get(name.lower()):
                ctx.fail(f"No such command {name!r}. Did you mean {ours!r}?")
            raise click.NoSuchCommand(name, possibilities=self.list_commands(ctx), ctx=ctx) from None

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        names = self.list_commands(ctx)
        width = max(map(len, names))
        for section, commands in SECTIONS.items():
            if rows := [(name.ljust(width), text) for name, (_, _, text) in commands.items() if name in names]:
                with formatter.section(section):
                    formatter.write_dl(rows)


def _import_shutil_without_compression() -> None:
    """Save 0.3 MB: trio imports `shutil`, which loads these libraries, if they exist, for `make_archive`.

    An import fails while its entry in `sys.modules` is None.
    """
    hidden: dict[str, Any] = dict.fromkeys({"bz2", "lzma"} - sys.modules.keys())
    sys.modules.update(hidden)
    import_module("shutil")
    for name in hidden:
        del sys.modules[name]


@click.group(cls=LazyGroup, context_settings={"help_option_names": ["-h", "--help"]})
@click.version_option(__version__, prog_name="coord")
def main() -> None:
    """coord: locks, elections, leases and configuration for distributed programs, over ZooKeeper's protocol.

    Commands print results on stdout and messages on stderr. Exit codes: 0 done, 1 the answer is no, 3 no server
    answers, 4 not permitted; see `coord exit-codes` for all.
    """

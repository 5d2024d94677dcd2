"""`coord replicated`: show and repair the state machines of `Client.replicated`."""

import json
from collections.abc import Iterator
from functools import partial

import click

from coord.cli.common.cluster import ClusterOptions, cluster_options
from coord.cli.common.confirmation import require_terminal_or_yes, yes_option
from coord.cli.common.exit_codes import errors_as_exit_codes
from coord.cli.common.lines import print_lines
from coord.cli.common.znode_paths import path_argument
from coord_client import Client
from coord_client.recipes.replicated._readable import readable
from coord_client.recipes.replicated._repairs import RepairRefused, Skip, describe_machine, plan_skip


@click.group()
def replicated() -> None:
    """Show and repair an application's replicated state. The commands do not need the application's classes."""


@replicated.command()
@path_argument
@cluster_options
def show(cluster: ClusterOptions, *, path: str) -> None:
    """Print the state machine at PATH as JSON.

    The output has the newest snapshot, all commands that the log keeps, and the entries that no replica has written.
    The snapshot contains the commands up to its position. The output also has the next command of each consumer, and
    the verdict of the last checkpoint. Damaged parts are listed under "problems".

    \b
    {"$class": "Deposit", …}    a dataclass
    {"$Decimal": "1.50"}        a value of a type that JSON lacks
    {"$pairs": [[1, "a"]]}      a dictionary whose keys are not plain strings
    {"$same_as": ["users", 0]}  the object that these keys lead to
    {"$text": "…"}              bytes in UTF-8
    {"$base64": "…"}            other bytes

    The data of an application's own codec is printed as bytes. So is a value that is damaged, that has more than 100
    levels, or that its defaults make 100 times larger. Exits with 1 if PATH is not a state machine.
    """
    with errors_as_exit_codes(RepairRefused):
        click.echo(json.dumps(cluster.run(partial(describe_machine, path=path), is_list=True), indent=2))


@replicated.command()
@path_argument
@click.argument("position", type=click.IntRange(min=1))
@click.argument("offset", type=click.IntRange(min=0))
@click.option("--undo", is_flag=True, help="Let the replicas apply a skipped command again.")
@click.option("--dry-run", is_flag=True, help="Only print the command and the consequences.")
@yes_option
@cluster_options
def skip(
    cluster: ClusterOptions, *, path: str, position: int, offset: int, undo: bool, dry_run: bool, yes: bool
) -> None:
    """Let all replicas of PATH leave out the command at POSITION and OFFSET.

    Use this when replicas stop with UnknownCommand or CommandAborted, and you cannot deploy a release that handles the
    command. The command loses its effect, even if its `submit` has returned. Its bytes stay in the log. Snapshots that
    contain the command are dropped, so replicas start from an earlier snapshot.

    First stop all processes whose replicas still run, and start no process until the skip is done. Replicas that are
    still starting, or that may not write below PATH, are not detected.

    Exits with 1, and changes nothing, if a replica runs or if the log does not have the command.
    """
    require_terminal_or_yes(yes or dry_run)
    read_plan = partial(plan_skip, path=path, position=position, offset=offset, undo=undo)

    async def carry_out(client: Client) -> None:
        if await read_plan(client) != plan:  # the user may have taken long to answer
            raise RepairRefused(f"{path} has changed meanwhile; stop its replicas, and try again")
        await client.multi(plan.writes)

    with errors_as_exit_codes(RepairRefused):
        plan = cluster.run(read_plan, is_list=True)
        print_lines(list(_preview(plan, undo=undo)))
        if dry_run or not plan.writes:
            return
        if not yes:
            click.confirm("Apply this command again?" if undo else "Skip this command?", abort=True, err=True)
        cluster.run(carry_out, writes=True, is_list=True)


def _preview(plan: Skip, *, undo: bool) -> Iterator[str]:
    yield f"command: {json.dumps(readable(plan.command))}"
    if not plan.writes:
        yield f"nothing to do: the command is {'not' if undo else 'already'} skipped"
        return
    yield f"later entries: {plan.later_entries}; later commands may get other results, which consumers do not see again"
    for position in plan.dropped_snapshots:
        yield f"drops the snapshot at position {position}; replicas must know all commands since the previous snapshot"

"""`coord admin bench`: measure throughput and latency of servers that speak ZooKeeper's protocol."""

import json
from typing import Any

import click
from rich.table import Table

from coord.cli.bench.load import ConnectionOptions, LoadError, LoadResult
from coord.cli.bench.scenario import Scenario, run_scenario
from coord.cli.bench.workloads import parse_mix
from coord.cli.common.cluster import ClusterOptions
from coord.cli.common.cluster_options import connection_options
from coord.cli.common.parameters import Duration, Parsed
from coord.cli.common.tables import print_table
from coord_protocol.errors import Code
from coord_protocol.policies import Policy, parse_policy

QUANTILES = {"p50": 0.5, "p90": 0.9, "p99": 0.99, "p99.9": 0.999}


@click.command(name="bench")
@click.option(
    "--mix", type=Parsed("MIX", parse_mix), default="set", show_default=True,
    help="Operations to send: set, get, sync+get, create, or percentages of reads/writes such as 90/10.",
)  # fmt: skip
@click.option(
    "--sessions",
    type=click.IntRange(1, 50_000),
    default=64,
    show_default=True,
    help="Number of sessions, each on its own connection.",
)
@click.option(
    "--outstanding", type=click.IntRange(1, 4096), default=1, show_default=True,
    help="Outstanding operations per session.",
)  # fmt: skip
@click.option(
    "--size", type=click.IntRange(0, 1_000_000), default=100, show_default=True, help="Size of a value in bytes."
)
@click.option(
    "--keys",
    type=click.IntRange(1, 100_000),
    default=1000,
    show_default=True,
    help="Number of znodes that are written and read.",
)
@click.option(
    "--policy",
    type=Parsed("POLICY", parse_policy),
    help="Policy of the znodes, such as reads=linearizable or kind=chain; only for coord servers.",
)
@click.option("--duration", type=Duration(0.1, 3600), default=5.0, show_default=True, help="Seconds to measure.")
@click.option(
    "--warmup", type=Duration(0, 3600), default=1.0, show_default=True,
    help="Seconds of load before the measurement.",
)  # fmt: skip
@click.option(
    "--survive-loss", "survives_loss", is_flag=True,
    help="Reconnect a session to the next server when it loses its connection.",
)  # fmt: skip
@click.option("--json", "as_json", is_flag=True, help="Print one line of JSON.")
@connection_options
def bench(
    cluster: ClusterOptions,
    *,
    mix: str,
    sessions: int,
    outstanding: int,
    size: int,
    keys: int,
    policy: Policy | None,
    duration: float,
    warmup: float,
    survives_loss: bool,
    as_json: bool,
) -> None:
    """Benchmark servers that speak the ZooKeeper protocol. Sessions are spread over the servers.

    The command creates its own subtree, `/coord-bench-…`, and deletes it at the end. The subtree remains if the command
    is killed, or if no server accepts its connection at the end.

    Exits with 1 if a server misbehaved during the measurement: it returned an error, replied out of order, sent a lower
    zxid than before, or did not answer at all.
    """
    if cluster.logins:  # its sessions would send the password in an `auth` request
        raise click.UsageError("bench does not log in with SASL: use the scheme digest, or a client certificate")
    if policy is not None and policy.type is not None:
        raise click.BadParameter(
            "bench cannot measure a CRDT subtree, because it could not delete its znodes", param_hint="--policy"
        )

    scenario = Scenario(mix, sessions, outstanding, size, keys, policy)
    hosts = cluster.addresses
    tls = None if cluster.tls is None else cluster.tls.value
    credentials = [(scheme, secret.encode()) for scheme, secret in cluster.auth]
    access = ConnectionOptions(tls, credentials, cluster.chroot)
    try:
        measured = run_scenario(
            hosts, scenario, warmup=warmup, duration=duration, survives_loss=survives_loss, access=access
        )
    except LoadError as error:
        raise click.ClickException(str(error)) from None

    if as_json:
        report = build_report(scenario, measured)
        click.echo(json.dumps({"hosts": [str(address) for address in hosts], **report}))
    else:
        print_table(build_table(scenario, measured))
    if count_faults(measured):
        raise SystemExit(1)


def build_report(scenario: Scenario, measured: LoadResult) -> dict[str, Any]:
    """Return all results as the document that `--json` prints. The keys name their units."""
    latencies = measured.latencies
    latency_ns = {"mean": latencies.mean}
    for name, share in QUANTILES.items():
        latency_ns[name] = latencies.quantile(share)
    latency_ns["max"] = latencies.highest

    return {
        "mix": scenario.mix,
        "sessions": scenario.sessions,
        "outstanding": scenario.outstanding,
        "size": scenario.size,
        "keys": scenario.keys,
        "policy": None if scenario.policy is None else str(scenario.policy),
        "seconds": round(measured.seconds, 3),
        "operations": latencies.count,
        "operations_per_second": round(latencies.count / measured.seconds, 1),
        "latency_ms": {name: round(nanoseconds / 1e6, 4) for name, nanoseconds in latency_ns.items()},
        "longest_gap_ms": round(measured.longest_gap_ns / 1e6, 1),
        "longest_gap_at_seconds": round(measured.gap_started, 3),
        "faults": count_faults(measured),
        "lost": measured.lost,
        "reconnects": measured.reconnects,
        "expired": measured.expired,
        "generator_cpu_share": round(measured.generator_cpu / measured.seconds, 3),
    }


def count_faults(measured: LoadResult) -> dict[str, int]:
    """Return the number of wrong or missing replies by kind. The result is empty if the servers behaved correctly."""
    counts = {_describe_error(code): count for code, count in measured.errors.items()}
    counts["replies out of order"] = measured.out_of_order
    counts["zxid went back"] = measured.went_back
    counts["unanswered"] = measured.unanswered
    return {fault: count for fault, count in counts.items() if count}


def _describe_error(code: int) -> str:
    if code in set(Code):
        return f"error {Code(code).name}"
    return f"error {code}"


def build_table(scenario: Scenario, measured: LoadResult) -> Table:
    report = build_report(scenario, measured)
    table = Table(
        title=f"{scenario.mix}, {scenario.sessions} × {scenario.outstanding}, {scenario.size} bytes",
        show_header=False,
    )
    table.add_column(justify="left")
    table.add_column(justify="right")

    table.add_row("operations/s", f"[bold]{report['operations_per_second']:,.0f}")
    for name, milliseconds in report["latency_ms"].items():
        table.add_row(f"latency {name}", f"{milliseconds:,.2f} ms")
    table.add_row("longest time without a success", f"{report['longest_gap_ms']:,.1f} ms")

    if measured.reconnects:
        table.add_row("connections lost", f"{measured.reconnects:,}")
        table.add_row("operations lost with them", f"{measured.lost:,}")
        table.add_row("sessions expired", f"{measured.expired:,}")
    for fault, count in report["faults"].items():
        table.add_row(f"[red]{fault}", f"[red]{count:,}")
    table.add_row("CPU usage of this generator", f"{report['generator_cpu_share']:.0%} of a core")
    return table

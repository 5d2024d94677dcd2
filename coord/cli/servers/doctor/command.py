"""`coord doctor`: check a cluster or a machine, and suggest remedies."""

import json
from collections.abc import Iterable
from dataclasses import asdict
from pathlib import Path
from typing import Final

import click
import trio

from coord.cli.common.cluster import ClusterOptions, connection_options, json_option
from coord.cli.common.exit_codes import ExitCode, errors_as_exit_codes
from coord.cli.servers.doctor.acls import check_acls, check_chroot
from coord.cli.servers.doctor.certificates import check_own_certificates
from coord.cli.servers.doctor.findings import Finding, Verdict
from coord.cli.servers.doctor.machine import check_data, check_machine
from coord.cli.servers.doctor.quotas import check_quotas
from coord.cli.servers.doctor.security import is_trial
from coord.cli.servers.doctor.servers import check_servers, probe_cluster
from coord.platform import IS_UNIX, require_unix
from coord_protocol.printable import printable

WORDS: Final = {Verdict.OK: "ok", Verdict.UNKNOWN: "?", Verdict.WARN: "warn", Verdict.BAD: "BAD"}
COLOURS: Final = {Verdict.OK: "green", Verdict.UNKNOWN: "white", Verdict.WARN: "yellow", Verdict.BAD: "red"}


@click.command()
@click.option(
    "--data", type=click.Path(path_type=Path), help="Check this existing or future data directory of a server."
)
@json_option
@connection_options
def doctor(cluster: ClusterOptions, *, data: Path | None, as_json: bool) -> None:
    """Check a cluster from here, or a machine on which a server is to run, and suggest remedies.

    Checks of the servers: reachability, TLS, the quorum and the failures that it tolerates, versions, settings, lag,
    the leader's round trips, disks, clocks, the size of the state, the use of quotas, and the ACLs of the root, its
    children and the system znodes. The files in --tls-cert and --tls-ca get a warning 14 days before they expire.

    Plain text, an open root, other unsafe settings, and settings for security that differ between the members get a
    warning. A single server on loopback needs no protection.

    Checks of this machine: its cores, and the limit of open files. With --data, also the directory, in which 400 writes
    of 4 KiB are synced and then removed. Servers are then checked only if --servers, --profile, COORD_SERVERS or
    COORD_PROFILE names them.

    To check the settings and files of a server before its start, run `coord serve --check`.

    Exits with 1 if any finding is BAD; a warning does not change the exit code.
    """
    if data is not None:
        with errors_as_exit_codes(NotImplementedError):
            require_unix("the check of a server's machine")
    findings = list(check_machine()) if IS_UNIX else []
    if data is not None:
        findings += check_data(data)
    given = click.get_current_context().params
    if given["servers"] or given["profile"] or data is None:
        with errors_as_exit_codes():
            findings += check_own_certificates(cluster.environment)
            probes = trio.run(probe_cluster, cluster)
            findings += check_servers(probes)
            if serving := [probe.address for probe in probes if probe.round_trip is not None]:
                statuses = [probe.status for probe in probes if probe.status is not None]
                findings += trio.run(check_acls, cluster.at(serving[0]), is_trial(statuses))
                findings += trio.run(check_quotas, cluster.at(serving[0], chroot=cluster.chroot))
                if cluster.chroot:
                    findings += trio.run(check_chroot, cluster.at(serving[0]), cluster.chroot)
    worst = max(finding.verdict for finding in findings)
    if as_json:
        click.echo(json.dumps({"verdict": worst.name.lower(), "findings": _documents(findings)}))
    else:
        _print(findings)
    if worst is Verdict.BAD:
        raise SystemExit(ExitCode.NO)


def _documents(findings: Iterable[Finding]) -> list[dict[str, object]]:
    return [asdict(each) | {"verdict": each.verdict.name.lower()} for each in findings]


def _print(findings: list[Finding]) -> None:
    width = max(len(finding.check) for finding in findings)
    for finding in findings:
        word = click.style(f"{WORDS[finding.verdict]:<4}", fg=COLOURS[finding.verdict], bold=True)
        click.echo(f"{word}  {finding.check:<{width}}  {printable(finding.message)}")
        for detail in finding.details:
            click.echo(f"{'':<4}  {'':<{width}}  {printable(detail)}")
        if finding.remedy:
            click.echo(f"{'':<4}  {'':<{width}}  → {printable(finding.remedy)}")

"""The subjects of the applications' certificates, as a cluster's folder knows them.

A backup has the subjects that were admitted when it was taken. Only the folder knows the later revocations, so
`coord restore` asks the folder which certificate each application has now. `HOSTS` lists the subjects of each
application, the oldest first, with "" for a removal. The list is in that file because a restore on a member's host gets
no other file of the folder. A new application begins a new list, so it never gets the data of a former one.

An old folder may have no list, and a copy of the folder may be outdated. Whenever the folder cannot confirm a saved
subject or name its successor, the restored cluster therefore admits no certificate, as after `coord app remove`.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from coord.cli.common.exit_codes import Failure
from coord.cli.setup.certificates import read_identity
from coord.cli.setup.folder import CLIENT_CERTIFICATE, replace_file
from coord.cli.setup.hosts import HOSTS, Hosts
from coord.core.state.znodes.applications import application_named_by
from coord_protocol.text_files import read_text


def record_subject(folder: Path, name: str, subject: str, *, replaces: str | None) -> None:
    """Add a subject, or "" for a removal, to an application's list. Raises `Failure` or `OSError`.

    `replaces` is the subject that the cluster admits, "" for a removed application, and None for a new application.
    """
    hosts = Hosts.read(folder)
    subjects: list[str] = []
    if replaces is not None:
        subjects += (hosts.applications or {}).get(name, ())
        if replaces not in subjects:
            subjects.append(replaces)
    _write(folder, hosts, {**_complete_lists(folder, hosts), name: [*subjects, subject]})


def record_unlisted(folder: Path, hosts: Hosts) -> bool:
    """List the applications that the file lacks. Return whether that has changed the file."""
    lists = _complete_lists(folder, hosts)
    if lists == hosts.applications or not (folder / "apps").is_dir():
        return False
    _write(folder, hosts, lists)
    return True


def find_successors(folder: Path, saved: Mapping[str, str]) -> dict[str, str] | None:
    """Return the subject to admit in place of each application's `saved` subject, or "" to admit no certificate.

    Return None if the folder knows nothing about applications. Raises `Failure` or `OSError`.
    """
    lists = Hosts.read(folder).applications
    has_certificates = (folder / "apps").is_dir()
    if lists is None and not has_certificates and not (folder / "ca").is_dir():
        return None

    successors = {}
    for name, subject in saved.items():
        subjects = (lists or {}).get(name, ())
        if has_certificates:
            present = _read_subject(folder, name)
            if not subjects:
                subjects = [present]
            elif subjects[-1] != present:  # a command was interrupted, or has not updated the list
                subjects = []
        successors[name] = subjects[-1] if subject in subjects else ""
    return successors


def _complete_lists(folder: Path, hosts: Hosts) -> dict[str, Sequence[str]]:
    """Return the lists of `hosts`, and a list for each other application that has a readable certificate."""
    lists = dict(hosts.applications or {})
    for app_folder in folder.glob("apps/*"):
        with suppress(Failure, OSError, ValueError):
            if subject := _read_subject(folder, app_folder.name):
                lists.setdefault(app_folder.name, [subject])
    return lists


def _read_subject(folder: Path, name: str) -> str:
    """Return the subject of the certificate in an application's folder; "" if the application has none there."""
    try:
        subject = read_identity(folder / "apps" / name / CLIENT_CERTIFICATE)
    except FileNotFoundError:
        return ""
    return subject if application_named_by(subject) == name else ""


def _write(folder: Path, hosts: Hosts, lists: Mapping[str, Sequence[str]]) -> None:
    file = (folder / HOSTS).resolve()
    replace_file(file, replace(hosts, applications=lists).update_applications(read_text(file)))

"""Read the file of an import, and place its znodes and policies at the target's path."""

from typing import IO, NamedTuple

from coord.cli.common.exit_codes import ExitCode, Failure
from coord.cli.export_import.document import Content, parse_document
from coord.cli.export_import.reading import read_export
from coord.cli.export_import.sequences import complete_sequences
from coord.core.state.znodes.znode import APPS_PATH
from coord_protocol.paths import is_within, split
from coord_protocol.policies import Policy
from coord_protocol.queues import is_item_name


class Source(NamedTuple):
    """The content of a file, by the paths that it gets in the cluster."""

    root: str
    znodes: dict[str, Content]
    policies: dict[str, Policy]


def read_source(file: IO[bytes], path: str | None, chroot: str, *, with_acls: bool, with_policies: bool) -> Source:
    """Read a file for an import into `path`, or into the exported path. Raises `Failure`."""
    name = getattr(file, "name", "stdin")
    try:
        document = parse_document(read_export(file))
    except ValueError as error:
        message = f"{name}: {error}; `coord export` shows the form of this file"
        raise Failure(message, ExitCode.USAGE) from None
    except MemoryError:
        raise Failure(f"{name}: does not fit into memory; import its subtrees one by one", ExitCode.USAGE) from None
    root = path or document.path

    def to_full_path(relative_path: str) -> str:
        return root if relative_path == "/" else root.rstrip("/") + relative_path

    znodes = {}
    for relative_path, content in document.znodes.items():
        full_path = to_full_path(relative_path)
        if is_within(chroot + full_path, APPS_PATH):  # an old record would admit a leaked certificate again
            message = f"{name}: has {APPS_PATH}, which only `coord app` changes; remove it from the file"
            raise Failure(message, ExitCode.USAGE)
        if content.due_ms and not is_item_name(split(full_path)[1]):
            message = f"{name}: {full_path} is not the item of a queue, so it has no delay; remove its `due`"
            raise Failure(message, ExitCode.USAGE)
        znodes[full_path] = content if with_acls else content._replace(acl=None)
    policies = {to_full_path(subtree): policy for subtree, policy in document.policies.items() if with_policies}

    if document.is_chroot and not path and not chroot:  # --prune would delete the data of all other applications
        message = f"{name}: was exported from a chroot, and would be imported into the cluster's root; give PATH"
        raise Failure(message, ExitCode.USAGE)
    if chroot and not path and is_within(root, chroot):  # probably exported without the chroot
        intended_path = root.removeprefix(chroot) or "/"
        message = f"{name}: would be imported into {chroot}{root}, because of the chroot {chroot}"
        raise Failure(f"{message}; to import it into {root}, give the PATH {intended_path}", ExitCode.USAGE)
    return Source(root, complete_sequences(znodes), policies)

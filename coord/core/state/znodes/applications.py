"""The applications of `coord app`: which certificate is admitted, and which znodes a client can reach.

The application `shop` has the subtree /shop, and the *record* /zookeeper/apps/shop, which only operators can write. The
record's data is the subject of the application's present certificate. That subject names the application, so a server
needs no setting to recognize it. Other certificates keep ZooKeeper's rules. A removed application keeps an empty
record, which admits no client, and still protects the subtree.

Admission
    The log creates or attaches a session with an application's certificate only if the record has that subject. The
    session gets the identity `app:shop` in place of the subject, so ACLs stay valid with a new certificate. A command
    that changes or deletes the record also ends the application's sessions and leases.
Confinement
    An application reaches only its own subtree. Other clients reach no application's subtree, unless they are
    operators. ACLs apply in addition: they can take access away, but cannot give any across this boundary. The
    frontend checks each request, and the log checks each write again, because a member may lag behind an adoption.
Adoption
    A record cannot be created while a session or lease owns a znode in the subtree. The boundary would keep the owner
    from releasing its lock, and from noticing that it has lost the lock.
History
    An application sees no change from before it began (`find_first_zxid`). A new application with the name of a removed
    one therefore gets a new record, whereas a rekey only writes the record's data.
"""

import re
from collections.abc import Mapping
from typing import Final

from coord.core.state.log.command_bodies import Body, OnPath
from coord.core.state.log.feature_levels import PROTECTION_LEVEL
from coord.core.state.sessions.leases import Leases, Session
from coord.core.state.znodes.acl import APPLICATION, SUPER, Identity
from coord.core.state.znodes.quotas import QUOTA_PATH
from coord.core.state.znodes.system import is_system_path
from coord.core.state.znodes.znode import APPS_PATH, Znode
from coord_protocol.paths import is_within
from coord_protocol.policies import POLICY_PATH

NAME_PREFIX: Final = "coord-app:"
"""Precedes the application's name in the common name of its certificates. A dot and a random number follow the name."""

_match_subject: Final = re.compile(rf"CN={NAME_PREFIX}([a-z0-9_-]+)\.[0-9a-f]+").fullmatch


def record_of(application: str) -> str:
    """Return the path of an application's record."""
    return f"{APPS_PATH}/{application}"


def application_named_by(subject: str) -> str | None:
    """Return the application that a certificate's subject names; None for any other certificate."""
    match = _match_subject(subject)
    return None if match is None else match[1]


def find_admitted(znodes: Mapping[str, Znode]) -> dict[str, str]:
    """Return the subject of each application's present certificate, by the application's name."""
    admitted = {}
    if APPS_PATH in znodes:
        for record in sorted(znodes[APPS_PATH].children or ()):
            subject = (znodes[record].data or b"").decode(errors="replace")
            name = application_named_by(subject)
            if name is not None and record == record_of(name):
                admitted[name] = subject
    return admitted


def admit(znodes: Mapping[str, Znode], proven: Identity) -> Identity | None:
    """Return the identity that a client gets for the identity that its connection proves. Return None for an
    application's certificate that was replaced or removed."""
    scheme, subject = proven
    if scheme != "x509" or (name := application_named_by(subject)) is None:
        return proven
    record = znodes.get(record_of(name))
    return (APPLICATION, name) if record is not None and record.data == subject.encode() else None


def may_reach(znodes: Mapping[str, Znode], application: str, path: str, *, writes: bool = False) -> bool:
    """Return whether a client that is not an operator may use a path, which may be invalid. `application` is the name
    of the client's application, or "".

    The quota, the policy and the record of a subtree count as its parts. An application may also read the root and the
    other system znodes, because ZooKeeper's clients check the parents of their paths, and read /zookeeper/config.
    """
    if is_system_path(path):
        for base in (QUOTA_PATH, POLICY_PATH, APPS_PATH):
            if path.startswith(f"{base}/"):
                path = path.removeprefix(base)
                break
        else:
            path = ""  # any other system znode counts as the root

    top = path[1:].partition("/")[0]
    if application:
        return top == application or (not top and not writes)
    return record_of(top) not in znodes


def find_first_zxid(znodes: Mapping[str, Znode], application: str) -> int:
    """Return the zxid at which an application's history begins. Earlier changes belong to a former user of its name.

    An adopted subtree is older than its record, and a subtree that was deleted and imported again is newer.
    """
    record = znodes.get(record_of(application))
    root = znodes.get(f"/{application}")
    if record is not None and root is not None and record.mzxid == root.czxid:
        return root.czxid  # `coord app add` of an earlier release has reused the record
    return min((znode.czxid for znode in (record, root) if znode is not None), default=0)


def session_may_write(znodes: Mapping[str, Znode], session: Session, path: str) -> bool:
    """Check `may_reach` while a command is applied.

    The frontend has checked only the paths in the request, and possibly before the subtree was adopted.
    """
    return SUPER in session.identities or may_reach(znodes, session.application, path, writes=True)


def crosses_boundary(znodes: Mapping[str, Znode], session: Session, body: Body, level: int) -> bool:
    """Return whether the log refuses a command, or an operation of a multi, because the session cannot reach its path.
    `level` is the active feature level. Lower levels check only the writes that would make the session a holder."""
    if level < PROTECTION_LEVEL or not isinstance(body, OnPath):
        return False
    application = session.application
    if application and body.path.startswith(f"/{application}/"):
        return False  # the usual case; this shortcut saves 0.3 µs, 3 % of a pipelined write (measured)
    return not session_may_write(znodes, session, body.path)


def has_holders(leases: Leases, subtree: str) -> bool:
    """Return whether a session or lease owns a znode in a subtree. This scans all owned znodes of the cluster."""
    return any(is_within(path, subtree) for lease in leases.table.values() for path in lease.znodes)

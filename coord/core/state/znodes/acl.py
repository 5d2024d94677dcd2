"""Access control lists of znodes, with ZooKeeper's semantics.

An ACL is a tuple of entries (perms, scheme, id). It belongs to one znode. A new znode gets a copy from its parent only
if the request has `INHERITED_ACL`. A session has identities, pairs of scheme and id: its address, and all identities
that it authenticated as. Both are replicated, so every member reaches the same decision.

Nearly all znodes of a tree have one of a few ACLs, so equal ACLs share one object. `OPEN`, the usual one, is recognised
by object identity before anything is compared.

Clients choose every value here, and each member evaluates them when it applies a command. Therefore the client's server
admits an ACL to the log only within the limits below (`is_admissible`), and every function takes time in proportion to
the length of its input.
"""

import base64
import hashlib
import hmac
import ipaddress
import re
from collections.abc import Iterable, Sequence
from functools import cached_property, lru_cache
from typing import Annotated, Final

from coord.core.limits import Limit
from coord_protocol.acls import derive_child_acl
from coord_protocol.records import ACL, MAX_ACL_ENTRIES, OPEN_ACL_UNSAFE

Acl = tuple[ACL, ...]
Identity = tuple[str, str]
"""Scheme and id."""

READ: Final = 1
WRITE: Final = 2
CREATE: Final = 4
DELETE: Final = 8
ADMIN: Final = 16

OPEN: Final[Acl] = OPEN_ACL_UNSAFE
READ_ONLY: Final[Acl] = (ACL(READ, "world", "anyone"),)
CLOSED: Final[Acl] = (ACL(0, "world", "anyone"),)
"""An ACL that grants nothing, so that only operators have access. An empty ACL would permit everything."""

NO_IDENTITY: Final[Identity] = ("", "")

SUPER: Final[Identity] = ("super", "")
"""A session with this identity passes every check."""

APPLICATION: Final = "app"
"""Scheme of an application's identity, whose id is its name (`coord.core.state.znodes.applications`)."""

_ANYONE: Final = ("world", "anyone")
_ALL_CLIENTS: Final = frozenset({_ANYONE, ("ip", "0.0.0.0/0"), ("ip", "::/0")})

MAX_ID_LENGTH: Final = 1024
"""Maximum number of characters of an id. Distinguished names, which are the longest ids, have a few hundred
characters."""

# Size of the caches of ACLs, which is more than a cluster normally uses at a time. Beyond this number, equal ACLs no
# longer share one object.
_CACHED_ACLS: Final = 1024

# ACLs with more entries or longer ids than these limits are neither shared nor cached: the caches would hold memory for
# ACLs that no znode has.
_MAX_CACHED_ENTRIES: Final[Annotated[int, Limit(smallest=1)]] = 8
_MAX_CACHED_LENGTH: Final[Annotated[int, Limit(smallest=1)]] = 256

ENTRY_BYTES: Final = 250
"""Memory of an ACL entry in bytes, without the characters of its id (measured)."""

_MAX_ADDRESS_LENGTH: Final = 64
"""Maximum number of characters of an IPv6 address with a zone and a prefix length."""


def permits(acl: Acl, perms: int, identities: tuple[Identity, ...]) -> bool:
    """Return whether an entry grants any of `perms` to one of `identities`. An empty ACL permits everything.

    >>> permits((ACL(READ, "digest", "bob:hash"),), READ | ADMIN, (("digest", "bob:hash"),))
    True
    """
    if acl is OPEN or not acl:
        return True
    if isinstance(acl, LongAcl):
        return acl.permits(perms, identities)
    for entry_perms, scheme, name in acl:
        if entry_perms & perms and _matches_identity(scheme, name, identities):
            return True
    return SUPER in identities


def open_entry(acl: Sequence[ACL]) -> ACL | None:
    """Return an entry that lets all clients change the znode, or None."""
    for entry in acl:
        if (entry.scheme, entry.id) in _ALL_CLIENTS and entry.perms & ~READ:
            return entry
    return None


def is_admissible(acl: Sequence[tuple[int, str, str]]) -> bool:
    """Return whether a requested ACL may enter the log: it is within the limits, and its ids are valid.

    >>> is_admissible([(READ, "ip", "10.0.0.0/8")]), is_admissible([(READ, "ip", "10.0.0.0/" + "8" * 5000)])
    (True, False)
    """
    return len(acl) <= MAX_ACL_ENTRIES and all(
        len(name) <= MAX_ID_LENGTH and (scheme == "auth" or _is_valid_id(scheme, name)) for _, scheme, name in acl
    )


def is_storable(acl: Acl) -> bool:
    """Return whether this ACL is one that a client's request could have stored in a znode.

    >>> is_storable(OPEN), is_storable((ACL(READ, "auth", ""),)), is_storable(())
    (True, False, False)
    """
    if acl is OPEN:
        return True
    # `auth` stores the name of a SASL user or the subject of a certificate, whatever its syntax is.
    return 0 < len(acl) <= MAX_ACL_ENTRIES and all(
        len(name) <= MAX_ID_LENGTH and (scheme in ("sasl", "x509") or _is_valid_id(scheme, name))
        for _, scheme, name in acl
    )


def fix_up(acl: Acl, identities: tuple[Identity, ...]) -> Acl | None:
    """Return the ACL that is stored when a client requests `acl`. The scheme `auth` is replaced by the identities of
    the session.

    Return None if the ACL is invalid: it is empty, has an unknown scheme, an id that is invalid for its scheme, `auth`
    without an identity, or more than `MAX_ACL_ENTRIES` entries after `auth` is replaced.
    """
    if acl == OPEN:
        return OPEN
    if isinstance(acl, LongAcl):  # the result of an earlier call
        return acl
    if any(entry.scheme == "auth" for entry in acl):
        return _fix_up(acl, identities)  # not cached: the cache would keep the identities of ended sessions
    if _is_small(acl):
        return _cached_fix_up(acl, ())
    return _fix_up(acl, ())


def inherit(parent: Acl) -> Acl:
    """Return the ACL that a child inherits from the ACL `parent`, as a znode stores it."""
    if isinstance(parent, LongAcl):
        return parent.for_children or parent
    return _cached_inherit(parent) if _is_small(parent) else shared(derive_child_acl(parent))


@lru_cache(maxsize=_CACHED_ACLS)
def _cached_inherit(parent: Acl) -> Acl:
    return shared(derive_child_acl(parent))


def is_stored_as(requested: Acl, identities: tuple[Identity, ...], stored: Acl) -> bool:
    """Return whether a create with the ACL `requested` would store the entries of `stored`, in any order.

    >>> is_stored_as((ACL(READ, "auth", ""),), (("sasl", "ann"),), (ACL(READ, "sasl", "ann"),))
    True
    """
    fixed = fix_up(without_passwords(requested), identities) if is_admissible(requested) else None
    return fixed is not None and set(fixed) == set(stored)


def count_acl_memory(acl: Acl) -> int:
    """Return the memory that is counted for a znode's ACL, in bytes. The ACL counts for each znode even if several
    znodes share one object, because sharing depends on caches that differ between members. `OPEN` and `CLOSED` count
    nothing."""
    return acl.memory if isinstance(acl, LongAcl) else _memory_of_entries(acl)


def _memory_of_entries(acl: Acl) -> int:
    if acl in (OPEN, CLOSED):
        return 0
    # Outside ASCII, Python uses up to four bytes for each character, and caches up to four more when it encodes the
    # text as UTF-8.
    return sum([ENTRY_BYTES + (len(name) if name.isascii() else 8 * len(name)) for _, _, name in acl])


def shown_to(acl: Acl, identities: tuple[Identity, ...]) -> Acl:
    """Return the ACL as getACL shows it: without ADMIN permission, the hashes of digests are hidden.

    >>> shown_to((ACL(READ, "digest", "bob:hash"),), ())[0].id
    'bob:x'
    """
    if permits(acl, ADMIN, identities):
        return acl
    return tuple(
        ACL(perms, scheme, f"{name.partition(':')[0]}:x") if scheme == "digest" else ACL(perms, scheme, name)
        for perms, scheme, name in acl
    )


def _fix_up(acl: Acl, identities: tuple[Identity, ...]) -> Acl | None:
    """Do the work of `fix_up`, without its shortcuts and its cache."""
    fixed: list[ACL] = []
    for entry in dict.fromkeys(acl):  # without duplicates, in order
        perms, scheme, name = entry
        if scheme == "auth":
            # An address does not prove an identity, and ACL entries cannot have the scheme `super`.
            proven = [ACL(perms, *identity) for identity in identities if identity[0] not in ("ip", "super")]
            if not proven:
                return None
            fixed += proven
        elif _is_valid_id(scheme, name):
            fixed.append(entry)
        else:
            return None
    return shared(tuple(fixed)) if 0 < len(fixed) <= MAX_ACL_ENTRIES else None


_cached_fix_up: Final = lru_cache(maxsize=_CACHED_ACLS)(_fix_up)


def shared(acl: Acl) -> Acl:
    """Return the ACL as a znode stores it: the shared object of all equal ACLs, or a `LongAcl`."""
    return _shared(acl) if _is_small(acl) else LongAcl(acl)


class LongAcl(tuple[ACL, ...]):
    """An ACL with many or long entries, and an index that checks a permission without a scan of the entries."""

    def __init__(self, entries: Acl) -> None:
        self.memory = _memory_of_entries(entries)
        self._granted: dict[Identity, int] = {}
        """Permissions by identity, except for addresses."""
        self._networks: dict[tuple[int, int, int], int] = {}
        """Permissions by network. The key is: bits of the address family (32 or 128), number of bits after the prefix,
        and value of the prefix."""
        for perms, scheme, name in entries:
            network = _network(name) if scheme == "ip" else None
            if network is not None:
                bits, number, length = network
                key = bits, bits - length, number >> (bits - length)
                self._networks[key] = self._networks.get(key, 0) | perms
            else:
                self._granted[scheme, name] = self._granted.get((scheme, name), 0) | perms
        self._host_bit_counts = bytes({host_bits for _, host_bits, _ in self._networks})
        """The distinct numbers of bits after the prefix. A client's address is looked up once for each number."""

    @cached_property
    def for_children(self) -> Acl | None:
        """The ACL that children inherit, or None if that is this ACL. All children share its index."""
        derived = derive_child_acl(self)
        return None if derived == self else shared(derived)

    def permits(self, perms: int, identities: tuple[Identity, ...]) -> bool:
        """Return whether an entry grants any of `perms` to one of `identities`."""
        granted = self._granted
        return (
            bool(granted.get(_ANYONE, 0) & perms)
            or any(granted.get(identity, 0) & perms for identity in identities)
            or any(scheme == "ip" and self._permits_address(perms, name) for scheme, name in identities)
            or SUPER in identities
        )

    def _permits_address(self, perms: int, address: str) -> bool:
        found = _network(address)
        if found is None:
            return False
        bits, number, _ = found
        return any(
            self._networks.get((bits, host_bits, number >> host_bits), 0) & perms for host_bits in self._host_bit_counts
        )


@lru_cache(maxsize=_CACHED_ACLS)
def _shared(acl: Acl) -> Acl:
    return OPEN if acl == OPEN else acl


def _is_small(acl: Acl) -> bool:
    return len(acl) <= _MAX_CACHED_ENTRIES and all(len(entry.id) <= _MAX_CACHED_LENGTH for entry in acl)


def _matches_identity(scheme: str, name: str, identities: tuple[Identity, ...]) -> bool:
    if scheme == "world":
        return name == "anyone"
    if scheme != "ip":
        return (scheme, name) in identities
    return any(_is_in_network(its_name, name) for its_scheme, its_name in identities if its_scheme == "ip")


def _is_valid_id(scheme: str, name: str) -> bool:
    match scheme:
        case "world":
            return name == "anyone"
        case "ip":
            return _network(name) is not None
        case "digest":
            return _is_digest(name)
        case "sasl":
            return _is_principal(name) is not None
        case "x509":
            return _is_distinguished_name(name)
        case "app":
            return bool(name)
        case _:
            return False


def digest_of(credentials: bytes) -> str:
    """Return the identity that `USER:PASSWORD` has in the scheme `digest`.

    Credentials without a colon may be a bare password, so their identity has an empty user name. ZooKeeper uses such
    credentials as the user name, which reveals them.

    >>> digest_of(b"super:test"), digest_of(b"test")
    ('super:D/InIHSb7yEEbrWz8b9l71RjZJU=', ':qUqP5cyxm6YcTAhz05Hph5gvu9M=')
    """
    name, colon, _ = credentials.partition(b":")
    return f"{name.decode(errors='replace') if colon else ''}:{_hash_credentials(credentials)}"


def is_digest_of(digest: str, credentials: bytes) -> bool:
    """Return whether a digest from the settings belongs to the credentials. It may have been made by ZooKeeper, whose
    digest of credentials without a colon has a user name.

    >>> [is_digest_of(f"{name}:qUqP5cyxm6YcTAhz05Hph5gvu9M=", b"test") for name in ("test", "super")]
    [True, False]
    """
    name = credentials.partition(b":")[0]
    return hmac.compare_digest(name + b":" + _hash_credentials(credentials).encode(), digest.encode())


def without_passwords(acl: Iterable[tuple[int, str, str]]) -> Acl:
    """Return an ACL with the same effect, and without the passwords that ZooKeeper's clients put into ids.

    The id of `auth` has no meaning, but people write `auth:USER:PASSWORD`. Each distinct id is replaced by a number, so
    that entries that differed are not removed as duplicates. In ZooKeeper's digest of credentials without a colon, the
    user name is the credentials; that user name is removed.

    >>> [id_ for _, _, id_ in without_passwords([(1, "auth", "a:b"), (1, "digest", "a:hvfkN/qlp/zhXR3cuerq6jd2Z7g=")])]
    ['0', ':hvfkN/qlp/zhXR3cuerq6jd2Z7g=']
    """
    numbers: dict[str, str] = {"": ""}
    entries = []
    for perms, scheme, name in acl:
        if scheme == "auth":
            entries.append(ACL(perms, scheme, numbers.setdefault(name, str(len(numbers) - 1))))
            continue
        user, _, hashed = name.partition(":")
        is_password = scheme == "digest" and hashed == _hash_credentials(user.encode())
        entries.append(ACL(perms, scheme, f":{hashed}" if is_password else name))
    return tuple(entries)


def _hash_credentials(credentials: bytes) -> str:
    return base64.b64encode(hashlib.sha1(credentials).digest()).decode()


def _is_digest(name: str) -> bool:
    """Return whether a name has two parts separated by a colon. Like Java's `split`, this ignores empty parts at the
    end only.

    >>> [_is_digest(name) for name in ("bob:hash", "bob:", "bob", ":hash", "bob::hash", "bob:hash:")]
    [True, False, False, True, False, True]
    """
    return len(name.rstrip(":").split(":")) == 2


# RFC 2253: attribute=value pairs, joined by `+` within a part of the name and by `,` (or `;`) between parts. A value is
# quoted, or `#` and hex digits, or plain with special characters escaped. One pattern for the whole name would try
# every way to divide the blanks between the pairs, which takes exponential time.
_PLAIN: Final = r'(?:[^,;+"\\<>=#]|\\.)(?:[^,;+"\\<>]|\\.)*'
_END: Final = r"\s*(?=[,;+]|\Z)"
_match_pair: Final = re.compile(
    r"\s*(?:[A-Za-z][A-Za-z0-9-]*|\d+(?:\.\d+)*)\s*="
    rf'(?:\s*"(?:[^"\\]|\\.)*"{_END}|\s*#(?:[0-9A-Fa-f]{{2}})+{_END}|{_PLAIN})?',
    re.ASCII,  # members may run Python releases with different Unicode tables
).match


def _is_distinguished_name(name: str) -> bool:
    """Return whether a name is a valid distinguished name, or empty.

    >>> [_is_distinguished_name(name) for name in ("CN=alice,O=Example", 'O="a, b"', "", "alice", "CN=a,")]
    [True, True, True, False, False]
    """
    if not name:
        return True
    offset = -1
    while offset < len(name):  # at a separator
        pair = _match_pair(name, offset + 1)
        if pair is None or name[pair.end() : pair.end() + 1] not in ("", ",", ";", "+"):
            return False
        offset = pair.end()
    return True


# A DIGEST-MD5 user or a Kerberos principal: name[/instance][@realm], with special characters escaped.
_PART: Final = r"(?:[^/@\\]|\\.)+"
_is_principal: Final = re.compile(f"{_PART}(?:/{_PART})?(?:@{_PART})?", re.DOTALL).fullmatch


def _is_in_network(address: str, network: str) -> bool:
    """Return whether the address is in the network. False if one is IPv4 and the other IPv6."""
    parsed_address = _network(address)
    parsed_network = _network(network)

    if parsed_address is None or parsed_network is None:
        return False
    bits, number, _ = parsed_address
    network_bits, network_number, prefix = parsed_network
    if bits != network_bits:
        return False
    return number >> (bits - prefix) == network_number >> (bits - prefix)


def _network(text: str) -> tuple[int, int, int] | None:
    """Return the bits of the address family, the address as a number, and the prefix length; None if `text` is invalid.

    >>> _network("10.0.0.0/8"), _network("::1"), _network("10.0.0.0/33")
    ((32, 167772160, 8), (128, 1, 128), None)
    """
    return _parse_network(text) if len(text) <= _MAX_ADDRESS_LENGTH else None


@lru_cache(maxsize=_CACHED_ACLS)
def _parse_network(text: str) -> tuple[int, int, int] | None:
    host, slash, length = text.partition("/")
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return None
    bits = address.max_prefixlen
    if not slash:
        return bits, int(address), bits
    if not (length.isascii() and length.isdecimal()) or int(length) > bits:
        return None
    return bits, int(address), int(length)

"""Both sides of the SASL mechanism DIGEST-MD5 (RFC 2831), as ZooKeeper's clients use it.

The server sends a nonce. The client answers with a hash of the nonce and its password, and the server then proves that
it also knows the password. `qop` is always "auth": later messages are neither signed nor encrypted. MD5 is weak, and
the server needs the passwords in clear text. Use this mechanism only for clients that support nothing better, and over
TLS.
"""

import hmac
import re
from collections.abc import Mapping
from hashlib import md5
from itertools import product
from typing import Final

REALM: Final = "zk-sasl-md5"
"""Realm that ZooKeeper's clients expect from every server."""

MAX_MESSAGE_BYTES: Final = 4096  # RFC 2831, section 2.1.2

_URI: Final = f"zookeeper/{REALM}".encode()
_FIRST_USE: Final = b"00000001"
_CLIENT_PURPOSE: Final = b"AUTHENTICATE:"
_SERVER_PURPOSE: Final = b":"
_DIRECTIVE: Final = re.compile(rb'\s*([A-Za-z-]+)\s*=\s*(?:"((?:[^"\\]|\\.)*)"|([^\s",]+))\s*(?:,[\s,]*|$)', re.DOTALL)


class InvalidProof(Exception):
    """A message is invalid. A server does not send the reason to the client, because it would help attackers."""


def challenge(nonce: str) -> bytes:
    """Return the server's first message. `nonce` must be printable, without quotes, and never used before.

    >>> challenge("abc")
    b'realm="zk-sasl-md5",nonce="abc",qop="auth",charset=utf-8,algorithm=md5-sess'
    """
    assert '"' not in nonce, "a nonce contains no quote, because the challenge puts it in quotes"
    return f'realm="{REALM}",nonce="{nonce}",qop="auth",charset=utf-8,algorithm=md5-sess'.encode()


def respond(offer: bytes, name: str, password: str, cnonce: str) -> tuple[bytes, bytes]:
    """Return the client's answer to the challenge `offer`, and the reply that the client expects from the server.

    That reply proves that the server knows the password. `cnonce` is the client's own nonce. Raises `InvalidProof`.

    >>> answer, expected = respond(challenge("abc"), "ann", "secret", "xyz")
    >>> check(answer, "abc", {"ann": "secret"}) == ("ann", expected)
    True
    """
    offered = parse(offer)
    if "nonce" not in offered:
        raise InvalidProof("the challenge has no nonce")

    realm = offered.get("realm", b"")
    directives = {
        "username": name.encode(),
        "realm": realm,
        "nonce": offered["nonce"],
        "cnonce": cnonce.encode(),
        "digest-uri": _URI,
    }
    key = _compute_key(_list_encodings(name)[0], realm, _list_encodings(password)[0])
    client_proof = _compute_digest(key, directives, _CLIENT_PURPOSE)
    server_proof = _compute_digest(key, directives, _SERVER_PURPOSE)

    quoted = [_format_quoted(directive, value) for directive, value in directives.items()]
    unquoted = [b"charset=utf-8", b"qop=auth", b"nc=" + _FIRST_USE, b"response=" + client_proof]
    return b",".join(quoted + unquoted), b"rspauth=" + server_proof


def check(response: bytes, nonce: str, users: Mapping[str, str]) -> tuple[str, bytes]:
    """Check a client's answer to the challenge with this nonce. Raises `InvalidProof`.

    `users` maps user names to passwords. As in ZooKeeper, an authorization id (`authzid`) is part of the proof, but the
    client's identity is always the user whose password it knows.

    Returns the user's name, and the reply that proves to the client that the server knows the password.
    """
    directives = parse(response)
    name = _decode_name(directives.get("username", b""))
    realm = directives.get("realm", b"")

    checks = {
        "nonce": directives.get("nonce") == nonce.encode(),
        "nc": directives.get("nc") == _FIRST_USE,
        "qop": directives.get("qop", b"auth") == b"auth",
        "digest-uri": directives.get("digest-uri", b"").lower() == _URI,
        "realm": realm in (REALM.encode(), b""),
        "cnonce": bool(directives.get("cnonce")),
    }
    invalid = [directive for directive, is_valid in checks.items() if not is_valid]
    if invalid:
        raise InvalidProof(f"the answer has a wrong or missing {', '.join(invalid)}")
    if name not in users:
        raise InvalidProof("unknown user")  # without the name, which may be a password in the wrong place

    for name_bytes, password_bytes in product(_list_encodings(name), _list_encodings(users[name])):
        key = _compute_key(name_bytes, realm, password_bytes)
        expected_proof = _compute_digest(key, directives, _CLIENT_PURPOSE)
        if hmac.compare_digest(expected_proof, directives.get("response", b"")):
            return name, b"rspauth=" + _compute_digest(key, directives, _SERVER_PURPOSE)
    raise InvalidProof(f"wrong password for user {name!r}")


def parse(text: bytes) -> dict[str, bytes]:
    """Parse the directives of a challenge or a response.

    Raises `InvalidProof` if the syntax is wrong, or if a directive is repeated.

    >>> parse(rb'username="a\\"b", qop=auth')
    {'username': b'a"b', 'qop': b'auth'}
    """
    if len(text) > MAX_MESSAGE_BYTES:
        raise InvalidProof(f"the message has more than {MAX_MESSAGE_BYTES} bytes")
    directives: dict[str, bytes] = {}
    offset = 0
    while offset < len(text):
        found = _DIRECTIVE.match(text, offset)
        if found is None:
            raise InvalidProof("the message does not have the syntax of DIGEST-MD5")
        key, quoted, plain = found.groups()
        name = key.decode().lower()
        if name in directives:
            raise InvalidProof("the message repeats a directive")
        directives[name] = plain if quoted is None else re.sub(rb"\\(.)", rb"\1", quoted, flags=re.DOTALL)
        offset = found.end()
    return directives


def _format_quoted(name: str, value: bytes) -> bytes:
    escaped = re.sub(rb'["\\]', rb"\\\g<0>", value)
    return b'%s="%s"' % (name.encode(), escaped)


def _list_encodings(text: str) -> list[bytes]:
    """Return the forms in which a name or a password may have been hashed, starting with the standard one.

    RFC 2831 requires Latin-1 for any text that Latin-1 can encode, but some clients always use UTF-8.
    """
    if not text.isascii() and max(text) <= "\xff":
        return [text.encode("latin-1"), text.encode()]
    return [text.encode()]


def _compute_key(name: bytes, realm: bytes, password: bytes) -> bytes:
    return md5(b":".join((name, realm, password))).digest()


def _compute_digest(key: bytes, directives: Mapping[str, bytes], purpose: bytes) -> bytes:
    """Compute the digest of RFC 2831, section 2.1.2.1. `purpose` is `_CLIENT_PURPOSE` or `_SERVER_PURPOSE`."""
    nonce = directives["nonce"]
    cnonce = directives["cnonce"]
    session_parts = [key, nonce, cnonce]
    if "authzid" in directives:
        session_parts.append(directives["authzid"])

    session_key = _md5_hex(b":".join(session_parts))
    request_hash = _md5_hex(purpose + directives["digest-uri"])
    return _md5_hex(b":".join((session_key, nonce, _FIRST_USE, cnonce, b"auth", request_hash)))


def _md5_hex(data: bytes) -> bytes:
    return md5(data).hexdigest().encode()


def _decode_name(name: bytes) -> str:
    """Decode a user name as UTF-8, or as Latin-1 if it is not valid UTF-8."""
    try:
        return name.decode()
    except UnicodeDecodeError:
        return name.decode("latin-1")

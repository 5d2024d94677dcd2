"""Server side of the SASL mechanism DIGEST-MD5 (RFC 2831), as ZooKeeper's clients use it.

The server sends a nonce. The client answers with a hash of the nonce and its password, and the server then proves that
it also knows the password. `qop` is always "auth": later messages are neither signed nor encrypted. MD5 is weak, and
the server needs the passwords in clear text. Use this mechanism only for clients that support nothing better, and over
TLS.
"""

import hmac
import re
from collections.abc import Mapping
from hashlib import md5
from typing import Final

REALM: Final = "zk-sasl-md5"
"""Realm that ZooKeeper's clients expect from every server."""

_URI: Final = f"zookeeper/{REALM}".encode()
_FIRST_USE: Final = b"00000001"
_DIRECTIVE: Final = re.compile(rb'\s*([A-Za-z-]+)\s*=\s*(?:"((?:[^"\\]|\\.)*)"|([^\s",]+))\s*(?:,|$)', re.DOTALL)


class InvalidProof(Exception):
    """The client's proof is invalid. No reason is given, because it would help attackers to guess."""


def challenge(nonce: str) -> bytes:
    """Return the server's first message. `nonce` must be printable, without quotes, and never used before.

    >>> challenge("abc")
    b'realm="zk-sasl-md5",nonce="abc",qop="auth",charset=utf-8,algorithm=md5-sess'
    """
    assert '"' not in nonce, "a nonce contains no quote, because the challenge puts it in quotes"
    return f'realm="{REALM}",nonce="{nonce}",qop="auth",charset=utf-8,algorithm=md5-sess'.encode()


def check(response: bytes, nonce: str, users: Mapping[str, str]) -> tuple[str, bytes]:
    """Check the answer to the challenge with this nonce. Return the user's name, and the proof for the client that the
    server knows the password.

    `users`: passwords by user name. Raises `InvalidProof`.
    """
    directives = parse(response)
    name = _text(directives.get("username", b""))
    password = users.get(name)
    claims_another = directives.get("authzid", b"") not in (b"", directives.get("username"))
    matches_challenge = (
        directives.get("nonce") == nonce.encode()
        and directives.get("nc") == _FIRST_USE
        and directives.get("qop", b"auth") == b"auth"
        and directives.get("digest-uri") == _URI
        and directives.get("realm", b"") in (REALM.encode(), b"")
    )
    if password is None or claims_another or not matches_challenge or not directives.get("cnonce"):
        raise InvalidProof
    # RFC 2831 requires Latin-1 for text that it can encode, but some clients always use UTF-8.
    for encoding in ("utf-8", "latin-1"):
        try:
            key = md5(
                b":".join((name.encode(encoding), directives.get("realm", b""), password.encode(encoding)))
            ).digest()
        except UnicodeEncodeError:
            continue
        if hmac.compare_digest(_digest(key, directives, b"AUTHENTICATE:"), directives.get("response", b"")):
            return name, b"rspauth=" + _digest(key, directives, b":")
    raise InvalidProof


def parse(text: bytes) -> dict[str, bytes]:
    """Parse the directives of a challenge or a response. Raises `InvalidProof` if the syntax is wrong or a directive is
    repeated.

    >>> parse(rb'username="a\\"b", qop=auth')
    {'username': b'a"b', 'qop': b'auth'}
    """
    directives: dict[str, bytes] = {}
    offset = 0
    while offset < len(text):
        found = _DIRECTIVE.match(text, offset)
        if found is None:
            raise InvalidProof
        key, quoted, plain = found.groups()
        name = key.decode().lower()
        if name in directives:
            raise InvalidProof
        directives[name] = plain if quoted is None else re.sub(rb"\\(.)", rb"\1", quoted, flags=re.DOTALL)
        offset = found.end()
    return directives


def _digest(key: bytes, directives: Mapping[str, bytes], purpose: bytes) -> bytes:
    """Compute the digest of RFC 2831, section 2.1.2.1. `purpose` is `AUTHENTICATE:` for the client's proof and `:` for
    the server's proof."""
    nonce, cnonce = directives["nonce"], directives["cnonce"]
    session_key = md5(b":".join((key, nonce, cnonce))).hexdigest().encode()
    request_hash = md5(purpose + directives["digest-uri"]).hexdigest().encode()
    return md5(b":".join((session_key, nonce, directives["nc"], cnonce, b"auth", request_hash))).hexdigest().encode()


def _text(name: bytes) -> str:
    """Decode a user name as UTF-8, or as Latin-1 if it is not valid UTF-8."""
    try:
        return name.decode()
    except UnicodeDecodeError:
        return name.decode("latin-1")

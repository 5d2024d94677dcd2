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
_DIRECTIVE: Final = re.compile(rb'\s*([A-Za-z-]+)\s*=\s*(?:"((?:[^"\\]|\\.)*)"|([^\s",]+))\s*(?:,[\s,]*|$)', re.DOTALL)


class InvalidProof(Exception):
    """A message is invalid. The text gives the reason. A server does not send it, because it would help attackers."""


def challenge(nonce: str) -> bytes:
    """Return the server's first message. `nonce` must be printable, without quotes, and never used before.

    >>> challenge("abc")
    b'realm="zk-sasl-md5",nonce="abc",qop="auth",charset=utf-8,algorithm=md5-sess'
    """
    assert '"' not in nonce, "a nonce contains no quote, because the challenge puts it in quotes"
    return f'realm="{REALM}",nonce="{nonce}",qop="auth",charset=utf-8,algorithm=md5-sess'.encode()


def respond(offer: bytes, name: str, password: str, cnonce: str) -> tuple[bytes, bytes]:
    """Return the client's answer to the challenge `offer`, and the reply that proves that the server knows the
    password. `cnonce` is the client's own nonce. Raises `InvalidProof`.

    >>> answer, expected = respond(challenge("abc"), "ann", "secret", "xyz")
    >>> check(answer, "abc", {"ann": "secret"}) == ("ann", expected)
    True
    """
    offered = parse(offer)
    if "nonce" not in offered:
        raise InvalidProof("the challenge has no nonce")
    realm = offered.get("realm", b"")
    said = {"username": name.encode(), "realm": realm, "nonce": offered["nonce"], "cnonce": cnonce.encode()}
    said["digest-uri"] = _URI
    key = _key(_encodings(name)[0], realm, _encodings(password)[0])
    quoted = [b'%s="%s"' % (word.encode(), re.sub(rb'["\\]', rb"\\\g<0>", value)) for word, value in said.items()]
    plain = [b"charset=utf-8", b"qop=auth", b"nc=" + _FIRST_USE, b"response=" + _digest(key, said, b"AUTHENTICATE:")]
    return b",".join(quoted + plain), b"rspauth=" + _digest(key, said, b":")


def check(response: bytes, nonce: str, users: Mapping[str, str]) -> tuple[str, bytes]:
    """Check the answer to the challenge with this nonce. Return the user's name, and the proof for the client that the
    server knows the password.

    `users`: passwords by user name. Raises `InvalidProof`. As in ZooKeeper, an authorization id (`authzid`) is part of
    the proof, but the client's identity is always the user whose password the client knows.
    """
    directives = parse(response)
    name, realm = _text(directives.get("username", b"")), directives.get("realm", b"")
    is_valid = {
        "nonce": directives.get("nonce") == nonce.encode(),
        "nc": directives.get("nc") == _FIRST_USE,
        "qop": directives.get("qop", b"auth") == b"auth",
        "digest-uri": directives.get("digest-uri", b"").lower() == _URI,
        "realm": realm in (REALM.encode(), b""),
        "cnonce": bool(directives.get("cnonce")),
    }
    if wrong := [word for word in is_valid if not is_valid[word]]:
        raise InvalidProof(f"the answer has a wrong or missing {', '.join(wrong)}")
    if name not in users:
        raise InvalidProof("unknown user")  # without the name, which may be a password in the wrong place
    for name_bytes, password_bytes in product(_encodings(name), _encodings(users[name])):
        key = _key(name_bytes, realm, password_bytes)
        if hmac.compare_digest(_digest(key, directives, b"AUTHENTICATE:"), directives.get("response", b"")):
            return name, b"rspauth=" + _digest(key, directives, b":")
    raise InvalidProof(f"wrong password for user {name!r}")


def parse(text: bytes) -> dict[str, bytes]:
    """Parse the directives of a challenge or a response. Raises `InvalidProof` if the syntax is wrong or a directive is
    repeated.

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


def _encodings(text: str) -> list[bytes]:
    """Return the forms in which a name or a password may be hashed. RFC 2831 requires the first form, Latin-1, for each
    text that Latin-1 can encode, but some clients always use UTF-8."""
    is_latin = not text.isascii() and max(text) <= "\xff"
    return [text.encode("latin-1"), text.encode()] if is_latin else [text.encode()]


def _key(name: bytes, realm: bytes, password: bytes) -> bytes:
    return md5(b":".join((name, realm, password))).digest()


def _digest(key: bytes, directives: Mapping[str, bytes], purpose: bytes) -> bytes:
    """Compute the digest of RFC 2831, section 2.1.2.1. `purpose` is `AUTHENTICATE:` for the client's proof and `:` for
    the server's proof."""
    nonce, cnonce = directives["nonce"], directives["cnonce"]
    authorization = [directives["authzid"]] if "authzid" in directives else []
    session_key = md5(b":".join((key, nonce, cnonce, *authorization))).hexdigest().encode()
    request_hash = md5(purpose + directives["digest-uri"]).hexdigest().encode()
    return md5(b":".join((session_key, nonce, _FIRST_USE, cnonce, b"auth", request_hash))).hexdigest().encode()


def _text(name: bytes) -> str:
    """Decode a user name as UTF-8, or as Latin-1 if it is not valid UTF-8."""
    try:
        return name.decode()
    except UnicodeDecodeError:
        return name.decode("latin-1")

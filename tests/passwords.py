"""Logins with a password: the super user's digest, and the client's side of DIGEST-MD5."""

from collections.abc import Mapping
from hashlib import md5

from coord_protocol.digest_md5 import REALM

SUPER_DIGEST = "super:xQJmxLMiHGwaqBvst5y6rkB6HQs="  # digest of super:admin

URI = f"zookeeper/{REALM}"


def digest(name: bytes, password: bytes, nonce: str, purpose: str = "AUTHENTICATE:", authzid: str = "") -> bytes:
    """Compute the digest as in RFC 2831, section 2.1.2.1."""
    key = md5(name + f":{REALM}:".encode() + password).digest()
    a1 = md5(key + f":{nonce}:c0{authzid and ':'}{authzid}".encode()).hexdigest()
    a2 = md5(f"{purpose}{URI}".encode()).hexdigest()
    return md5(f"{a1}:{nonce}:00000001:c0:auth:{a2}".encode()).hexdigest().encode()


def answer(
    nonce: str, name: str, password: str, encoding: str = "utf-8", changed: Mapping[str, str] = frozendict()
) -> bytes:
    response = digest(name.encode(encoding), password.encode(encoding), nonce).decode()
    said = {
        "username": f'"{name}"',
        "realm": f'"{REALM}"',
        "nonce": f'"{nonce}"',
        "nc": "00000001",
        "cnonce": '"c0"',
        "qop": "auth",
        "digest-uri": f'"{URI}"',
        "response": response,
        **changed,
    }
    return ",".join(f"{key}={value}" for key, value in said.items()).encode()

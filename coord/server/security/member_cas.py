"""The rules that keep a client's certificate from proving membership.

A process that is accepted at the peer port can read and change all data. OpenSSL accepts every certificate with a chain
to a trusted CA, and in many organizations all chains end at one root, so two further rules apply:

1. A member's certificate is signed directly by one of the *members' CAs*: the CAs in `peer_tls.ca`, and the CA that
   follows this member's certificate in `peer_tls.cert`. Another intermediate CA of the same root does not count.
2. None of the members' CAs is in `tls.ca`. The CAs are compared by their keys, whenever one of the files is read.
"""

from collections.abc import Sequence

from coord.server.configuration.settings import ConfigError, PeerTls, TlsSettings
from coord.server.security.distinguished_names import read_issuer, read_public_key, read_subject
from coord.server.security.validity import read_certificates


def read_member_cas(peer_tls: PeerTls) -> list[bytes]:
    """Return the certificates of the members' CAs; none without TLS between members. Raises `ConfigError`."""
    if peer_tls.ca is None or peer_tls.cert is None:
        return []
    listed = read_certificates("peer_tls.ca", peer_tls.ca)
    chain = read_certificates("peer_tls.cert", peer_tls.cert)
    if not chain or chain[0] in listed:  # a certificate that is trusted directly does not make its issuer trusted
        return listed

    own_certificate, *intermediates = chain
    issuers = [ca for ca in intermediates if read_subject(ca) == read_issuer(own_certificate)]
    return listed + issuers


def check_member_certificate(member_cas: Sequence[bytes], certificate: bytes) -> None:
    """Raise `ValueError` unless a certificate, whose chain OpenSSL has verified, proves membership."""
    issuer = read_issuer(certificate)
    if certificate not in member_cas and issuer not in map(read_subject, member_cas):
        raise ValueError(f"the certificate {read_subject(certificate)!r} is from the intermediate CA {issuer!r}")


def refuse_shared_ca(tls: TlsSettings, peer_tls: PeerTls) -> None:
    """Raise `ConfigError` if one of the members' CAs is also a CA of clients."""
    if tls.ca is None or not (member_cas := read_member_cas(peer_tls)):
        return
    keys = set(map(read_public_key, read_certificates("tls.ca", tls.ca)))
    for member_ca in member_cas:
        if read_public_key(member_ca) in keys:
            raise ConfigError(
                f"peer_tls.ca = {str(peer_tls.ca)!r} and tls.ca = {str(tls.ca)!r} both trust the CA"
                f" {read_subject(member_ca)!r}, so each client could act as a member, and read and change all data;"
                " give the members a CA of their own, as `coord init` does"
            )

"""Explanations for unusable certificates, keys and files of CAs, for clients and servers."""

import ssl
from typing import Final

_PROBLEMS: Final = {
    "EE_KEY_TOO_SMALL": "its key is too short; give a certificate with an EC key, or an RSA key of 2048 bits or more",
    "CA_KEY_TOO_SMALL": "the key of a CA in the file is too short; give a certificate of a CA with a longer key",
    "CA_MD_TOO_WEAK": "it is signed with a weak digest, such as SHA-1; give a certificate that is signed with SHA-256",
}

_MISMATCHES: Final = ("KEY_VALUES_MISMATCH", "KEY_TYPE_MISMATCH", "NO_CERTIFICATE_ASSIGNED")


def is_key_mismatch(error: OSError) -> bool:
    """Return whether an error of `load_cert_chain` says that the key does not belong to the certificate."""
    return isinstance(error, ssl.SSLError) and error.reason in _MISMATCHES


def find_certificate_problem(error: OSError) -> str | None:
    """Return why `load_cert_chain` has refused the certificate; None if the key is unreadable or does not match."""
    # For a file that it cannot decode, OpenSSL gives no reason, or the reason of its PEM parser.
    if not isinstance(error, ssl.SSLError) or error.library != "SSL" or not error.reason or is_key_mismatch(error):
        return None
    return _PROBLEMS.get(error.reason, f"OpenSSL refuses it with {error.reason}; give another certificate")


def find_ca_problem(context: ssl.SSLContext) -> str | None:
    """Return why the file of CAs that a context has loaded must be refused; None if the file is usable."""
    # OpenSSL loads such a list, and ignores it. If it checked the list, the list's expiry would refuse all chains.
    if context.cert_store_stats()["crl"]:
        return (
            "the file has a revocation list (CRL), which coord does not check; remove the list, and replace the CA to"
            " shut out one of its certificates"
        )
    return None

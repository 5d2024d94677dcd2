"""Refuse settings with which a default would let a process bypass a protection that the operator has configured.

The server does not choose the safe value itself, because an upgrade would then shut out working clients, one member
after the other. Each rule therefore has a setting with which the operator says that the bypass is intended.
"""

from collections.abc import Container, Iterator
from ipaddress import ip_address

from coord.server.configuration.settings import ConfigError, Settings
from coord_protocol.address import Address


def refuse_bypasses(settings: Settings, given: Container[str]) -> None:
    """Raise `ConfigError` with one line for each missing setting. `given` has the keys that the operator has set."""
    problems = [*_check_clients(settings, given), *_check_peers(settings)]
    if problems:
        raise ConfigError("\n".join(problems))


def is_loopback(address: Address | None) -> bool:
    """Return whether no other machine can reach an address. That also holds for None, which opens no port."""
    if address is None or address.host == "localhost":
        return True
    try:
        return ip_address(address.host).is_loopback
    except ValueError:
        return False


def _check_clients(settings: Settings, given: Container[str]) -> Iterator[str]:
    if settings.tls.ca is not None and "tls.required" not in given and "x509" not in settings.required_auth:
        yield (
            "tls.required is missing, so a client could use plain text without a certificate of tls.ca; set it to true"
            " (--tls-required), or to false (--no-tls-required) to serve such clients too"
        )

    has_sasl = settings.sasl_users is not None or settings.kerberos.keytab is not None
    if has_sasl and "required_auth" not in given:
        yield (
            'required_auth is missing, so a client would not have to log in; set it to ["sasl"] (--required-auth sasl),'
            " or to [] (--required-auth none) to serve clients without a login too"
        )


def _check_peers(settings: Settings) -> Iterator[str]:
    restriction = _find_restriction(settings)
    if restriction is None or settings.peer_tls.cert is not None or settings.peer_tls.optional:
        return

    # A process that answers at another member's address gets the data, even if this member listens only on loopback.
    addresses = [settings.peer_bind_address, settings.join, *settings.members.values()]
    exposed = [address for address in addresses if not is_loopback(address)]
    if exposed:
        yield (
            f"peer_tls is missing, so any process that acts as a member at the peer address {exposed[0]} could bypass"
            f" {restriction}; give all members peer_tls.ca, cert and key, or set COORD_PEER_TLS_OPTIONAL=true if only"
            " members can use their network"
        )


def _find_restriction(settings: Settings) -> str | None:
    """Return the key of a setting that restricts clients; None if no setting does."""
    if settings.required_auth and "ip" not in settings.required_auth:  # each client has an address
        return "required_auth"
    if settings.tls.required:
        return "tls.required"
    if settings.closed_root:
        return "closed_root"
    return None

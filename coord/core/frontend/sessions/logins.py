"""The secrets against which the frontend checks the logins of clients."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass

from coord.core.frontend.inputs import NewKerberosExchange


@dataclass(frozen=True, slots=True)
class LoginSecrets:
    """Access to the passwords and the keytab. The fields are functions, because secrets change while a server runs."""

    super_digest: Callable[[], str] = lambda: ""
    """Function that returns the current `NAME:base64(sha1("NAME:PASSWORD"))`, or "" if there is no such password. A
    client that proves to know the password passes every ACL and is an operator (`Caller.is_operator`)."""

    sasl_users: Callable[[], Mapping[str, str]] = dict
    """Function that returns the current passwords for SASL DIGEST-MD5, by user name."""

    kerberos: NewKerberosExchange | None = None
    """Begins a client's Kerberos login; None if the server has no keytab."""

    has_users_file: bool = False
    """Whether the server has a file of SASL users. Without a file and without users, DIGEST-MD5 is off."""

"""SASL logins, which precede all other requests on each connection.

A login is an item of `auth` with one of these schemes:

    ("sasl", "USER:PASSWORD")   DIGEST-MD5 (RFC 2831), which does not send the password
    ("kerberos", "SERVICE")     GSSAPI (RFC 4752), with the tickets of the process and the optional package `gssapi`
"""

import time
from collections.abc import Awaitable, Callable, Iterable
from concurrent.futures import Future
from functools import partial
from importlib.util import find_spec
from random import SystemRandom
from typing import Any, Final, NamedTuple

import anyio

from coord_protocol import digest_md5
from coord_protocol.arguments import wrong_type
from coord_protocol.dns import POLL, in_daemon_thread
from coord_protocol.errors import AuthFailed
from coord_protocol.requests import SASL_SCHEMES

DEFAULT_SERVICE: Final = "zookeeper"

_NO_SECURITY_LAYER: Final = 1

Exchange = Callable[[bytes], Awaitable[bytes | None]]
"""Sends a token to the server, and returns the server's next token."""


MAX_TOKEN_AGE: Final = 60.0  # seconds; a server refuses a token that is older than Kerberos's clock skew of 300 s


class _FirstStep(NamedTuple):
    """The first step of a Kerberos login, which runs in a thread because it asks name servers and the KDC."""

    began_at: float
    result: Future[tuple[Any, bytes]]
    """The security context and its first token."""


_abandoned: dict[tuple[str, str], _FirstStep] = {}
"""First steps that have outlasted their connection attempt, by host and service. The next attempt continues with such a
step, because a new step would be just as slow."""


def encode_credentials(identities: Iterable[object]) -> list[tuple[str, bytes]]:
    """Check the items of `auth`, and return their schemes and encoded data. Raises `TypeError` and `ValueError`."""
    credentials = [_encode_identity(identity) for identity in identities]
    for scheme, data in credentials:
        if scheme in SASL_SCHEMES:
            check_login(scheme, data)
    return credentials


def _encode_identity(identity: object) -> tuple[str, bytes]:
    """Return the scheme and the encoded credentials of an item of `auth`. Raises `TypeError`."""
    match identity:
        case (str(scheme), str(text)):
            return scheme, text.encode()
        case (str(scheme), bytes(data)):
            return scheme, data
    raise wrong_type("each item of auth", identity, 'a pair such as ("digest", "user:password")')


def check_login(scheme: str, data: bytes) -> None:
    """Raise `ValueError` if a login cannot succeed at any server."""
    try:
        name, colon, _ = data.decode().partition(":")
    except UnicodeDecodeError:
        raise ValueError(f"the credentials of the scheme {scheme} must be text in UTF-8") from None
    if scheme == "sasl" and not (name and colon):
        raise ValueError("the credentials of the scheme sasl have the form USER:PASSWORD")
    if scheme == "kerberos" and find_spec("gssapi") is None:
        raise ValueError("the scheme kerberos needs the package gssapi; run `pip install gssapi`")


async def log_in(scheme: str, data: bytes, host: str, exchange: Exchange) -> None:
    """Log in at the server `host`. Raises `AuthFailed`, and the errors of `exchange`."""

    async def next_token(token: bytes) -> bytes:
        answer = await exchange(token)
        if answer is None:
            raise AuthFailed(
                detail=f"{host} does not offer SASL, or has refused the {scheme} credentials; check that the server has"
                " SASL users or a Kerberos keytab"
            )
        return answer

    if scheme == "sasl":
        await _prove_password(data.decode(), host, next_token)
    else:
        service = data.decode() or DEFAULT_SERVICE
        last_token = await _present_ticket(service, host, next_token)
        await exchange(last_token)


async def _prove_password(credentials: str, host: str, exchange: Callable[[bytes], Awaitable[bytes]]) -> None:
    name, _, password = credentials.partition(":")
    try:
        challenge = await exchange(b"")
        nonce = SystemRandom().randbytes(16).hex()
        response, expected_proof = digest_md5.respond(challenge, name, password, nonce)
    except digest_md5.InvalidProof as error:
        raise AuthFailed(detail=f"{host} sent an invalid challenge: {error}") from None

    server_proof = await exchange(response)
    if server_proof != expected_proof:
        raise AuthFailed(detail=f"{host} has not proved that it knows the password")


async def _present_ticket(service: str, host: str, exchange: Callable[[bytes], Awaitable[bytes]]) -> bytes:
    """Carry out a Kerberos login except for its last step, and return the client's last token.

    `service` is the first part of the server's principal, or the whole principal.
    """
    context, token = await _get_first_token(service, host)
    while True:
        answer = await exchange(token)
        if context.complete:
            break
        token = await _call_gssapi(partial(_step, context, answer))

    # The offer has one byte of flags for the security layers, and three bytes for the maximum message size.
    offer = await _call_gssapi(lambda: context.unwrap(answer).message)
    if len(offer) != 4 or not offer[0] & _NO_SECURITY_LAYER:
        raise AuthFailed(detail=f"{host} demands a security layer of SASL, which ZooKeeper's protocol does not have")
    choice = bytes([_NO_SECURITY_LAYER, 0, 0, 0])
    return await _call_gssapi(lambda: bytes(context.wrap(choice, False).message))


def awaits_ticket(host: str) -> bool:
    """Return whether a login at `host` was abandoned while it waited for Kerberos."""
    return any(abandoned_host == host for abandoned_host, _ in list(_abandoned))


async def _get_first_token(service: str, host: str) -> tuple[Any, bytes]:
    """Return a new security context and its first token. After a cancellation, the next call resumes this step."""
    step = _abandoned.pop((host, service), None)
    if step is None or time.monotonic() > step.began_at + MAX_TOKEN_AGE:
        step = _FirstStep(time.monotonic(), _start_gssapi_call(partial(_create_security_context, service, host)))

    try:
        return await _wait_for_result(step.result)
    except anyio.get_cancelled_exc_class():
        _abandoned[host, service] = step
        raise


async def _call_gssapi[T](function: Callable[[], T]) -> T:
    return await _wait_for_result(_start_gssapi_call(function))


async def _wait_for_result[T](step: Future[T]) -> T:
    while not step.done():
        await anyio.sleep(POLL)
    return step.result()


def _start_gssapi_call[T](function: Callable[[], T]) -> Future[T]:
    """Call a function of `gssapi` in a thread, because Kerberos reads files, and asks name servers and the KDC."""

    def call() -> T:
        from gssapi.exceptions import GeneralError, GSSError  # noqa: PLC0415  (an optional package)

        try:
            return function()
        except (GSSError, GeneralError) as error:
            raise AuthFailed(
                detail=f"Kerberos: {error}; run `kinit` if `klist` shows no valid ticket. The credentials name the"
                " server, not the user: connect to the HOST of its principal SERVICE/HOST with kerberos:SERVICE, or"
                " give kerberos:SERVICE/HOST@REALM"
            ) from None

    return in_daemon_thread(call)


def _create_security_context(service: str, host: str) -> tuple[Any, bytes]:
    import gssapi  # noqa: PLC0415  (an optional package)

    if "/" in service or "@" in service:
        name = gssapi.Name(service, gssapi.NameType.kerberos_principal)
    else:
        name = gssapi.Name(f"{service}@{host}", gssapi.NameType.hostbased_service)
    flags = [gssapi.RequirementFlag.mutual_authentication, gssapi.RequirementFlag.integrity]
    context = gssapi.SecurityContext(name=name, mech=gssapi.MechType.kerberos, flags=flags, usage="initiate")
    return context, _step(context, None)


def _step(context: Any, token: bytes | None) -> bytes:
    answer = context.step(token)
    _ = context.complete  # raises the error of a step that has failed with a token
    return bytes(answer or b"")

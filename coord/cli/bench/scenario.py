"""Run one benchmark scenario.

The znodes that the scenario needs are created before the load and deleted after it, over a separate connection.
"""

import resource
import secrets
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass

from coord.admin.blocking_session import BlockingSession
from coord.cli.bench.load import (
    ANONYMOUS,
    SESSION_TIMEOUT_MS,
    Action,
    ConnectionOptions,
    Load,
    LoadError,
    LoadResult,
    Meter,
    nothing,
)
from coord.cli.bench.workloads import Workload, build_workload, child_path, create_request, key_path, parent_path
from coord_protocol.address import Address
from coord_protocol.errors import Code
from coord_protocol.policies import POLICY_PATH, Policy, policy_path
from coord_protocol.requests import ANY_VERSION, AuthPacket, DeleteRequest, OpCode

SPARE_FILES = 64  # file descriptors for everything but sessions
REPLY_TIMEOUT = 30.0  # seconds that `ZnodeFixture` waits for a reply


@dataclass(frozen=True, slots=True)
class Scenario:
    """Parameters of a load: which requests it sends, and from how many sessions."""

    mix: str
    """The mix of operations, as `build_workload` accepts it."""
    sessions: int
    outstanding: int
    """Outstanding operations per session."""
    size: int = 100
    """Size of a value in bytes."""
    keys: int = 1000
    """Number of znodes that are read and written."""

    policy: Policy | None = None
    """Policy of the znodes (`coord policy`)."""


def run_scenario(
    addresses: Sequence[Address],
    scenario: Scenario,
    *,
    warmup: float,
    duration: float,
    survives_loss: bool = False,
    meter: Meter = nothing,
    actions: Sequence[Action] = (),
    access: ConnectionOptions = ANONYMOUS,
    wrap: Callable[[Workload], Workload] = lambda workload: workload,
) -> LoadResult:
    """Run a scenario, and return the measurements. Raises `LoadError`.

    `warmup`, `duration`, `meter` and `actions` are passed to `Load.run`. `wrap` may replace the scenario's workload,
    for example to observe its requests.
    """
    _raise_file_limit(scenario.sessions + SPARE_FILES)

    root = f"{access.chroot}/coord-bench-{secrets.token_hex(4)}"
    value = bytes(ord("a") + position * 7 % 26 for position in range(scenario.size))  # letters, not all the same
    workload = build_workload(scenario.mix, root, scenario.keys, value)
    load = Load(
        addresses,
        wrap(workload),
        sessions=scenario.sessions,
        outstanding=scenario.outstanding,
        survives_loss=survives_loss,
        access=access,
    )

    is_creating = scenario.mix == "create"
    if is_creating:
        children = [parent_path(root, session) for session in range(scenario.sessions)]
    else:
        children = [key_path(root, key) for key in range(scenario.keys)]
    with (
        temporary_znodes(addresses, access, [root], b""),
        temporary_policy(addresses, access, root, scenario.policy),
        temporary_znodes(addresses, access, children, value) as created,
    ):
        try:
            return load.run(warmup, duration, meter, actions)
        finally:
            if is_creating:
                for session, issued in enumerate(load.issued):
                    created.extend(child_path(root, session, number) for number in range(issued))


def _raise_file_limit(needed: int) -> None:
    """Let this process open `needed` file descriptors. Raises `LoadError` if the hard limit is lower."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if hard != resource.RLIM_INFINITY and hard < needed:
        raise LoadError(
            f"{needed - SPARE_FILES} sessions need {needed} file descriptors, and this process may have"
            f" {hard}: use fewer --sessions, or raise the limit with `ulimit -Hn {needed}`"
        )
    if soft != resource.RLIM_INFINITY and soft < needed:
        resource.setrlimit(resource.RLIMIT_NOFILE, (needed, hard))


class ZnodeFixture:
    """Creates and deletes many znodes over its own connection and session."""

    def __init__(self, address: Address, timeout: float, access: ConnectionOptions) -> None:
        """Open a session. Raises OSError if that fails."""
        self._session = BlockingSession(address, timeout, access.tls, SESSION_TIMEOUT_MS / 1000)
        try:
            bodies = (AuthPacket(0, scheme, secret).encode() for scheme, secret in access.credentials)
            self.ask(OpCode.AUTH, bodies, allowed={Code.OK})
        except BaseException:
            self.close()
            raise

    def create(self, paths: Iterable[str], data: bytes) -> None:
        self.ask(OpCode.CREATE, (create_request(path, data) for path in paths), allowed={Code.OK})

    def delete(self, paths: Iterable[str]) -> None:
        """Delete the znodes that exist."""
        bodies = (DeleteRequest(path, ANY_VERSION).encode() for path in paths)
        self.ask(OpCode.DELETE, bodies, allowed={Code.OK, Code.NO_NODE})

    def close(self) -> None:
        self._session.close()

    def ask(self, opcode: OpCode, bodies: Iterable[bytes], allowed: set[Code]) -> None:
        """Send one request for each of `bodies`. Raises `LoadError` for an error code that is not in `allowed`."""
        for code in self._session.send_all(opcode, bodies):
            if code not in allowed:
                raise LoadError(f"preparing the tree: {opcode.name} was answered with error {code}")


@contextmanager
def temporary_znodes(
    addresses: Sequence[Address], access: ConnectionOptions, paths: Sequence[str], data: bytes
) -> Iterator[list[str]]:
    """Create the znodes `paths`, parents first, and delete them at the end.

    Yields a list to which the caller adds the paths of znodes that were created meanwhile; they are deleted first.
    """
    created: list[str] = []

    def cleanup() -> None:
        with znode_fixture(addresses, access=access) as fixture:
            fixture.delete(created)
            fixture.delete(reversed(paths))

    # Setup and cleanup use separate sessions, because a session that stayed open would expire during a long load.
    has_connected = False
    try:
        with znode_fixture(addresses, access=access) as fixture:
            has_connected = True
            fixture.create(paths, data)
        yield created
    except BaseException:
        if has_connected:  # a setup that fails may have created some of the znodes
            with suppress(LoadError):  # the original error is more important
                cleanup()
        raise
    cleanup()


@contextmanager
def temporary_policy(
    addresses: Sequence[Address], access: ConnectionOptions, root: str, policy: Policy | None
) -> Iterator[None]:
    """Set the policy of the subtree `root`, if there is one, and remove it at the end."""
    if policy is None:
        yield
        return
    with znode_fixture(addresses, access=access) as fixture:
        fixture.ask(OpCode.CREATE, [create_request(POLICY_PATH, b"")], allowed={Code.OK, Code.NODE_EXISTS})
    with temporary_znodes(addresses, access, [policy_path(root)], str(policy).encode()):
        yield


@contextmanager
def znode_fixture(
    addresses: Sequence[Address], timeout: float = REPLY_TIMEOUT, access: ConnectionOptions = ANONYMOUS
) -> Iterator[ZnodeFixture]:
    """Connect to the first server that answers. Raises `LoadError` with all addresses if none does."""
    fixture = _connect_to_any(addresses, timeout, access)
    try:
        yield fixture
    except OSError as error:
        raise LoadError(f"preparing or clearing the tree: {error}") from error
    finally:
        fixture.close()


def _connect_to_any(addresses: Sequence[Address], timeout: float, access: ConnectionOptions) -> ZnodeFixture:
    failures = []
    for address in addresses:
        try:
            return ZnodeFixture(address, timeout, access)
        except OSError as error:
            failures.append(f"{address}: {error}")
    raise LoadError(f"no server answers ({'; '.join(failures)}). Are they running, and do they have a quorum?")

"""Requests of a client with extensions, for a `World`: numbered writes, recalls, claims and leases."""

from coord.core.state.znodes.acl import OPEN
from coord_protocol.extensions import EXTENSIONS_VERSION
from coord_protocol.extensions.znodes import EnsurePathRequest
from coord_protocol.jute import Record
from coord_protocol.leases import (
    ANY_TOKEN,
    AcquireLeaseRequest,
    CreateWithLeaseRequest,
    LeaseResponse,
    ReleaseLeaseRequest,
    RenewLeaseRequest,
    TakeOverLeaseRequest,
)
from coord_protocol.multi import encode_multi_request
from coord_protocol.numbering import FIRST_NUMBERED_XID, TRAILER, RecalledOutcome, RecallRequest, RecallResponse
from coord_protocol.queues import ClaimRequest, ClaimResponse, Settlement, SettleRequest, item_prefix
from coord_protocol.requests import CreateMode, CreateRequest, OpCode
from tests.core.world import Client, World

Request = tuple[OpCode, Record | bytes]


def multi(*operations: tuple[OpCode, Record]) -> Request:
    return OpCode.MULTI, encode_multi_request(operations)


def ensuring(path: str) -> tuple[OpCode, Record]:
    return OpCode.ENSURE_PATH, EnsurePathRequest(path, b"", OPEN, CreateMode.PERSISTENT, ttl_ms=0)


def putting(directory: str, data: bytes = b"job") -> tuple[OpCode, Record]:
    return OpCode.CREATE, CreateRequest(f"{directory}/{item_prefix(100)}", data, OPEN, CreateMode.PERSISTENT_SEQUENTIAL)


def claiming(directory: str, *, waits: bool = False) -> tuple[OpCode, Record]:
    return OpCode.CLAIM, ClaimRequest(directory, "holder", 1000, waits)


def settling(claim: str, how: Settlement = Settlement.CONSUME, error: str = "") -> tuple[OpCode, Record]:
    return OpCode.SETTLE, SettleRequest(claim, how, 0, error)


def acquiring(
    lock: str = "/lock", owner: str = "job", ttl_ms: int = 60_000, *, gives_up: bool = False
) -> tuple[OpCode, Record]:
    return OpCode.ACQUIRE_LEASE, AcquireLeaseRequest(f"{lock}/x__lock__", owner, ttl_ms, OPEN, "", gives_up)


def renewing(lock: str = "/lock", owner: str = "job", ttl_ms: int = 60_000) -> tuple[OpCode, Record]:
    return OpCode.RENEW_LEASE, RenewLeaseRequest(lock, owner, ANY_TOKEN, ttl_ms)


def releasing(lock: str = "/lock", owner: str = "job") -> tuple[OpCode, Record]:
    return OpCode.RELEASE_LEASE, ReleaseLeaseRequest(lock, owner, ANY_TOKEN)


def taking_over(lock: str = "/lock", owner: str = "job") -> tuple[OpCode, Record]:
    return OpCode.TAKE_OVER_LEASE, TakeOverLeaseRequest(lock, owner, ANY_TOKEN)


def creating_key(lock: str = "/lock", owner: str = "job", path: str = "/key") -> tuple[OpCode, Record]:
    request = CreateWithLeaseRequest(path, b"", OPEN, is_sequential=False, lock=lock, owner=owner, token=ANY_TOKEN)
    return OpCode.CREATE_WITH_LEASE, request


def acquire_lease(client: Client, lock: str = "/lock", owner: str = "job", ttl_ms: int = 60_000) -> int:
    """Acquire a free lock, and return the id of the lease."""
    client.call(*acquiring(lock, owner, ttl_ms), LeaseResponse)
    return client.world.leader.machine.leases.by_owner[lock, owner].id


def numbered(request: Request, number: int, *, is_sent_again: bool = False) -> tuple[OpCode, bytes, int]:
    """Return the opcode, the body and the xid of a numbered write that acknowledges nothing."""
    opcode, record = request
    body = record if isinstance(record, bytes) else record.encode()
    return opcode, body + TRAILER.pack(number, 0, 1, is_sent_again), FIRST_NUMBERED_XID + number


class SdkSession:
    """A session with extensions, and its latest connection."""

    def __init__(self, world: World, member: int = 1, *, is_operator: bool = False) -> None:
        self.client: Client = world.client(member, is_operator=is_operator)
        self.welcome = self.client.connect(version=EXTENSIONS_VERSION)

    def move(self, member: int) -> None:
        """Resume the session on a new connection."""
        self.client = self.client.world.client(member)
        assert self.client.connect(self.welcome.session_id, self.welcome.password, 0, EXTENSIONS_VERSION).session_id

    def recall(self) -> list[RecalledOutcome]:
        return self.client.call(OpCode.RECALL, RecallRequest(0), RecallResponse).outcomes

    def claim(self, directory: str, *, waits: bool = False) -> ClaimResponse:
        return self.client.call(*claiming(directory, waits=waits), ClaimResponse)

"""What all calls of `once_per` share: the job's znodes, its lock, and the retries of a call."""

from collections.abc import Awaitable, Callable
from datetime import datetime
from functools import partial
from math import inf
from typing import Final, NamedTuple

import anyio

from coord_client._checks import Check
from coord_client._operations.base_client import BaseClient
from coord_client._operations.transaction import Set, require_within_limits
from coord_client._runtime.logs import log
from coord_client._runtime.retry import retry_forever
from coord_client.recipes._common.contender import EXCLUSIVE, OwnContender, read_first_contender
from coord_client.recipes._common.recovery import retry_until_there_is_room
from coord_client.recipes.once._records import (
    CLOCK,
    LOCK,
    OUTCOME,
    Claim,
    Outcome,
    Schedule,
    decode_clock,
    encode_clock,
)
from coord_protocol.errors import BadVersion, ClusterReset, NoAuth, NoNode, QuotaExceeded, SessionExpired
from coord_protocol.locks import Mark
from coord_protocol.paths import join
from coord_protocol.records import Stat

MAX_SLEEP: Final = 60.0  # seconds until a waiting worker reads the time again; its own clock may be slow

JOB_ATTRIBUTE: Final = "coord_job"
"""Attribute of the log records about a job, which holds the job's path. `coord once` prints these records."""

_NAME_FORMAT: Final = EXCLUSIVE["kazoo"]._replace(recipe_mark=Mark.JOB)

_FORCED: Final = " (forced)"
"""End of the name under which a forced run holds the lock. Such a run has no schedule."""


def warn(path: str, message: str, *arguments: object) -> None:
    """Log something that the job's operator must see."""
    log.warning("%s: " + message, path, *arguments, extra={JOB_ATTRIBUTE: path})


class Reading(NamedTuple):
    """The state of a job at one time."""

    claim: Claim
    stat: Stat
    """Stat of the job's znode."""
    now_ms: int
    """The cluster's time."""
    read_at: float
    """The event loop's time at `now_ms`."""
    silence_ms: int
    """Time since the previous call by any worker; 0 if it was not measured."""

    def to_loop_time(self, time_ms: float) -> float:
        return self.read_at + (time_ms - self.now_ms) / 1000


class Win(NamedTuple):
    """The right to one run. The worker holds the lock."""

    scheduled_at: datetime
    last_run: str
    """`Claim.last_run` during the run."""
    now_ms: int
    read_at: float
    """The event loop's time at `now_ms`."""
    outcome_data: bytes | None
    """Data of the znode `outcome`; None if it is missing or unreadable. With it, the release takes only one request."""


Attempt = Callable[[float], Awaitable[Win | None]]
"""Competes for a run until the given time of the event loop. It may be called again after an error."""


class Worker:
    """One call's access to a job."""

    def __init__(self, client: BaseClient, path: str, schedule: Schedule, *, waits: bool) -> None:
        self.client = client
        self.path = path
        self.schedule = schedule
        self.waits = waits
        name = client.name if any(schedule) else client.name + _FORCED
        self.contender = OwnContender(client, join(path, LOCK), _NAME_FORMAT, name)

    @property
    def is_stopping(self) -> bool:
        """Whether a graceful shutdown has begun. The job is then left to a worker that can finish its run."""
        return not self.client.session.admission.admits_work()

    async def compete(self, attempt: Attempt, until: float) -> Win | None:
        """Call `attempt`. With `wait`, try again after each temporary error; otherwise only after a session expiry."""
        if self.waits:
            with self.client.session.admission.waiting_for_work(self.path, has_timeout=until != inf):
                wait = partial(retry_forever, partial(self._leave_queue_if_refused, attempt, until))
                if until == inf:
                    return await retry_until_there_is_room(self.client, wait)
                return await wait()

        lifetime = self.client.session.lifetime
        while True:
            expiries_before = lifetime.expiries
            try:
                win = await attempt(until)
                # If the session has expired meanwhile, a failed claim does not prove that another worker has won.
                if win is not None or lifetime.expiries == expiries_before:
                    return win
            except SessionExpired as error:
                may_have_claimed = not error.definite
                if may_have_claimed or isinstance(error, ClusterReset):
                    raise
            await self.contender.try_delete_znode()

    async def _leave_queue_if_refused(self, attempt: Attempt, until: float) -> Win | None:
        try:
            return await attempt(until)
        except QuotaExceeded:
            await self.contender.try_delete_znode()  # other workers would take the wait for room for a run
            raise

    async def read(self, *, measures_silence: bool = False) -> Reading:
        """Read the last claim, and then the cluster's time. A claim is thus in the future only after a jump back."""
        client = self.client
        clock_path = join(self.path, CLOCK)
        await client.session.require_extensions(f"{self.path}: this recipe needs coord's servers")
        while True:
            try:
                data, stat = await client.get(self.path)
                claim = Claim.decode(self.path, data, stat.mtime)
                previous_call = await client.exists(clock_path) if measures_silence and claim.run_ms else None
                schedule = self.schedule if any(self.schedule) else await self.read_noted_schedule() or Schedule()
                clock = await client.put(clock_path, encode_clock(schedule, claim.schedule))
            except NoNode:
                require_within_limits(client.session, self.contender.prefix, is_sequence=True)
                await client.ensure_path(self.path)
                continue
            silence_ms = 0 if previous_call is None else clock.mtime - previous_call.mtime
            return Reading(claim, stat, clock.mtime, anyio.current_time(), silence_ms)

    async def read_noted_schedule(self) -> Schedule | None:
        """Return the changed schedule in `clock`, which a forced run must keep; None if no worker has called."""
        try:
            data, _ = await self.client.get(join(self.path, CLOCK))
        except NoNode:
            return None
        return decode_clock(data)

    async def write(self, claim: Claim, reading: Reading, *checks: Check) -> bool:
        """Replace the claim that was read. Return False if another client has interfered."""
        stat = reading.stat
        data = claim._replace(write=[stat.czxid, stat.version + 1]).encode()
        try:
            await self.client.transaction(*checks, Set(self.path, data, stat.version))
        except (BadVersion, NoNode):
            return False
        return True

    async def claim(self, claim: Claim, reading: Reading, scheduled_at: datetime) -> Win | None:
        """Store a new claim while this worker holds the lock. Return None if that fails, or the worker is stopping."""
        outcome_data = await self.read_outcome()
        previous = reading.claim
        has_died = previous.lacks_outcome(Outcome.decode(outcome_data or b"") or Outcome())
        claim = claim._replace(died=previous.worker if has_died else "")
        if self.is_stopping or not await self.write(claim, reading, Check(self.contender.path)):
            return None
        return Win(scheduled_at, claim.last_run, reading.now_ms, reading.read_at, outcome_data)

    async def read_outcome(self) -> bytes | None:
        """Return `Win.outcome_data`. No other worker writes that znode while this worker holds the lock."""
        try:
            data, _ = await self.client.get(join(self.path, OUTCOME))
        except (NoNode, NoAuth):
            return None
        return data

    async def is_held_by_force(self) -> bool:
        holder = await read_first_contender(self.client, join(self.path, LOCK))
        return holder is not None and holder.name.endswith(_FORCED)

    async def sleep_until(self, time: float) -> None:
        """Sleep until a time of the event loop, but at most until the cluster's time must be read again."""
        with self.client.session.states.until_closed():
            await anyio.sleep_until(min(time, anyio.current_time() + MAX_SLEEP))

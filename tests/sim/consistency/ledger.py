"""Checks that writes are applied exactly once, in order, and atomically.

- queue: Each payload is sent once, as a sequential create. An acknowledged payload exists exactly once, under the
  acknowledged name. A payload without an answer exists at most once, a refused one not at all. Of the creates of one
  connection, a prefix exists, numbered in the order of sending. No znode of an earlier connection follows one of a
  later connection.
- pair: Two znodes that are only changed together, by one multi. They are equal at all times.
"""

from dataclasses import dataclass, field

from coord.testing.sim.violation import Violation
from coord_protocol.requests import GetDataResponse


@dataclass(slots=True)
class Ledger:
    order: dict[tuple[int, int], list[str]] = field(default_factory=dict)
    """Payloads in the order of sending, by (client, connection)."""

    paths: dict[str, str] = field(default_factory=dict)
    """Acknowledged paths, by payload."""

    refusals: dict[str, int] = field(default_factory=dict)

    def sent(self, client: int, connection: int, payload: str) -> None:
        self.order.setdefault((client, connection), []).append(payload)

    def acknowledged(self, payload: str, path: str) -> None:
        self.paths[payload] = path

    def refused(self, payload: str, code: int) -> None:
        self.refusals[payload] = code

    def judge_queue(self, found: dict[str, str]) -> None:
        """Check the final contents of the queue. `found` maps each path to its payload."""
        places: dict[str, str] = {}
        for path, payload in found.items():
            if payload in places:
                raise Violation("exactly once", f"payload {payload} is there twice: {places[payload]}")
            places[payload] = path
        for payload, path in self.paths.items():
            if places.get(payload) != path:
                raise Violation(
                    "acknowledged writes survive",
                    f"payload {payload} was acknowledged as {path} and is at {places.get(payload)}",
                )
        for payload, code in self.refusals.items():
            if payload in places:
                raise Violation(
                    "a refused request has no effect",
                    f"payload {payload} was refused with {code} and is at {places[payload]}",
                )
        last: dict[int, str] = {}
        for (client, connection), payloads in self.order.items():
            there = self._judge_connection(f"connection {connection} of client {client}", payloads, places)
            if there and there[0] < last.get(client, ""):
                raise Violation(
                    "no write of an old connection after one of a newer connection",
                    f"connection {connection} of client {client} made {there}, an earlier one {last[client]}",
                )
            last[client] = max([last.get(client, ""), *there])

    def _judge_connection(self, sender: str, payloads: list[str], places: dict[str, str]) -> list[str]:
        """Check one connection, and return the paths of its payloads in the order of sending."""
        numbers = [places.get(payload) for payload in payloads if payload not in self.refusals]
        there = [number for number in numbers if number is not None]
        if numbers[: len(there)] != there:
            raise Violation(
                "a prefix of a connection's requests is applied",
                f"{sender} sent {payloads}, found {numbers}",
            )
        if there != sorted(there):
            raise Violation("FIFO client order", f"{sender} sent {payloads}, found {numbers}")
        return there

    def judge_multi(self, who: str, culprit: tuple[int, int] | None, expected: tuple[int, int] | None) -> None:
        if culprit != expected:
            raise Violation(
                "a multi fails at the expected operation", f"{who}: the culprit should be {expected}, was {culprit}"
            )

    def judge_pair(self, who: str, first: GetDataResponse, second: GetDataResponse) -> None:
        """Check that a client never sees half of a multi. `second` was read after `first`, on the same connection."""
        for response in (first, second):
            if b"must not" in (response.data or b""):
                raise Violation("all or nothing", f"{who} sees the trace of a refused multi: {response.data!r}")
        if second.stat.version < first.stat.version:
            raise Violation(
                "all or nothing",
                f"{who} sees versions {first.stat.version} and then {second.stat.version} of a pair",
            )

    def judge_final_pair(self, first: GetDataResponse, second: GetDataResponse) -> None:
        if first.stat.version != second.stat.version:
            raise Violation(
                "all or nothing",
                f"at the end the pair has versions {first.stat.version} and {second.stat.version}",
            )
        if first.stat.version and (first.data, first.stat.mzxid) != (second.data, second.stat.mzxid):
            raise Violation("all or nothing", f"at the end the pair differs: {first} and {second}")

"""The bank's update functions. They use the clock, random numbers and the order of sets."""

import json
import random
from dataclasses import asdict, dataclass
from typing import Final

from coord_client.sync import Draft, Queue
from tests.e2e.bank.releases import RELEASES, AnyAccount

BANK: Final = "/bank"
RECEIPTS: Final = "/receipts"

RESERVE: Final = "reserve"
"""The bank's own account. It has all money at the start, and is never closed."""

TOTAL: Final = 1_000_000

NUMBERS: Final = frozenset(f"account-{number}" for number in range(8))
"""Keys of the customers' accounts. The key of a closed account is used again."""


@dataclass
class Receipt:
    """The job that each payment puts into the queue `RECEIPTS`."""

    id: str
    release: str
    kind: str
    source: str
    target: str
    amount: int
    balance: int
    """Balance of the target after the payment."""


class Declined(Exception):
    """No account is suitable for the payment."""


@dataclass
class Payment:
    """One call of `update`. Each public method is an update function."""

    id: str
    release: str
    receipts: Queue[bytes]

    def open(self, draft: Draft[AnyAccount]) -> Receipt:
        free = set(NUMBERS).difference(draft)
        if not free:
            raise Declined
        number = free.pop()
        draft[number] = RELEASES[self.release]()
        return self._pay(draft, "open", RESERVE, number, random.randint(100, 200))

    def transfer(self, draft: Draft[AnyAccount]) -> Receipt:
        source = _any_customer(draft)
        target = (set(draft) - {source}).pop()
        return self._pay(draft, "transfer", source, target, random.randint(0, draft[source].balance))

    def close(self, draft: Draft[AnyAccount]) -> Receipt:
        number = _any_customer(draft)
        receipt = self._pay(draft, "close", number, RESERVE, draft[number].balance)
        del draft[number]
        return receipt

    def refund(self, draft: Draft[AnyAccount]) -> Receipt:
        receipt = self._pay(draft, "refund", RESERVE, _any_customer(draft), 100)
        if self.release == "1.0":
            raise AttributeError("'Receipt' object has no attribute 'amuont'")
        return receipt

    def _pay(self, draft: Draft[AnyAccount], kind: str, source: str, target: str, amount: int) -> Receipt:
        draft[source].pay(target, amount)
        draft[target].balance += amount
        receipt = Receipt(self.id, self.release, kind, source, target, amount, draft[target].balance)
        draft.put(self.receipts, json.dumps(asdict(receipt)).encode())
        return receipt


def _any_customer(draft: Draft[AnyAccount]) -> str:
    customers = list(NUMBERS.intersection(draft))
    if not customers:
        raise Declined
    return random.choice(customers)

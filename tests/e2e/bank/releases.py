"""The record of an account in each release. Each release adds a field that the older releases do not know."""

import time
from dataclasses import dataclass, field
from typing import Final


@dataclass
class Activity:
    paid_at: float = 0.0


@dataclass
class Account:
    """Release 1."""

    balance: int = 0
    activity: Activity = field(default_factory=Activity)

    def pay(self, target: str, amount: int) -> None:
        self.balance -= amount
        self.activity = Activity(time.time())


@dataclass
class CountingAccount:
    """Release 2, which counts the payments."""

    balance: int = 0
    activity: Activity = field(default_factory=Activity)
    payments: int = 0

    def pay(self, target: str, amount: int) -> None:
        self.balance -= amount
        self.activity.paid_at = time.time()
        self.payments += 1


@dataclass
class DetailedAccount:
    """Release 3, which also remembers the payees."""

    balance: int = 0
    activity: Activity = field(default_factory=Activity)
    payments: int = 0
    payees: set[str] = field(default_factory=set)

    def pay(self, target: str, amount: int) -> None:
        self.balance -= amount
        self.activity.paid_at = time.time()
        self.payees.add(target)
        self.payments += 1


AnyAccount = Account | CountingAccount | DetailedAccount

RELEASES: Final[dict[str, type[AnyAccount]]] = {
    "1.0": Account,
    "1.1": Account,
    "2.0": CountingAccount,
    "3.0": DetailedAccount,
}
"""Record class by release. Release 1.1 is the hotfix for the refunds of release 1.0."""

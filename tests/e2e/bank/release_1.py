"""The first release."""

from dataclasses import dataclass, field


@dataclass
class Open:
    account: str


@dataclass
class Deposit:
    account: str
    amount: int


@dataclass
class Bank:
    balances: dict[str, int] = field(default_factory=dict)

    def apply(self, command: Open | Deposit) -> int:
        if isinstance(command, Open):
            return self.balances.setdefault(command.account, 0)
        self.balances[command.account] += command.amount
        return self.balances[command.account]


def first_command(account: str) -> Open:
    return Open(account)


def payment(account: str, fee: int) -> Deposit:
    assert not fee
    return Deposit(account, 1)

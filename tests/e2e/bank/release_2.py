"""Adds a field to the state and to a command. It still applies `Open`, but no longer submits that command."""

from dataclasses import dataclass, field


@dataclass
class Open:
    account: str


@dataclass
class Deposit:
    account: str
    amount: int
    fee: int = 0


@dataclass
class Bank:
    fees: int = 0
    balances: dict[str, int] = field(default_factory=dict)

    def apply(self, command: Open | Deposit) -> int:
        if isinstance(command, Open):
            return self.balances.setdefault(command.account, 0)
        self.balances[command.account] += command.amount
        self.fees += command.fee
        return self.balances[command.account]


def first_command(account: str) -> Deposit:
    return Deposit(account, 0)


def payment(account: str, fee: int) -> Deposit:
    return Deposit(account, 1, fee)

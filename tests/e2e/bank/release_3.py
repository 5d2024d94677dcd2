"""Renames a field and a command, and retires the command `Open`."""

from dataclasses import dataclass, field


@dataclass
class Credit:
    __stored_as__ = "Deposit"

    account: str
    amount: int
    fee: int = 0


@dataclass
class Bank:
    accounts: dict[str, int] = field(default_factory=dict, metadata={"stored_as": "balances"})
    fees: int = 0

    def apply(self, command: Credit) -> int:
        self.accounts[command.account] += command.amount
        self.fees += command.fee
        return self.accounts[command.account]


def first_command(account: str) -> Credit:
    return Credit(account, 0)


def payment(account: str, fee: int) -> Credit:
    return Credit(account, 1, fee)

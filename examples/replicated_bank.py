"""A bank whose accounts are the same in every process. Run these commands in any order, also at the same time:

    python examples/replicated_bank.py deposit ann 5
    python examples/replicated_bank.py withdraw bob 1000
    python examples/replicated_bank.py withdraw ann 2

No account is ever overdrawn, although the program takes no lock: all processes apply the commands in the same order.
"""

import argparse
from dataclasses import dataclass, field

import anyio

from coord_client import connect


@dataclass
class Deposit:
    account: str
    amount: int


@dataclass
class Withdraw:
    account: str
    amount: int


class Overdrawn(Exception):
    """The account has less money than a command withdraws."""


@dataclass
class Bank:
    balances: dict[str, int] = field(default_factory=dict)

    def apply(self, command: Deposit | Withdraw) -> int:
        """Change an account, and return its new balance."""
        balance = self.balances.get(command.account, 0)
        change = command.amount if isinstance(command, Deposit) else -command.amount
        if balance + change < 0:  # check before the change: an exception does not undo anything
            raise Overdrawn(f"{command.account} has only {balance}")
        self.balances[command.account] = balance + change
        return balance + change


async def main(servers: str, action: str, account: str, amount: int) -> None:
    command = Deposit(account, amount) if action == "deposit" else Withdraw(account, amount)
    async with connect(servers) as client, client.replicated("/bank", Bank) as bank:
        try:
            print(account, "has", await bank.submit(command))
        except Overdrawn as error:
            print("refused:", error)
        print("all accounts:", bank.state.balances)


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("action", choices=["deposit", "withdraw"])
    parser.add_argument("account")
    parser.add_argument("amount", type=int)
    parser.add_argument("--servers", default="127.0.0.1:2181", help="host:port,host:port")
    given = parser.parse_args()
    anyio.run(main, given.servers, given.action, given.account, given.amount)

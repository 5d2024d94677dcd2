"""A bank whose accounts are the same in every process. Run these commands in any order, or concurrently:

    python examples/replicated_bank.py deposit ann 5
    python examples/replicated_bank.py transfer bob 1000 --to ann
    python examples/replicated_bank.py transfer ann 2 --to bob

No account is ever overdrawn, although the program takes no lock: each update is a transaction. Each account is a znode,
so `coord history /bank --recursive --all` lists all changes.
"""

import argparse
from dataclasses import dataclass

import anyio

from coord_client import Draft, connect


@dataclass
class Account:
    balance: int = 0


class Overdrawn(Exception):
    """The account does not have enough money for a transfer."""


def deposit(draft: Draft[Account], name: str, amount: int) -> int:
    """Add `amount`, which may be negative, to an account. Return the new balance."""
    account = draft.setdefault(name, Account())
    account.balance += amount
    if account.balance < 0:  # the exception discards all changes of the update
        raise Overdrawn(f"{name} has only {account.balance - amount}")
    return account.balance


def transfer(draft: Draft[Account], source: str, target: str, amount: int) -> int:
    """Move money between two accounts. Return the new balance of `source`."""
    deposit(draft, target, amount)
    return deposit(draft, source, -amount)


async def main(servers: str | None, action: str, name: str, amount: int, target: str) -> None:
    async with connect(servers) as client, client.replicated("/bank", Account) as accounts:
        try:
            if action == "deposit":
                balance = await accounts.update(lambda draft: deposit(draft, name, amount))
            else:
                balance = await accounts.update(lambda draft: transfer(draft, name, target, amount))
            print(name, "has", balance)
        except Overdrawn as error:
            print("refused:", error)
        print("all accounts:", dict(accounts.items()))


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("action", choices=["deposit", "transfer"])
    parser.add_argument("account")
    parser.add_argument("amount", type=int)
    parser.add_argument("--to", default="savings", help="the account that receives a transfer")
    parser.add_argument("--servers", help="host:port,host:port (default: COORD_SERVERS, COORD_PROFILE or localhost)")
    options = parser.parse_args()
    anyio.run(main, options.servers, options.action, options.account, options.amount, options.to)

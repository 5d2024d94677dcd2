"""`python -m tests.e2e.bank SERVERS RELEASE ROLE`: run a teller or an auditor, until standard input is closed.

Both print lines of JSON. Each line has the sum of all balances that the process sees at that moment. A teller prints a
line before each payment, and another line if it learns the outcome. An auditor only reads, and prints a line whenever
it sees other balances.
"""

import json
import random
import sys
from dataclasses import asdict
from select import select
from uuid import uuid4

from coord_client.sync import Replicated, connect
from coord_protocol.errors import ClusterReset, ConnectionLost, SessionExpired
from tests.e2e.bank.payments import BANK, RECEIPTS, Declined, Payment
from tests.e2e.bank.releases import RELEASES, AnyAccount

TELLER_PAUSE = 0.02  # seconds between two payments
AUDITOR_PAUSE = 0.002  # seconds between two reads


def is_stopped_within(seconds: float) -> bool:
    return bool(select([sys.stdin], [], [], seconds)[0])


def report(**line: object) -> None:
    sys.stdout.write(f"{json.dumps(line)}\n")
    sys.stdout.flush()


def total_of(accounts: Replicated[AnyAccount]) -> int:
    return sum(account.balance for account in accounts.values())


def pay(accounts: Replicated[AnyAccount], payment: Payment) -> None:
    function = random.choice((*[payment.transfer] * 3, payment.open, payment.open, payment.refund, payment.close))
    report(total=total_of(accounts), id=payment.id, outcome="unknown")
    try:
        receipt = accounts.update(function)
    except (Declined, AttributeError) as error:
        report(total=total_of(accounts), id=payment.id, outcome=type(error).__name__)
    except (ConnectionLost, SessionExpired, ClusterReset) as error:
        if error.definite:
            report(total=total_of(accounts), id=payment.id, outcome=type(error).__name__)
    else:
        report(total=total_of(accounts), id=payment.id, outcome="done", receipt=asdict(receipt))


def audit(accounts: Replicated[AnyAccount]) -> None:
    previous = None
    while not is_stopped_within(AUDITOR_PAUSE):
        balances = {key: account.balance for key, account in accounts.items()}
        if balances != previous:
            report(total=sum(balances.values()), balances=balances)
        previous = balances


def main(servers: str, release: str, role: str) -> None:
    with connect(servers) as client, client.replicated(BANK, RELEASES[release]) as accounts:
        if role == "auditor":
            audit(accounts)
            return
        receipts = client.queue(RECEIPTS)
        while not is_stopped_within(TELLER_PAUSE):
            pay(accounts, Payment(uuid4().hex, release, receipts))


if __name__ == "__main__":
    main(*sys.argv[1:])

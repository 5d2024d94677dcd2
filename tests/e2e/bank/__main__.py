"""`python -m tests.e2e.bank SERVERS RELEASE ACCOUNT FEE`: pay 1 into an account, until standard input is closed.

The process prints the balance after each payment.
"""

import sys
from contextlib import suppress
from importlib import import_module
from select import select

from coord_client.sync import connect
from coord_protocol.errors import HistoryChanged

PAUSE = 0.01  # seconds between two payments
SNAPSHOT_BYTES = 50_000  # about 45 payments, so that each release loads snapshots of other releases


def main(servers: str, number: str, account: str, fee: str) -> None:
    release = import_module(f"tests.e2e.bank.release_{number}")
    with connect(servers) as client, client.replicated("/bank", release.Bank, snapshot_bytes=SNAPSHOT_BYTES) as bank:
        bank.submit(release.first_command(account))
        while not select([sys.stdin], [], [], PAUSE)[0]:
            with suppress(HistoryChanged):
                sys.stdout.write(f"{bank.submit(release.payment(account, int(fee)))}\n")
                sys.stdout.flush()


if __name__ == "__main__":
    main(*sys.argv[1:])

"""Two clients share a queue and a replicated state. This program uses only the API of the first release.

python sharing_program.py SERVERS write|change|check
"""

import sys
from dataclasses import dataclass, replace

from coord_client.sync import Client, connect


@dataclass(frozen=True)
class Charge:
    amount: int
    currency: str = "EUR"


@dataclass(frozen=True)
class Paid:
    receipt: str


CHARGES = [Charge(1), Charge(2, "JPY")]


def write(client: Client) -> None:
    client.queue("/charges", Charge).put_all(CHARGES)
    with client.replicated("/orders", Charge | Paid) as orders:
        orders.update(lambda draft: draft.update(a=CHARGES[0], b=CHARGES[1]))


def change(client: Client) -> None:
    jobs = client.queue("/charges", Charge)
    take_charges(client)
    with client.replicated("/orders", Charge | Paid) as orders:
        assert [orders["a"], orders["b"]] == CHARGES
        orders.update(lambda draft: [draft.put(jobs, draft[key]) for key in "ab"])
        orders.update(lambda draft: draft.update(a=Paid("receipt"), b=replace(draft["b"], amount=3)))


def check(client: Client) -> None:
    take_charges(client)
    with client.replicated("/orders", Charge | Paid) as orders:
        assert dict(orders.items()) == {"a": Paid("receipt"), "b": Charge(3, "JPY")}


def take_charges(client: Client) -> None:
    for charge in CHARGES:
        with client.queue("/charges", Charge).take(timeout=30) as item:
            assert item.value == charge


if __name__ == "__main__":
    with connect(sys.argv[1]) as connected:
        {"write": write, "change": change, "check": check}[sys.argv[2]](connected)

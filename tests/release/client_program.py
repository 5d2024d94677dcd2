"""A program that uses the recipes and the commands at the server whose address is its argument.

It also runs with the modules of the last release, including its `tests`, so it must use only names of that release.
"""

import sys

import trio

from coord_client import connect
from tests.cli.commands import Shell
from tests.release import sample

EXPECTED_OUTPUT = {
    "lease list": "/app/reserved",
    "session list": "deployed",
    "queue list /app/queue": "urgent",
    "top --json": "/app/held",
    "status": "leader",
}


async def main(servers: str) -> None:
    async with connect(servers, name="deployed") as client:
        await sample.write(client, "/app")
        # A longer record shifts the next record of its list, so the lists need a second lease.
        await client.lock("/app/second").lease("bob").acquire(ttl=sample.YEAR)
        async with client.lock("/app/held"):
            for command, expected in EXPECTED_OUTPUT.items():
                ended = await trio.to_thread.run_sync(Shell(servers).ask, *command.split())
                assert ended.code == 0, f"coord {command}: {ended.stderr}"
                assert expected in ended.text, f"coord {command}: {ended.text}"
        await sample.check_history(client, "/app")
        await sample.check_leases(client, "/app")
        await sample.check_tokens(client, "/app")
        await sample.check_policies(client, "/app")
        await sample.check_data(client, "/app")


if __name__ == "__main__":
    trio.run(main, sys.argv[1])

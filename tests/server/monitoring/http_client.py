"""Requests to a server's HTTP port, and the metrics in its answers."""

import re
import urllib.error
import urllib.request

import trio
import trio.testing

from coord.core.state.znodes.acl import digest_of

SUPER_DIGEST = digest_of(b"super:test")


async def get(port: int, path: str, method: str = "GET", body: bytes | None = None) -> tuple[int, str, bytes]:
    """Send a request with urllib, as scripts do. Return status, content type and body."""

    def ask() -> tuple[int, str, bytes]:
        request = urllib.request.Request(f"http://127.0.0.1:{port}{path}", method=method, data=body)
        try:
            with urllib.request.urlopen(request, timeout=5.0) as answer:
                return answer.status, answer.headers["Content-Type"], answer.read()
        except urllib.error.HTTPError as error:
            with error:
                return error.code, error.headers["Content-Type"], error.read()

    return await trio.to_thread.run_sync(ask)


def samples(text: str) -> dict[str, float]:
    return {name: float(value) for name, value in re.findall(r"^([^#\s]+) (\S+)$", text, re.MULTILINE)}


async def scrape_until(port: int, sample: str) -> str:
    while f"\n{sample}\n" not in (text := (await get(port, "/metrics"))[2].decode()):
        await trio.sleep(0.02)
    return text

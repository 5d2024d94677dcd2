"""Replace what differs between any two runs in the output of a client.

zxids        their rank among those of the run: this keeps equality and order
sessions     `<session>`
times        `now`, or `never` for the epoch
addresses    `<server>`, and `<length>` for the length of the configuration, which depends on it
order        children, ephemerals and identities are sorted, because ZooKeeper guarantees no order
"""

import re
from collections.abc import Sequence
from itertools import groupby
from typing import Final

_ZXID: Final = re.compile(
    r"(?<=[cmp]Zxid = 0x)[0-9a-f]+|(?<=[cmp]zxid=)[0-9a-f]+"
    r"|(?<=^version=)[0-9a-f]+$|^[0-9a-f]+(?= <server>$)",  # of the configuration, as `config` and `config -c` print it
    re.MULTILINE,
)
_SESSION: Final = re.compile(r"(?<=session id: 0x)\w+|(?<=session Id = )\w+|(?<=ephemeralOwner = )(?!0$|0x0$)\w+", re.M)
_TIME: Final = re.compile(r"\w{3} \w{3} [ \d]\d \d\d:\d\d:\d\d (?:\w+ )?(\d{4})")
_ITSELF: Final = re.compile(r"(?<=^server\.1=)\S+", re.MULTILINE)
_CONFIGURATION_LENGTH: Final = re.compile(r"(?<=^dataVersion = -1\naclVersion = -1\nephemeralOwner = 0x0\n).+", re.M)
_LIST: Final = re.compile(r"(?<=^\[)\S+(?:, \S+)+(?=\]$)", re.MULTILINE)
_ITEM: Final = re.compile(r"\t[^\s=]+|(?:digest|ip|super): \S*")
"""Lines of `cli_mt` with a child, and lines of `whoami` with an identity."""


def masked(lines: Sequence[str], address: str) -> list[str]:
    """Mask the lines. `address`: the server's address."""
    text = "\n".join(lines).replace(address, "<server>")
    zxids = sorted({int(zxid, 16) for zxid in _ZXID.findall(text)})
    text = _ZXID.sub(lambda zxid: f"<{zxids.index(int(zxid[0], 16))}>", text)
    text = _SESSION.sub("<session>", text)
    text = _TIME.sub(lambda time: "never" if time[1] == "1970" else "now", text)
    text = _ITSELF.sub("<itself>", text)
    text = _CONFIGURATION_LENGTH.sub("<length>", text)
    text = _LIST.sub(lambda found: ", ".join(sorted(found[0].split(", "))), text)
    runs = groupby(text.split("\n"), lambda line: _ITEM.fullmatch(line) is not None)
    return [line for is_item, run in runs for line in (sorted(run) if is_item else run)]

"""The one parser for sizes in flags, variables and the configuration file."""

import re
from decimal import Decimal
from typing import Final

from coord.server.configuration.durations import quantity_text

EXPECTED_SIZE: Final = "a whole number of bytes, or a size such as 500kB, 2MB or 1.5GiB"

_SIZE: Final = re.compile(r"([0-9][0-9_]*(?:\.[0-9]+)?) ?(?:([kmgt])(i?))?b?", re.IGNORECASE)


def parse_size(value: object) -> int:
    """Convert a number, or a string with a unit, to bytes. 1 kB is 1000 bytes, and 1 KiB is 1024 bytes. As in
    Kubernetes, the B may be left out. Raises `ValueError`.

    >>> parse_size("2MB"), parse_size("1.5 KiB"), parse_size("1Gi"), parse_size(512)
    (2000000, 1536, 1073741824, 512)
    """
    if found := _SIZE.fullmatch(quantity_text(value)):
        number, prefix, is_binary = found.groups()
        base = 1024 if is_binary else 1000
        exponent = "kmgt".index(prefix.lower()) + 1 if prefix else 0
        size = Decimal(number) * base**exponent
        if prefix or "." not in number:  # a fraction needs a unit larger than a byte
            return int(size)
    raise ValueError(f"{value!r}: expected {EXPECTED_SIZE}")

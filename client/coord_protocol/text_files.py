"""Text files that users write, such as settings, profiles, passwords and certificates.

A user may name the wrong file, such as a database dump, a device or an endless pipe, so no file is read past a limit.
"""

import errno
import os
import re
import stat
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

from coord_protocol.platform import open_memory_file

MAX_FILE_BYTES: Final = 16 * 1024 * 1024
"""Maximum size of a file with passwords or certificates. It suffices for 200,000 users, or for 10,000 CAs."""

MAX_TOML_BYTES: Final = 1024 * 1024
"""Maximum size of a TOML file. Parsing that much takes about a second."""

MAX_TOML_DEPTH: Final = 32
"""Maximum nesting of tables and arrays. coord's own files have three levels."""

_MAX_INTEGER_BITS: Final = 2048  # Python refuses to convert much longer integers to text, as an error message would

_KEY_PART: Final = r"""(?:[\w-]+|'[^'\n]*'|"[^"\\\n]*(?:\\.[^"\\\n]*)*")"""
_DEEP_KEY: Final = rf"(?m)(?:^|[{{,])[ \t\[]*(?:{_KEY_PART}[ \t]*\.[ \t]*){{{MAX_TOML_DEPTH}}}"
"""Pattern of a dotted key with too many parts. `tomllib` needs quadratic time and memory for such a key."""

_TOO_DEEP: Final = f"tables and arrays are nested more than {MAX_TOML_DEPTH} levels deep"


class NotUtf8(ValueError):
    """A file has another encoding. The message quotes nothing from the file, which may contain passwords."""


def read_bytes(path: Path, limit: int = MAX_FILE_BYTES) -> bytes:
    """Return the content of a file or pipe. Raises `OSError`, also if it has more than `limit` bytes."""
    _refuse_nul(path)
    with path.open("rb") as file:
        content = file.read(limit + 1)
    _check_size(path, len(content), limit)
    return content


def read_text(path: Path, limit: int = MAX_FILE_BYTES) -> str:
    """Return the text of a UTF-8 file, without a byte order mark. Raises `OSError` or `NotUtf8`."""
    try:
        text = read_bytes(path, limit).decode("utf-8-sig")
    except UnicodeDecodeError:
        raise NotUtf8("expected UTF-8 text, but the file has another encoding; save it as UTF-8") from None
    return text.replace("\r\n", "\n").replace("\r", "\n")


def read_toml(path: Path, loads: Callable[[str], dict[str, Any]]) -> dict[str, Any]:
    """Return a TOML file as parsed by `loads`. Raises `OSError`, `NotUtf8` or another `ValueError`."""
    text = read_text(path, MAX_TOML_BYTES)
    if re.search(_DEEP_KEY, text):
        raise ValueError(_TOO_DEEP)
    try:
        document = loads(text)
    except RecursionError:
        raise ValueError(_TOO_DEEP) from None
    except ValueError as error:
        if type(error) is ValueError:  # from `int`, with advice for programmers; syntax errors have their own class
            raise ValueError("a number has too many digits") from None
        raise
    _check_toml_value(document, depth=0)
    return document


def _check_toml_value(value: object, depth: int) -> None:
    if depth > MAX_TOML_DEPTH:
        raise ValueError(_TOO_DEEP)
    if isinstance(value, int) and value.bit_length() > _MAX_INTEGER_BITS:
        raise ValueError("a number has too many digits")
    if isinstance(value, dict | list):
        for item in value.values() if isinstance(value, dict) else value:
            _check_toml_value(item, depth + 1)


@contextmanager
def limited_file(path: str | os.PathLike[str]) -> Iterator[str]:
    """Yield a name from which OpenSSL can read a file. Raises `OSError`, also if the file is above `MAX_FILE_BYTES`.

    OpenSSL accepts a private key only by name, and reads until the file ends. The size of a pipe is known only after it
    was read, so Linux gets a copy in memory. On other systems, a pipe has no limit.
    """
    path = Path(path)
    _refuse_nul(path)
    status = path.stat()
    _check_size(path, status.st_size, MAX_FILE_BYTES)
    if stat.S_ISREG(status.st_mode) or (memory_file := open_memory_file()) is None:
        yield str(path)
        return

    copy, name = memory_file
    with copy:
        copy.write(read_bytes(path))
        copy.flush()
        yield name


def _check_size(path: Path, size: int, limit: int) -> None:
    if size > limit:
        raise OSError(errno.EFBIG, f"the file is larger than the limit of {limit // 1024**2} MiB", str(path))


def _refuse_nul(path: Path) -> None:
    if "\0" in str(path):
        raise OSError(errno.EINVAL, "the path contains a NUL character", str(path))

"""The text of a process's arguments and variables. Python decodes them as UTF-8, whatever the locale is."""

import locale
import sys


def as_utf8(argument: str) -> str:
    """Read an argument or a variable as UTF-8, which `coord ls` prints in each locale, or else by the locale."""
    try:
        data = argument.encode(sys.getfilesystemencoding(), "surrogateescape")  # `os.fsencode` differs on Windows
        return data.decode()
    except UnicodeEncodeError:
        return argument
    except UnicodeDecodeError:
        return data.decode(locale.getencoding(), "surrogateescape")


def as_text(argument: str) -> str:
    """Return the result of `as_utf8`. Raises `ValueError`, which does not repeat the argument, if it is not text."""
    text = as_utf8(argument)
    try:
        text.encode()
    except UnicodeEncodeError:
        raise ValueError("expected text in UTF-8 or in the locale's encoding") from None
    return text

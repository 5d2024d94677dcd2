"""The error for arguments of a wrong type.

Requests are not checked in advance: `jute` and `paths` look for the wrong argument after they have failed to use it.
"""


def wrong_type(name: str, value: object, expected: str) -> TypeError:
    """Return the error for an argument. It does not show the value, which may be large or secret.

    >>> wrong_type("data", "text", "bytes")
    TypeError('data must be bytes, not str: use data.encode()')
    """
    remedy = f": use {name}.encode()" if expected == "bytes" and isinstance(value, str) else ""
    return TypeError(f"{name} must be {expected}, not {type(value).__name__}{remedy}")


def require_seconds(**durations: object) -> None:
    """Raise `TypeError` unless each argument is a number or None."""
    for name, value in durations.items():
        if value is not None and not isinstance(value, int | float):
            raise wrong_type(name, value, "a number of seconds")

"""Checks and error messages for arguments of the wrong type.

Requests are not checked in advance: `jute` and `paths` look for the wrong argument only after they fail to use it.
"""


def wrong_type(name: str, value: object, expected: str) -> TypeError:
    """Return the error for an argument of the wrong type.

    The message does not show the value, which may be large or secret.

    >>> wrong_type("data", "text", "bytes")
    TypeError('data must be bytes, not str: use data.encode()')
    """
    remedy = ""
    if expected == "bytes" and isinstance(value, str):
        remedy = f": use {name}.encode()"
    elif expected == "bytes" and isinstance(value, dict | list):
        remedy = f": use json.dumps({name}).encode()"
    return TypeError(f"{name} must be {expected}, not {type(value).__name__}{remedy}")


def require_seconds(**durations: object) -> None:
    """Raise `TypeError` unless each argument is a number."""
    for name, value in durations.items():
        if not isinstance(value, int | float):
            raise wrong_type(name, value, "a number of seconds")


def require_optional_seconds(**durations: object) -> None:
    """Raise `TypeError` unless each argument is a number or None."""
    for name, value in durations.items():
        if value is not None:
            require_seconds(**{name: value})


def require_type(name: str, value: object, *kinds: type, optional: bool = False) -> None:
    """Raise `TypeError` unless the argument has one of these types, or is `optional` and None."""
    if isinstance(value, kinds) or (optional and value is None):
        return
    raise wrong_type(name, value, " or ".join(kind.__name__ for kind in kinds))

"""Finds what a value has lost by being encoded and decoded.

`==` is not enough: it ignores attributes that are not fields, the factory of a `defaultdict`, and the limit of a
`deque`. A replica that has loaded a snapshot without them would behave differently from the other replicas.
"""

from collections import defaultdict, deque
from collections.abc import Iterable
from typing import Any, Final

_SCALARS: Final = frozenset({str, int, bool, bytes, type(None)})


def find_difference(original: Any, copy: Any) -> str | None:
    """Describe the first difference between a value and its copy; None if the copy can replace the value.

    The text begins with the place of the difference. An int may become an equal float, as in Python's annotations.

    >>> find_difference({"a": [1, (2,)]}, {"a": [1.0, [2]]})
    "['a'][1] changes from tuple to list"
    """
    kind = type(original)
    if original is copy or (kind in _SCALARS and kind is type(copy) and original == copy):
        return None
    if kind is int and type(copy) is float and original == copy:
        return None
    if kind is not type(copy):
        return f" changes from {kind.__name__} to {type(copy).__name__}"
    parts, copied_parts = _parts_of(original), _parts_of(copy)
    if parts is None or copied_parts is None:
        is_equal = original == copy or repr(original) == repr(copy)  # NaN is not equal to itself
        return None if is_equal else f" is {original!r:.80}, but becomes {copy!r:.80}"
    for place, part in parts.items():
        difference = find_difference(part, copied_parts[place]) if place in copied_parts else " is lost"
        if difference is not None:
            return f"{place}{difference}"
    return None if len(parts) == len(copied_parts) else " gains additional items"


def _parts_of(value: Any) -> dict[str, Any] | None:
    """Return the items or attributes of a value, by the text that names them; None if it has no parts."""
    if isinstance(value, dict):
        factory = {".default_factory": value.default_factory} if isinstance(value, defaultdict) else {}
        return factory | _by_index(value.items())
    if isinstance(value, list | tuple | deque):
        limit = {".maxlen": value.maxlen} if isinstance(value, deque) else {}
        return limit | _by_index(enumerate(value))
    if callable(value) or not (hasattr(value, "__dict__") or _is_record(value)):
        return None
    slots = [name for kind in type(value).__mro__ for name in getattr(kind, "__slots__", ()) if name[:2] != "__"]
    return {f".{name}": getattr(value, name, None) for name in (*getattr(value, "__dict__", ()), *slots)}


def _by_index(items: Iterable[tuple[Any, Any]]) -> dict[str, Any]:
    return {f"[{index!r}]": item for index, item in items}


def _is_record(value: Any) -> bool:
    return hasattr(value, "__dataclass_fields__") or hasattr(value, "__attrs_attrs__")

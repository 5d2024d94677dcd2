"""Describes why data cannot be decoded. No I/O.

The text of an error may quote the data, which may be secret. An exception may have that text, but a log may not.
"""

import json
from collections.abc import Iterator
from itertools import islice
from typing import Any, Final, get_args, get_origin

import cattrs

from coord_client._codec.fields import find_fields
from coord_client._runtime.causes import read_message

MAX_NAMED_CAUSES: Final = 3
"""Number of faulty fields or keys that one message names."""


def describe_error(error: BaseException) -> str:
    """Describe a conversion error in one line, including the first fields that caused it. It may quote the data."""
    if isinstance(error, cattrs.BaseValidationError):
        messages = cattrs.transform_error(error, format_exception=lambda cause, _: describe_error(cause))
        return "; ".join(messages[:MAX_NAMED_CAUSES])
    one_line = " ".join(read_message(error).split())
    return f"{type(error).__name__}: {one_line:.300}"


def describe_without_data(error: BaseException, kind: object) -> str:
    """Describe an error in decoding a `kind` by its type and its fields. The keys of a mapping are data too.

    >>> try:
    ...     cattrs.structure({"secret": ["secret"]}, dict[str, list[int]])
    ... except cattrs.BaseValidationError as error:
    ...     describe_without_data(error, dict[str, list[int]])
    'an invalid value at $[][] (ValueError)'
    """
    return "; ".join(islice(_list_causes(error, kind, "$"), MAX_NAMED_CAUSES))


def _list_causes(error: Any, kind: object, location: str) -> Iterator[str]:
    if isinstance(error, json.JSONDecodeError):
        yield f"invalid JSON at line {error.lineno}, column {error.colno}"
    elif isinstance(error, UnicodeDecodeError):
        yield f"invalid {error.encoding} at byte {error.start}"
    elif isinstance(error, cattrs.ClassValidationError | cattrs.IterableValidationError):
        noted, others = error.group_exceptions()
        for cause, note in noted:
            name = note.name if isinstance(note, cattrs.AttributeValidationNote) else None
            if isinstance(cause, KeyError) and cause.args == (name,):
                yield f"no value at {location}.{name}"
            else:
                yield from _list_causes(cause, note.type, f"{location}[]" if name is None else f"{location}.{name}")
        for cause in others:
            yield from _list_causes(cause, kind, location)
    elif type(error).__module__.startswith("pydantic") and hasattr(error, "errors"):
        names = _collect_field_names(kind)
        for details in error.errors():
            steps = "".join(f".{step}" if step in names else "[]" for step in details["loc"])
            yield f"an invalid value at {location}{steps} ({details['type']})"
    else:
        yield f"an invalid value at {location} ({type(error).__name__})"


def _collect_field_names(kind: object) -> set[str]:
    """Return the names and aliases of the fields of a type, and of all types inside it."""
    names: set[str] = set()
    kinds = [kind]  # grows during the loop
    for part in kinds:
        origin = get_origin(part) or part
        fields = find_fields(origin).values() if isinstance(origin, type) else ()
        names.update(name for field in fields for name in (field.attribute, field.key, *field.input_keys))
        kinds += [inner for inner in (*get_args(part), *(field.annotation for field in fields)) if inner not in kinds]
    return names

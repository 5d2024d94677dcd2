"""The default codecs of a state machine. They follow the type annotations, and write JSON with cattrs.

Nothing in the data selects a class that the annotations do not name. So, unlike with pickle, a client that can write to
the log cannot make the replicas run its own code. An unknown field is an error: a process of an older version must not
ignore a part of a command.
"""

import json
from collections import abc
from collections.abc import Iterable
from decimal import Decimal
from inspect import signature
from types import UnionType
from typing import Any, Final, Union, get_args, get_origin, get_type_hints
from uuid import UUID

from cattrs import StructureHandlerNotFoundError
from cattrs.preconf.json import make_converter

from coord_client.recipes.codec import Codec

_to_json: Final = json.JSONEncoder(separators=(",", ":")).encode


def _in_fixed_order(elements: Iterable[Any]) -> list[Any]:
    """Sort the elements of a set. Their order differs between processes, and would change the state's digest."""
    return sorted(elements, key=_to_json)


_converter: Final = make_converter(
    forbid_extra_keys=True, unstruct_collection_overrides={abc.Set: _in_fixed_order, set: _in_fixed_order}
)
# A field `float` may hold the int 0, which a snapshot turns into 0.0. Both must have the same digest.
_converter.register_unstructure_hook(float, float)
_converter.register_unstructure_hook(Decimal, str)
_converter.register_structure_hook(Decimal, lambda text, _: Decimal(text))
_converter.register_unstructure_hook(UUID, str)
_converter.register_structure_hook(UUID, lambda text, _: UUID(text))


def codec_for_state(kind: type) -> Codec[Any]:
    """Return the codec for states of a class. It writes the fields as a JSON object."""
    unstructure = _converter.get_unstructure_hook(kind)
    return Codec(
        lambda state: _to_json(unstructure(state)).encode(), lambda data: _converter.structure(json.loads(data), kind)
    )


def codec_for_commands(kind: type) -> Codec[Any]:
    """Return the codec for the commands that `kind.apply` takes. Raises `TypeError`.

    A command is written with the name of its class, such as `["Deposit",{"amount":5}]`, because two classes of a union
    may have the same fields.
    """
    annotations = _command_types(kind)
    classes = [get_origin(annotation) or annotation for annotation in annotations]
    names = [each.__name__ for each in classes]
    if len(set(names)) < len(names):
        raise TypeError(f"the commands of {kind.__name__}.apply need classes with different names, not {names}")
    encoders, decoders = {}, {}
    for name, command_class, annotation in zip(names, classes, annotations, strict=True):
        encoders[command_class] = name, _converter.get_unstructure_hook(annotation)
        try:
            decoders[name] = annotation, _converter.get_structure_hook(annotation)
        except StructureHandlerNotFoundError as error:
            raise TypeError(
                f"the command {name} contains {error.type_}, which has no conversion to JSON; use another type, or pass"
                " `commands=Codec(encode, decode)`"
            ) from None

    def encode(command: object) -> bytes:
        if type(command) not in encoders:
            raise TypeError(f"{kind.__name__}.apply takes {' or '.join(names)}, not {type(command).__name__}")
        name, unstructure = encoders[type(command)]
        return _to_json((name, unstructure(command))).encode()

    def decode(data: bytes) -> object:
        name, fields = json.loads(data.decode())
        if name not in decoders:
            raise ValueError(f"{kind.__name__}.apply takes {' or '.join(names)}, not {name}")
        annotation, structure = decoders[name]
        return structure(fields, annotation)

    return Codec(encode, decode)


def _command_types(kind: Any) -> tuple[Any, ...]:
    """Return the members of the union with which the command of `kind.apply` is annotated."""
    parameters = list(signature(kind.apply).parameters)
    try:
        annotation = get_type_hints(kind.apply).get(parameters[1], Any) if len(parameters) > 1 else Any
    except NameError as error:
        raise TypeError(f"{kind.__name__}.apply: {error}; define the commands at the top level of a module") from None
    annotation = getattr(annotation, "__value__", annotation)  # of `type Command = …`, since Python 3.12
    members = get_args(annotation) if get_origin(annotation) in (Union, UnionType) else (annotation,)
    if any(each in (Any, object) or not isinstance(get_origin(each) or each, type) for each in members):
        raise TypeError(
            f"{kind.__name__}.apply must name the classes of its commands, as in `def apply(self, command: Deposit |"
            " Withdraw)`; or pass `commands=Codec(encode, decode)`"
        )
    return members

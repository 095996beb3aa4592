"""The JSON Schema that a reader reports for its model, so that the tools can check a value (CF-29).

The schema must accept all that the model does. ``x-unchecked`` marks a value that the application's own code
sees first, and ``x-converts`` a model that converts between texts, numbers and booleans.
"""

from __future__ import annotations

import dataclasses
import enum
import json
import logging
import math
import types
import typing
from collections.abc import Mapping, Sequence
from decimal import Decimal
from pathlib import PurePath
from typing import Any, Literal, Union, get_args, get_origin

log = logging.getLogger("folkmoot")

Schema = dict[str, Any]

_SCALARS: dict[object, str] = {
    bool: "boolean",
    str: "string",
    int: "integer",
    float: "number",
    None: "null",
    type(None): "null",
}


def reported_schema(model: object) -> str | None:
    """Return the JSON Schema of a pydantic model or a dataclass as text; ``None`` for any other model."""
    if not isinstance(model, type):
        return None
    try:
        if hasattr(model, "model_json_schema"):
            from ._model_pydantic import schema_of

            return json.dumps(_finite(schema_of(model)))
        if dataclasses.is_dataclass(model):
            return json.dumps(_finite(_schema(model, ())))
    except Exception as error:  # noqa: BLE001
        # A reader works without it. The message could repeat a default.
        log.warning(
            "the model has no JSON Schema, so no tool checks values with it: %s", type(error).__name__
        )
    return None


def is_closed(kind: type[enum.Enum]) -> bool:
    """Return whether an enum takes only the values of its members."""
    return next(base for base in kind.__mro__ if "_missing_" in vars(base)) is enum.Enum


def factory_default(factory: object) -> list[Any] | Schema | None:
    """Return the JSON that gives the same as a factory, if that is known. A call could have effects."""
    if factory is list or factory is set or factory is tuple:
        return []
    is_model = dataclasses.is_dataclass(factory) or hasattr(factory, "model_json_schema")
    return {} if factory is dict or is_model else None


def _finite(value: Any) -> Any:
    """Return a document without the infinite bounds and defaults that JSON cannot hold."""
    if not isinstance(value, dict):
        return [_finite(inner) for inner in value] if isinstance(value, list) else value
    entries: Schema = value
    return {key: _finite(inner) for key, inner in entries.items() if not _is_infinite(inner)}


def _is_infinite(value: object) -> bool:
    return isinstance(value, float) and not math.isfinite(value)


def _schema(kind: Any, outer: tuple[object, ...]) -> Schema:
    """Describe what ``_typed.build`` accepts for a type. ``outer`` has the dataclasses around it."""
    origin, args = get_origin(kind), get_args(kind)
    container = origin or kind
    if dataclasses.is_dataclass(kind) and isinstance(kind, type):
        return {"type": "object"} if kind in outer else _dataclass_schema(kind, (*outer, kind))
    if origin in (Union, types.UnionType):
        return {"anyOf": [_schema(choice, outer) for choice in args]}
    if origin is Literal:
        return {"enum": _plain(args)}
    if isinstance(kind, typing.NewType):
        return _schema(kind.__supertype__, outer)
    if origin is typing.Annotated:
        return _schema(args[0], outer)
    if isinstance(kind, type) and issubclass(kind, enum.Enum):
        # In Python, ``True`` equals 1.
        return {"enum": _plain(list(kind)), "x-converts" if is_closed(kind) else "x-unchecked": True}

    if container is tuple and args and args[-1] is not Ellipsis:
        items = [_schema(item, outer) for item in args]
        return {"type": "array", "prefixItems": items, "minItems": len(args), "maxItems": len(args)}
    if container in (list, tuple, set, frozenset, Sequence):
        return {"type": "array", "items": _schema(args[0], outer) if args else {}}
    if container in (dict, Mapping):
        return {"type": "object", "additionalProperties": _schema(args[1], outer) if args else {}}
    # Any other type is constructed from the value, so only it knows what it accepts.
    return {"type": _SCALARS[container]} if container in _SCALARS else {}


def _dataclass_schema(kind: type[Any], outer: tuple[object, ...]) -> Schema:
    hints = typing.get_type_hints(kind, include_extras=True)
    properties: Schema = {}
    required: list[str] = []
    for field in (field for field in dataclasses.fields(kind) if field.init):
        schema = properties[field.name] = _schema(hints[field.name], outer)
        if isinstance(description := field.metadata.get("description"), str):
            schema["description"] = description
        if _is_secret(field):
            schema["writeOnly"] = True

        if field.default is not dataclasses.MISSING:
            schema["default"] = _plain(field.default)
        elif (default := factory_default(field.default_factory)) is not None:
            schema["default"] = default
        elif field.default_factory is dataclasses.MISSING:
            required.append(field.name)
    return {"type": "object", "properties": properties, "required": required}


def _is_secret(field: dataclasses.Field[Any]) -> bool:
    return not field.repr or field.metadata.get("secret") is True


def _plain(value: Any) -> Any:
    """Return a default as JSON; ``None`` for one of an unknown type."""
    if isinstance(value, enum.Enum):
        return _plain(value.value)
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return {field.name: _plain(getattr(value, field.name)) for field in dataclasses.fields(value)}
    if isinstance(value, (list, tuple)):
        return [_plain(item) for item in typing.cast("Sequence[Any]", value)]
    if isinstance(value, (PurePath, Decimal)):
        return str(value)
    return value if isinstance(value, (bool, str, int, float)) else None

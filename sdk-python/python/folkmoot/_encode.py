"""Validation and conversion of arguments for the native part.

A wrong type raises ``TypeError`` and a wrong value ``ValueError``. Both name the argument, and are raised
before anything is sent.
"""

from __future__ import annotations

import math
import os
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any, Literal, get_args

if TYPE_CHECKING:
    from ._native import TlsTuple

from ._types import SortBy, Tls

Text = str | bytes | bytearray | memoryview
"""A key or a value: bytes, or a string, which is encoded as UTF-8."""


def fail(argument: str, wanted: str, value: object) -> TypeError:
    """Return the error for an argument of a wrong type."""
    return TypeError(f"{argument} must be {wanted}, not {type(value).__name__}")


def data(value: object, argument: str) -> bytes:
    """Validate a key or a value, and return it as bytes."""
    if isinstance(value, bytes):
        return value
    if isinstance(value, str):
        try:
            return value.encode()
        except UnicodeEncodeError as error:
            position = error.start
        # Outside the handler, because that exception holds the whole value.
        raise ValueError(f"{argument} contains a surrogate, which UTF-8 cannot hold position={position}")
    if isinstance(value, (bytearray, memoryview)):
        return bytes(value)
    raise fail(argument, "str or bytes", value)


def key(value: object, argument: str = "key") -> bytes:
    """Validate a key, which must not be empty, and return it as bytes."""
    encoded = data(value, argument)
    if not encoded:
        raise ValueError(f"{argument} must not be empty")
    return encoded


def text(value: object, argument: str, *, empty: bool = False) -> str:
    """Validate a string."""
    if not isinstance(value, str):
        raise fail(argument, "str", value)
    if not value and not empty:
        raise ValueError(f"{argument} must not be empty")
    return value


def optional_text(value: object, argument: str) -> str | None:
    """Validate an optional string."""
    return None if value is None else text(value, argument)


def flag(value: object, argument: str) -> bool:
    """Validate a boolean; other values are not converted."""
    if not isinstance(value, bool):
        raise fail(argument, "bool", value)
    return value


def integer(value: object, argument: str, low: int = -(2**63), high: int = 2**63 - 1) -> int:
    """Validate an integer in a range."""
    if isinstance(value, bool) or not isinstance(value, int):
        raise fail(argument, "int", value)
    if not low <= value <= high:
        raise ValueError(f"{argument} must be between {low} and {high}, not {value}")
    return value


def count(value: object, argument: str) -> int:
    """Validate an integer that is not negative."""
    return integer(value, argument, 0)


def u32(value: object, argument: str) -> int:
    """Validate an unsigned 32-bit integer."""
    return integer(value, argument, 0, 2**32 - 1)


def function(value: object, argument: str) -> None:
    """Validate a callback."""
    if not callable(value):
        raise fail(argument, "a callable", value)


def optional_count(value: object, argument: str) -> int | None:
    """Check an integer that is not negative, or ``None``."""
    return None if value is None else count(value, argument)


def labels(value: object) -> dict[str, str]:
    """Check the labels of a reader or a rollout."""
    pairs = () if value is None else mapping(value, "labels").items()
    return {text(name, "labels"): text(one, "labels", empty=True) for name, one in pairs}


def identifier(value: object, argument: str) -> int:
    """Validate a member id."""
    return integer(value, argument, 0, 2**64 - 1)


def seconds(value: object, argument: str, *, zero: bool = True) -> float:
    """Validate a time in seconds."""
    if isinstance(value, bool) or not isinstance(value, (int, float)):
        raise fail(argument, "a number of seconds", value)
    if not math.isfinite(value) or value < 0 or (value == 0 and not zero) or value > 1e9:
        least = "at least" if zero else "more than"
        raise ValueError(f"{argument} must be {least} 0 and at most 1e9 seconds, not {value}")
    return float(value)


def optional_seconds(value: object, argument: str, *, zero: bool = True) -> float | None:
    """Validate an optional time in seconds."""
    return None if value is None else seconds(value, argument, zero=zero)


def choice(value: object, argument: str, choices: Any) -> str:
    """Validate that ``value`` is one of the strings of the ``Literal`` type ``choices``."""
    names: tuple[str, ...] = get_args(choices)
    if not isinstance(value, str):
        raise fail(argument, "str", value)
    if value not in names:
        raise ValueError(f"{argument} must be one of {', '.join(names)}, not {value!r}")
    return str(value)


def sort(value: object) -> str | None:
    """Validate an optional sort field."""
    return None if value is None else choice(value, "sort_by", SortBy)


def texts(value: object, argument: str) -> list[str]:
    """Validate a sequence of strings. A bare string is an error."""
    if isinstance(value, (str, bytes)) or not isinstance(value, Iterable):
        raise fail(argument, "a sequence of str", value)
    items: Iterable[object] = value
    return [text(item, argument) for item in items]


def endpoints(value: object) -> list[str] | None:
    """Validate endpoints: a comma-separated string, a list of strings, or ``None`` (use the environment)."""
    if value is None:
        return None
    found = value.split(",") if isinstance(value, str) else texts(value, "endpoints")
    found = [endpoint.strip() for endpoint in found if endpoint.strip()]
    if not found:
        raise ValueError("no endpoints given, pass at least one host:port")
    return found


def mapping(value: object, argument: str) -> Mapping[object, object]:
    """Validate a mapping."""
    if not isinstance(value, Mapping):
        raise fail(argument, "a mapping", value)
    return value


def folder(value: object, argument: str) -> str | None:
    """Validate an optional path of a directory."""
    if value is None:
        return None
    if not isinstance(value, (str, os.PathLike)):
        raise fail(argument, "a path", value)
    return os.fsdecode(value)


def tls(value: object) -> TlsTuple | None:
    """Validate TLS settings: none, a boolean, or a ``Tls``."""
    if value is None or value is False:
        return None
    if value is True:
        value = Tls()
    if not isinstance(value, Tls):
        raise fail("tls", "a folkmoot.Tls or bool", value)

    def pem(value: object, argument: str) -> tuple[str | None, bytes | None]:
        if value is None:
            return None, None
        if isinstance(value, bytes):
            return None, value
        if isinstance(value, (str, os.PathLike)):
            return os.fsdecode(value), None
        raise fail(argument, "the path of a file, or its text", value)

    name = optional_text(value.server_name, "tls.server_name")
    skip = flag(value.skip_verify, "tls.skip_verify")
    return *pem(value.ca, "tls.ca"), *pem(value.cert, "tls.cert"), *pem(value.key, "tls.key"), name, skip


Kind = Literal["one", "prefix", "range", "from", "all"]

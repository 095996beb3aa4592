"""Conversion of a configuration from JSON to the type of a model."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import enum
import inspect
import json
import logging
import os
import re
import sys
import types
import typing
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Mapping, Sequence
from concurrent.futures import Future
from contextlib import suppress
from decimal import Decimal
from typing import Any, Literal, TypeVar, Union, get_args, get_origin
from weakref import WeakSet

from ._errors import FolkmootError
from ._native import Candidate

log = logging.getLogger("folkmoot")

T = TypeVar("T")

Callback = Callable[[Any, Any], Any]


def parser(model: object) -> Callable[[str], Any]:
    """Return the function that converts JSON to a value of the model.

    A pydantic model validates the JSON, a dataclass is built field by field, and any other callable receives
    the dictionary.
    """
    from_json = getattr(model, "model_validate_json", None)
    if isinstance(model, type) and callable(from_json):
        return typing.cast("Callable[[str], Any]", from_json)
    if isinstance(model, type) and dataclasses.is_dataclass(model):
        dataclass_type: type[Any] = model
        _refuse_constraints(model, model.__name__, set())
        return lambda text: build(dataclass_type, json.loads(text), "")
    if callable(model):
        make: Callable[[Any], Any] = model
        return lambda text: make(json.loads(text))
    raise TypeError(
        "model must be a pydantic model, a dataclass or a callable that takes a dict, "
        f"not {type(model).__name__}"
    )


_VALIDATION_PACKAGES = ("pydantic", "annotated_types", "msgspec")


def _refuse_constraints(kind: Any, name: str, visited: set[type]) -> None:
    """Raise if a plain dataclass has a constraint such as ``Field(le=10)``, which nothing would check."""
    if not isinstance(kind, type) and type(kind).__module__.partition(".")[0] in _VALIDATION_PACKAGES:
        raise TypeError(f"constraint has no effect in a plain dataclass, use a pydantic model field={name}")
    for argument in get_args(kind):
        _refuse_constraints(argument, name, visited)

    if not isinstance(kind, type) or kind in visited or hasattr(kind, "__pydantic_fields__"):
        return
    visited.add(kind)
    if dataclasses.is_dataclass(kind):
        # An unknown name in an annotation is reported when the dataclass is built.
        with suppress(NameError):
            hints = typing.get_type_hints(kind, include_extras=True)
            for field in dataclasses.fields(kind):
                _refuse_constraints(hints[field.name], field.name, visited)


def schema_text(schema: Any) -> str | None:
    """Return the JSON Schema of a pydantic model or a dictionary as text."""
    if schema is None or isinstance(schema, str):
        return schema
    if isinstance(schema, dict):
        return json.dumps(schema)
    if hasattr(schema, "model_json_schema"):
        return json.dumps(schema.model_json_schema())
    raise TypeError(f"schema must be a pydantic model, a dict or a str, not {type(schema).__name__}")


READERS: WeakSet[Any] = WeakSet()
"""The typed configurations of this process."""

LISTENING: set[object] = set()
"""Keeps the readers with a change callback alive, because a program may need no reference to them."""


def _follow_in_child() -> None:
    # The first use restarts a reader. A worker that waits for its first request must not keep an old value.
    for reader in list(READERS):
        with suppress(FolkmootError):
            reader._native.current()


if sys.platform != "win32":
    os.register_at_fork(after_in_child=_follow_in_child)


def checker(
    model: object, validate: Callback | None, loop: asyncio.AbstractEventLoop | None
) -> Callable[[Candidate], None]:
    """Return the function that accepts or rejects a configuration.

    A thread of the native part calls it. An asynchronous validator runs in the event loop.
    """
    parse = parser(model)
    _check_callback(validate, "validate", loop)

    def check(candidate: Candidate) -> None:
        # Any exception of the user's code rejects the configuration, and is reported as the reason.
        tree = json.loads(candidate.json())
        try:
            new = parse(candidate.json())
            _check_leading_zeros(new, tree, "")
            if isinstance(model, type) and (unused := list(_unused(new, tree))):
                candidate.set_unused(unused)
                advice = "to put a file at the root, name it _ as in _.yaml"
                log.warning("the model has no field for these items; %s unused=%s", advice, ",".join(unused))
        except BaseException as error:  # noqa: BLE001
            candidate.misfit(_faults(error, tree))
            return
        if validate is None:
            candidate.accept(new)
        else:
            _answer(candidate, new, validate, loop, is_validator=True)

    return check


def applier(
    on_change: Callback | None, loop: asyncio.AbstractEventLoop | None
) -> Callable[[Candidate], None] | None:
    """Return the function that passes a configuration to ``on_change``, in the event loop if there is one."""
    if on_change is None:
        return None
    _check_callback(on_change, "on_change", loop)
    pid = os.getpid()

    async def call_in_loop(old: object, new: object) -> None:
        outcome = on_change(old, new)
        if inspect.isawaitable(outcome):
            await outcome

    def apply(candidate: Candidate) -> None:
        new = candidate.value()
        if loop is None:
            _answer(candidate, new, on_change, None, is_validator=False)
        elif pid == os.getpid():
            _answer(candidate, new, call_in_loop, loop, is_validator=False)
        else:
            # The loop never runs in a child, such as a worker of a process pool.
            log.warning("on_change is not called in a forked child, use folkmoot.sync or open a reader there")
            candidate.accept(new)

    return apply


def _check_callback(callback: object, name: str, loop: asyncio.AbstractEventLoop | None) -> None:
    if callback is None:
        return
    if not callable(callback):
        raise TypeError(f"{name} must be a callable, not {type(callback).__name__}")
    if loop is None and inspect.iscoroutinefunction(callback):
        raise TypeError(f"{name} must not be a coroutine function in folkmoot.sync, use folkmoot.Client")
    if inspect.isgeneratorfunction(callback) or inspect.isasyncgenfunction(callback):
        raise TypeError(f"{name} must not be a generator function, whose body would never run")

    try:
        inspect.signature(callback, follow_wrapped=False).bind(None, None)
    except TypeError:
        raise TypeError(f"{name} must take two arguments, as in {name}(old, new)") from None
    except ValueError:
        # Some built-in functions have no signature.
        pass


def _answer(
    candidate: Candidate,
    new: object,
    callback: Callback,
    loop: asyncio.AbstractEventLoop | None,
    *,
    is_validator: bool,
) -> None:
    """Call the user's function, and accept or reject the candidate when it has ended."""

    def decide(result: Callable[[], object]) -> None:
        try:
            outcome = result()
            if inspect.isawaitable(outcome):
                in_loop(outcome, loop).add_done_callback(lambda future: decide(future.result))
            elif is_validator and outcome is False:
                candidate.reject("validator returned False")
            else:
                candidate.accept(new)
        except BaseException as error:  # noqa: BLE001
            candidate.reject(_reason(error))

    decide(lambda: callback(candidate.old(), new))


_AMBIGUOUS_OCTAL = re.compile(r"\s*[-+]?0[0_]*[1-7]_*[0-7][0-7_]*\s*")


def _check_leading_zeros(built: Any, tree: Any, path: str) -> None:
    """Raise if the model has read a string such as ``0400`` as a decimal number, as pydantic does (CF-11)."""
    built = _unwrap(built)
    if isinstance(tree, str):
        is_number = isinstance(built, (int, float, Decimal))
        if is_number and _AMBIGUOUS_OCTAL.fullmatch(tree) and built == Decimal(tree):
            # The native client adds the advice.
            raise ValueError(f'ambiguous number path="{path}"')
        return

    for key, value, written in _members(built, tree):
        _check_leading_zeros(value, written, _join(path, str(key)))


def _unwrap(built: Any) -> Any:
    """Return the value within an enum, or within pydantic's ``RootModel`` or ``Secret``."""
    if isinstance(built, enum.Enum):
        return built.value
    if getattr(type(built), "__pydantic_root_model__", False):
        return _unwrap(built.root)
    return built.get_secret_value() if hasattr(type(built), "get_secret_value") else built


def _members(built: Any, tree: Any) -> Iterator[tuple[object, Any, Any]]:
    """Yield each key of ``tree`` with what the model has made of its value, and with that value."""
    if isinstance(tree, list) and isinstance(built, (set, frozenset)):
        by_digits: dict[str, Any] = {str(member): member for member in built}
        for index, written in enumerate(tree):
            yield index, by_digits.get(str(written).lstrip("+0")), written
    elif isinstance(tree, list) and isinstance(built, Sequence):
        yield from zip(range(len(tree)), built, tree, strict=False)
    elif isinstance(tree, dict):
        fields = _model_fields(built) if hasattr(type(built), "model_fields_set") else _fields(built)
        # The keys of a dictionary may have become numbers.
        by_name = {str(_unwrap(key)): value for key, value in (fields or {}).items()}
        yield from ((key, by_name.get(key), written) for key, written in tree.items())


def _unused(built: Any, tree: Any) -> Iterator[str]:
    """Yield the paths in ``tree`` for which a dataclass or a pydantic model has no field."""
    if isinstance(tree, list) and isinstance(built, (list, tuple)):
        built, tree = dict(enumerate(built)), dict(enumerate(tree))
    if isinstance(tree, dict):
        fields = _fields(built)
        for key, value in tree.items():
            if fields is not None and key in fields:
                yield from (f"{key}.{path}" for path in _unused(fields[key], value))
            elif fields is not None and not isinstance(built, dict):
                yield key


def _fields(built: Any) -> dict[Any, Any] | None:
    """Return the values of a model by the keys that it reads; ``None`` if these are not known."""
    if isinstance(built, dict):
        return built
    if dataclasses.is_dataclass(built):
        return {field.name: getattr(built, field.name) for field in dataclasses.fields(built) if field.init}
    if getattr(built, "model_extra", {}) is not None or built.__pydantic_root_model__:
        return None
    return _model_fields(built)


def _model_fields(built: Any) -> dict[Any, Any]:
    """Return the values of a pydantic model by their names and aliases."""
    fields: dict[Any, Any] = {}
    for name in built.model_fields_set:
        alias = getattr(built.__class__.model_fields.get(name), "validation_alias", None)
        for key in [name, *getattr(alias, "choices", [alias])]:
            fields[getattr(key, "path", [key])[0]] = getattr(built, name)
    return fields


def _faults(error: Any, tree: Any) -> str:
    """Describe why a configuration does not fit: one line for each fault, with its path."""
    if not type(error).__module__.startswith("pydantic_core") or not hasattr(error, "errors"):
        return _reason(error)
    lines: list[str] = []
    for fault in error.errors():
        at, path = tree, ""
        for name in fault["loc"]:
            # A location also names the members of unions, which are not in the tree.
            with contextlib.suppress(LookupError, TypeError):
                at, path = at if fault["type"] == "missing" else at[name], _join(path, str(name))
        lines.append(f'{fault["msg"]} path="{path}"')
    return "\n".join(lines)


def _reason(error: BaseException) -> str:
    text = str(error)
    return f"{type(error).__name__}: {text}" if text else type(error).__name__


def in_loop(awaitable: Awaitable[T], loop: asyncio.AbstractEventLoop | None) -> Future[T]:
    """Run an awaitable in the event loop of another thread."""
    coroutine: Coroutine[Any, Any, T] = _as_coroutine(awaitable)
    if loop is None:
        coroutine.close()
        raise TypeError("asynchronous functions require an event loop, use folkmoot.Client")
    try:
        return asyncio.run_coroutine_threadsafe(coroutine, loop)
    except BaseException:
        coroutine.close()
        raise


def _as_coroutine(awaitable: Awaitable[T]) -> Coroutine[Any, Any, T]:
    if inspect.iscoroutine(awaitable):
        return awaitable

    async def wrapped() -> T:
        return await awaitable

    return wrapped()


_UNIONS: tuple[object, ...] = (Union, types.UnionType)


def build(kind: Any, value: Any, path: str) -> Any:
    """Convert a JSON value to a type. On a mismatch, raise ``ValueError`` with the value's path."""
    if kind is Any or kind is object:
        return value
    if dataclasses.is_dataclass(kind) and isinstance(kind, type):
        return _build_dataclass(kind, value, path)
    origin, args = get_origin(kind), get_args(kind)
    if origin in _UNIONS:
        return _build_union(args, value, path)
    if origin is Literal:
        for choice in args:
            if type(choice) is type(value) and choice == value:
                return value
        raise _misfit(path, " or ".join(repr(choice) for choice in args), value)
    if isinstance(kind, typing.NewType):
        return build(kind.__supertype__, value, path)
    if origin is typing.Annotated:
        return build(args[0], value, path)
    if isinstance(kind, type) and issubclass(kind, enum.Enum):
        try:
            return kind(value)
        except ValueError:
            raise _misfit(path, " or ".join(repr(item.value) for item in kind), value) from None
    container = origin or kind
    if container in (list, tuple, set, frozenset, Sequence):
        return _build_sequence(container, args, value, path)
    if container in (dict, Mapping):
        if not isinstance(value, dict):
            raise _misfit(path, "an object", value)
        key_kind, value_kind = args or (str, Any)
        entries = typing.cast("dict[str, Any]", value)
        return {
            build(key_kind, key, path): build(value_kind, item, _join(path, key))
            for key, item in entries.items()
        }
    return _build_scalar(kind, value, path)


def _build_scalar(kind: Any, value: Any, path: str) -> Any:
    if kind is None or kind is type(None):
        if value is None:
            return None
        raise _misfit(path, "null", value)
    if kind is bool or kind is str:
        if isinstance(value, kind):
            return value
    elif kind is int:
        if isinstance(value, int) and not isinstance(value, bool):
            return value
    elif kind is float:
        if isinstance(value, (int, float)) and not isinstance(value, bool):
            return float(value)
    elif callable(kind):
        # Another type, such as ``pathlib.Path``, is constructed from the plain value.
        try:
            # Keep the decimal digits of the JSON text, not the exact binary fraction.
            return kind(repr(value) if kind is Decimal and isinstance(value, float) else value)
        except (TypeError, ValueError, ArithmeticError) as error:
            raise ValueError(f'{error} path="{path}"') from error
    names = {bool: "true or false", str: "a string", int: "an integer", float: "a number"}
    raise _misfit(path, names.get(kind, str(kind)), value)


def _build_sequence(container: Any, args: tuple[Any, ...], value: Any, path: str) -> Any:
    if not isinstance(value, list):
        raise _misfit(path, "a list", value)
    items: list[Any] = value
    if container is tuple and args and args[-1] is not Ellipsis:
        if len(args) != len(items):
            raise _misfit(path, f"a list of {len(args)}", value)
        return tuple(
            [
                build(kind, item, f"{path}/{at}")
                for at, (kind, item) in enumerate(zip(args, items, strict=True))
            ]
        )
    kind = args[0] if args else Any
    built = [build(kind, item, f"{path}/{at}") for at, item in enumerate(items)]
    return built if container in (list, Sequence) else container(built)


def _build_union(kinds: tuple[Any, ...], value: Any, path: str) -> Any:
    errors: list[str] = []
    for kind in kinds:
        try:
            return build(kind, value, path)
        except ValueError as error:
            errors.append(str(error))
    raise ValueError("\nor ".join(errors))


def _build_dataclass(kind: type[Any], value: Any, path: str) -> Any:
    if not isinstance(value, dict):
        raise _misfit(path, f"an object ({kind.__name__})", value)
    entries = typing.cast("dict[str, Any]", value)
    hints = typing.get_type_hints(kind, include_extras=True)
    arguments: dict[str, Any] = {}
    for field in dataclasses.fields(kind):
        if not field.init:
            continue
        if field.name in entries:
            arguments[field.name] = build(hints[field.name], entries[field.name], _join(path, field.name))
        elif field.default is dataclasses.MISSING and field.default_factory is dataclasses.MISSING:
            raise ValueError(f'value is missing path="{_join(path, field.name)}"')
    # Unknown fields are no error: they may be for newer programs that read the same configuration.
    return kind(**arguments)


def _join(path: str, name: str) -> str:
    return f"{path}/{name}" if path else name


def _misfit(path: str, wanted: str, value: object) -> ValueError:
    return ValueError(f'must be {wanted}, not this {type(value).__name__} path="{path}"')

"""Typed configuration, for asyncio."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from types import TracebackType
from typing import Any, Generic, TypeVar, Union, cast

from . import _convert as conv
from . import _encode as enc
from . import _native as native
from ._call import Call, run, same
from ._requests import publication
from ._scope import Acquire, Held, MaybeAwaitable, callback_loop
from ._stream import Stream
from ._typed import READERS, checker
from ._types import ConfigChange, ConfigHeard, ConfigItems, ConfigRejected, ConfigSource

T = TypeVar("T")

Validate = Callable[["T | None", T], MaybeAwaitable[bool | None]]
"""Validator that receives the current and the new value. It rejects the new value by raising an exception or
returning ``False``. Its timeout is five seconds."""


class ConfigEvents(Stream[Union[ConfigChange[T], ConfigRejected, ConfigHeard]], Generic[T]):
    """Events of a configuration: its current value, changes and rejections, and the store's reachability."""


class ConfigWatch(Generic[T]):
    """Yields the current configuration, then each new one. It may skip some, but never the latest."""

    def __init__(self, events: ConfigEvents[T]) -> None:
        self._events = events

    def __aiter__(self) -> AsyncIterator[ConfigChange[T]]:
        return self

    async def __anext__(self) -> ConfigChange[T]:
        while True:
            event = await self._events.__anext__()
            if isinstance(event, ConfigChange):
                return event

    async def __aenter__(self) -> ConfigWatch[T]:
        await self._events.__aenter__()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stop()

    # asyncio only
    async def aclose(self) -> None:
        """Stop watching."""
        self.stop()

    def stop(self) -> None:
        """Stop watching. Requires no event loop."""
        self._events.stop()


class TypedConfig(Held, Generic[T]):
    """A configuration that is updated from the store. ``current`` is always valid."""

    def __init__(self, reader: native.ConfigReader) -> None:
        self._native = reader
        READERS.add(self)

    @property
    def current(self) -> T:
        """The last valid configuration."""
        return cast("T", self._native.current())

    @property
    def revision(self) -> int:
        """The revision of the current configuration."""
        return self._native.state()[1]

    @property
    def source(self) -> ConfigSource:
        """The source of the current configuration."""
        return self._native.state()[2]

    @property
    def stale(self) -> bool:
        """Whether the store is unreachable, in which case the configuration may be out of date."""
        return self._native.state()[3]

    def watch(self) -> ConfigWatch[T]:
        """Watch the changes: ``async for change in config.watch():``."""
        return ConfigWatch(self.events())

    def events(self) -> ConfigEvents[T]:
        """Watch the changes, the rejected configurations, and the store's reachability."""
        return ConfigEvents(self._native.watch, conv.config_event)

    def stop(self) -> None:
        """Stop updating the configuration. Requires no event loop."""
        self._native.stop()

    async def _leave(self) -> None:
        self.stop()


class Config:
    """The configuration items of a namespace, which any client of the store can change."""

    def __init__(self, config: native.Config, namespace: str) -> None:
        self._native = config
        self._namespace = namespace

    @property
    def namespace(self) -> str:
        """The name of the namespace."""
        return self._namespace

    async def get(self, path: str) -> bytes | None:
        """Return the stored bytes of one item; ``None`` if it does not exist."""
        return await run(Call(self._native.get(enc.text(path, "path")), same))

    async def items(self) -> ConfigItems:
        """Return all items."""
        return await run(Call(self._native.items(), conv.config_items))

    async def set(self, path: str, value: object) -> int:
        """Set one item, and return the revision. See ``publish`` for the values."""
        return await self.publish({path: value})

    async def remove(self, path: str) -> int:
        """Delete one item, and return the revision."""
        return await self.publish({path: None})

    async def publish(self, changes: Mapping[str, object], *, based_on: int | None = None) -> int:
        """Change several items in one transaction, and return the revision. ``None`` deletes an item.

        A text that does not parse is rejected. Numbers and booleans are written as JSON. So are dictionaries,
        lists, dataclasses and pydantic models, whose path must end with ``.json``.

        Pass the revision of ``items()`` as ``based_on`` to get ``Conflict`` if an item was changed after it.
        """
        revision = None if based_on is None else enc.count(based_on, "based_on")
        return await run(Call(self._native.publish(publication(changes), revision), same))

    def typed(
        self,
        model: type[T] | Callable[[dict[str, Any]], T],
        *,
        validate: Validate[T] | None = None,
        extends: Iterable[str] = (),
        cache_dir: str | os.PathLike[str] | None = None,
        initial_timeout: float | None = None,
        debounce: float | None = None,
    ) -> Acquire[TypedConfig[T]]:
        """Read the namespace as a typed value, kept up to date: ``settings = await config.typed(Settings)``.

        ``model`` is a pydantic model, a dataclass, or a callable that converts a dictionary. A configuration
        that does not fit it, or that ``validate`` rejects, is not used: the last valid one remains. If the
        first one is invalid, the call raises ``Rejected`` or ``InvalidConfig``.

        ``extends`` lists other namespaces whose items serve as defaults; earlier ones take precedence.
        ``cache_dir`` is a directory for the last valid configuration, which is used if the store does not
        respond within ``initial_timeout``, 5 s by default. Changes are batched until none has arrived for
        ``debounce``, 0.05 s by default.
        """
        below = enc.texts(extends, "extends")
        folder = enc.folder(cache_dir, "cache_dir")
        patience = enc.optional_seconds(initial_timeout, "initial_timeout", zero=False)
        pause = enc.optional_seconds(debounce, "debounce")
        checker(model, validate, _NO_LOOP)

        async def acquire() -> TypedConfig[T]:
            check = checker(model, validate, callback_loop())
            return TypedConfig(
                await run(Call(self._native.open(check, below, folder, patience, pause), same))
            )

        return Acquire(acquire)


# Placeholder for the event loop, used when arguments are only being validated.
_NO_LOOP = cast("asyncio.AbstractEventLoop", object())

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
from ._call import Call, run, same, settle
from ._model import reported_schema
from ._requests import lookup, publication
from ._scope import Acquire, Held, MaybeAwaitable, callback_loop
from ._stream import Stream
from ._typed import LISTENING, READERS, applier, checker, schema_text
from ._types import (
    ConfigChange,
    ConfigHeard,
    ConfigItems,
    ConfigRejected,
    ConfigSource,
    ItemChange,
    NameKind,
    ReaderStatus,
    Release,
)

T = TypeVar("T")

Validate = Callable[["T | None", T], MaybeAwaitable[bool | None]]
"""Validator that receives the current and the new value. It rejects the new value by raising an exception or
returning ``False``. Its timeout is five seconds."""

OnChange = Callable[["T | None", T], object]
"""Callback that receives the old and the new value, and puts the new one into effect."""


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
        LISTENING.discard(self)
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

    async def get(
        self, path: str, *, kind: NameKind | None = None, profile: str | None = None
    ) -> bytes | None:
        """Return an item as stored, or the value at a dotted path; ``None`` if it does not exist."""
        return await run(Call(self._native.get(enc.text(path, "path"), *lookup(kind, profile)), same))

    async def items(self) -> ConfigItems:
        """Return all items."""
        return await run(Call(self._native.items(), conv.config_items))

    async def set(
        self, path: str, value: object, *, kind: NameKind | None = None, profile: str | None = None
    ) -> int:
        """Set an item or the value at a dotted path, and return the revision. See ``publish``."""
        return await self.publish({path: value}, kind=kind, profile=profile)

    async def remove(self, path: str, *, kind: NameKind | None = None, profile: str | None = None) -> int:
        """Delete an item or the value at a dotted path, and return the revision."""
        return await self.publish({path: None}, kind=kind, profile=profile)

    async def publish(
        self,
        changes: Mapping[str, object],
        *,
        based_on: int | None = None,
        message: str = "",
        replace: bool = False,
        labels: Mapping[str, str] | None = None,
        percent: int | None = None,
        keep: int | None = None,
        kind: NameKind | None = None,
        profile: str | None = None,
    ) -> int:
        """Change several items in one transaction, and return the revision. ``None`` deletes an item.

        A dotted path such as ``db.pool_size`` changes that value in the file that holds it. ``kind`` chooses
        if a name is both an item and a path, and ``profile`` if several documents have the value.

        A text that does not parse is rejected. Numbers and booleans are written as JSON. So are dictionaries,
        lists, dataclasses and pydantic models, whose path must end with ``.json``.

        Pass the revision of ``items()`` as ``based_on`` to get ``Conflict`` if an item was changed after it.

        The change is one release, which ``message`` describes. ``replace`` removes all other items.
        ``labels`` and ``percent`` limit it to some readers, until ``promote`` or ``abort``. ``keep`` sets how
        many releases the namespace keeps.
        """
        options = (
            enc.optional_count(based_on, "based_on"),
            enc.text(message, "message", empty=True),
            enc.flag(replace, "replace"),
            enc.labels(labels),
            enc.optional_count(percent, "percent"),
            enc.optional_count(keep, "keep"),
        )
        pending = self._native.publish(publication(changes), options, *lookup(kind, profile))
        return await run(Call(pending, same))

    async def history(self) -> tuple[Release, ...]:
        """Return the kept releases, newest first."""
        return await settle(self._native.history())

    async def diff(
        self, before: int | None = None, after: int | None = None, *, show_secrets: bool = False
    ) -> tuple[ItemChange, ...]:
        """Return the items that differ between two releases.

        By default, these are the changes of the newest one, without secrets.
        """
        return await settle(
            self._native.diff(
                enc.optional_count(before, "before"),
                enc.optional_count(after, "after"),
                enc.flag(show_secrets, "show_secrets"),
            )
        )

    async def rollback(self, to: int | None = None, *, message: str = "") -> Release:
        """Publish the items of the release ``to`` again.

        By default, this aborts the rollout, or else takes the last change back.
        """
        return await settle(
            self._native.rollback(enc.optional_count(to, "to"), enc.text(message, "message", empty=True))
        )

    async def promote(self, *, message: str = "") -> Release:
        """Publish the values of the rollout to all readers."""
        return await settle(self._native.promote(enc.text(message, "message", empty=True)))

    async def abort(self, *, message: str = "") -> Release:
        """End the rollout. Its readers return to the items of all others."""
        return await settle(self._native.abort(enc.text(message, "message", empty=True)))

    async def set_schema(self, schema: object) -> None:
        """Store the JSON Schema that each publication must match.

        ``None`` removes it. Pass a pydantic model, a dictionary or JSON text.
        """
        await settle(self._native.set_schema(schema_text(schema)))

    async def schema(self) -> str | None:
        """Return the text of the JSON Schema."""
        return await settle(self._native.schema())

    async def readers(self) -> tuple[ReaderStatus, ...]:
        """Return the readers that report, with the release that each one runs."""
        return await settle(self._native.readers())

    async def wait_for_readers(
        self,
        revision: int,
        timeout: float | None = None,
        *,
        rollback_on_reject: bool = False,
        min_readers: int = 1,
    ) -> tuple[ReaderStatus, ...]:
        """Wait until all readers run the publication at ``revision``.

        The errors ``Rejected`` and ``DeadlineExceeded`` name the readers that refuse it or lag. The default
        ``timeout`` is 30 s, plus the time for readers that restart in turns. ``FailedPrecondition`` is raised
        if fewer than ``min_readers`` confirm the release; pass 0 for a first deployment.
        """
        return await settle(
            self._native.wait_for_readers(
                enc.count(revision, "revision"),
                enc.optional_seconds(timeout, "timeout"),
                enc.flag(rollback_on_reject, "rollback_on_reject"),
                enc.count(min_readers, "min_readers"),
            )
        )

    def typed(
        self,
        model: type[T] | Callable[[dict[str, Any]], T],
        *,
        validate: Validate[T] | None = None,
        on_change: OnChange[T] | None = None,
        extends: Iterable[str] = (),
        profiles: Iterable[str] = (),
        cache_dir: str | os.PathLike[str] | None = None,
        initial_timeout: float | None = None,
        debounce: float | None = None,
        id: str | None = None,  # noqa: A002
        labels: Mapping[str, str] | None = None,
        age_key_file: str | os.PathLike[str] | None = None,
    ) -> Acquire[TypedConfig[T]]:
        """Read the namespace as a typed value, kept up to date: ``settings = await config.typed(Settings)``.

        ``model`` is a pydantic model, a dataclass, or a callable that converts a dictionary. A configuration
        that does not fit it, or that ``validate(old, new)`` rejects, is not used: the last valid one remains.
        If the first one is invalid, the reader tries the stable release, or else its cache.
        If that fails too, the call raises ``Rejected`` or ``InvalidConfig``. The reader reports a pydantic
        model or a dataclass, so that the command line and the console refuse a value that does not fit it.

        ``on_change(old, new)`` puts each valid configuration into effect, and the first one, with ``None`` as
        ``old``, before this call returns. An exception rejects the release, and the callback then receives
        the last accepted configuration again.

        ``profiles`` select the documents of YAML and properties items, as in Spring.
        ``extends`` lists other namespaces whose items serve as defaults; earlier ones take precedence.
        ``cache_dir`` is a directory for the last valid configuration, which is used if the store does not
        respond within ``initial_timeout``, 5 s by default. Changes are batched until none has arrived for
        ``debounce``, 0.05 s by default. Unless you set it, a release after a quiet period arrives at once.

        Rollouts select the reader by its ``labels`` and its ``id``, which is the instance id by default.
        ``age_key_file`` has the private keys that decrypt secrets; ``FOLKMOOT_AGE_KEY_FILE`` by default.
        """
        selection = enc.texts(extends, "extends"), enc.texts(profiles, "profiles"), reported_schema(model)
        paths = enc.folder(cache_dir, "cache_dir"), enc.folder(age_key_file, "age_key_file")
        patience = enc.optional_seconds(initial_timeout, "initial_timeout", zero=False)
        pause = enc.optional_seconds(debounce, "debounce")
        identity = enc.optional_text(id, "id"), enc.labels(labels)
        checker(model, validate, _NO_LOOP)
        applier(on_change, _NO_LOOP)

        async def acquire() -> TypedConfig[T]:
            loop = callback_loop()
            callbacks = checker(model, validate, loop), applier(on_change, loop)
            opening = self._native.open(callbacks, selection, paths, (patience, pause), identity)
            reader: TypedConfig[T] = TypedConfig(await settle(opening))
            if on_change is not None:
                LISTENING.add(reader)
            return reader

        return Acquire(acquire)


# Placeholder for the event loop, used when arguments are only being validated.
_NO_LOOP = cast("asyncio.AbstractEventLoop", object())

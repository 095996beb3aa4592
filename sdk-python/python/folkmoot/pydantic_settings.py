"""A settings source for pydantic-settings. Install it with the extra ``folkmoot[pydantic-settings]``."""

from __future__ import annotations

import json
import os
from collections.abc import Iterable
from contextlib import closing, nullcontext

from pydantic_settings import BaseSettings, InitSettingsSource

from . import _encode as enc
from .sync import Client
from .sync._call import settle

__all__ = ["FolkmootSettingsSource"]


class FolkmootSettingsSource(InitSettingsSource):
    """Reads a configuration namespace once, each time that the settings are created.

    Return it from ``settings_customise_sources``. To follow releases, use ``Lifecycle`` or ``Config.typed``.
    """

    def __init__(
        self,
        settings_cls: type[BaseSettings],
        namespace: str,
        *,
        client: Client | None = None,
        extends: Iterable[str] = (),
        profiles: Iterable[str] = (),
        cache_dir: str | os.PathLike[str] | None = None,
    ) -> None:
        """Read the namespace. If the store is unreachable and there is no cache, this raises its error.

        A given ``client`` stays open; by default, one is made from the environment. The other options are
        those of ``Config.typed``.
        """
        selection = enc.texts(extends, "extends"), enc.texts(profiles, "profiles")
        cache = enc.folder(cache_dir, "cache_dir")
        # Entering the client itself would wait for the store, even if there is a cache.
        with nullcontext(client) if client else closing(Client()) as reading:
            text = settle(reading.config(namespace)._native.read(*selection, cache))

        super().__init__(settings_cls, json.loads(text))
        self._namespace = namespace

    def __repr__(self) -> str:
        # The base class would show the values, which can be secret.
        return f"FolkmootSettingsSource(namespace={self._namespace!r})"

"""The model that a reader reports, as the command line uses it."""

from __future__ import annotations

import datetime as dt
import enum
import json
import re
import subprocess
from contextlib import suppress
from dataclasses import dataclass, field, make_dataclass
from decimal import Decimal
from ipaddress import IPv4Address
from pathlib import Path
from typing import Annotated, Any, Literal, cast
from uuid import UUID

import pydantic
import pytest
from pydantic import AliasChoices, BaseModel, BeforeValidator, Field, SecretStr, StringConstraints

from folkmoot._typed import parser
from folkmoot.sync import Client

from .testd import BINARY, Store


class Level(enum.Enum):
    INFO = "info"
    WARN = "warn"


class Colour(str, enum.Enum):
    INFO = "INFO"

    @classmethod
    def _missing_(cls, value: object) -> Colour | None:
        return cls.__members__.get(str(value).upper())


class Port(enum.IntEnum):
    ONE = 1
    SEVEN = 7


PLAIN_TYPES: dict[str, Any] = {
    "integer": int,
    "number": float,
    "flag": bool,
    "text": str,
    "optional": int | None,
    "level": Level,
    "port": Port,
    "colour": Colour,
    "choice": Literal["yes", 7],
    "names": list[str],
    "pair": tuple[int, int],
    "unique": set[int],
    "weights": dict[str, float],
    "path": Path,
    "money": Decimal,
}
PYDANTIC_TYPES: dict[str, Any] = {
    "small": Annotated[int, Field(ge=0, le=10)],
    "url": pydantic.HttpUrl,
    "database": pydantic.PostgresDsn,
    "timeout": dt.timedelta,
    "moment": dt.datetime,
    "day": dt.date,
    "hour": dt.time,
    "id": UUID,
    "address": IPv4Address,
    "size": pydantic.ByteSize,
    "hidden": SecretStr,
    "skipped": pydantic.SkipValidation[int],
    "stripped": Annotated[str, StringConstraints(strip_whitespace=True, max_length=1)],
    "caseless": Annotated[str, Field(pattern=re.compile("^YES$", re.I))],
    "split": Annotated[list[str], BeforeValidator(lambda value: str(value).split(","))],
}
VALUES: list[Any] = [
    *[0, 1, 7, 7.0, 0.5, 30, True, None, [], [1, 1], ["7", 7], ["a"], {"a": "1"}],
    *["", "7", " 7 ", "1_0", "7.0", "1e3", "inf", "yes", "off", "info", "1 KiB", "10.0.0.1"],
    *["https://bücher.example/a b", "postgres://a:1,b:2/shop", "PT1M", "-1 day, 01:30:00", "2d", "08:00"],
    *["2027-01-10", "2027-01-10 08:00", "2027-01-10T00:00:00Z", "1800000000", "0" * 32],
]


def cli(store: Store, *words: str) -> subprocess.CompletedProcess[str]:
    command = [str(BINARY), f"--endpoints={store.endpoint}", "--command-timeout=60s", *words]
    return subprocess.run(command, capture_output=True, text=True)


def pydantic_model(types: dict[str, Any]) -> Any:
    fields: dict[str, Any] = {name: (kind, None) for name, kind in types.items()}
    return pydantic.create_model("Model", **fields)


def dataclass_model(types: dict[str, Any]) -> Any:
    return make_dataclass("Model", [(name, kind, field(default=None)) for name, kind in types.items()])


@pytest.mark.parametrize(
    ("model", "names", "refused"),
    [
        (
            pydantic_model(PLAIN_TYPES | PYDANTIC_TYPES),
            PLAIN_TYPES | PYDANTIC_TYPES,
            "integer=abc small=11 url=example.com timeout=30s day=soon money=x level=loud names=a",
        ),
        (dataclass_model(PLAIN_TYPES), PLAIN_TYPES, "integer=1.5 flag=yes optional=x choice=no pair=1"),
    ],
    ids=["pydantic", "dataclass"],
)
def test_cf_29_nothing_that_the_reader_accepts_is_refused(
    folkmoot_server: Store, name: str, model: Any, names: dict[str, Any], refused: str
) -> None:
    parse = parser(model)
    with Client(folkmoot_server.endpoint, request_timeout=20) as client, client.config(name).typed(model):
        for value in VALUES:
            accepted: dict[str, Any] = {}
            for setting in names:
                with suppress(ValueError, TypeError):
                    parse(json.dumps({setting: value}))
                    accepted[setting] = value
            done = cli(folkmoot_server, "config", "set", name, "_.json", json.dumps(accepted), "--dry-run")
            assert (done.returncode, "reader" in done.stderr) == (0, False), (value, done.stderr)

        for setting, text in (pair.split("=") for pair in refused.split()):
            done = cli(folkmoot_server, "config", "set", name, setting, text)
            assert f"would reject this: {setting} " in done.stderr
        assert not client.config(name).history()


class Database(BaseModel):
    pool_size: int = Field(default=5, description="Connections to keep open")
    code: str = Field(default="hunter2", json_schema_extra={"writeOnly": True})


class Shop(BaseModel, populate_by_name=True, extra="forbid"):
    rps: int = Field(10, le=100, validation_alias=AliasChoices("rps", "rate"))
    max_items: int = Field(1, alias="maxItems")
    db: Database = Database(pool_size=9)
    api_token: str = Field("hunter2", alias="t")
    lucky: pydantic.Secret[int] = cast("Any", 918273)
    spare: Database | None = None
    made: Database = Field(default_factory=Database)


@dataclass
class PlainShop:
    rps: int = field(default=10, metadata={"description": "Requests in a second"})
    code: str = field(default="hunter2", repr=False)


def test_cf_29_settings_are_listed_without_the_defaults_of_secrets(store: Store, name: str) -> None:
    def run(command: str) -> subprocess.CompletedProcess[str]:
        verb, *words = command.split()
        return cli(store, "config", verb, name, *words)

    def rows() -> dict[str, str]:
        return dict(" ".join(line.split()).split(" ", 1) for line in run("settings").stdout.splitlines())

    with Client(store.endpoint, request_timeout=20) as client, client.config(name).typed(Shop):
        assert name in cli(store, "config", "list").stdout
        assert "rsp (did you mean rps?); correct it, or pass --force" in run("set rsp 1").stderr
        for command in "set rate 1 --dry-run", "set max_items 2 --wait", "set rps 7 --wait":
            assert run(command).returncode == 0
        assert "published" in (forced := run("set rps 500 --force --wait")).stdout
        assert "maximum of 100" in forced.stderr
        assert forced.returncode == 1

        assert rows()["rps"] == "integer, <= 100 10 500 (rejected) 7 -"
        assert rows()["db.pool_size"] == "integer 9 - 9 Connections to keep open"
        assert rows()["db.code"] == rows()["t"] == "string *** - *** -"
        assert rows()["maxItems"] == "integer 1 - 2 -"
        assert rows()["lucky"] == "integer *** - *** -"
        assert rows()["spare.pool_size"].startswith("integer - - - ")
        assert rows()["made.pool_size"].startswith("integer 5 - 5 ")
        assert "max_items is not of type" in run("set max_items x").stderr
        assert run("rollback --wait").returncode == 0

        with client.config(name).typed(PlainShop, id="new"):
            assert "some readers" in (warned := run("set rps 500 --dry-run")).stderr
            assert warned.returncode == 0
            assert rows()["code"].startswith("string ***")
            assert "hunter2" not in cli(store, "get", "--prefix", f"config/{name}/").stdout

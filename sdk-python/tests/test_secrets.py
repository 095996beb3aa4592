"""Encrypted secrets in a typed configuration."""

from __future__ import annotations

import base64
import subprocess
from pathlib import Path
from typing import Any

import pytest
from pydantic import BaseModel, Field, SecretStr

from folkmoot import InvalidConfig
from folkmoot.sync import Client

from .conftest import eventually_sync
from .testd import BINARY, Store


class Settings(BaseModel):
    password: SecretStr = Field(max_length=20)
    rps: int = 1


def test_cf_24_a_publisher_encrypts_and_only_a_reader_with_the_key_decrypts(
    store: Store, name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    key = tmp_path / "key"
    command = [str(BINARY), f"--endpoints={store.endpoint}", "--command-timeout=60s", "config"]
    recipient = subprocess.check_output([*command, "keygen", str(key)], text=True).strip()
    with Client(store.endpoint, request_timeout=20) as client:
        config = client.config(name)
        config.set_schema(Settings)
        subprocess.run([*command, "recipients", "set", name, recipient], check=True)
        config.set("password", "918273645546")
        config.set("rps", "2")
        assert "folkmoot-age:" in str(config.get("password"))

        with pytest.raises(InvalidConfig, match="FOLKMOOT_AGE_KEY_FILE"):
            config.typed(Settings)
        with config.typed(Settings, age_key_file=key) as reader:
            assert reader.current.password.get_secret_value() == "918273645546"
        monkeypatch.setenv("FOLKMOOT_AGE_KEY_FILE", str(key))
        with config.typed(Settings) as reader:
            assert reader.current.password.get_secret_value() == "918273645546"


@pytest.mark.parametrize("hook", ["validate", "on_change"])
@pytest.mark.parametrize("is_encrypted", [False, True])
def test_c_11_an_applications_error_is_in_its_log_but_not_in_the_store(
    store: Store, name: str, tmp_path: Path, caplog: pytest.LogCaptureFixture, hook: str, is_encrypted: bool
) -> None:
    first = "hunter2-canary"
    message = f"login with {first} failed, sent {base64.b64encode(first.encode())!r}"

    def reconnect(old: Settings | None, new: Settings) -> None:
        if new.rps == 13:
            raise ValueError(message)

    key = tmp_path / "key"
    command = [str(BINARY), f"--endpoints={store.endpoint}", "--command-timeout=60s", "config"]
    recipient = subprocess.check_output([*command, "keygen", str(key)], text=True).strip()
    with Client(store.endpoint, request_timeout=20) as client:
        config = client.config(name)
        config.set_schema(Settings)
        if is_encrypted:
            subprocess.run([*command, "recipients", "set", name, recipient], check=True)
        config.set("password", first)

        hooks: dict[str, Any] = {hook: reconnect}
        with config.typed(Settings, age_key_file=key, **hooks):
            subprocess.run([*command, "set", name, "password", "badger", "--wait"], check=True)
            refused = subprocess.run(
                [*command, "set", name, "rps", "13", "--wait"], capture_output=True, text=True
            )
            assert "may contain a secret" in refused.stderr
            eventually_sync("the log", lambda: message in caplog.text)

            # The reason is in the report and in the release's state, and then moves to the next record.
            read_all = [*command[:-1], "get", f"config/{name}/", "--prefix"]
            while_failed = subprocess.check_output(read_all)
            config.set("rps", "14")
            for stored in while_failed, subprocess.check_output(read_all):
                assert b"may contain a secret" in stored
                assert b"login with" not in stored

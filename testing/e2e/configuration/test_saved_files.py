"""Files as people, Windows and editors save them, and text on its way to a shell or a terminal."""

import json
import os
import pty
import subprocess

import pytest


@pytest.fixture
def member(stage):
    return stage.store


def save(member, name, text, encoding="utf-8"):
    """Writes a file with the line ends of Windows."""
    path = member.site.folder / name
    path.parent.mkdir(parents=True, exist_ok=True)
    mark = "\ufeff" if encoding == "utf-16-be" else ""
    path.write_text(mark + text, encoding=encoding, newline="\r\n")
    return path


def attempt(member, *words, **options):
    command = [member.site.folkmoot, "--endpoints", member.url, *words]
    return subprocess.run(command, env=member.site.env, stderr=subprocess.PIPE, check=False, **options)


def refusal(member, *words, **options):
    result = attempt(member, *words, **options)
    assert result.returncode in (1, 2)
    return result.stderr.decode()


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-be"])
def test_a_folder_means_the_same_in_each_encoding(member, encoding):
    for name, text in {
        "a.yaml": "city: Zürich\ntext: |\n  x\n  y\n",
        "b.toml": 'text = """\nx\ny"""\n',
        "c.env": 'TEXT="x\ny"\n',
        "d.properties": "city=Zürich\n",
        "e.json": '{"city": "Zürich"}\n',
        "f.txt": "x",
        "debug": "false\n\n",
        "a.yaml~": "password: old\n",
    }.items():
        save(member, f"{encoding}/{name}", text, encoding)
    schema = save(member, "schema.json", '{"required": ["debug"]}\n', encoding)

    applied = attempt(member, "config", "apply", member.site.folder / encoding, "--schema", schema)
    assert applied.returncode == 0 and b"a.yaml~" in applied.stderr, applied.stderr
    city = {"city": "Zürich"}
    assert json.loads(member.run("config", "get", encoding, "--tree")) == {
        "a": city | {"text": "x\ny\n"},
        "b": {"text": "x\ny"},
        "c": {"TEXT": "x\ny"},
        "d": city,
        "e": city,
        "f": "x",
        "debug": False,
    }

    template = save(member, "template", f"{{{{ config('{encoding}').a.city }}}}", encoding)
    assert member.run("render", f"{template}:out", "--dry-run").startswith("Zürich")
    with save(member, "txn", f"\nput {encoding} é\n\n\n", encoding).open("rb") as file:
        assert attempt(member, "txn", stdin=file).returncode == 0
    assert member.run("get", encoding, "--print-value-only").strip() == "é"


def test_a_file_that_would_be_misread_is_refused_with_its_line(member):
    for text, encoding, cause in [
        ("a: 1\ncity: Zürich", "cp1252", "line 2 is not UTF-8"),
        ("a: 1", "utf-16-le", "save the file as UTF-8"),
        ("db:\n\u00a0\u00a0pool: 20", "utf-8", "U+00A0"),
    ]:
        assert cause in refusal(member, "config", "set", "bad", "_.yaml", "--file", save(member, "bad", text, encoding))


def test_endless_input_is_refused_at_a_stated_limit(member):
    for words, limit in [
        (["put", "large"], "32 MiB"),
        (["txn"], "32 MiB"),
        (["config", "set", "large", "a", "--file=/dev/stdin"], "700 KiB"),
        (["config", "schema", "set", "large", "-"], "700 KiB"),
    ]:
        with subprocess.Popen(["yes"], stdout=subprocess.PIPE) as source:
            assert limit in refusal(member, *words, stdin=source.stdout)
    assert "limit=1024" in refusal(member, "lock", "x" * 1025, "--", "true")


def test_a_terminal_gets_no_stored_control_character_and_a_pipe_gets_all(member):
    value = "a\x1b[2J\x07b"
    member.run("config", "set", "escapes", "motd", value)
    assert attempt(member, "config", "get", "escapes", "motd", stdout=subprocess.PIPE).stdout == value.encode()

    for words in ["config", "get", "escapes"], ["get", "config/escapes/items/motd"]:
        screen, terminal = pty.openpty()
        attempt(member, *words, stdout=terminal)
        os.close(terminal)
        with open(screen, "rb", buffering=0) as shown:
            assert rb"a\u001b[2J\u0007b" in shown.read(4096)

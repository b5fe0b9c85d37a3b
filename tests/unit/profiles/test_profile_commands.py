"""`logcluster profile`, the file that it writes, and files that were edited by hand."""

from __future__ import annotations

import json
import os
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest
import typer
from typer.testing import CliRunner, Result, _NamedTextIOWrapper

from logcluster.cli import profile as profile_commands
from logcluster.cli.admin import topics
from logcluster.cli.admin.topic_schedules import Scheduled
from logcluster.cli.app import app
from logcluster.cli.global_options import complete_profiles
from logcluster.cli.profile_scope import _LOCAL
from logcluster.client.profiles.document import Profiles, format_profiles, parse_profiles
from logcluster.client.profiles.settings import ConnectionSettings
from logcluster.model.queue_names import native_name


def run(line: str, **options: Any) -> Result:
    return CliRunner().invoke(app, line.split(), **options)


def facts(line: str) -> Any:
    shown = run(f"{line} -o json")
    assert shown.exit_code == 0, shown.stderr
    return json.loads(shown.stdout)


def test_create_use_and_remove(profiles_file: Path, tmp_path: Path) -> None:
    (tmp_path / "a.pw").write_text("hunter2\n")
    first = facts("--user alice profile create prod --bootstrap a:1,b:2 --password-file a.pw --tls-ca ca.crt")
    assert (first["current"], first["tls"], first["password_file"]) == (True, True, str(tmp_path / "a.pw"))
    assert facts("profile create eu.test --registry-url http://r:1/")["current"] is False
    assert profiles_file.stat().st_mode & 0o777 == 0o600
    assert "hunter2" not in profiles_file.read_text() + run("profile show").output + run("profile ls").output
    assert complete_profiles("p") == [("prod", "a:1,b:2")]

    facts("profile use eu.test")
    assert [(row["name"], row["current"]) for row in facts("profile ls")] == [("eu.test", True), ("prod", False)]
    assert facts("profile show")["registry_url"] == "http://r:1"
    assert facts("profile rm eu.test") == {"removed": "eu.test", "current": None}
    assert run("profile show").exit_code == 3
    assert facts("profile create third")["current"] is False
    assert facts("profile create fourth --use")["current"] is True
    assert facts("profile use --none") == {"current": None}


def test_set_changes_only_what_is_given(prod: Path) -> None:
    before = facts("profile show prod")
    del before["file"]
    assert facts("profile set prod --bootstrap c:3") == before | {"bootstrap": "c:3"}
    assert facts("profile set prod --user bob")["password_file"] is None
    assert facts("profile set prod --token-file /t --unset registry-url")["user"] is None
    assert facts("profile set prod --anonymous --no-tls") == before | dict.fromkeys(
        ["user", "password_file", "registry_url"]
    ) | {"bootstrap": "c:3", "tls": False}


@pytest.mark.parametrize(
    ("line", "exit_code", "message"),
    [
        ("create prod", 1, "profile prod already exists"),
        ("create a/b", 2, "is not a profile name"),
        ("create x --password-file f", 2, "--password-file requires --user"),
        ("create x --tls-cert f", 2, "--tls-cert requires --tls-key"),
        ("create x --registry-url http://u:hunter2@r", 2, "cannot contain a user"),
        ("create x --bootstrap u:hunter2@h:1", 2, "cannot contain a user"),
        ("create x --profile prod", 2, "--profile does not apply"),
        ("set prod", 2, "nothing to change"),
        ("set prod --unset colour", 2, "cannot unset 'colour'"),
        ("set prod --unset user", 2, "--password-file requires --user"),
        ("set x --user u", 3, "does not exist"),
        ("use x", 3, "choose one of prod, staging, local"),
        ("use", 2, "either a profile or --none"),
        ("rm x", 3, "does not exist"),
    ],
)
def test_bad_input_changes_nothing(prod: Path, line: str, exit_code: int, message: str) -> None:
    before = prod.read_bytes()
    shown = run(f"profile {line}")
    assert (shown.exit_code, prod.read_bytes()) == (exit_code, before)
    assert message in shown.stderr and "hunter2" not in shown.output


def test_variables_are_not_stored_but_mentioned(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("LOGCLUSTER_BOOTSTRAP", "a:1")
    shown = run("profile create x --token-file hunter2")
    assert "ignore the current profile while LOGCLUSTER_BOOTSTRAP is set" in shown.stderr
    assert "the file of --token-file does not exist" in shown.stderr and "hunter2" not in shown.output
    assert facts("profile show")["bootstrap"] is None


def test_a_link_stays_a_link_and_a_special_file_is_not_replaced(prod: Path, tmp_path: Path, monkeypatch) -> None:
    (tmp_path / "link").symlink_to(prod)
    monkeypatch.setenv("LOGCLUSTER_PROFILES_FILE", "link")
    facts("profile use local")
    assert (tmp_path / "link").is_symlink() and 'current = "local"' in prod.read_text()

    os.mkfifo(tmp_path / "fifo")
    monkeypatch.setenv("LOGCLUSTER_PROFILES_FILE", "fifo")
    monkeypatch.setattr(profile_commands, "read_profiles", lambda path: Profiles())
    assert "not a regular file" in run("profile create x").stderr and (tmp_path / "fifo").is_fifo()


def test_a_home_that_cannot_be_written(profiles_file: Path) -> None:
    profiles_file.parent.write_text("a file in place of the directory")
    assert facts("profile ls") == []
    shown = run("profile create x")
    assert shown.exit_code == 1 and "set LOGCLUSTER_PROFILES_FILE" in shown.stderr


def test_concurrent_changes_are_all_kept() -> None:
    def add(name: str) -> None:
        profile_commands._change(lambda profiles: Profiles({**profiles.by_name, name: ConnectionSettings()}))

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(add, "abcdefgh"))
    assert len(facts("profile ls")) == 8


def test_any_text_survives_the_file() -> None:
    profiles = Profiles({"a.b": ConnectionSettings(user='é"\\😀\u202e', password_file="/a b/'#")}, "a.b")
    assert parse_profiles(format_profiles(profiles).encode()) == profiles


def test_a_file_from_a_windows_editor() -> None:
    profiles = parse_profiles(b'\xef\xbb\xbfcurrent = "a"\r\n[profiles.a]\r\nbootstrap = "h:1, h:2"\r\n')
    assert profiles == Profiles({"a": ConnectionSettings(bootstrap="h:1,h:2")}, "a")


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('[profiles.a]\nboostrap = "h:1"', "profile a: unknown key 'boostrap'; did you mean bootstrap?"),
        ('[profile.a]\nuser = "u"', "did you mean profiles?"),
        ('bootstrap = "h:1"', "bootstrap must be below a heading"),
        ('[profiles]\nuser = "u"', "each profile needs a heading"),
        ("[profiles.a.b]", "a profile name with a dot needs quotes"),
        ('[profiles.a]\npassword = "hunter2"', "name that with password_file"),
        ("[profiles.a]\npassword = hunter2", "at line 2"),
        ('[profiles.a]\ntls = "false"', "tls must be true or false"),
        ("[profiles.a]\nbootstrap = []", "bootstrap must be a string that is not empty"),
        ('[profiles.a]\nbootstrap = "h"', "bootstrap: 'h' is not HOST:PORT"),
        ('[profiles.a]\ntls_ca = "c:\\temp"', "in single quotes"),
        ('[profiles.a]\nuser = "u"\ntoken_file = "t"', "cannot be combined"),
        ("current = 1", "current must be the name"),
        ("\udcff\udcfe", "not UTF-8"),
        ("#" * 1_100_000, "larger than"),
    ],
    ids=lambda text: ascii(text[-20:]),
)
def test_a_damaged_file_is_explained_and_never_overwritten(prod: Path, text: str, message: str) -> None:
    prod.write_bytes(os.fsencode(text))
    shown = run("profile create x")
    assert shown.exit_code == 1 and prod.read_bytes() == os.fsencode(text)
    assert message in shown.stderr and str(prod) in shown.stderr and "hunter2" not in shown.output


@pytest.mark.parametrize(
    "line", ["topic delete t", "group delete g", "queue delete g", "queue purge g", "user delete u"]
)
def test_a_confirmation_names_the_profile(prod: Path, monkeypatch: pytest.MonkeyPatch, line: str) -> None:
    monkeypatch.setattr(_NamedTextIOWrapper, "isatty", lambda _: True)
    monkeypatch.setattr(topics, "client_within", lambda _: nullcontext())
    monkeypatch.setattr(topics, "count_scheduled", AsyncMock(return_value=Scheduled(0, 0)))
    monkeypatch.setattr("logcluster.cli.admin.queue._find", AsyncMock(return_value=native_name("g")))
    shown = run(line, input="n\n")
    assert shown.exit_code == 1 and "[profile prod] " in shown.stderr


def test_a_connection_error_of_a_command_names_the_profile() -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        facts(f"profile create p --bootstrap 127.0.0.1:{closed.getsockname()[1]}")
        shown = run("topic ls --timeout 50ms")
    assert shown.exit_code == 5 and "; using profile p " in shown.stderr


def test_the_table_of_local_commands_names_commands_that_exist() -> None:
    root: Any = typer.main.get_command(app)
    for path in _LOCAL:
        found = root
        for word in path.split():
            assert word in found.commands, path
            found = found.commands[word]

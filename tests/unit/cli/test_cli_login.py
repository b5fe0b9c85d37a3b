"""Who a command says it is: options, variables, a password that is typed; and never a question while Tab is pressed."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest
import typer

from logcluster.cli import connection, passwords
from logcluster.cli.command import CommandFailed
from logcluster.cli.completion import complete_topics
from logcluster.cli.connection import client_within
from logcluster.cli.global_options import Settings, initial_settings, with_options
from logcluster.cli.passwords import login_options
from logcluster.config import load

VARIABLES = {
    "user": "LOGCLUSTER_USER",
    "password_file": "LOGCLUSTER_PASSWORD_FILE",
    "token_file": "LOGCLUSTER_TOKEN_FILE",
}
NODE = ["cluster.id=c", "node.id=1", 'quorum.voters=["1@127.0.0.1:7071"]', "data.dir=/tmp/x"]


@pytest.fixture(autouse=True)
def _no_variables(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in VARIABLES.values():
        monkeypatch.delenv(name, raising=False)
    passwords._typed_password.cache_clear()


def login(*given: dict[str, str]) -> dict[str, Any]:
    """Of options that stand before and after the words of a command."""
    settings = initial_settings()
    for options in given:
        settings = with_options(settings, **options)
    return login_options(settings)


def test_options_and_variables_say_who_it_is(monkeypatch: pytest.MonkeyPatch) -> None:
    alice = {"user": "alice", "password_file": "a.pw"}
    assert login() == {}
    assert login(alice) == alice
    assert login({"password_file": "a.pw"}, {"user": "alice"}) == alice
    assert login(alice, {"token_file": "t"}) == {"token_file": "t"}
    assert login({"token_file": "t"}, alice) == alice
    monkeypatch.setenv(VARIABLES["password_file"], "a.pw")
    assert login({"user": "alice"}) == alice
    monkeypatch.setenv(VARIABLES["user"], "alice")
    assert login() == alice
    assert login({"user": "bob", "password_file": "b.pw"}) == {"user": "bob", "password_file": "b.pw"}
    assert login({"token_file": "t"}) == {"token_file": "t"}


def test_the_password_of_another_user_is_not_sent(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(VARIABLES["user"], "alice")
    monkeypatch.setenv(VARIABLES["password_file"], "a.pw")
    monkeypatch.setattr(passwords, "has_terminal", lambda: False)
    with pytest.raises(CommandFailed, match="no password for bob"):
        login({"user": "bob"})


def test_contradictions_are_told(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(typer.BadParameter, match="--token-file"):
        login({"user": "alice", "token_file": "t"})
    with pytest.raises(CommandFailed, match="without a user") as caught:
        login({"password_file": "a.pw"})
    assert "--new-password-file" in caught.value.hint
    monkeypatch.setenv(VARIABLES["user"], "alice")
    monkeypatch.setenv(VARIABLES["token_file"], "t")
    with pytest.raises(CommandFailed, match="both"):
        login()


def test_a_password_is_asked_for_once(monkeypatch: pytest.MonkeyPatch) -> None:
    asked: list[tuple[str, dict[str, Any]]] = []

    def ask(text: str, **options: Any) -> str:
        asked.append((text, options))
        return "secret"

    monkeypatch.setattr(passwords, "has_terminal", lambda: True)
    monkeypatch.setattr(passwords, "ask", ask)
    for _ in range(2):
        assert login({"user": "alice"}) == {"user": "alice", "password": "secret"}
    assert asked == [("Password for alice", {"profile": None, "hide_input": True})]


async def test_typing_a_password_takes_nothing_of_the_commands_time(monkeypatch: pytest.MonkeyPatch) -> None:
    loop = asyncio.get_running_loop()
    real, typed_s = loop.time, 0.0
    monkeypatch.setattr(loop, "time", lambda: real() + typed_s)

    @asynccontextmanager
    async def client() -> AsyncIterator[None]:
        yield

    def open_client(settings: Settings) -> Any:
        nonlocal typed_s
        typed_s += 60
        return client()

    monkeypatch.setattr(connection, "open_client", open_client)
    async with client_within(Settings(timeout_ms=30_000)):
        await asyncio.sleep(0)


def test_tab_never_asks_for_a_password(monkeypatch: pytest.MonkeyPatch) -> None:
    def ask(text: str, **options: Any) -> str:
        pytest.fail("asked")

    monkeypatch.setattr(passwords, "has_terminal", lambda: True)
    monkeypatch.setattr(passwords, "ask", ask)
    monkeypatch.setenv(VARIABLES["user"], "alice")
    command = typer.main.get_command(typer.Typer(callback=lambda: None))
    assert complete_topics(typer.Context(command), "") == []


def test_nodes_take_no_notice_of_the_variables() -> None:
    assert load(None, NODE, environment=dict.fromkeys(VARIABLES.values(), "x")) == load(None, NODE)


def test_settings_do_not_show_a_password() -> None:
    assert "password" not in {name for name in Settings.__slots__ if not name.endswith("_file")}

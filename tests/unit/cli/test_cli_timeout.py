"""--timeout is for the whole command, however many calls it makes to a cluster that does not answer."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
from typer.testing import CliRunner

from logcluster.cli import connection
from logcluster.cli.admin.drain import Watch
from logcluster.cli.app import app
from logcluster.cli.command import ExitCode
from logcluster.cli.global_options import Settings
from logcluster.model.errors import RequestTimedOut


class SilentAdmin:
    """Takes every call and never answers."""

    def __getattr__(self, name: str) -> Callable[..., Awaitable[None]]:
        async def never(*_: object, **__: object) -> None:
            await asyncio.Event().wait()

        return never

    @property
    def groups(self) -> SilentAdmin:
        """Its part for groups is as silent."""
        return self

    schedules = groups


@pytest.fixture(autouse=True)
def silent_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    @asynccontextmanager
    async def open_client(settings: Settings) -> AsyncIterator[SimpleNamespace]:
        yield SimpleNamespace(admin=SilentAdmin())

    monkeypatch.setattr(connection, "open_client", open_client)


@pytest.mark.parametrize(
    "arguments",
    [
        "user ls",
        "user whoami",
        "user delete u --yes",
        "acl ls",
        "acl add u --operation read --topic t",
        "acl check u --operation read --topic t",
        "quota ls",
        "certificate ls",
        "topic create t",
        "topic ls",
        "topic describe t",
        "topic alter t -p 3",
        "topic delete t --yes",
        "partition ls",
        "partition elect",
        "broker ls",
        "broker describe 0",
        "group ls",
        "group describe g",
        "group lag g --interval 0",
        "group lag g --interval 10ms",
        "group reset g --to end",
        "group reset g --to 5 --dry-run",
        "group delete g --yes",
        "group events g",
        "cluster info",
        "cluster health",
        "cluster wait",
    ],
)
def test_command_ends_when_its_time_is_over(arguments: str) -> None:
    ended = CliRunner().invoke(app, [*arguments.split(), "--timeout", "50ms", "--bootstrap", "127.0.0.1:1"])

    assert ended.exit_code == ExitCode.TIMEOUT
    assert "0.05 s" in ended.stderr


async def test_drain_ends_when_its_time_is_over() -> None:
    watch = Watch(Settings(timeout_ms=50), SimpleNamespace(admin=SilentAdmin()), 1, until_restart=False)  # type: ignore[arg-type]

    with pytest.raises(RequestTimedOut, match="timed out waiting for the state"):
        await watch.until_free()

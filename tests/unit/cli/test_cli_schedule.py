"""`logcluster schedule`, and the times that `produce` takes: what each asks of the client, and what it prints."""

from __future__ import annotations

import json
from types import SimpleNamespace
from typing import Any, Self

import pytest
import typer
from typer.testing import CliRunner, Result

from logcluster.cli import connection
from logcluster.cli.app import app
from logcluster.cli.data.commands import _timing
from logcluster.client.admin.schedules import ScheduleListing
from logcluster.model.errors import ScheduleNotFound

WAITING = [
    ScheduleListing(
        schedule_id=f"jobs-1-{time_ms}-{'0' * 32}",
        topic="jobs",
        partition=1,
        deliver_at_ms=time_ms,
        key=key,
        value=b"12345",
        headers=[],
    )
    for time_ms, key in ((1_790_000_000_000, b"alice"), (1_790_000_000_500, None))
]


class FakeSchedules:
    def __init__(self) -> None:
        self.cancelled: list[str] = []

    async def count(self, topic: str) -> dict[int, int]:
        return {0: 0, 1: 7}

    async def list(self, topic: str, *, partition: int | None = None) -> Any:
        for listing in WAITING:
            yield listing

    async def cancel(self, schedule_id: str) -> None:
        if schedule_id == "gone":
            raise ScheduleNotFound
        self.cancelled.append(schedule_id)


class FakeClient(SimpleNamespace):
    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        pass


@pytest.fixture
def schedules(monkeypatch: pytest.MonkeyPatch) -> FakeSchedules:
    fake = FakeSchedules()
    client = FakeClient(admin=SimpleNamespace(schedules=fake))
    monkeypatch.setattr(connection, "open_client", lambda settings: client)
    return fake


def run(*words: str) -> Result:
    return CliRunner().invoke(app, ["schedule", *words])


def test_what_waits_is_listed(schedules: FakeSchedules) -> None:
    result = run("ls", "jobs")
    assert result.exit_code == 0
    assert "alice" in result.output and WAITING[1].schedule_id in result.output
    assert "7 records in total" in result.output
    found = json.loads(run("ls", "jobs", "-n", "1", "-o", "json").stdout)
    assert found == [
        {
            "schedule_id": WAITING[0].schedule_id,
            "topic": "jobs",
            "partition": 1,
            "deliver_at_ms": 1_790_000_000_000,
            "key": "alice",
            "size_bytes": 5,
        }
    ]


def test_cancelling_stops_at_what_has_come(schedules: FakeSchedules) -> None:
    result = run("cancel", "a", "gone", "b")
    assert result.exit_code == 1
    assert schedules.cancelled == ["a"]
    assert json.loads(run("cancel", "c", "-o", "json").stdout) == {"cancelled": ["c"]}


def test_times_of_produce() -> None:
    assert _timing("10m", None, "1h") == {"delay_ms": 600_000, "ttl_ms": 3_600_000}
    assert _timing(None, "2026-12-24T08:00Z", None) == {"deliver_at_ms": 1_798_099_200_000}
    assert _timing(None, None, None) == {}
    with pytest.raises(typer.BadParameter):
        _timing("10m", "now", None)
    with pytest.raises(typer.BadParameter):
        _timing("soon", None, None)

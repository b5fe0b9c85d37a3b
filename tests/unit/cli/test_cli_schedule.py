"""`logcluster schedule`, and the times that `produce` takes: what each asks of the client, and what it prints."""

from __future__ import annotations

import json
from dataclasses import replace
from types import SimpleNamespace
from typing import Any, Self

import pytest
import typer
from typer.testing import CliRunner, Result

from logcluster.cli import connection
from logcluster.cli.app import app
from logcluster.cli.data.commands import _timing
from logcluster.client.admin.schedules import ScheduleListing
from logcluster.client.schedules.recurring import RecurringSchedule, ScheduleRecord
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


NIGHTLY = RecurringSchedule(
    name="nightly",
    cron="0 3 * * *",
    timezone="Europe/Berlin",
    topic="jobs",
    missed="latest",
    next_times_ms=tuple(1_798_768_800_000 + day * 86_400_000 for day in range(5)),
    last_fired_ms=None,
    fired_count=0,
    problem=None,
    record=ScheduleRecord(key=None, value=b"\x1b[2J\xff", headers=[("kind", b"full")]),
)


class FakeSchedules:
    def __init__(self) -> None:
        self.cancelled: list[str] = []
        self.created: dict[str, Any] = {}
        self.schedule = NIGHTLY

    async def create(self, name: str, **definition: Any) -> RecurringSchedule:
        self.created[name] = definition
        return self.schedule

    async def describe_recurring(self, name: str) -> RecurringSchedule:
        return self.schedule

    async def list_recurring(self, topic: str | None) -> Any:
        return [self.schedule]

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
    assert "7 records in total; the others are being delivered" in result.output
    assert "7 records in total; increase --limit" in run("ls", "jobs", "-n", "1").output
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
    assert "cancelled 1 record, and stopped at gone" in result.stderr
    assert json.loads(run("cancel", "c", "-o", "json").stdout) == {"cancelled": ["c"]}


def test_times_of_produce() -> None:
    assert _timing("10m", None, "1h") == {"delay_ms": 600_000, "ttl_ms": 3_600_000}
    assert _timing(None, "2026-12-24T08:00Z", None) == {"deliver_at_ms": 1_798_099_200_000}
    assert _timing(None, None, None) == {}
    with pytest.raises(typer.BadParameter):
        _timing("10m", "now", None)
    with pytest.raises(typer.BadParameter):
        _timing("soon", None, None)


def printed(*arguments: str) -> str:
    result = CliRunner().invoke(app, ["schedule", *arguments])
    assert result.exit_code == 0, result.output
    return result.stdout


def test_create_passes_the_definition_and_prints_three_local_times(schedules: FakeSchedules) -> None:
    options = "--cron @daily --timezone Europe/Berlin --topic jobs --value é --key k -H a=b --missed all --replace"
    assert printed("create", "nightly", *options.split()).splitlines()[1:] == [
        f"  {day} 03:00:00 +0100" for day in ("Fri 2027-01-01", "Sat 2027-01-02", "Sun 2027-01-03")
    ]
    record = {"value": "é".encode(), "key": b"k", "headers": [("a", b"b")]}
    rules = {"cron": "@daily", "timezone": "Europe/Berlin", "missed": "all", "replace": True}
    assert schedules.created == {"nightly": {"topic": "jobs", **record, **rules}}


def test_describe_escapes_the_record_and_says_when_it_is_hidden(schedules: FakeSchedules) -> None:
    text = printed("describe", "nightly")
    assert "kind=full" in text and "[2J" in text and "\x1b" not in text
    record = json.loads(printed("describe", "nightly", "-o", "json"))["record"]
    assert record["headers"] == [{"key": "kind", "value": "full"}]
    schedules.schedule = replace(NIGHTLY, record=None)
    assert "hidden" in printed("describe", "nightly")


def test_ls_shows_problems_and_uses_utc_for_a_zone_that_is_not_installed(schedules: FakeSchedules) -> None:
    schedules.schedule = replace(NIGHTLY, timezone="Europe/New", problem="no leader")
    assert printed("ls") == printed("ls", "jobs", "--recurring")
    assert "Fri 2027-01-01 02:00:00 +0000" in printed("ls") and "no leader" in printed("ls")


@pytest.mark.parametrize(("cron", "is_noted"), [("0 3 * * * *", True), ("0 3 * * *", False)])
def test_create_says_that_six_fields_start_with_seconds(schedules: FakeSchedules, cron: str, is_noted: bool) -> None:
    result = run("create", "nightly", "--topic", "jobs", "--cron", cron)
    assert result.exit_code == 0 and ("the first is seconds" in result.stderr) == is_noted

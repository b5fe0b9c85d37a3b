"""Recurring schedules on three brokers, through the blocking client and the command line."""

from __future__ import annotations

import json

from typer.testing import CliRunner

from logcluster import sync
from logcluster.cli.app import app
from logcluster.testing import InProcessCluster


def command(*arguments: str) -> str:
    result = CliRunner().invoke(app, ["schedule", *arguments])
    assert result.exit_code == 0, result.stderr
    return result.stdout


def test_a_schedule_fires_and_is_listed_and_deleted() -> None:
    with InProcessCluster() as cluster, sync.connect(cluster.bootstrap) as client:
        schedules = client.admin.schedules
        cluster.create_topic("reports", partitions=2)
        assert "schedule ls TOPIC" in CliRunner().invoke(app, ["schedule", "ls"]).stderr
        created = schedules.create("tick", cron="@hourly", topic="reports", value="{}", headers={"kind": "é"})
        cluster.clock.advance(hours=2)
        assert [(record.value, list(record.headers)) for record in cluster.records("reports")[:2]] == [
            (
                b"{}",
                [("kind", "é".encode()), ("logcluster.schedule", b"tick"), ("logcluster.occurrence_ms", b"%d" % ms)],
            )
            for ms in created.next_times_ms[:2]
        ]
        printed = command("create", "nightly", "--cron", "0 3 * * *", "--timezone", "Asia/Tokyo", "--topic", "reports")
        assert printed.count(" 03:00:00 +0900\n") == 3
        schedules.delete("tick")
        assert [row["name"] for row in json.loads(command("ls", "-o", "json"))] == ["nightly"]

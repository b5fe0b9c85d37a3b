"""`logcluster queue`: what each command asks of the client, and what it prints."""

from __future__ import annotations

import json
from dataclasses import replace
from types import SimpleNamespace
from typing import Any, Self
from unittest.mock import AsyncMock, patch

import pytest
from support.protocol_records import sqs_record
from typer.testing import CliRunner, Result

from logcluster.cli import connection
from logcluster.cli.admin import queue
from logcluster.cli.app import app
from logcluster.client.admin.descriptions import ConfigValue
from logcluster.client.admin.queue_descriptions import (
    QueuedRecord,
    QueueFacts,
    QueueListing,
    QueuePartitionFacts,
    QueueSessionFacts,
)
from logcluster.client.admin.queue_directory import directory_of
from logcluster.client.admin.routing import DefinitionListing
from logcluster.client.records import ConsumerRecord
from logcluster.model.errors import InvalidConfig, InvalidRecordState, LeaderNotAvailable, QueueNotFound
from logcluster.model.ids import TopicPartition
from logcluster.model.queue_names import QueueName
from logcluster.model.queues import QueueStall

PAUSED = ConfigValue(key="queue.paused", value="true", is_default=False, default_value="false", description="Stop.")

FACTS = QueueFacts(
    group="workers",
    partitions=(
        QueuePartitionFacts(
            topic="jobs",
            partition=0,
            start_offset=10,
            end_offset=1_210,
            depth=1_200,
            in_flight_count=30,
            delayed_count=2,
            archiving_count=1,
            blocked_offset=17,
            oldest_timestamp_ms=1_700_000_000_000,
            leader_id=2,
            stall=QueueStall("workers", "jobs", 0, "read-failed", "records cannot be read: \x1b[2J", "see the log"),
        ),
    ),
    sessions=(
        QueueSessionFacts(
            session_id="0f9a2c1e-5b7d", client_id="a\nb", host="h", order="key", in_flight_count=30, broker_ids=(0, 2)
        ),
    ),
    failures={TopicPartition("jobs", 1): LeaderNotAvailable("jobs-1 has no leader that answers")},
)
RECORD = QueuedRecord(
    record=ConsumerRecord("jobs", 0, 17, 1_700_000_000_000, b"k", b"\xff\x1b[2J", []),
    state="blocked",
    delivery_count=3,
    failure_count=2,
    last_reason="no such\nairport \x1b[31m",
    not_before_ms=None,
    session_id=None,
)


class FakeQueues:
    def __init__(self) -> None:
        self.calls: list[tuple[Any, ...]] = []
        self.error: Exception | None = None

    def _note(self, *call: Any) -> None:
        self.calls.append(call)
        if self.error is not None:
            raise self.error

    async def list(self, *, allow_partial: bool = False) -> Any:
        return [QueueListing(group="workers", topic="jobs", partitions=(0, 1))]

    async def directory(self, *, allow_partial: bool = False) -> Any:
        return directory_of(await self.list(), DefinitionListing())

    async def find(self, name: str) -> Any:
        return []

    async def describe(self, name: Any, **_options: Any) -> QueueFacts:
        self._note("describe", name.group)
        return FACTS

    async def peek(self, group: str, topic: str, **options: Any) -> Any:
        self._note("peek", group, topic, options)
        return [RECORD]

    async def decide(self, *place: Any, decision: str) -> None:
        self._note(decision, *place)

    async def purge(self, *names: str) -> int:
        self._note("purge", *names)
        return 1_200

    async def remove(self, name: Any, *topics: str) -> None:
        self._note("delete", name.group, *topics)


class FakeAdmin:
    def __init__(self) -> None:
        self.queues = FakeQueues()
        self.groups = SimpleNamespace(list=AsyncMock(return_value=[]))
        self.describe_config = AsyncMock(return_value={})
        self.list_topics = AsyncMock(return_value={})
        self.calls: list[tuple[Any, ...]] = []
        self.error: Exception | None = None

    async def alter_group_config(
        self, group: str, *, unset: Any = (), validate_only: bool = False, **changes: Any
    ) -> None:
        self.calls.append((group, changes.get("set", {}), list(unset), validate_only))
        if self.error is not None:
            raise self.error

    async def describe_group_config(self, group: str) -> Any:
        self.calls.append((group,))
        return {PAUSED.key: PAUSED}


class FakeClient(SimpleNamespace):
    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        pass


@pytest.fixture
def admin(monkeypatch: pytest.MonkeyPatch) -> FakeAdmin:
    fake = FakeAdmin()
    for module in (connection, queue):
        monkeypatch.setattr(module, "open_client", lambda settings: FakeClient(admin=fake))
    return fake


def run(*arguments: str) -> Result:
    return CliRunner().invoke(app, ["queue", *arguments])


def test_a_policy_is_shown_with_what_differs_from_the_defaults(admin: FakeAdmin) -> None:
    assert [line.split() for line in run("policy", "show", "jobs").stdout.splitlines()] == [
        ["KEY", "VALUE", "IS-DEFAULT"],
        ["queue.paused", "true", "no"],
    ]
    assert json.loads(run("policy", "show", "jobs", "-o", "json").stdout) == {
        "group": "jobs",
        "config": [
            {
                "key": "queue.paused",
                "value": "true",
                "is_default": False,
                "default_value": "false",
                "description": "Stop.",
            }
        ],
    }


def test_settings_are_set_and_taken_back(admin: FakeAdmin) -> None:
    shown = run("policy", "set", "jobs", "-c", "queue.end.action=drop", "-c", "queue.retry.errors=A=reject,B=5")
    assert shown.stdout == "changed jobs: queue.end.action=drop, queue.retry.errors=A=reject,B=5\n"
    answer = run("policy", "unset", "jobs", "queue.end.action", "queue.paused", "--dry-run", "-o", "json")
    unset = ["queue.end.action", "queue.paused"]
    assert json.loads(answer.stdout) == {"group": "jobs", "set": {}, "unset": unset, "dry_run": True}
    assert admin.calls == [
        ("jobs", {"queue.end.action": "drop", "queue.retry.errors": "A=reject,B=5"}, [], False),
        ("jobs", {}, unset, True),
    ]


@pytest.mark.parametrize("arguments", [("set", "jobs"), ("set", "jobs", "-c", "queue.paused"), ("unset", "jobs")])
def test_a_change_without_a_setting_is_wrong_use(admin: FakeAdmin, arguments: tuple[str, ...]) -> None:
    assert run("policy", *arguments).exit_code == 2
    assert admin.calls == []


def test_a_refused_setting_is_reported_with_the_next_step(admin: FakeAdmin) -> None:
    admin.error = InvalidConfig("queue.paused needs feature level 2", hint="upgrade")
    refused = run("policy", "set", "jobs", "-c", "queue.paused=true")
    assert refused.exit_code == 1
    assert "feature level 2" in refused.stderr
    assert "upgrade" in refused.stderr


def test_queues_are_paused_and_resumed(admin: FakeAdmin) -> None:
    assert run("pause", "jobs").stdout.startswith("paused jobs")
    assert json.loads(run("resume", "jobs", "-o", "json").stdout) == {"group": "jobs", "paused": False}
    assert admin.calls == [("jobs", {"queue.paused": True}, [], False), ("jobs", {}, ["queue.paused"], False)]


def test_queues_are_listed(admin: FakeAdmin) -> None:
    assert [line.split() for line in run("ls", "--no-counts").stdout.splitlines()] == [
        ["QUEUE", "PROTOCOL", "GROUP", "TOPIC"],
        ["workers", "native", "workers", "jobs"],
    ]
    admin.who_am_i = AsyncMock(side_effect=LeaderNotAvailable("no answer"))
    listed = run("ls", "-o", "json")
    (row,) = json.loads(listed.stdout)
    assert row.items() >= {"group": "workers", "topic": "jobs", "partitions": [0, 1]}.items()
    assert (row["state"], row["depth"], row["dead_letters"]) == ("unknown", None, None)
    assert "1 queue could not be counted" in listed.stderr and "dead letters could not be counted" in listed.stderr


def test_a_description_names_what_is_blocked_and_what_is_not_known(admin: FakeAdmin) -> None:
    shown = run("describe", "workers")
    assert "1,200 records unfinished; 30 in flight; 2 delayed; 1 being dead-lettered" in shown.stdout
    assert "jobs-0 blocked at 17; 1 partition stalled (read-failed); 1 partition unknown" in shown.stdout
    assert "jobs-0 is stalled: records cannot be read: \\x1b[2J\n  hint: see the log" in shown.stdout
    assert "policy: queue.paused=true" in shown.stdout
    assert "a\\nb/0f9a2c1e" in shown.stdout, "the client's name stays on its line"
    assert "the state of jobs-1 is unknown: jobs-1 has no leader that answers" in shown.stderr
    document = json.loads(run("describe", "workers", "-o", "json").stdout)
    assert (document["depth"], document["blocked_partitions"], document["unknown_partitions"]) == (1_200, 1, 1)
    assert document["policy"] == {"queue.paused": "true"}
    assert document["partitions"][0]["blocked_at"] == 17
    assert (document["stalled_partitions"], document["partitions"][0]["stall"]["reason"]) == (1, "read-failed")
    assert document["sessions"][0]["brokers"] == [0, 2]


def test_lag_is_one_line(admin: FakeAdmin) -> None:
    (line,) = run("lag", "workers").stdout.splitlines()
    assert line.startswith("workers  1,200 records unfinished; 30 in flight")
    assert json.loads(run("lag", "workers", "-o", "json").stdout)["depth"] == 1_200
    assert run("lag", "workers", "--watch", "--interval", "1ms").exit_code == 2


def test_lag_goes_on_until_somebody_stops_it(admin: FakeAdmin) -> None:
    admin.queues.error = QueueNotFound("deleted")
    stopped = run("lag", "workers", "--watch")
    assert stopped.exit_code == 3
    assert "deleted" in stopped.stderr


def test_unfinished_records_are_shown_as_plain_text(admin: FakeAdmin) -> None:
    shown = run("peek", "workers", "jobs", "-p", "0", "-n", "5").stdout
    assert "\x1b" not in shown
    assert len(shown.splitlines()) == 2
    assert "no such\\nairport" in shown
    assert admin.queues.calls == [("peek", "workers", "jobs", {"partition": 0, "from_offset": 0, "limit": 5})]
    (row,) = json.loads(run("peek", "workers", "jobs", "-o", "json").stdout)
    assert (row["offset"], row["state"], row["deliveries"], row["value_base64"]) == (17, "blocked", 3, "/xtbMko=")
    assert row["last_reason"] == RECORD.last_reason


def test_the_properties_of_other_protocols_are_decoded(admin: FakeAdmin) -> None:
    admin.queues.peek = AsyncMock(return_value=[replace(RECORD, record=sqs_record(("attempt", "Number", b"3")))])
    assert "attempt=3 message_id=id-1 sender=alice" in run("peek", "workers", "jobs").stdout
    (row,) = json.loads(run("peek", "workers", "jobs", "-o", "json").stdout)
    assert row["properties"]["headers"] == {"attempt": 3}


def test_an_operator_decides_about_records(admin: FakeAdmin) -> None:
    assert run("retry", "workers", "jobs", "0", "17").stdout == "jobs-0, offset 17: will be delivered\n"
    assert run("drop", "workers", "jobs", "0", "17", "18").stdout == "jobs-0, offsets 17, 18: dropped\n"
    assert json.loads(run("dead-letter", "workers", "jobs", "0", "17", "-o", "json").stdout) == {
        "group": "workers",
        "topic": "jobs",
        "partition": 0,
        "offsets": [17],
        "decision": "dead-letter",
    }
    assert [call[0] for call in admin.queues.calls] == ["retry", "drop", "dead-letter"]
    admin.queues.error = InvalidRecordState("offset 17: a worker has it")
    assert run("drop", "workers", "jobs", "0", "17").exit_code == 1
    assert run("drop", "workers", "jobs", "0").exit_code == 2


def test_queues_are_forgotten(admin: FakeAdmin) -> None:
    assert run("delete", "workers", "--topic", "jobs").stdout == "deleted the queues of workers\n"
    admin.queues.error = QueueNotFound("group 'workers' has no queue")
    assert run("delete", "workers").exit_code == 3
    assert admin.queues.calls == [("delete", "workers", "jobs"), ("delete", "workers")]


@pytest.mark.parametrize(
    ("depth", "log_end", "delayed", "is_deleted"),
    [(0, 5, 0, True), (1, 5, 0, False), (0, 9, 0, False), (0, 5, 1, False)],
)
def test_a_script_deletes_a_queue_with_messages_only_by_its_group(admin, depth, log_end, delayed, is_deleted):
    name = QueueName(name="mail", group="amqp.mail", protocol="amqp")
    counts = dict.fromkeys(("partition", "in_flight_count", "delayed_count", "archiving_count"), 0)
    state = replace(FACTS.partitions[0], depth=depth, end_offset=5, blocked_offset=None, stall=None, **counts)
    admin.queues.find = AsyncMock(return_value=[name])
    admin.queues.describe = AsyncMock(return_value=replace(FACTS, partitions=(state,), failures={}))
    admin.list_offsets = AsyncMock(return_value=[log_end])
    admin.schedules = AsyncMock(**{"count.return_value": {0: delayed}})
    with patch("logcluster.cli.admin.queue_names._is_group", AsyncMock(return_value=False)):
        assert ("is not empty" in run("delete", "mail", "--yes").output) != is_deleted
    assert admin.queues.calls == [("delete", "amqp.mail")] * is_deleted
    assert run("delete", "amqp.mail", "--yes").exit_code == 0


def test_a_purge_reports_its_count(admin: FakeAdmin) -> None:
    assert run("purge", "workers", "--topic", "jobs").stdout == "purged 1,200 records from the queues of workers\n"
    assert json.loads(run("purge", "workers", "-o", "json").stdout) == {
        "group": "workers",
        "name": "workers",
        "protocol": "native",
        "vhost": None,
        "topics": [],
        "purged": 1200,
    }
    assert admin.queues.calls == [("purge", "workers", "jobs"), ("purge", "workers")]

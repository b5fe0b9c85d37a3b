"""`consume --group --until`, `topic empty` and `topic delete-records` against a real broker."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from typing import Any
from unittest.mock import AsyncMock

import pytest
from typer.testing import CliRunner, Result, _NamedTextIOWrapper

import logcluster
import logcluster.sync
from logcluster.cli.admin import topic_empty
from logcluster.cli.app import app
from logcluster.client.admin.rights import AclDecision, CallerFacts
from logcluster.client.group.consumer import GroupConsumer
from logcluster.testing import Cluster

pytestmark = pytest.mark.cluster


class Scene:
    """A broker, a client, and a topic and group that have the test's name."""

    def __init__(self, bootstrap: str, client: Any, name: str) -> None:
        self.bootstrap, self.client, self.admin, self.name = bootstrap, client, client.admin, name

    def run(self, line: str, **options: Any) -> Result:
        words = line.replace("NAME", self.name).split()
        return CliRunner().invoke(app, [*words, "--bootstrap", self.bootstrap], **options)

    def lines(self, line: str) -> list[str]:
        shown = self.run(line)
        assert shown.exit_code == 0, shown.stderr
        return shown.stdout.splitlines()

    def fill(self, count: int, *, partition: int = 0) -> None:
        """One batch with the values from 0 on, and the keys 0 and 1 in turn."""
        with self.client.producer() as producer:
            producer.send_many(self.name, [(b"%d" % (n % 2), b"%d" % n) for n in range(count)], partition=partition)

    def committed(self) -> dict[int, int]:
        return {name.partition: one.offset for name, one in self.admin.groups.offsets(self.name).items() if one.offset}


@pytest.fixture(scope="module")
def connected() -> Iterator[tuple[str, Any]]:
    with Cluster.sync(1) as cluster, logcluster.sync.connect(cluster.bootstrap) as client:
        yield cluster.bootstrap, client


@pytest.fixture
def scene(connected: tuple[str, Any], request: pytest.FixtureRequest) -> Scene:
    scene = Scene(*connected, request.node.name[5:60].replace("[", "-").removesuffix("]"))
    scene.admin.create_topic(scene.name, partitions=3)
    return scene


def test_a_group_commits_exactly_what_was_printed_or_filtered(scene: Scene) -> None:
    scene.fill(10)
    assert scene.lines("consume NAME -g NAME --until end-8") == ["0", "1"]
    assert scene.committed() == {0: 2}, "the rest of the batch was fetched, and must not be committed"
    assert scene.lines("consume NAME -g NAME --where key=1 -n 2") == ["3", "5"]
    assert scene.committed() == {0: 6}
    assert scene.lines("consume NAME -g NAME --where key=0 --until end") == ["6", "8"]
    assert scene.committed() == {0: 10}
    assert scene.lines("consume NAME -g NAME --until end") == []
    assert scene.lines("consume NAME -g NAME --until end-8") == []
    assert scene.committed() == {0: 10}


def test_a_group_ends_at_markers_and_open_transactions(scene: Scene) -> None:
    with scene.client.producer(transactional_id=scene.name) as producer:
        with producer.transaction() as transaction:
            transaction.send(scene.name, b"kept", partition=0)
        with suppress(ZeroDivisionError), producer.transaction() as transaction:
            transaction.send(scene.name, b"aborted", partition=0)
            raise ZeroDivisionError
        with producer.transaction() as transaction:
            transaction.send(scene.name, b"open", partition=0)
            assert scene.lines("consume NAME -g NAME --until end --isolation read_committed") == ["kept"]
            assert scene.committed() == {0: 4}


@pytest.mark.parametrize("is_report_pending", [False, True])
def test_a_group_ends_beside_another_member(
    scene: Scene, monkeypatch: pytest.MonkeyPatch, is_report_pending: bool
) -> None:
    with scene.client.consumer(scene.name, group=scene.name) as other:
        while len(other.assignment) < 3:
            other.read(1, timeout_ms=10)
        if is_report_pending:
            # A short partition can be read to its end before the heartbeat that reports it has been answered.
            monkeypatch.setattr(GroupConsumer, "is_settled", False)
        for partition in range(3):
            scene.fill(1, partition=partition)
        shown = scene.run("consume NAME -g NAME --until end")
        assert (shown.exit_code, shown.stdout) == (0, "0\n")
        assert "other members of the group read 2 of the 3 partitions" in shown.stderr
        assert list(scene.committed().values()) == [1]


def test_emptying_says_what_it_affects_and_leaves(scene: Scene) -> None:
    name = scene.name
    scene.fill(5)
    scene.fill(4, partition=1)
    scene.fill(3, partition=2)
    scene.admin.groups.alter_offsets(name, {(name, 0): 1, (name, 2): 2})
    scene.admin.groups.alter_offsets("done", {(name, 0): 5})
    with scene.client.queue(name, group="workers") as queue:
        next(iter(queue))
    with scene.client.producer() as producer:
        producer.send(name, b"later", partition=0, delay_ms=3_600_000)
    with scene.client.producer(transactional_id=name) as producer, producer.transaction() as transaction:
        transaction.send(name, b"open", partition=1)
        preview = json.loads(scene.run("topic empty NAME --dry-run -o json").stdout)
        assert (preview["record_count"], preview["groups"], preview["queues"]) == (12, [name], ["workers"])
        assert scene.admin.list_offsets(name, "earliest") == [0, 0, 0]
        shown = scene.run("topic empty NAME -p 1 -p 0")

    assert shown.stdout == f"deleted 9 records of {name} (partitions 0, 1)\n"
    for part in ("partition 1 keeps 1 record from offset 4", "1 delayed record", "the queue of workers"):
        assert part in shown.stderr
    assert scene.admin.list_offsets(name, "earliest") == [5, 4, 0]
    assert f"`logcluster group reset {name} --topic {name}:0 --to +0`" in shown.stderr
    scene.lines("group reset NAME --topic NAME:0 --to +0")
    assert scene.committed() == {0: 5, 2: 2}
    assert sorted(scene.lines("consume NAME -g NAME --until end")) == ["2", "open"]


def test_emptying_deletes_no_more_than_it_showed(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    scene.fill(3)
    scene.admin.alter_topic(scene.name, {"cleanup.policy": "compact"})
    monkeypatch.setattr(_NamedTextIOWrapper, "isatty", lambda _: True)
    refused = scene.run("topic empty NAME", input="other\n")
    assert refused.exit_code == 1 and "deletes up to 3 records" in refused.stderr and "is compacted" in refused.stderr
    assert scene.admin.list_offsets(scene.name, "earliest") == [0, 0, 0]

    def write_meanwhile(*_: object, **__: object) -> str:
        with scene.client.producer() as producer:
            producer.send(scene.name, b"new", key=b"k", partition=0)
        return scene.name

    monkeypatch.setattr(topic_empty, "ask", write_meanwhile)
    scene.lines("topic empty NAME")
    assert scene.lines("consume NAME --until end") == ["new"]


def test_records_are_deleted_up_to_an_offset_after_a_confirmation(
    scene: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    name = scene.name
    scene.fill(5)
    scene.fill(5, partition=1)
    for group, offsets in {"slow": {(name, 0): 2}, "past": {(name, 0): 3}, "elsewhere": {(name, 1): 1}}.items():
        scene.admin.groups.alter_offsets(group, offsets)
    line = "topic delete-records NAME -p 0 --before 3"

    preview = json.loads(scene.run(f"{line} --dry-run -o json").stdout)
    assert (preview["record_count"], preview["groups"], preview["uncommitted_groups"]) == (3, ["slow"], ["elsewhere"])
    monkeypatch.setattr(_NamedTextIOWrapper, "isatty", lambda _: True)
    refused = scene.run(line, input="no\n")
    assert refused.exit_code == 1 and scene.admin.list_offsets(name, "earliest") == [0, 0, 0]
    for part in ("partition 0: offsets 0 to 2", "group slow has not read", "group elsewhere may not have read"):
        assert part in refused.stderr
    assert scene.run(line, input=f"{name}\n").exit_code == 0
    assert scene.admin.list_offsets(name, "earliest") == [3, 0, 0]
    assert scene.lines(line) == [f"deleted 0 records of {name} (partition 0)"]


def test_records_are_deleted_up_to_a_time_or_a_count(scene: Scene) -> None:
    scene.admin.alter_topic(scene.name, {"retention.ms": "-1"})
    with scene.client.producer() as producer:
        for partition, seconds in [(0, 1), (0, 2), (0, 3), (0, 4), (1, 1), (2, 5)]:
            producer.send(scene.name, b"", partition=partition, timestamp_ms=1_700_000_000_000 + seconds * 1000)

    scene.lines("topic delete-records NAME --before @1700000002")
    assert scene.admin.list_offsets(scene.name, "earliest") == [1, 1, 0]
    scene.lines("topic delete-records NAME --before end-2")
    assert scene.admin.list_offsets(scene.name, "earliest") == [2, 1, 0]


def test_a_doubtful_offset_deletes_nothing(scene: Scene) -> None:
    scene.fill(5)
    for arguments, message in [
        ("--before 2", "has its own offsets"),
        ("--before 2 -p 0 -p 1", "offset 2 is beyond the end"),
        ("--before 1700000000 -p 0", "did you mean `@1700000000`"),
    ]:
        shown = scene.run(f"topic delete-records NAME {arguments}")
        assert shown.exit_code != 0 and message in shown.stderr
    with pytest.raises(logcluster.InvalidRequest, match="shift"):
        scene.admin.empty_topic(scene.name, partitions=[0], before=logcluster.Shift(2))
    assert scene.admin.list_offsets(scene.name, "earliest") == [0, 0, 0]


def test_a_deletion_stops_at_an_open_transaction_only_if_it_reaches_it(scene: Scene) -> None:
    scene.fill(2)
    with scene.client.producer(transactional_id=scene.name) as producer, producer.transaction() as transaction:
        transaction.send(scene.name, b"open", partition=0)
        plans = [scene.admin.empty_topic(scene.name, partitions=[0], before=offset) for offset in (1, 3)]

    assert [(plan.partitions[0].before_offset, plan.partitions[0].kept_count) for plan in plans] == [(1, 0), (2, 1)]


def test_only_queues_that_lose_records_are_named(scene: Scene) -> None:
    scene.fill(5)
    for group, count in [("behind", 1), ("ahead", 4), ("retrying", 4)]:
        with scene.client.queue(scene.name, group=group) as queue:
            for job in islice(queue, count):
                if (group, job.offset) == ("retrying", 0):
                    job.nack(delay_ms=3_600_000)
                else:
                    job.ack()

    preview = json.loads(scene.run("topic delete-records NAME -p 0 --before 3 --dry-run -o json").stdout)

    assert preview["queues"] == ["behind", "retrying"]


def test_a_plan_is_for_one_topic_only(scene: Scene) -> None:
    scene.fill(1)
    plan = scene.admin.empty_topic(scene.name, dry_run=True)
    with pytest.raises(logcluster.InvalidRequest, match="already selects"):
        scene.admin.empty_topic("another", plan=plan)
    scene.admin.delete_topic(scene.name)
    scene.admin.create_topic(scene.name)
    scene.fill(1)
    with pytest.raises(logcluster.InvalidRequest, match="created again"):
        scene.admin.empty_topic(scene.name, plan=plan)
    assert scene.admin.empty_topic(scene.name).record_count == 1
    assert scene.lines("topic empty NAME") == [f"deleted 0 records of {scene.name}"]


def test_what_cannot_be_checked_is_not_reported_as_none(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    async def refuse(*_: object) -> None:
        raise logcluster.GroupAuthorizationFailed

    monkeypatch.setattr("logcluster.client.admin.groups.GroupAdmin.list", refuse)
    assert scene.admin.empty_topic(scene.name).groups is None
    assert "could not check the topic's groups;" in scene.run("topic empty NAME").stderr


def test_emptying_refuses_what_it_must_not_or_cannot_do(scene: Scene) -> None:
    for arguments, exit_code, message in [
        ("__consumer_offsets", 1, "the cluster's own state"),
        ("_schemas", 1, "the schema registry's state"),
        ("missing", 3, "missing"),
        ("NAME -p 3", 3, "has partitions 0 to 2, not 3"),
    ]:
        shown = scene.run(f"topic empty {arguments} --dry-run")
        assert shown.exit_code == exit_code and message in shown.stderr


def test_the_hint_for_deleted_offsets_rewinds_nothing_else(scene: Scene) -> None:
    name = scene.name
    for partition in range(3):
        scene.fill(2, partition=partition)
    scene.admin.groups.alter_offsets(name, {(name, 0): 1, (name, 1): 2, (name, 2): 1})
    scene.admin.empty_topic(name, partitions=[0, 2])
    command = f"group reset {name} --topic {name}:0,2 --to +0"
    assert f"`logcluster {command}`" in scene.run("consume NAME -g NAME --until end").stderr
    described = scene.run("group describe NAME").stdout
    assert f"`logcluster {command}`" in " ".join(described.split()) and "records expired" not in described
    scene.lines(command)
    assert scene.committed() == {0: 2, 1: 2, 2: 2}


@pytest.mark.parametrize("describes_cluster", [False, True])
def test_hidden_groups_are_not_reported_as_absent(
    scene: Scene, monkeypatch: pytest.MonkeyPatch, describes_cluster: bool
) -> None:
    scene.fill(2)
    scene.admin.groups.alter_offsets(scene.name, {(scene.name, 0): 1})
    bob = CallerFacts(principal="bob", roles=(), is_super=False, address="127.0.0.1", rights_apply=True)
    decision = AclDecision(is_allowed=describes_cluster, rule=None, reason="")
    monkeypatch.setattr("logcluster.client.admin.rights.who_am_i", AsyncMock(return_value=bob))
    monkeypatch.setattr("logcluster.client.admin.rights.check_acl", AsyncMock(return_value=decision))
    preview = json.loads(scene.run("topic empty NAME --dry-run -o json").stdout)
    assert (preview["groups"], preview["queues"]) == (([scene.name], []) if describes_cluster else (None, None))
    notes = scene.run("topic empty NAME --dry-run").stderr
    assert f"warning: group {scene.name} has not read" in notes
    assert ("could not check the topic's groups, queues;" in notes) != describes_cluster


def test_deleting_names_the_schedules_that_go_with_the_topic(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    scene.admin.schedules.create("yearly", cron="@yearly", topic=scene.name)
    with scene.client.producer() as producer:
        for partition in range(2):
            producer.send(scene.name, b"later", partition=partition, delay_ms=3_600_000)
    monkeypatch.setattr(_NamedTextIOWrapper, "isatty", lambda _: True)
    monkeypatch.setattr("logcluster.cli.admin.topic_schedules.TIMEOUT_MS", 60_000)
    shown = scene.run("topic delete NAME --timeout 3m", input=f"{scene.name}\n")
    losses = f"{scene.name}, with 1 recurring schedule and 2 delayed records"
    assert f"This deletes all records of {losses}." in shown.stderr
    assert shown.stdout.endswith(f"deleted {losses}\n")
    assert scene.lines("topic delete NAME --if-exists --yes --timeout 3m") == [f"deleted {scene.name}"]


def test_deleting_does_not_wait_for_a_silent_coordinator(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    async def hang(*_: object, **__: object) -> None:
        await asyncio.Event().wait()

    monkeypatch.setattr("logcluster.client.admin.schedules.ScheduleAdmin.list_recurring", hang)
    monkeypatch.setattr("logcluster.cli.admin.topic_schedules.TIMEOUT_MS", 10)
    assert scene.lines("topic delete NAME --yes") == [
        f"deleted {scene.name}, with any recurring schedules and delayed records (they could not be counted)"
    ]
    assert scene.name not in scene.admin.list_topics()


def test_a_filter_that_matches_nothing_says_so(scene: Scene) -> None:
    scene.fill(3)
    assert "0 of 3 records matched --where" in scene.run("consume NAME --until end --where key=7").stderr
    assert "matched" not in scene.run("consume NAME --until end --where key=1").stderr

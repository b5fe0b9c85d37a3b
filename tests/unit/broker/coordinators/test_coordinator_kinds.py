"""Several kinds of coordinators on one broker: the one of docs/protocol/coordinators.md beside that of notes."""

from __future__ import annotations

import asyncio
import re
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from support.broker.coordinator_bench import NoteCodec, Roles, in_virtual_time, look, make_partition, write
from support.broker.coordinator_broker import KEYS, Broker, running

from logcluster.broker.coordinators.listeners import Listener, ShardState
from logcluster.broker.coordinators.requests import Handler
from logcluster.core.coordinators.machine import Coordinator, Entity, RecordCodec, Result
from logcluster.core.metadata.records import RemoveTopicRecord, TopicRecord
from logcluster.model.errors import InvalidRequest
from logcluster.model.ids import TopicId, TopicIdPartition, TopicPartition
from logcluster.node.metrics.group_sources import GroupChanges

MANUAL = Path(__file__).resolve().parents[4] / "docs" / "protocol" / "coordinators.md"
SECOND_ID = TopicId(b"s" * 16)
SECOND = TopicIdPartition(SECOND_ID, 0)


def example() -> dict[str, Any]:
    """What the manual shows to whoever adds a kind, as it stands there."""
    code = re.search(r"```python\n(.*?)```", MANUAL.read_text(), re.DOTALL)
    assert code is not None
    names: dict[str, Any] = {"__name__": "manual"}
    exec(compile(code[1], MANUAL.name, "exec", dont_inherit=True), names)
    return names


class Second:
    """A second kind on a broker; its topic has one partition."""

    def __init__(self, broker: Broker, coordinator: Coordinator[Any, Any], codec: RecordCodec[Any]) -> None:
        self.broker = broker
        self.topic = coordinator.topic
        self.runtime = broker.build(coordinator, codec)
        self.runtime.start()
        broker.runtimes.append(self.runtime)

    async def lead(self) -> None:
        partition = make_partition(self.broker.clock, topic=self.topic, topic_id=SECOND_ID)
        self.broker.others[SECOND] = partition
        self.broker.learn(
            TopicRecord(name=self.topic, topic_id=SECOND_ID), self.broker.place(0, 1, 2, topic_id=SECOND_ID)
        )
        self.roles = Roles(partition)
        self.roles.lead(1)
        self.roles.commit()
        await self.broker.pass_time(500)

    async def ask(self, key: str, handler: Handler) -> Any:
        asked = asyncio.ensure_future(self.runtime.submit(key, handler, timeout_ms=1_000))
        await self.broker.pass_time()
        self.roles.commit()
        return await asked


class Counting(Second):
    """The kind of the manual."""

    def __init__(self, broker: Broker) -> None:
        names = example()
        self.coordinator = names["Counters"]()
        super().__init__(broker, self.coordinator, names["CountCodec"]())

    async def add_one(self, counter: str) -> Any:
        return await self.ask(counter, self.coordinator.add_one)


@in_virtual_time
async def test_the_kind_of_the_manual_counts_and_is_loaded_by_the_next_leadership() -> None:
    async with running() as broker:
        counting = Counting(broker)
        await counting.lead()
        assert [await counting.add_one("visits") for _ in range(3)] == [1, 2, 3]
        assert await counting.add_one("sales") == 1
        counting.roles.lead(2)
        counting.roles.commit()
        await broker.pass_time()
        (shard,) = counting.runtime.shards
        assert shard.state == "active" and sorted(shard.held) == ["sales", "visits"]
        shard.check()
        assert await counting.add_one("visits") == 4


@in_virtual_time
async def test_what_one_kind_keeps_outlives_the_topics_and_the_end_of_another() -> None:
    async with running() as broker:
        notes = broker.lead(0)
        counting = Counting(broker)
        await counting.lead()
        assert await counting.add_one("visits") == 1
        asked = asyncio.ensure_future(broker.runtime.submit(KEYS[0], write(KEYS[0], x="1"), timeout_ms=1_000))
        await broker.pass_time()
        notes.commit()
        await asked
        await broker.pass_time()
        stored = broker.store.shard_store
        assert stored.read(SECOND, b"") and stored.read(notes.partition.topic_id_partition, b"")
        broker.learn(RemoveTopicRecord(topic_id=SECOND_ID))
        await broker.pass_time()
        assert SECOND not in stored.shards(), "its topic is gone"
        await counting.runtime.close()
        broker.runtimes.remove(counting.runtime)
        assert await broker.runtime.submit(KEYS[0], look, timeout_ms=1_000) == {"x": "1"}
        assert stored.read(notes.partition.topic_id_partition, b"")


@in_virtual_time
async def test_a_shard_waits_in_the_store_for_metadata_that_comes_later() -> None:
    """After a start the topics of some kinds are known before those of others."""
    broker = Broker({SECOND: (b"gvisits\x00", b"41")})
    counting = Counting(broker)
    broker.runtime.start()
    broker.create_topic()
    await broker.pass_time(500)
    assert broker.store.shard_store.read(SECOND, b"") == [(b"gvisits\x00", b"41")]
    await counting.lead()
    assert await counting.add_one("visits") == 42
    for runtime in broker.runtimes:
        await runtime.close()


@in_virtual_time
async def test_a_name_that_would_end_within_itself_is_refused() -> None:
    async with running() as broker:
        with pytest.raises(InvalidRequest):
            await broker.runtime.submit("a\x00b", look, timeout_ms=1_000)


# -- time ------------------------------------------------------------------------------------------------------------


class Due(NamedTuple):
    """The record of an alarm: when it rings, by the wall clock; None: not any more."""

    alarm: str
    at_ms: int | None


class Alarm(Entity[Due]):
    """Overrides nothing but its deadline."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.at_ms: int | None = None
        self.deadline_ms = 0

    def replay(self, record: Due) -> None:
        self.at_ms = record.at_ms

    def next_deadline_ms(self) -> int | None:
        return None if self.at_ms is None else self.deadline_ms


class Alarms(Coordinator[Alarm, Due]):
    """Keeps times of the wall clock in records; `expire` is given both clocks, and finds the deadline out."""

    topic = "__alarms"

    def __init__(self) -> None:
        self.rung: list[str] = []

    def new_entity(self, key: str) -> Alarm:
        return Alarm(key)

    def set_in_a_minute(self, alarm: Alarm, now_ms: int, wall_ms: int) -> Result[Due, None]:
        return Result(records=(Due(alarm.name, wall_ms + 60_000),), response=None)

    def expire(self, entity: Alarm, now_ms: int, wall_ms: int) -> Result[Due, None]:
        assert entity.at_ms is not None
        if entity.at_ms <= wall_ms:
            self.rung.append(entity.name)
            return Result(records=(Due(entity.name, None),), response=None)
        deadline_ms = now_ms + entity.at_ms - wall_ms
        return Result(response=None, on_appended=partial(setattr, entity, "deadline_ms", deadline_ms))


class DueCodec(RecordCodec[Due]):
    def encode(self, record: Due) -> tuple[bytes, bytes | None]:
        return self.prefix(record.alarm), None if record.at_ms is None else b"%d" % record.at_ms

    def decode(self, key: bytes, value: bytes | None) -> Due | None:
        return Due(self.entity_of(key), None if value is None else int(value))


@in_virtual_time
async def test_what_is_due_is_neither_forgotten_with_the_cache_nor_with_the_leadership() -> None:
    async with running() as broker:
        broker.store.cache_keys_max = 0
        coordinator = Alarms()
        second = Second(broker, coordinator, DueCodec())
        await second.lead()
        for name in ("tea", "egg"):
            await second.ask(name, coordinator.set_in_a_minute)
        await broker.pass_time(1_000)
        second.roles.lead(2)
        second.roles.commit()
        await broker.pass_time(50_000)
        assert coordinator.rung == []
        await broker.pass_time(10_000)
        assert sorted(coordinator.rung) == ["egg", "tea"]
        second.roles.commit()
        await broker.pass_time(1_000)
        assert broker.store.shard_store.read(SECOND, b"") == []


# -- listeners -------------------------------------------------------------------------------------------------------


class Broken(Listener):
    """A metric with a bug."""

    def on_state(self, shard: TopicPartition, state: ShardState) -> None:
        raise RuntimeError("no such state")

    def on_committed(self, shard: TopicPartition, key: str, entity: Any, result: Result[Any, Any]) -> None:
        raise RuntimeError("no such group")


@in_virtual_time
@pytest.mark.parametrize("metric", [Broken, GroupChanges])
async def test_a_metric_that_fails_keeps_nobody_from_being_woken_or_answered(
    metric: type[Listener], caplog: pytest.LogCaptureFixture
) -> None:
    """`GroupChanges` fails, because a notebook has no epoch."""
    broker = Broker()
    broken = broker.build(broker.coordinator, NoteCodec())
    broken.listen(metric())
    broken.listen(broker)
    broken.start()
    broker.runtimes = [broken]
    broker.create_topic()
    await broker.pass_time()
    roles = broker.lead(1)
    await broker.pass_time()
    key = KEYS[1]
    answering = asyncio.ensure_future(broken.submit(key, write(key, x="1"), timeout_ms=1_000))
    await broker.pass_time()
    roles.commit()
    assert await answering == {}
    assert broker.heard == [(key, ())]
    roles.follow(2)
    await broker.pass_time()
    assert broker.ended == [1]
    assert any(message.startswith("coordinator_listener_failed partition=__notes-1") for message in caplog.messages)
    await broken.close()

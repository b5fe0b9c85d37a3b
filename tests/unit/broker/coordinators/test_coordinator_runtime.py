"""A coordinator on one broker: which shards it has, where a request goes, and how long it may take."""

from __future__ import annotations

import asyncio

import pytest
from support.broker.coordinator_bench import (
    TOPIC,
    TOPIC_ID,
    Roles,
    in_virtual_time,
    look,
    make_partition,
    write,
)
from support.broker.coordinator_broker import KEYS, ORDERS, Broker, running

from logcluster.broker.coordinators.shard import Shard
from logcluster.core.metadata.records import MetadataRecord, RemoveTopicRecord, TopicRecord
from logcluster.model.errors import (
    CoordinatorLoadInProgress,
    CoordinatorNotAvailable,
    LogClusterError,
    NotCoordinator,
    Overloaded,
    RequestTimedOut,
    StorageFailure,
)
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.runtime.interval import Interval

# -- where a request goes ------------------------------------------------------------------------------------------


@in_virtual_time
async def test_a_request_goes_to_the_shard_of_its_key_and_its_answer_comes_back_when_committed() -> None:
    async with running() as broker:
        roles = broker.lead(1)
        await broker.pass_time()
        key = KEYS[1]
        answering = asyncio.ensure_future(broker.runtime.submit(key, write(key, x="1"), timeout_ms=1_000))
        await broker.pass_time()
        assert broker.hosted[1].log.log_end_offset == 1 and broker.hosted[0].log.log_end_offset == 0
        assert not answering.done() and broker.heard == []
        roles.commit()
        assert await answering == {}
        assert broker.heard == [(key, ())]
        assert await broker.runtime.entities(broker.runtime.shard_of(key)) == [key]


@in_virtual_time
async def test_before_there_is_a_topic_nobody_coordinates() -> None:
    async with running(with_topic=False) as broker:
        with pytest.raises(CoordinatorNotAvailable) as refused:
            await broker.runtime.submit("k", look, timeout_ms=1_000)
        assert refused.value.definite and refused.value.retriable
        broker.runtime.post("k", broker.coordinator.expire)
        await broker.pass_time()
        assert broker.coordinator.expired == []


@in_virtual_time
async def test_a_key_of_a_shard_that_is_elsewhere_is_sent_there() -> None:
    async with running() as broker:
        with pytest.raises(NotCoordinator) as refused:
            await broker.runtime.submit(KEYS[2], look, timeout_ms=1_000)
        assert (refused.value.facts["leader_id"], refused.value.facts["leader_epoch"]) == (3, 5)
        Roles(broker.hosted[0]).follow(4)
        await broker.pass_time()
        with pytest.raises(NotCoordinator) as refused:
            await broker.runtime.submit(KEYS[0], look, timeout_ms=1_000)
        assert refused.value.facts["leader_id"] == 2


# -- how long it may take --------------------------------------------------------------------------------------------


@in_virtual_time
async def test_a_request_that_the_load_did_not_come_to_in_time_was_certainly_not_carried_out() -> None:
    async with running() as broker:
        broker.disk.hold()
        broker.lead(0)
        key = KEYS[0]
        with pytest.raises(CoordinatorLoadInProgress) as refused:
            await broker.runtime.submit(key, write(key, x="1"), timeout_ms=500)
        assert refused.value.definite
        broker.disk.release()
        await broker.pass_time()
        assert broker.shards() == [(0, "active"), (1, "standby")]
        assert broker.hosted[0].log.log_end_offset == 0, "it is not carried out afterwards either"


@in_virtual_time
async def test_a_request_that_was_appended_and_not_committed_in_time_may_have_been_carried_out() -> None:
    async with running() as broker:
        roles = broker.lead(0)
        await broker.pass_time()
        key = KEYS[0]
        with pytest.raises(RequestTimedOut) as refused:
            await broker.runtime.submit(key, write(key, x="1"), timeout_ms=500)
        assert not refused.value.definite
        roles.commit()
        assert await broker.runtime.submit(key, look, timeout_ms=500) == {"x": "1"}


# -- all shards ------------------------------------------------------------------------------------------------------


@in_virtual_time
async def test_what_is_served_here_is_listed_and_what_loads_is_named() -> None:
    async with running() as broker:
        moved: set[int] = set()

        async def index_of(shard: Shard) -> list[int]:
            if shard.index in moved:
                raise NotCoordinator
            return [shard.index]

        async def listed() -> tuple[list[int], list[int]]:
            found, coverage = await broker.runtime.list_shards(index_of)
            assert list(coverage.listed) == found
            return found, list(coverage.loading)

        assert await listed() == ([], [0, 1]), "the metadata names this broker as their leader"
        broker.lead(0)
        await broker.pass_time()
        broker.disk.hold()
        broker.lead(1)
        await broker.pass_time()
        assert await listed() == ([0], [1])
        broker.disk.release()
        await broker.pass_time()
        assert await listed() == ([0, 1], [])
        moved.add(0)
        assert await listed() == ([1], [0])


@in_virtual_time
async def test_a_shard_whose_leadership_changes_during_its_listing_is_not_covered() -> None:
    async with running() as broker:
        roles = broker.lead(0)
        await broker.pass_time()

        async def interrupted(shard: Shard) -> list[int]:
            roles.lead(2)
            return [shard.index]

        found, coverage = await broker.runtime.list_shards(interrupted)
        assert (found, coverage.listed) == ([], ())


@in_virtual_time
async def test_an_entity_that_leaves_memory_while_the_store_is_read_is_not_overlooked(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with running() as broker:
        roles = broker.lead(0)
        await broker.pass_time()
        key = KEYS[0]
        asked = asyncio.ensure_future(broker.runtime.submit(key, write(key, x="1"), timeout_ms=1_000))
        await broker.pass_time()
        roles.commit()
        await asked
        shard = broker.runtime.shard_of(key)
        assert shard.leader is not None
        held = shard.leader.held

        async def read(_: object) -> list[str]:
            held.clear()  # it has come to the store, after that was looked at
            return []

        monkeypatch.setattr(broker.store, "read", read)
        assert await broker.runtime.entities(shard) == [key]


@in_virtual_time
async def test_a_sweep_goes_on_with_the_other_shards_and_comes_again() -> None:
    async with running() as broker:
        broker.lead(0)
        broker.lead(1)
        await broker.pass_time()
        swept: list[int] = []
        failure: LogClusterError = Overloaded()

        async def sweep(shard: Shard) -> None:
            swept.append(shard.index)
            if shard.index == 0:
                raise failure

        sweeping = asyncio.ensure_future(broker.runtime.run_sweeps(sweep, interval=Interval(broker.clock, 1_000)))
        await broker.pass_time(2_500)
        assert swept == [0, 1, 0, 1]
        failure = StorageFailure("the store cannot be read")
        with pytest.raises(StorageFailure):
            await sweeping


# -- which shards are here -------------------------------------------------------------------------------------------


@in_virtual_time
async def test_shards_are_those_of_the_replicas_that_are_hosted_here() -> None:
    async with running(with_topic=False) as broker:
        assert broker.shards() == []
        partition = broker.hosted.pop(1)
        broker.create_topic()
        await broker.pass_time()
        assert broker.shards() == [(0, "standby")], "the log of the other one is not open yet"
        broker.hosted[1] = partition
        await broker.pass_time(500)
        assert broker.shards() == [(0, "standby"), (1, "standby")]


@in_virtual_time
async def test_a_replica_that_moved_away_ends_its_shard_and_who_waits_there_is_told() -> None:
    async with running() as broker:
        broker.lead(0)
        await broker.pass_time()
        broker.disk.hold()
        waiting = asyncio.ensure_future(broker.runtime.submit(KEYS[0], look, timeout_ms=60_000))
        await broker.pass_time()
        broker.learn(broker.place(0, 2, 3))
        await broker.pass_time()
        assert isinstance(waiting.exception(), NotCoordinator)
        assert broker.shards() == [(1, "standby")] and broker.ended == [0]


@in_virtual_time
async def test_another_replica_object_of_the_same_partition_gets_another_shard() -> None:
    """The log failed, or was made anew: nothing of what the old shard believed holds for it."""
    async with running() as broker:
        roles = broker.lead(0)
        await broker.pass_time()
        asked = asyncio.ensure_future(broker.runtime.submit(KEYS[0], write(KEYS[0], x="1"), timeout_ms=1_000))
        await broker.pass_time()
        roles.commit()
        await asked
        await broker.pass_time()
        broker.hosted[0] = make_partition(broker.clock, index=0)
        roles.partition.clear_role()
        await broker.pass_time(500)
        broker.lead(0, 7)
        await broker.pass_time()
        assert await broker.runtime.submit(KEYS[0], look, timeout_ms=1_000) == {}, "this log is empty"


@in_virtual_time
async def test_a_deleted_topic_ends_all_shards_and_a_new_one_of_its_name_begins_empty() -> None:
    async with running() as broker:
        assert len(broker.store.shard_store.shards()) == 2
        broker.learn(RemoveTopicRecord(topic_id=TOPIC_ID))
        await broker.pass_time()
        assert broker.shards() == []
        other = TopicId(b"m" * 16)
        broker.learn(TopicRecord(name=TOPIC, topic_id=other), broker.place(0, 1, 2, topic_id=other))
        await broker.pass_time()
        assert broker.store.shard_store.shards() == [], "the old one is forgotten"


@in_virtual_time
async def test_what_a_broker_finds_of_shards_that_are_not_its_own_is_forgotten_at_the_start() -> None:
    elsewhere, deleted, own = TopicIdPartition(TOPIC_ID, 2), TopicIdPartition(ORDERS, 0), TopicIdPartition(TOPIC_ID, 0)
    broker = Broker(dict.fromkeys((elsewhere, deleted, own), (b"k/x", b"1")))
    broker.learn(TopicRecord(name="orders", topic_id=ORDERS), RemoveTopicRecord(topic_id=ORDERS))
    broker.create_topic()
    assert broker.shards() == [], "not before it is started"
    broker.runtime.start()
    await broker.pass_time()
    assert broker.store.shard_store.shards() == [TopicIdPartition(TOPIC_ID, 0), TopicIdPartition(TOPIC_ID, 1)]
    assert broker.store.shard_store.read(TopicIdPartition(TOPIC_ID, 0), b"") == [(b"k/x", b"1")]
    await broker.runtime.close()


@in_virtual_time
async def test_the_store_forgets_a_shard_whose_replica_moved_away() -> None:
    async with running() as broker:
        broker.learn(broker.place(0, 2, 3))
        await broker.pass_time(1_000)
        assert broker.store.shard_store.shards() == [TopicIdPartition(TOPIC_ID, 1)]


@in_virtual_time
async def test_a_shard_that_comes_back_while_others_are_forgotten_keeps_what_it_has() -> None:
    """Its position in memory goes on while its keys are gone: it would serve a state without them."""
    first, back = TopicIdPartition(TOPIC_ID, 0), TopicIdPartition(TOPIC_ID, 1)
    pair = (f"{KEYS[1]}/x".encode(), b"1")
    broker = Broker({first: pair, back: pair}, next_offset=1)
    roles = Roles(broker.hosted[1])
    roles.follow(1)
    roles.replicate(pair, epoch=1)
    broker.runtime.start()
    broker.disk.hold()
    broker.learn(TopicRecord(name=TOPIC, topic_id=TOPIC_ID), broker.place(0, 2, 3), broker.place(1, 2, 3))
    await broker.pass_time()
    assert broker.disk.waiting == 1, "the first is being forgotten"
    broker.learn(broker.place(1, 2, 1))
    await broker.pass_time()
    broker.disk.release()
    await broker.pass_time(500)
    assert broker.store.shard_store.shards() == [back]
    assert broker.store.shard_store.read(back, b"") == [pair]
    await broker.runtime.close()


@in_virtual_time
async def test_nothing_is_forgotten_while_somebody_writes() -> None:
    moved, other = TopicIdPartition(TOPIC_ID, 0), TopicIdPartition(ORDERS, 0)
    broker = Broker({moved: (b"k/x", b"1")})
    broker.disk.hold()
    writing = asyncio.ensure_future(broker.store.write(other, lambda shards: shards.reset(other, next_offset=0)))
    await broker.pass_time()
    broker.learn(TopicRecord(name=TOPIC, topic_id=TOPIC_ID), broker.place(0, 2, 3))
    await broker.pass_time()
    assert broker.disk.waiting == 1
    broker.disk.release()
    await writing
    await broker.pass_time()
    assert broker.store.shard_store.shards() == [other]


# -- metadata --------------------------------------------------------------------------------------------------------


@in_virtual_time
async def test_entities_look_at_topics_that_are_new_grew_or_went_and_not_at_new_leaders() -> None:
    async with running() as broker:
        roles = broker.lead(0)
        await broker.pass_time()
        key = KEYS[0]
        asked = asyncio.ensure_future(broker.runtime.submit(key, write(key, live=""), timeout_ms=1_000))
        await broker.pass_time()
        roles.commit()
        await asked
        seen = broker.coordinator.metadata_seen

        async def looked_after(*records: MetadataRecord) -> int:
            seen.clear()
            broker.learn(*records)
            await broker.pass_time()
            return len(seen)

        orders = broker.place(0, 2, 3, topic_id=ORDERS)
        assert await looked_after(TopicRecord(name="orders", topic_id=ORDERS), orders) == 1
        assert await looked_after(broker.place(0, 3, 2, topic_id=ORDERS)) == 0
        assert await looked_after(broker.place(1, 3, 2, topic_id=ORDERS)) == 1
        assert await looked_after(RemoveTopicRecord(topic_id=ORDERS)) == 1
        assert broker.shards() == [(0, "active"), (1, "standby")]


@in_virtual_time
async def test_closing_ends_every_shard() -> None:
    async with running() as broker:
        broker.lead(0)
        await broker.pass_time()
        broker.disk.hold()
        waiting = asyncio.ensure_future(broker.runtime.submit(KEYS[0], look, timeout_ms=60_000))
        await broker.pass_time()
        await broker.runtime.close()
        assert broker.ended == [0] and broker.shards() == []
        await broker.pass_time()
        assert isinstance(waiting.exception(), NotCoordinator)

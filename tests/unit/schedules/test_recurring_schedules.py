"""A recurring schedule writes one record per occurrence, whatever happens to its coordinator, clock or definition."""

from __future__ import annotations

import asyncio
from collections import Counter

import pytest
from schedule_bench import JOBS, World, playing
from support.broker.coordinator_bench import in_virtual_time

from logcluster.broker.coordinators import shard_leader
from logcluster.broker.coordinators.schedules import dispatcher, recurring_host
from logcluster.core.coordinators.schedules import recurring, recurring_counts
from logcluster.core.coordinators.schedules.coordinator import END_REMEMBERED_MS
from logcluster.core.metadata.records import PartitionRecord, TopicRecord
from logcluster.model.errors import (
    Disconnected,
    InvalidRecord,
    LeaderNotAvailable,
    MessageTooLarge,
    NotEnoughReplicas,
    Overloaded,
    ScheduleAlreadyExists,
    ScheduleChanged,
    ScheduleLimitReached,
)
from logcluster.model.ids import TopicId
from logcluster.wire.gen.logcluster.v1 import schedules_pb2 as pb
from logcluster.wire.schedule_records import MISSED_NUMBERS

MINUTE_MS = 60_000
HOUR_MS = 60 * MINUTE_MS
OTHER = TopicId(b"o" * 16)


class Scene:
    """A world whose clock starts one second after a full hour. Times are given in hours since that hour."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.start_ms = (world.clock.now_ms() // HOUR_MS + 1) * HOUR_MS
        world.clock.skew_ms += self.start_ms + 1_000 - world.clock.now_ms()

    @property
    def host(self):
        return self.world.broker.recurring

    async def request(self, name="s", *, cron="@hourly", topic="jobs", missed="latest", replace=False, **record):
        _, version, read_at_ms = await self.host.describe(name, timeout_ms=5_000)
        return pb.CreateRecurringScheduleRequest(
            name=name,
            cron=cron,
            topic=topic,
            record=record,
            missed=MISSED_NUMBERS[missed],
            replace=replace,
            version=version,
            read_at_ms=read_at_ms,
        )

    async def send(self, request) -> bool:
        return (await self.host.create(request, admit=lambda _: None, timeout_ms=5_000))[1]

    async def create(self, name="s", **definition) -> bool:
        return await self.send(await self.request(name, **definition))

    async def state(self, name="s"):
        return (await self.host.describe(name, timeout_ms=5_000)).schedule

    async def delete(self, name="s", created_version=None) -> bool:
        created_version = created_version or (await self.state(name)).progress.created_version
        return await self.host.delete(name, created_version, admit=lambda _: None, timeout_ms=5_000)

    def jump(self, hours: float) -> None:
        self.world.clock.skew_ms += self.start_ms + int(hours * HOUR_MS) - self.world.clock.now_ms()

    async def at(self, hours: float) -> None:
        self.jump(hours)
        await self.world.clock.sleep_ms(8_000)

    def add_partitions(self, topic_id: TopicId, *indexes: int) -> None:
        places = {"replicas": (1,), "in_sync_replicas": (1,), "leader_id": 1, "leader_epoch": 1}
        self.world.learn(*(PartitionRecord(topic_id=topic_id, partition=index, **places) for index in indexes))

    def add_other_topic(self) -> None:
        self.world.learn(TopicRecord(name="other", topic_id=OTHER))
        self.add_partitions(OTHER, 0)

    def fired(self) -> list[float]:
        times = (int(dict(record.headers)["logcluster.occurrence_ms"]) for _, _, record in self.world.target.written)
        return [(time_ms - self.start_ms) / HOUR_MS for time_ms in times]


def in_scene(test):
    @in_virtual_time
    async def run():
        async with playing() as world:
            await test(Scene(world))

    return run


@pytest.mark.parametrize(
    ("missed", "hours", "expected"),
    [
        ("latest", 3.5, [3]),
        ("latest", 3, [3]),
        ("all", 3.5, [1, 2, 3]),
        ("all", 3, [1, 2, 3]),
        ("all", 1_000.5, list(range(901, 1_001))),
        ("skip", 3.5, []),
        ("skip", 3.01, [3]),
    ],
)
@in_virtual_time
async def test_the_rule_for_missed_occurrences(missed, hours, expected):
    async with playing() as world:
        scene = Scene(world)
        await scene.create(missed=missed)
        await scene.at(hours)
        assert scene.fired() == expected
        assert world.broker.keeper.firing.skipped_count == (expected[:1] != [1])
        await scene.at(int(hours) + 1)
        assert scene.fired() == [*expected, int(hours) + 1]
        assert (await scene.state()).progress.fired_count == len(expected) + 1


@in_scene
async def test_a_short_outage_skips_nothing(scene):
    await scene.create(cron="*/9 * * * * *", missed="skip")
    await scene.at(0.0125)
    assert [round(hours * 3_600) for hours in scene.fired()] == [9, 18, 27, 36, 45]


@in_scene
async def test_many_missed_occurrences_are_split_into_batches_that_fit(scene):
    scene.world.configure(max_message_bytes="3000")
    await scene.create(missed="all", value=bytes(1_000))
    await scene.at(5.5)
    assert (scene.fired(), scene.world.target.sent_count) == ([1, 2, 3, 4, 5], 3)


@in_scene
async def test_a_clock_that_jumps_back_repeats_nothing_even_after_a_replacement(scene):
    await scene.create()
    await scene.at(1)
    await scene.at(0.99)
    await scene.create(value=b"new", replace=True)
    await scene.at(1)
    await scene.delete()
    await scene.at(0.99)
    await scene.create()
    await scene.at(1)
    await scene.at(2)
    assert scene.fired() == [1, 2]


@in_scene
async def test_a_flight_is_resent_unchanged_after_a_replacement_and_a_failover(scene):
    scene.add_other_topic()
    await scene.create(value=b"old")
    scene.world.target.is_answer_lost = True
    await scene.at(1)
    await scene.create(value=b"new", topic="other", replace=True)
    scene.world.target.is_answer_lost = False
    await scene.world.lead()
    await scene.at(2)
    assert [(topic, record.value) for topic, _, record in scene.world.target.written] == [
        ("jobs", b"old"),
        ("other", b"new"),
    ]
    assert (scene.fired(), scene.world.target.sent_count) == ([1, 2], 3)


@in_scene
async def test_a_flight_is_not_sent_before_it_is_committed(scene):
    await scene.create()
    scene.world.is_committing = False
    await scene.at(1)
    await scene.world.clock.sleep_ms(25_000)
    assert scene.world.target.sent_count == 0
    scene.world.is_committing = True
    scene.world.commit()
    await scene.at(1.5)
    assert scene.fired() == [1]


@in_scene
async def test_replacing_keeps_due_occurrences_that_the_new_expression_lacks(scene):
    await scene.create(missed="all")
    scene.jump(2.25)
    await scene.create(cron="30 * * * *", missed="skip", replace=True)
    await scene.at(2.5)
    assert scene.fired() == [1, 2, 2.5]


@in_scene
async def test_the_same_definition_changes_nothing_and_another_needs_replace(scene):
    assert await scene.create(cron="0 * * * *")
    before = await scene.state()
    assert not await scene.create(cron=" 0  * * * *", replace=True)
    with pytest.raises(ScheduleAlreadyExists, match="different cron expression and record"):
        await scene.create(cron="@daily", value=b"x")
    scene.add_other_topic()
    with pytest.raises(ScheduleAlreadyExists) as caught:
        await scene.create(topic="other", value=b"a guess")
    assert caught.value.message.endswith("different topic")
    assert await scene.state() == before


@in_scene
async def test_a_late_request_does_not_bring_back_a_deleted_schedule(scene):
    request = await scene.request()
    await scene.send(request)
    await scene.delete()
    await scene.world.lead()
    await scene.world.clock.sleep_ms(55_000)
    await scene.at(0.5)  # one sweep sees the wrong time
    await scene.at(0.02)
    with pytest.raises(ScheduleChanged):
        await scene.send(request)
    await scene.world.clock.sleep_ms(END_REMEMBERED_MS + 3 * MINUTE_MS)
    assert (await scene.host.describe("s", timeout_ms=5_000)).version == 0
    with pytest.raises(ScheduleChanged):
        await scene.send(request)


@in_scene
async def test_a_late_request_does_not_delete_a_later_schedule(scene):
    await scene.create()
    created_version = (await scene.state()).progress.created_version
    await scene.delete()
    await scene.create()
    assert not await scene.delete(created_version=created_version)
    assert await scene.state() is not None


@in_scene
async def test_a_deleted_schedule_abandons_its_flight_without_a_gap_in_the_sequence(scene):
    await scene.create()
    await scene.at(1)
    scene.world.target.errors = dict.fromkeys(range(3), LeaderNotAvailable("no leader"))
    await scene.at(2)
    assert (await scene.state()).problem == "no leader"
    await scene.delete()
    scene.world.target.errors = {}
    await scene.at(2.5)
    await scene.create()
    assert (await scene.state()).problem == ""
    await scene.at(3)
    assert scene.fired() == [1, 3]


@in_scene
async def test_a_record_that_no_longer_fits_is_reported_and_can_be_replaced(scene):
    await scene.create()
    scene.world.configure(cleanup_policy="compact")
    await scene.at(1)
    assert "no longer accepts" in (await scene.state()).problem
    statistics = scene.world.broker.keeper.statistics()
    assert (statistics.recurring_count, statistics.late_count) == (1, 1)
    await scene.create(key=b"k", replace=True)
    await scene.at(1.5)
    assert (scene.fired(), (await scene.state()).problem) == ([1], "")


@in_scene
async def test_deleting_the_topic_deletes_the_schedule_and_frees_its_name(scene):
    scene.add_other_topic()
    await scene.create("a")
    await scene.create("b")
    scene.world.delete_topic()
    assert await scene.create("a", topic="other")
    await scene.at(1)
    assert [topic for topic, _, _ in scene.world.target.written] == ["other"]
    assert scene.world.broker.keeper.statistics().recurring_count == 1


@in_scene
async def test_a_key_follows_added_partitions(scene):
    await scene.create(key=b"foobar")
    await scene.at(1)
    scene.add_partitions(JOBS, 3)
    await scene.at(2)
    # Kafka's murmur2 of this key is -790332482.
    assert [partition for _, partition, _ in scene.world.target.written] == [
        (-790332482 & 0x7FFFFFFF) % n for n in (3, 4)
    ]


@in_scene
async def test_a_record_that_the_topic_would_not_take_is_refused(scene):
    with pytest.raises(MessageTooLarge, match="recurring schedule is 16384"):
        await scene.create(value=bytes(16_384))
    with pytest.raises(InvalidRecord, match="set by the schedule"):
        await scene.create(headers=[{"key": "logcluster.schedule"}])
    scene.world.configure(max_message_bytes="1100", cleanup_policy="compact")
    with pytest.raises(InvalidRecord, match="must have a key"):
        await scene.create()
    with pytest.raises(MessageTooLarge):
        await scene.create(key=b"k", value=bytes(1_000))  # fits only without the added headers


@in_virtual_time
async def test_the_limits_hold_for_concurrent_requests(monkeypatch):
    monkeypatch.setattr(recurring_counts, "RECURRING_SCHEDULES_PER_TOPIC_MAX", 2)
    monkeypatch.setattr(recurring_counts, "RECURRING_SCHEDULES_MAX", 3)
    async with playing() as world:
        scene = Scene(world)
        scene.add_other_topic()
        for name in "abc":
            await scene.create(name)
            await scene.delete(name)
        requests = [await scene.request(name) for name in "abc"]
        results = await asyncio.gather(*map(scene.send, requests), return_exceptions=True)
        assert [type(result) for result in results] == [bool, bool, ScheduleLimitReached]
        assert await scene.create("a", value=b"new", replace=True)
        await scene.create("d", topic="other")
        with pytest.raises(ScheduleLimitReached, match="cluster"):
            await scene.create("e", topic="other")
        for name, following in ("de", "ef"):
            await scene.delete(name)
            await scene.create(following, topic="other")
        await scene.delete("f")
        with pytest.raises(Overloaded, match="still remembered"):
            await scene.create("g", topic="other")
        await scene.world.clock.sleep_ms(END_REMEMBERED_MS + 3 * MINUTE_MS)
        await scene.create("g", topic="other")


@in_virtual_time
async def test_the_limits_follow_rejected_writes_deleted_topics_and_leader_changes(monkeypatch):
    monkeypatch.setattr(recurring_counts, "RECURRING_SCHEDULES_MAX", 2)
    async with playing() as world:
        scene = Scene(world)
        scene.add_other_topic()
        await scene.create("a")
        request = await scene.request("rejected")
        with monkeypatch.context() as patch, pytest.raises(NotEnoughReplicas):
            patch.setattr("logcluster.broker.coordinators.request_batch.append_records", reject)
            await scene.send(request)
        await scene.create("b", topic="other")
        world.delete_topic()
        await scene.at(0.01)
        await scene.create("c", topic="other")
        # A deletion that only the next leadership commits.
        created_version = (await scene.state("c")).progress.created_version
        world.is_committing = False
        deleting = asyncio.ensure_future(scene.delete("c", created_version))
        await world.clock.sleep_ms(10)
        world.roles.follow(world.leader_epoch + 1)
        world.is_committing = True
        world.roles.lead(world.leader_epoch + 2)
        world.commit()
        with pytest.raises(Disconnected):
            await deleting
        await scene.create("d", topic="other")
        with pytest.raises(ScheduleLimitReached):
            await scene.create("e", topic="other")


def reject(*_arguments):
    raise NotEnoughReplicas


def count_per_turn(monkeypatch, owner, name) -> Counter:
    """Count the calls of a function in each turn of a shard."""
    counts, turns = Counter(), [0]
    function, take_turn = getattr(owner, name), shard_leader.ShardLeader._take_turn

    def counted(*arguments):
        counts[turns[0]] += 1
        return function(*arguments)

    def next_turn(leader):
        turns[0] += 1
        take_turn(leader)

    monkeypatch.setattr(owner, name, counted)
    monkeypatch.setattr(shard_leader.ShardLeader, "_take_turn", next_turn)
    return counts


@in_virtual_time
async def test_all_schedules_are_visited_once_for_the_limits_and_by_one_list_per_turn(monkeypatch):
    async with playing() as world:
        scene = Scene(world)
        visits = count_per_turn(monkeypatch, recurring_host.RecurringHost, "_timelines")
        await asyncio.gather(*map(scene.create, "abcde"))
        assert visits.total() == 1
        asked = []
        lists = (scene.host.list_schedules("", is_wanted=asked.append, timeout_ms=5_000) for _ in range(6))
        await asyncio.gather(*lists)
        assert max(visits.values()) <= 2
        assert asked == ["jobs"] * 6


@pytest.mark.parametrize(
    ("cron", "missed", "hours", "is_spread"),
    [("@hourly", "all", 50.5, True), ("* * * * * *", "skip", 0.01, True), ("@hourly", "latest", 50.5, False)],
)
@in_virtual_time
async def test_schedules_with_many_due_occurrences_catch_up_in_separate_turns(
    monkeypatch, cron, missed, hours, is_spread
):
    async with playing() as world:
        scene = Scene(world)
        await asyncio.gather(*(scene.create(name, cron=cron, missed=missed) for name in "abcde"))
        advances = count_per_turn(monkeypatch, recurring, "advance")
        scene.jump(hours)
        world.broker.keeper.catch_up()
        await world.clock.sleep_ms(50)
        assert advances.total() == 5
        assert max(advances.values()) <= 2 if is_spread else len(advances) == 1


@in_virtual_time
async def test_a_new_topic_does_not_fill_the_request_queue_with_schedules(monkeypatch):
    monkeypatch.setattr(shard_leader, "COORDINATOR_QUEUE_LENGTH_MAX", 3)
    async with playing() as world:
        scene = Scene(world)
        for name in "abc":
            await scene.create(name)
        scene.add_other_topic()
        assert await scene.state("a") is not None


@in_virtual_time
async def test_schedules_take_no_share_of_the_memory_for_delayed_records(monkeypatch):
    monkeypatch.setattr(dispatcher, "MEMORY_SIZE_BYTES_MAX", 256 * 1024)
    async with playing() as world:
        scene = Scene(world)
        await asyncio.gather(*map(scene.create, "abc"))
        await world.schedule(*((5_000, b"%d" % number * 20_000) for number in range(8)))
        await world.clock.sleep_ms(2_000)
        assert len(world.broker.timeline().order) == 8

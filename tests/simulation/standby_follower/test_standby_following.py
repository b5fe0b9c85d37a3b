"""A follower between two simulated clusters."""

import asyncio
import random
from itertools import pairwise

import pytest
from support.sim.backups import EAGER, send, values_of
from support.sim.standby_pair import play

from logcluster.apps.standby import ClusterSource, follow, journal, tracks
from logcluster.apps.standby.copier import CUTS_TIMED, Copier
from logcluster.apps.standby.head import encode_head
from logcluster.apps.standby.stream import Stream
from logcluster.model import errors
from logcluster.model.internal_topics import STANDBY_JOURNAL_TOPIC


def test_topics_that_are_created_grown_changed_and_deleted_are_followed():
    async def script(primary, standby):
        await primary.admin.create_topic("a", partitions=2, config={"segment.ms": 999_999})
        await primary.admin.create_topic("gone", partitions=1)
        await primary.admin.create_topic("again", partitions=2)
        await standby.admin.create_topic("own", partitions=1)
        for topic in ("a", "gone", "again"):
            await send(primary.client, topic, [b"1", b"2", b"3"])
        async with standby.following(primary):
            with pytest.raises(errors.TopicReadOnly):
                await send(standby.client, "a", [b"refused"])
            await primary.admin.create_partitions("a", 3)
            await primary.admin.alter_topic("a", {"retention.bytes": 1 << 30}, unset=["segment.ms"])
            await primary.admin.delete_records({("a", 0): 2})
            await primary.admin.delete_topic("gone")
            await primary.admin.delete_topic("again")
            await primary.admin.create_topic("again", partitions=1)
            await send(primary.client, "again", [b"new"])
            await send(primary.client, "a", [b"4"], partition=2)
            await standby.caught_up()
            assert await standby.logs() == {**await primary.logs(), ("own", 0): (0, 0, [])}
            own = {"standby.source": "east", "copied.boundaries": "3,0"}
            assert await standby.overrides("a") == {"retention.bytes": str(1 << 30), **own}
            status = await standby.status()
            assert (status.state, status.lag_records, status.problem) == ("following", 0, None)
            assert status.lag_ms < 1_000
            assert [(topic.name, topic.partitions) for topic in status.topics] == [("a", 3), ("again", 1)]
        assert (await standby.status()).problem.message == "no follower is running"

    play(script)


def test_offsets_and_settings_are_copied_and_only_copied_ones_are_removed():
    async def script(primary, standby):
        await primary.admin.create_topic("a", partitions=2)
        await send(primary.client, "a", [b"1", b"2"])
        await primary.admin.groups.alter_offsets("g", {("a", 0): 1, ("a", 1): 0})
        await primary.admin.alter_group_config("g", {"queue.delivery.count.limit": 3})
        await standby.admin.alter_group_config("own", {"queue.delivery.count.limit": 4})
        await standby.follow_once(primary)
        assert await standby.offsets("g") == {("a", 0): 1, ("a", 1): 0}
        assert (await standby.admin.describe_group_config("g"))["queue.delivery.count.limit"].value == "3"

        await primary.admin.groups.alter_offsets("g", {("a", 0): 2})
        await primary.admin.groups.delete_offsets("g", [("a", 1)])
        await primary.admin.alter_group_config("g", unset=["queue.delivery.count.limit"])
        await standby.follow_once(primary)
        assert await standby.offsets("g") == {("a", 0): 2}
        assert (await standby.admin.describe_group_config("g"))["queue.delivery.count.limit"].is_default
        assert (await standby.admin.describe_group_config("own"))["queue.delivery.count.limit"].value == "4"

    play(script)


def test_a_selection_leaves_other_topics_and_earlier_copies_alone():
    async def script(primary, standby):
        for topic in ("shop.a", "shop.b", "other"):
            await primary.admin.create_topic(topic, partitions=1)
        status = await standby.follow_once(primary, topics=("shop.*", "typo"))
        assert status.warnings == ("no topic of the source matches 'typo'",)
        await primary.admin.delete_topic("shop.b")
        status = await standby.follow_once(primary, topics=("shop.*",), exclude=("*.b",))
        assert [topic.name for topic in status.topics] == ["shop.a"]
        promotion = await standby.promote(primary)
        assert list(await standby.logs()) == [("shop.a", 0), ("shop.b", 0)]
        assert "'shop.b' stays read-only" in promotion.warnings[0] and "save the old" in promotion.warnings[0]
        assert await primary.overrides("other") == {}

    play(script)


def test_a_killed_follower_is_reported_and_its_successor_continues_across_an_election():
    async def script(primary, standby):
        await primary.admin.create_topic("a", partitions=3, config={"min.insync.replicas": 2})
        process, _ = standby.start_follower(primary)
        await send(primary.client, "a", [b"1", b"2"])
        await standby.caught_up()
        process.kill()
        await send(primary.client, "a", [b"3"])
        status = await standby.status(lambda status: status.state == "stopped")
        assert "has not reported" in status.problem.message and status.lag_ms > 15_000
        async with standby.following(primary):
            leader_id = (await primary.admin.describe_topic("a")).partitions[0].leader_id
            primary.world.nodes[leader_id].crash()
            await send(primary.client, "a", [b"4"])
            await standby.caught_up()
            assert await standby.logs() == await primary.logs()
        assert (await standby.overrides("a"))["min.insync.replicas"] == "1"

    play(script, brokers=3)


def test_status_says_that_the_source_is_unreachable_and_the_follower_recovers():
    async def script(primary, standby):
        await primary.admin.create_topic("a", partitions=1)
        async with standby.following(primary):
            await primary.world.nodes[0].stop()
            status = await standby.status(lambda status: status.state == "stalled")
            assert status.problem.kind == "source_unreachable"
            with pytest.raises(errors.StandbyRefused, match="cannot be reached") as refusal:
                await standby.promote(primary)
            assert "--force" in refusal.value.hint
            primary.world.nodes[0].start()
            await standby.caught_up()
            await send(primary.client, "a", [b"1"])
            await standby.caught_up()
            assert await standby.committed("a") == [b"1"]
            assert (await standby.status()).problem is None

    play(script)


def test_a_second_follower_fences_the_first():
    async def script(primary, standby):
        await primary.admin.create_topic("a", partitions=1)
        async with standby.following(primary) as first:
            await standby.follow_once(primary)
            assert isinstance(await first, errors.StandbyFenced)

    play(script)


def test_wrong_directions_are_refused():
    async def script(primary, standby):
        await primary.admin.create_topic("a", partitions=1)
        await send(primary.client, "a", [b"1"])
        with pytest.raises(errors.StandbyRefused, match="cannot follow itself"):
            await primary.follow_once(primary)
        with pytest.raises(errors.StandbyRefused, match="not a standby"):
            await primary.promote()
        with pytest.raises(errors.InvalidRequest, match="may be restarted"):
            await follow(standby.client, ClusterSource(primary.client), recopy=["a"])
        await standby.follow_once(primary)
        with pytest.raises(errors.StandbyRefused, match="a standby of this cluster"):
            await primary.follow_once(standby, recopy=["*"])
        with pytest.raises(errors.StandbyRefused, match="the source is cluster west"):
            await standby.promote(standby)
        assert await primary.committed("a") == [b"1"]

    play(script)


def test_records_that_the_source_deleted_before_they_were_copied_are_skipped():
    async def script(primary, standby):
        await primary.admin.create_topic("a", partitions=2)
        async with primary.client.producer(transactional_id="t") as producer, producer.transaction() as txn:
            await txn.send("a", b"old", partition=0)
            await standby.follow_once(primary)
        await send(primary.client, "a", [b"1", b"2"])
        await send(primary.client, "a", [b"3"], partition=1)
        await primary.world.sleep_ms(200)
        await primary.admin.delete_records({("a", 0): 3, ("a", 1): 1})
        await standby.follow_once(primary)
        assert await standby.logs() == await primary.logs()
        assert await standby.committed("a") == await primary.committed("a") != []

    play(script)


async def compact(primary):
    for _ in range(8):
        await send(primary.client, "a", [b"filler"], key=b"other")
        await primary.world.sleep_ms(2_000)


async def create_compacted(primary):
    config = {"cleanup.policy": "compact", "segment.ms": 1_000, "delete.retention.ms": 5_000}
    await primary.admin.create_topic("a", partitions=1, config=config | {"min.cleanable.dirty.ratio": 0.01})
    await send(primary.client, "a", [b"1", b"2"], key=b"k")
    await compact(primary)


async def fail_before_the_seal(standby, primary, monkeypatch):
    async def fail(*_arguments):
        raise InterruptedError

    with monkeypatch.context() as patch, pytest.raises(InterruptedError):
        patch.setattr(Copier, "_seal", fail)
        await standby.follow_once(primary)


@pytest.mark.parametrize("history", ["followed", "excluded", "interrupted"])
def test_a_compacted_topic_is_copied_and_a_missed_tombstone_is_a_divergence(history, monkeypatch):
    async def script(primary, standby):
        await create_compacted(primary)
        await primary.admin.create_topic("b", partitions=1)
        if history == "interrupted":
            await fail_before_the_seal(standby, primary, monkeypatch)
        else:
            await standby.follow_once(primary)
        assert b"1" not in (values := await standby.committed("a")) and b"2" in values

        await send(primary.client, "a", [None], key=b"k")
        await compact(primary)
        for _ in range(2 if history == "excluded" else 0):
            await standby.follow_once(primary, exclude=("a",))
        with pytest.raises(errors.StandbyDiverged, match="missed deletions"):
            await standby.follow_once(primary)
        await standby.follow_once(primary, recopy=["a"])
        assert set(await standby.committed("a")) == {b"filler"}

    play(script, settings=EAGER)


def test_a_follower_that_stalls_within_a_cut_does_not_pass_over_a_tombstone(monkeypatch):
    monkeypatch.setattr(tracks, "CUT_COPY_MS_MIN", 0)

    async def script(primary, standby):
        async def stall(stream, reach_marks=Stream.reach_marks):
            await compact(primary)
            stream.route = route.__get__(stream)
            stream.route()
            return await reach_marks(stream)

        await create_compacted(primary)
        await standby.follow_once(primary)
        await send(primary.client, "a", [None], key=b"k")
        route = Stream.route
        monkeypatch.setattr(Stream, "route", lambda _: None)
        monkeypatch.setattr(Stream, "reach_marks", stall)
        with pytest.raises(errors.StandbyDiverged, match="missed deletions"):
            await standby.follow_once(primary, timeout_ms=60_000)

    play(script, settings=EAGER)


@pytest.mark.fails_without("standby-sees-removed-tombstones")
@pytest.mark.parametrize(
    ("before", "after"),
    [
        ({"delete.retention.ms": 3_600_000}, {"delete.retention.ms": 3_600_000}),
        ({}, {"cleanup.policy": "delete"}),
        ({"cleanup.policy": "delete"}, {"cleanup.policy": "delete"}),
    ],
)
def test_a_tombstone_that_was_missed_under_other_settings_is_a_divergence(before, after):
    async def script(primary, standby):
        await create_compacted(primary)
        await primary.admin.alter_topic("a", {"segment.ms": 1_000, **before})
        await standby.follow_once(primary)
        await primary.admin.alter_topic("a", {"cleanup.policy": "compact", "delete.retention.ms": 5_000})
        await send(primary.client, "a", [None], key=b"k")
        await compact(primary)
        await primary.admin.alter_topic("a", after)
        with pytest.raises(errors.StandbyDiverged, match="missed deletions"):
            await standby.follow_once(primary)
        await standby.follow_once(primary, recopy=["a"])
        assert set(await standby.committed("a")) == {b"filler"}

    play(script, settings=EAGER)


@pytest.mark.fails_without("standby-sees-removed-tombstones")
def test_a_former_primary_that_follows_late_does_not_pass_over_a_tombstone():
    async def script(primary, standby):
        await create_compacted(primary)
        await standby.follow_once(primary)
        await standby.promote(primary)
        await send(standby.client, "a", [None], key=b"k")
        await compact(standby)
        with pytest.raises(errors.StandbyDiverged, match="missed deletions"):
            await primary.follow_once(standby)

    play(script, settings=EAGER)


@pytest.mark.fails_without("tombstones-wait-for-standbys")
def test_a_short_delete_retention_waits_for_a_slow_follower(monkeypatch):
    async def script(primary, standby):
        async def stall(stream, reach_marks=Stream.reach_marks):
            await compact(primary)
            stream.route = route.__get__(stream)
            stream.route()
            return await reach_marks(stream)

        await create_compacted(primary)
        await standby.follow_once(primary)
        await send(primary.client, "a", [None], key=b"k")
        route = Stream.route
        monkeypatch.setattr(Stream, "route", lambda _: None)
        monkeypatch.setattr(Stream, "reach_marks", stall)
        await standby.follow_once(primary, timeout_ms=60_000)
        assert None in await values_of(standby.client, "a")

    play(script, settings=EAGER)


def test_a_first_copy_that_is_resumed_in_time_may_pass_over_compacted_records(monkeypatch):
    async def script(primary, standby):
        await create_compacted(primary)
        await primary.admin.alter_topic("a", {"delete.retention.ms": 60_000})
        await primary.world.sleep_ms(60_000)
        await fail_before_the_seal(standby, primary, monkeypatch)
        await compact(primary)
        await standby.follow_once(primary)
        assert b"2" in await standby.committed("a")
        assert (await journal.read_head(standby.client)).unsealed_ms == {}

    play(script, settings=EAGER)


def test_the_journal_stays_small_and_unchanged_state_is_not_written_again(monkeypatch):
    monkeypatch.setattr(journal, "TRIM_EVERY", 4)

    async def script(primary, standby):
        await primary.admin.create_topic("a", partitions=1)
        await send(primary.client, "a", [random.Random(1).randbytes(100_000)], delay_ms=3_600_000)
        async with standby.following(primary):
            await standby.world.sleep_ms(5_000)
            sizes = [replica.size_bytes for replica in await standby.admin.describe_replicas([STANDBY_JOURNAL_TOPIC])]
            assert 100_000 < sum(sizes) < 200_000
        monkeypatch.setattr(journal, "REUSE_SIZE_BYTES", -(10**9))
        async with standby.following(primary):
            await standby.world.sleep_ms(3_000)
        starts = await standby.admin.list_offsets(STANDBY_JOURNAL_TOPIC, "earliest")
        ends = await standby.admin.list_offsets(STANDBY_JOURNAL_TOPIC, "latest")
        assert max(end - start for start, end in zip(starts, ends, strict=True)) <= 10

    play(script)


def test_only_cuts_that_are_slow_repeatedly_lengthen_the_interval():
    async def script(primary, standby):
        delays_ms, starts_ms = [0, *[2_000] * CUTS_TIMED, 0], []

        def slowed(source):
            original = source.cut

            async def cut(write_section):
                starts_ms.append(primary.world.now_ms)
                await primary.world.sleep_ms(delays_ms.pop(0) if delays_ms else 0)
                return await original(write_section)

            source.cut = cut
            return source

        await primary.admin.create_topic("a", partitions=1)
        await standby.follow_once(primary)
        standby.start_follower(primary, wrap=slowed)
        await primary.world.wait(lambda: not delays_ms, timeout_ms=60_000, what="all cuts have started")
        *others_ms, last_ms = (after - before for before, after in pairwise(starts_ms[: CUTS_TIMED + 2]))
        assert max(others_ms) < 3_000 and last_ms >= 7_000

    play(script)


def test_the_lag_stays_short_while_every_cut_waits_for_busy_brokers():
    async def script(primary, standby):
        def slowed(source):
            original = source.cut

            async def cut(write_section):
                await primary.world.sleep_ms(250)
                return await original(write_section)

            source.cut = cut
            return source

        await primary.admin.create_topic("a", partitions=1)
        async with standby.following(primary, wrap=slowed):
            for _ in range(100):
                assert (await standby.status()).lag_ms < 500
                await primary.world.sleep_ms(50)

    play(script)


def test_a_source_that_has_become_another_cluster_deletes_nothing():
    def replaced(source):
        original = source.cut

        async def cut(write_section):
            return (await original(write_section))._replace(cluster_id="north")

        source.cut = cut
        return source

    async def script(primary, standby):
        await primary.admin.create_topic("a", partitions=1)
        await standby.follow_once(primary)
        await primary.admin.delete_topic("a")
        _, follower = standby.start_follower(primary, wrap=replaced)
        assert "has become cluster north" in (await follower).message
        assert list(await standby.logs()) == [("a", 0)]

    play(script)


def test_status_waits_for_the_commit_marker_of_the_only_head_that_is_left():
    """A commit returns before its marker is written, and the older heads are deleted at once."""

    async def script(primary, standby):
        await primary.admin.create_topic("t", partitions=1)
        await standby.follow_once(primary)
        head = encode_head(await journal.read_head(standby.client))
        async with standby.client.producer(transactional_id="slow") as producer, producer.transaction() as transaction:
            written = await transaction.send(STANDBY_JOURNAL_TOPIC, head, partition=journal.HEADS)
            await standby.admin.delete_records({(STANDBY_JOURNAL_TOPIC, journal.HEADS): written.offset})
            status = asyncio.create_task(standby.status())
            await standby.world.sleep_ms(3 * journal.SETTLE_MS)
        assert (await status).cut_time_ms is not None
        await standby.world.sleep_ms(300)
        await standby.admin.delete_records({(STANDBY_JOURNAL_TOPIC, journal.HEADS): None})
        assert await journal.read_head(standby.client) is None

    play(script)

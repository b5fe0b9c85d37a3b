"""A broker's registration and session against a controller that the test plays."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import pytest

from logcluster.broker.metadata.loader import RECORDS_PER_TURN, MetadataLoader
from logcluster.broker.metadata.session import BrokerIdentity, BrokerLifecycle
from logcluster.core.metadata.feature_levels import FEATURE_LEVEL_MAX, FEATURE_LEVEL_MIN
from logcluster.core.metadata.image import EMPTY, MetadataDraft
from logcluster.core.metadata.records import (
    BrokerChangeRecord,
    ClusterRecord,
    FeatureLevelRecord,
    PartitionRecord,
    RegisterBrokerRecord,
    TopicRecord,
)
from logcluster.model.errors import (
    Disconnected,
    DuplicateBrokerRegistration,
    InconsistentClusterId,
    InvalidConfig,
    StaleBrokerEpoch,
    UnsupportedVersion,
)
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.model.invariants import InvariantViolation
from logcluster.wire.gen.logcluster.internal.v1 import controller_pb2 as pb
from logcluster.wire.records import PIECE_RECORDS, encode_batch


class LeapingClock:
    """Sleeping moves time and takes none."""

    def __init__(self):
        self.ms = 0

    def now_ms(self):
        return self.ms

    def monotonic_ms(self):
        return self.ms

    async def sleep_ms(self, delay_ms):
        self.ms += delay_ms
        await asyncio.sleep(0)


class SessionCall:
    """One session, answered by a script: each heartbeat is handed to it and gives messages or an error."""

    def __init__(self, requests, script):
        self.requests = requests
        self.script = script

    async def __aiter__(self):
        async for request in self.requests:
            answer = self.script(request)
            if isinstance(answer, Exception):
                raise answer
            if answer is not None:
                yield answer

    def cancel(self):
        pass


class FakeClient:
    """Plays controller client and channel."""

    def __init__(self):
        self.broker_epoch = None
        self.controller_id = 3
        self.registrations = []
        self.outcomes = []
        self.script = lambda request: None
        self.noted = []

    async def register(self, request):
        self.registrations.append(request)
        outcome = self.outcomes.pop(0) if len(self.outcomes) > 1 else self.outcomes[0]
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    async def find(self):
        return self

    def note_failure(self, error):
        self.noted.append(error)

    def unary_unary(self, path, **_details):
        return None

    def stream_stream(self, path, **_details):
        return lambda requests: SessionCall(requests, self.script)


class World:
    def __init__(self, **facts):
        self.client = FakeClient()
        self.loader = MetadataLoader()
        self.fatal = []
        self.clock = LeapingClock()
        self.ended = asyncio.Event()
        identity = BrokerIdentity(
            cluster_id="c",
            broker_id=1,
            incarnation_id=b"i",
            directory_id=b"d",
            host="h",
            grpc_port=1,
            lane_port=2,
            http_port=3,
            **facts,
        )
        self.lifecycle = BrokerLifecycle(
            identity=identity,
            previous_broker_epoch=5,
            client=self.client,
            loader=self.loader,
            clock=self.clock,
            on_fatal=self.on_fatal,
            heartbeat_interval_ms=1,
        )

    def on_fatal(self, error):
        self.fatal.append(error)
        self.ended.set()


REGISTERED = RegisterBrokerRecord(
    broker_id=1,
    broker_epoch=8,
    incarnation_id=b"i",
    directory_id=b"d",
    host="h",
    grpc_port=1,
    lane_port=2,
    http_port=3,
)
FOUNDED = FeatureLevelRecord(feature_level=FEATURE_LEVEL_MAX)


def entry(index, *records):
    return pb.MetadataEntry(index=index, term=1, payload=encode_batch(records))


async def test_a_broker_of_another_cluster_ends_at_once():
    world = World()
    world.client.outcomes = [InconsistentClusterId()]
    async with world.lifecycle:
        await world.ended.wait()
    assert len(world.client.registrations) == 1
    assert isinstance(world.fatal[0], InconsistentClusterId)


async def test_a_program_that_is_too_old_for_the_cluster_ends_at_once():
    world = World()
    world.client.outcomes = [UnsupportedVersion("too old", feature_level=3)]
    async with world.lifecycle:
        await world.ended.wait()
    assert [request.feature_level_max for request in world.client.registrations] == [FEATURE_LEVEL_MAX]
    assert isinstance(world.fatal[0], UnsupportedVersion)


async def test_a_broker_that_the_cluster_does_not_take_with_its_settings_ends_at_once():
    world = World()
    world.client.outcomes = [InvalidConfig("this cluster has users")]
    async with world.lifecycle:
        await world.ended.wait()
    assert isinstance(world.fatal[0], InvalidConfig)


@pytest.mark.parametrize("is_proof_demanded", [False, True])
async def test_a_broker_says_whether_it_tells_nodes_from_others(is_proof_demanded):
    world = World(demands_proof_of_nodes=is_proof_demanded)
    beats = []

    def script(request):
        beats.append(request.demands_proof_of_nodes)
        return pb.BrokerSessionResponse(is_fenced=False)

    world.client.outcomes, world.client.script = [8], script
    async with world.lifecycle:
        assert await world.lifecycle.wait_active(timeout_ms=5_000)
    assert [request.demands_proof_of_nodes for request in world.client.registrations] == [is_proof_demanded]
    assert set(beats) == {is_proof_demanded}


async def test_a_controller_that_does_not_know_the_call_yet_is_asked_again():
    world = World()
    world.client.outcomes = [UnsupportedVersion("Method not found!", status="UNIMPLEMENTED"), 8]
    world.client.script = lambda request: pb.BrokerSessionResponse(is_fenced=False)
    async with world.lifecycle:
        assert await world.lifecycle.wait_active(timeout_ms=5_000)
    assert world.fatal == []


async def test_a_duplicate_waits_for_its_predecessor_and_gives_up_after_some_seconds():
    world = World()
    world.client.outcomes = [DuplicateBrokerRegistration()]
    async with world.lifecycle:
        await world.ended.wait()
    assert isinstance(world.fatal[0], DuplicateBrokerRegistration)
    assert 5_000 <= world.clock.ms <= 7_000


@pytest.mark.parametrize("is_told", [False, True], ids=["own setting", "setting of the controller"])
async def test_a_duplicate_waits_longer_than_the_session_of_its_predecessor_can_last(is_told):
    world = World()
    if is_told:
        world.client.outcomes = [DuplicateBrokerRegistration(session_timeout_ms=15_000)]
    else:
        world.client.outcomes = [DuplicateBrokerRegistration()]
        world.lifecycle._session_timeout_ms = 15_000
    async with world.lifecycle:
        await world.ended.wait()
    assert 30_000 <= world.clock.ms <= 40_000


async def test_a_restarted_broker_becomes_active_once_it_has_applied_the_log():
    world = World()
    world.client.outcomes = [DuplicateBrokerRegistration(), 8]
    offsets = []

    def script(request):
        offsets.append(request.metadata_offset)
        if request.metadata_offset < 8:
            return pb.BrokerSessionResponse(
                entries=[entry(7, FOUNDED, ClusterRecord(cluster_id="c")), entry(8, REGISTERED)], is_fenced=True
            )
        return pb.BrokerSessionResponse(
            entries=[entry(9, BrokerChangeRecord(broker_id=1, broker_epoch=8, fenced=False))], is_fenced=False
        )

    world.client.script = script
    async with world.lifecycle:
        assert await world.lifecycle.wait_active(timeout_ms=5_000)
        assert world.lifecycle.is_connected
    assert offsets[:2] == [0, 8]
    assert world.client.registrations[0].previous_broker_epoch == 5
    assert world.client.broker_epoch == 8
    assert not world.loader.image.brokers[1].is_fenced
    assert world.fatal == []


async def test_a_stale_epoch_makes_the_broker_register_again_with_the_epoch_it_had():
    world = World()
    world.client.outcomes = [8, 12]

    def script(request):
        if request.broker_epoch == 8:
            return StaleBrokerEpoch()
        return pb.BrokerSessionResponse(is_fenced=False)

    world.client.script = script
    async with world.lifecycle:
        assert await world.lifecycle.wait_active(timeout_ms=5_000)
    assert [request.previous_broker_epoch for request in world.client.registrations] == [5, 8]
    assert world.lifecycle.broker_epoch == 12


async def test_metadata_that_cannot_be_applied_is_fatal():
    world = World()
    world.client.outcomes = [8]
    world.client.script = lambda request: pb.BrokerSessionResponse(
        entries=[pb.MetadataEntry(index=1, term=1, payload=b"\xff\xff")]
    )
    async with world.lifecycle:
        await world.ended.wait()
    assert isinstance(world.fatal[0], InvariantViolation)


async def test_a_shutdown_waits_for_the_controllers_word():
    world = World()
    world.client.outcomes = [8]
    world.client.script = lambda request: pb.BrokerSessionResponse(may_shut_down=request.want_shutdown)
    async with world.lifecycle:
        await world.lifecycle.wait_active(timeout_ms=5_000)
        assert await world.lifecycle.shut_down(timeout_ms=5_000)
    mute = World()
    mute.client.outcomes = [8]
    mute.client.script = lambda request: pb.BrokerSessionResponse()
    async with mute.lifecycle:
        await mute.lifecycle.wait_active(timeout_ms=5_000)
        assert not await mute.lifecycle.shut_down(timeout_ms=50)


@pytest.mark.parametrize("is_majority_down", [True, False])
async def test_a_shutdown_waits_for_an_election_only_if_one_is_possible(is_majority_down, monkeypatch):
    monkeypatch.setattr("logcluster.broker.metadata.session.QUORUM_CHECK_MS", 1)
    world = World()
    world.client.outcomes = [8]
    elected = asyncio.Event()

    def answer(request):
        if request.want_shutdown and not elected.is_set():
            return Disconnected("the controller has stopped")
        return pb.BrokerSessionResponse(may_shut_down=request.want_shutdown)

    async def count_voters():
        if not is_majority_down:
            elected.set()
        return is_majority_down

    world.client.script = answer
    world.client.is_majority_down = count_voters
    async with world.lifecycle, asyncio.timeout(30):
        await world.lifecycle.wait_active(timeout_ms=5_000)
        assert await world.lifecycle.shut_down(timeout_ms=60_000) is not is_majority_down


async def test_a_broker_without_its_log_directory_waits_for_nobody():
    world = World()
    world.client.outcomes = [8]
    world.client.script = lambda request: pb.BrokerSessionResponse(is_fenced=request.log_directory_failed)
    async with world.lifecycle:
        await world.lifecycle.wait_active(timeout_ms=5_000)
        world.lifecycle.report_log_directory_failure()
        async with asyncio.timeout(5):
            assert await world.lifecycle.shut_down(timeout_ms=60_000)


async def test_the_loader_skips_what_it_has_and_tells_all_followers_in_order():
    class Follower:
        def __init__(self):
            self.seen = []

        def on_metadata(self, image, delta):
            self.seen.append((image.offset, delta.changed_broker_ids))

    loader, early, late = MetadataLoader(), Follower(), Follower()
    loader.subscribe(early)
    loader.apply_entries([entry(3, FOUNDED, REGISTERED)])
    loader.subscribe(late)
    loader.apply_entries([entry(2, ClusterRecord(cluster_id="x")), entry(3, REGISTERED)])
    loader.apply_entries([entry(4, ClusterRecord(cluster_id="c")), entry(6, ClusterRecord(cluster_id="c"))])
    assert early.seen == [(3, (1,)), (6, ())]
    assert late.seen == early.seen
    assert loader.image.cluster_id == "c"
    old = pb.MetadataSnapshotTransfer(index=5, term=1)
    loader.load_snapshot(old)
    assert loader.image.offset == 6
    assert await loader.wait_until(lambda image: image.offset >= 6, timeout_ms=1)
    assert not await loader.wait_until(lambda image: image.offset > 6, timeout_ms=1)


@pytest.mark.parametrize("failed", [True, False])
async def test_a_failed_log_directory_is_told_with_every_heartbeat(failed):
    world = World()
    world.client.outcomes = [8]
    told = asyncio.Event()

    def script(request):
        if request.log_directory_failed == failed:
            told.set()
        return pb.BrokerSessionResponse(is_fenced=True)

    world.client.script = script
    if failed:
        world.lifecycle.report_log_directory_failure()
    async with world.lifecycle:
        await told.wait()
    assert not world.fatal


async def test_damaged_replicas_are_told_at_once_and_with_every_heartbeat():
    world = World()
    world.client.outcomes = [8]
    key = TopicIdPartition(TopicId(b"t" * 16), 3)
    failed = {}
    heard = []
    enough = asyncio.Event()

    def script(request):
        heard.append([(item.topic_id, item.partition, item.leader_epoch) for item in request.failed_replicas])
        if len(heard) == 1:
            failed[key] = 7
            lifecycle.heartbeat_soon()
        elif len(heard) == 3:
            del failed[key]
            lifecycle.heartbeat_soon()
        elif len(heard) == 4:
            enough.set()
        else:
            lifecycle.heartbeat_soon()
        return pb.BrokerSessionResponse(is_fenced=True)

    world.client.script = script
    # With an interval this long, whatever comes was asked for.
    lifecycle = BrokerLifecycle(
        identity=world.lifecycle._identity,
        previous_broker_epoch=None,
        client=world.client,
        loader=world.loader,
        clock=world.clock,
        on_fatal=world.on_fatal,
        failed_replicas=lambda: failed,
        heartbeat_interval_ms=60_000,
        session_timeout_ms=60_000,
    )
    async with lifecycle:
        await enough.wait()
    assert heard == [[], [(b"t" * 16, 3, 7)], [(b"t" * 16, 3, 7)], []]


async def test_metadata_are_applied_a_bounded_number_of_records_in_a_turn(monkeypatch):
    topic_id, partitions = TopicId(b"t" * 16), 4_000
    created = [
        PartitionRecord(topic_id=topic_id, partition=index, replicas=(1,), in_sync_replicas=(1,), leader_id=1)
        for index in range(partitions)
    ]
    entries = [
        entry(8, FOUNDED, REGISTERED, TopicRecord(name="large", topic_id=topic_id), *created),
        *(
            entry(9 + number, TopicRecord(name=f"t{number}", topic_id=TopicId(b"%16d" % number)))
            for number in range(900)
        ),
    ]
    this_turn, by_turn = [], []
    apply = MetadataDraft.apply
    monkeypatch.setattr(MetadataDraft, "apply", lambda draft, record: this_turn.append(record) or apply(draft, record))
    world = World()
    sleep_ms = world.clock.sleep_ms

    async def next_turn(delay_ms):
        by_turn.append((len(this_turn), len(world.loader.image.topics)))
        this_turn.clear()
        await sleep_ms(delay_ms)

    world.clock.sleep_ms = next_turn
    world.client.outcomes = [8]
    world.client.script = lambda request: pb.BrokerSessionResponse(entries=entries, is_fenced=False)
    async with world.lifecycle:
        assert await world.lifecycle.wait_active(timeout_ms=5_000)
    assert len(world.loader.image.topics) == 901
    assert max(count for count, _ in by_turn) <= RECORDS_PER_TURN + PIECE_RECORDS
    seen = [topics for count, topics in by_turn if count]
    assert seen[: partitions // (RECORDS_PER_TURN + PIECE_RECORDS)] == [0] * (
        partitions // (RECORDS_PER_TURN + PIECE_RECORDS)
    ), "a topic appears when it is complete"


def test_metadata_of_an_older_level_is_published_only_once_it_is_migrated():
    loader, seen = MetadataLoader(), []
    loader.subscribe(SimpleNamespace(on_metadata=lambda image, delta: seen.append((image.offset, delta))))
    loader.apply_entries([entry(1, ClusterRecord(cluster_id="c"), REGISTERED)])
    loader.apply_entries([entry(2, FeatureLevelRecord(feature_level=FEATURE_LEVEL_MIN - 1))])
    assert (seen, loader.image.is_loaded) == ([], False)
    loader.apply_entries([entry(1, REGISTERED), entry(3, FeatureLevelRecord(feature_level=FEATURE_LEVEL_MIN))])
    assert seen == [(3, loader.image.delta_since(EMPTY))]
    assert list(loader.image.brokers) == [1]


async def test_a_broker_that_an_older_controller_has_registered_ends():
    world = World()
    world.client.outcomes = [8]
    entries = [entry(7, ClusterRecord(cluster_id="c")), entry(8, REGISTERED)]
    world.client.script = lambda request: pb.BrokerSessionResponse(entries=entries, is_fenced=True)
    async with world.lifecycle:
        await world.ended.wait()
    assert "node 3 runs the cluster at feature level 1" in world.fatal[0].message
    assert not world.loader.image.is_loaded

"""Every refusal at the leader: for a duplicate, a new and a known producer, pipelined or not, in both protocols.

Each cause applies to a producer's next batch. The batch behind it has no fault of its own.
"""

import asyncio
from dataclasses import dataclass, replace
from itertools import product
from types import SimpleNamespace
from unittest import mock

import pytest
from support.broker.transaction_broker import TOPIC_ID, Broker

from logcluster.broker.queues.supervision.length_guard import LengthGuard, Measured
from logcluster.broker.requests.access import Access
from logcluster.broker.requests.batch_times import TimestampChecks
from logcluster.broker.requests.produce import ProduceHandler
from logcluster.broker.requests.produce_call import IncomingBatch
from logcluster.broker.requests.storage_quotas import StorageQuotas
from logcluster.core.metadata.topic_config import TopicConfig
from logcluster.core.queues.length_limits import Length, LengthLimits
from logcluster.core.replication.producer_budget import ENTRY_BYTES, ProducerBudget
from logcluster.core.rights.pools import Pool
from logcluster.model import errors
from logcluster.model.caller import NOBODY
from logcluster.model.disk_space_level import DiskSpaceLevel
from logcluster.protocols.kafka.codec.messages import MessageApi
from logcluster.protocols.kafka.codec.produce import PRODUCE
from logcluster.protocols.kafka.errors import produce_error_code
from logcluster.protocols.kafka.produce import ProduceRequests
from logcluster.protocols.kafka.requests import Request
from logcluster.protocols.kafka.sequence_gaps import SequenceGaps
from logcluster.record.builder import build_batch
from logcluster.runtime.disk import InlineDisk

MESSAGES, VERSION = MessageApi("Produce", (0, 13)), 7
ANN = NOBODY._replace(principal="ann")
NOW_MS = 1_790_000_000_000


@dataclass(frozen=True)
class Batch:
    """One record of producer 7."""

    sequence: int
    epoch: int = 1
    key: bytes | None = b"k"
    size_bytes: int = 1
    timestamp_ms: int = NOW_MS

    def encode(self):
        record = self.timestamp_ms, self.key, bytes(self.size_bytes), []
        return build_batch([record], producer_id=7, producer_epoch=self.epoch, base_sequence=self.sequence)


class Leader(Broker):
    """A leader with one client connection. A `cause` changes its state through `patch`, and `lift` undoes that."""

    def __init__(self, protocol):
        super().__init__()
        self.patch, self.protocol = pytest.MonkeyPatch(), protocol
        self.pool = Pool("producers", 16 * ENTRY_BYTES, has_shares=lambda: True)
        self.storage, self.topic = StorageQuotas(tuple), SimpleNamespace(name="orders", expansions=())
        self.is_cut_off, self.acks_all = False, True
        self.handler = ProduceHandler(
            SimpleNamespace(partition=lambda *_: self.partition),
            image=lambda: SimpleNamespace(topics={TOPIC_ID: self.topic}),
            clock=self.clock,
            disk=InlineDisk(),
            access=Access(),
            storage=self.storage,
            producers=ProducerBudget(self.pool),
            may_be_replaced=lambda _: self.is_cut_off,
        )
        self.kafka = ProduceRequests(self.handler, mock.MagicMock())
        self.connection = SimpleNamespace(gaps=SequenceGaps())

    @property
    def leadership(self):
        return self.partition.require_leader()

    def configure(self, key, value):
        config = TopicConfig.from_overrides(self.overrides | {key: value})
        self.patch.setattr(self.partition.replica, "config", config)
        self.patch.setattr(self.partition.replica, "is_compacted", config.is_compacted)

    def limit_queue(self, limits, length, *, is_exact=True):
        replica = self.partition.replica
        self.leadership.guard = LengthGuard(replica, limits, measure=lambda: self.measured, load=lambda: None)
        self.measured = Measured(Length(0, 0), replica.log.log_end_offset, is_exact=True)
        self.patch.setattr(self, "measured", self.measured._replace(length=length, is_exact=is_exact))

    def lift(self):
        self.patch.undo()
        self.storage.set_exhausted(())
        self.pool.add("ann", -self.pool.held_by("ann"))
        if self.partition.leadership is None:
            self.lead()

    async def send(self, *batches):
        """Send each batch in its own request, all in one turn. Returns the offset or the error of each."""
        outcomes = {}
        for index, batch in enumerate(batches):
            start = self._start_kafka if self.protocol == "kafka" else self._start_native
            start(batch.encode(), lambda outcome, index=index: outcomes.setdefault(index, outcome))
        async with asyncio.timeout(30):
            while len(outcomes) < len(batches):
                await asyncio.sleep(0)
                if self.partition.leadership is not None:
                    self.replicate()
        return [outcomes[index] for index in range(len(batches))]

    def _start_native(self, data, report):
        batch = IncomingBatch("orders", 0, b"", data, self.leader_epoch)
        batch.partition_count = 1
        call = self.handler.open(
            ANN, lambda _, error: report(type(error)), lambda: report(batch.position[0]), acks_all=self.acks_all
        )
        self.handler.append(call, [batch])
        call.end()

    def _start_kafka(self, data, report):
        def answer(frames):
            part = MESSAGES.response.decode(frames[0], version=VERSION).responses[0].partition_responses[0]
            report(("code", part.error_code) if part.error_code else part.base_offset)

        topic = MESSAGES.request.TopicProduceData
        topics = [topic(name="orders", partition_data=[topic.PartitionProduceData(index=0, records=data)])]
        message = MESSAGES.request(transactional_id=None, acks=-1, timeout_ms=5_000, topic_data=topics)
        frame = bytes(message.encode(version=VERSION))
        self.kafka.produce(Request(PRODUCE, VERSION, 1, ANN, frame, 0, self.connection), answer)


def unauthorized(leader):
    leader.patch.setattr(Access, "check", mock.Mock(side_effect=errors.TopicAuthorizationFailed))


def storage_quota(leader):
    leader.storage.set_exhausted(["orders"])


def not_leader(leader):
    leader.follow()


def cut_off(leader):
    leader.acks_all = False
    leader.patch.setattr(leader, "is_cut_off", True)


def too_large(leader):
    leader.configure("max.message.bytes", "1000")


def keys_moved(leader):
    leader.patch.setattr(leader.topic, "expansions", ((0,),))
    leader.patch.setattr(type(leader.leadership.state), "is_followed", True)


def paused(leader):
    leader.patch.setattr(leader.topic, "expansions", ((99,),))
    leader.patch.setattr(leader.handler, "is_paused", lambda _: True)


def owner_of_full_queue(leader):
    queue = SimpleNamespace(owner="ann", blocker=errors.QueueFull)
    leader.patch.setattr(leader.leadership, "full_queues", (queue,))


def keyless(leader):
    leader.configure("cleanup.policy", "compact")


def too_old(leader):
    leader.configure("message.timestamp.before.max.ms", "1000")


def producer_pool(leader):
    leader.pool.add("ann", leader.pool.share_bytes)


def read_only(leader):
    leader.configure("standby.source", "A" * 22)


def being_deleted(leader):
    leader.patch.setattr(leader.leadership, "is_being_deleted", True)


def uploads_behind(leader):
    tier = SimpleNamespace(check_room=mock.Mock(side_effect=errors.RemoteStorageUnavailable))
    leader.patch.setattr(leader.leadership, "tier", tier)


def disk_full(leader):
    space = SimpleNamespace(take=lambda _: DiskSpaceLevel.FULL, lacks_inodes=False)
    leader.patch.setattr(leader.partition.replica, "space", space)
    leader.patch.setattr(type(leader.leadership.state), "has_successor_with_space", lambda _: False)


def under_min_isr(leader):
    leader.patch.setattr(leader.leadership.state, "replication_factor", 3)
    leader.patch.setattr(leader.leadership.state, "min_in_sync_replicas", 3)


def queue_loading(leader):
    leader.limit_queue(LengthLimits(9, None), Length(9, 0), is_exact=False)


def queue_full(leader):
    leader.limit_queue(LengthLimits(9, None), Length(9, 0))


def queue_too_small(leader):
    leader.limit_queue(LengthLimits(None, 1_000), Length(0, 0))


FAULTS = {
    too_large: {"size_bytes": 2_000},
    keyless: {"key": None},
    too_old: {"timestamp_ms": NOW_MS - 5_000},
    queue_too_small: {"size_bytes": 2_000},
}
"""How the refused batch differs from a good one."""

OK, SAME, GAP, RETRY = "stored", "same error", errors.OutOfOrderSequenceNumber, errors.NotEnoughReplicas
# The columns after the error:
#   duplicate   a retry of a stored batch, while the cause lasts
#   with        the batch behind the refused one, if it arrives in the same turn of the event loop
#   next        if it arrives in a later turn, while the cause lasts
#   after       if it arrives when the cause has passed
# fmt: off
NATIVE = {
    #                                                                 new producer         known producer
    # cause               error                            duplicate  with   next   after  with   next   after
    unauthorized:        (errors.TopicAuthorizationFailed, SAME,      SAME,  SAME,  OK,    SAME,  SAME,  GAP),
    storage_quota:       (errors.StorageQuotaExceeded,     SAME,      SAME,  SAME,  OK,    SAME,  SAME,  GAP),
    not_leader:          (errors.NotLeaderOrFollower,      SAME,      SAME,  SAME,  OK,    SAME,  SAME,  GAP),
    cut_off:             (errors.NotLeaderOrFollower,      SAME,      SAME,  SAME,  OK,    SAME,  SAME,  GAP),
    too_large:           (errors.MessageTooLarge,          SAME,      OK,    OK,    OK,    GAP,   GAP,   GAP),
    keys_moved:          (errors.FencedLeaderEpoch,        OK,        SAME,  SAME,  OK,    GAP,   GAP,   GAP),
    paused:              (errors.LeaderNotAvailable,       OK,        SAME,  SAME,  OK,    SAME,  SAME,  GAP),
    owner_of_full_queue: (errors.QueueFull,                OK,        SAME,  SAME,  OK,    SAME,  SAME,  GAP),
    keyless:             (errors.InvalidRecord,            OK,        OK,    OK,    OK,    GAP,   GAP,   GAP),
    too_old:             (errors.InvalidTimestamp,         OK,        OK,    OK,    OK,    GAP,   GAP,   GAP),
    producer_pool:       (errors.Overloaded,               OK,        SAME,  SAME,  SAME,  None,  None,  None),
    read_only:           (errors.TopicReadOnly,            OK,        SAME,  SAME,  OK,    SAME,  SAME,  GAP),
    being_deleted:       (errors.LeaderNotAvailable,       OK,        SAME,  SAME,  OK,    SAME,  SAME,  GAP),
    uploads_behind:      (errors.RemoteStorageUnavailable, OK,        SAME,  SAME,  OK,    SAME,  SAME,  GAP),
    disk_full:           (errors.DiskFull,                 OK,        SAME,  SAME,  OK,    SAME,  SAME,  GAP),
    under_min_isr:       (errors.NotEnoughReplicas,        OK,        SAME,  SAME,  OK,    SAME,  SAME,  GAP),
    queue_loading:       (errors.LeaderNotAvailable,       OK,        SAME,  SAME,  SAME,  SAME,  SAME,  GAP),
    queue_full:          (errors.QueueFull,                OK,        SAME,  SAME,  OK,    SAME,  SAME,  GAP),
    queue_too_small:     (errors.QueueFull,                OK,        GAP,   OK,    OK,    GAP,   GAP,   GAP),
}
KAFKA = {
    unauthorized:        (errors.TopicAuthorizationFailed, SAME,      SAME,  SAME,  RETRY, SAME,  SAME,  GAP),
    storage_quota:       (errors.StorageQuotaExceeded,     SAME,      SAME,  SAME,  RETRY, SAME,  SAME,  GAP),
    not_leader:          (errors.NotLeaderOrFollower,      SAME,      SAME,  SAME,  RETRY, SAME,  SAME,  RETRY),
    too_large:           (errors.MessageTooLarge,          SAME,      RETRY, RETRY, RETRY, GAP,   GAP,   GAP),
    owner_of_full_queue: (errors.QueueFull,                OK,        SAME,  SAME,  RETRY, SAME,  SAME,  GAP),
    keyless:             (errors.InvalidRecord,            OK,        RETRY, RETRY, RETRY, GAP,   GAP,   GAP),
    too_old:             (errors.InvalidTimestamp,         OK,        RETRY, RETRY, RETRY, GAP,   GAP,   GAP),
    producer_pool:       (errors.Overloaded,               OK,        RETRY, RETRY, RETRY, None,  None,  None),
    read_only:           (errors.TopicReadOnly,            OK,        RETRY, RETRY, RETRY, SAME,  SAME,  GAP),
    being_deleted:       (errors.LeaderNotAvailable,       OK,        RETRY, RETRY, RETRY, SAME,  SAME,  RETRY),
    uploads_behind:      (errors.RemoteStorageUnavailable, OK,        RETRY, RETRY, RETRY, SAME,  SAME,  RETRY),
    disk_full:           (errors.DiskFull,                 OK,        RETRY, RETRY, RETRY, SAME,  SAME,  RETRY),
    under_min_isr:       (errors.NotEnoughReplicas,        OK,        RETRY, RETRY, RETRY, SAME,  SAME,  RETRY),
    queue_loading:       (errors.LeaderNotAvailable,       OK,        RETRY, RETRY, RETRY, SAME,  SAME,  RETRY),
    queue_full:          (errors.QueueFull,                OK,        RETRY, RETRY, RETRY, SAME,  SAME,  GAP),
    queue_too_small:     (errors.QueueFull,                OK,        RETRY, RETRY, RETRY, GAP,   GAP,   GAP),
}
# fmt: on
ARRIVALS = "with", "next", "after"
TABLES = {"native": NATIVE, "kafka": KAFKA}


@pytest.fixture(
    params=[(protocol, cause) for protocol, table in TABLES.items() for cause in table],
    ids=lambda row: f"{row[0]}-{row[1].__name__}",
)
async def row(request):
    protocol, cause = request.param
    error, duplicate, *behind = TABLES[protocol][cause]
    leader = Leader(protocol)

    def outcome(cell, offset=None):
        if cell == OK:
            return offset
        kind = error if cell == SAME else cell
        return ("code", produce_error_code(kind(), VERSION)) if protocol == "kafka" else kind

    yield SimpleNamespace(
        leader=leader,
        cause=lambda: cause(leader),
        faulty=lambda sequence: Batch(sequence, **FAULTS.get(cause, {})),
        outcome=outcome,
        duplicate=duplicate,
        behind=dict(zip(product((0, 1), ARRIVALS), behind, strict=True)),
    )
    leader.patch.undo()


async def test_a_duplicate(row):
    assert await row.leader.send(row.faulty(0)) == [0]
    row.cause()
    assert await row.leader.send(row.faulty(0)) == [row.outcome(row.duplicate, 0)]
    assert row.leader.partition.log.log_end_offset == 1


@pytest.mark.parametrize("when", ARRIVALS)
@pytest.mark.parametrize("stored_count", [0, 1], ids=["new", "known"])
async def test_a_refused_batch_and_the_one_behind_it(row, stored_count, when):
    leader, cell = row.leader, row.behind[stored_count, when]
    await leader.send(*map(Batch, range(stored_count)))
    first, second = row.faulty(stored_count), Batch(stored_count + 1)
    row.cause()
    outcomes = await leader.send(first, second) if when == "with" else await leader.send(first)
    if when == "next":
        outcomes += await leader.send(second)
    leader.lift()
    if when == "after":
        outcomes += await leader.send(second)
    if cell is None:  # the limit does not apply to this producer
        assert outcomes == [1, 2]
        return
    assert outcomes == [row.outcome(SAME), row.outcome(cell, stored_count)]
    assert leader.partition.log.log_end_offset == stored_count + (cell == OK)
    if cell != OK:
        assert await leader.send(Batch(stored_count), second) == [stored_count, stored_count + 1], "retried in order"


async def test_a_fenced_producer_is_told_so_before_any_limit(row):
    assert await row.leader.send(Batch(0)) == [0]
    row.cause()
    (outcome,) = await row.leader.send(replace(row.faulty(1), epoch=0))
    is_checked_on_arrival = row.duplicate == SAME or row.leader.handler.is_paused("orders")
    assert outcome == row.outcome(SAME if is_checked_on_arrival else errors.InvalidProducerEpoch)


@pytest.mark.parametrize("cause", [producer_pool, queue_loading])
async def test_a_new_epoch_does_not_wait_for_a_refused_batch(cause):
    leader = Leader("native")
    cause(leader)
    assert await leader.send(Batch(0)) != [0]
    leader.lift()
    assert await leader.send(Batch(0, epoch=2), Batch(1, epoch=2)) == [0, 1]


@pytest.mark.parametrize("cause", [producer_pool, queue_loading])
async def test_a_refusal_is_void_once_another_leader_has_stored_the_batch(cause):
    leader = Leader("native")
    cause(leader)
    assert await leader.send(Batch(0)) != [0]
    leader.lift()
    leader.lead()
    leader.partition.producers.record(7, 1, 0, base_offset=-1, last_offset=-1, timestamp_ms=0, now_ms=0)
    assert await leader.send(Batch(1)) == [0]


async def test_a_batch_that_was_not_written_takes_no_space_in_a_queue():
    leader = Leader("native")
    leader.limit_queue(LengthLimits(2, None), Length(0, 0))
    with mock.patch.object(type(leader.partition.log), "append", side_effect=errors.CorruptLog):
        assert await leader.send(Batch(0), Batch(1)) == [errors.NotLeaderOrFollower] * 2
    assert await leader.send(Batch(0), Batch(1), Batch(2)) == [0, 1, errors.QueueFull]


@pytest.mark.fails_without("refused-producer-order")
async def test_a_new_limit_spares_duplicates_and_keeps_the_order(monkeypatch):
    monkeypatch.setattr("logcluster.broker.requests.append_batcher.usual_timestamps", lambda *_: (0, -1))  # check all
    leader = Leader("native")
    with mock.patch.object(TimestampChecks, "check", side_effect=errors.Overloaded):
        assert await leader.send(Batch(0)) == [errors.Overloaded]
    assert await leader.send(Batch(1), Batch(0), Batch(1)) == [errors.Overloaded, 0, 1]
    with mock.patch.object(TimestampChecks, "check", side_effect=errors.Overloaded):
        assert await leader.send(Batch(1), Batch(2)) == [1, errors.Overloaded]

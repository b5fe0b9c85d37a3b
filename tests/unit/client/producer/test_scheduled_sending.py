"""Records that come later, and records with a time to live, as a client sends and reads them."""

from __future__ import annotations

import asyncio
import pickle
import time
from typing import Any

import pytest
from support.client.fake_cluster import FakeCluster, lost
from support.client.trace_reading import Spans
from support.client.transaction_cluster import TransactionCluster

from logcluster.cli.client_advice import command_hint
from logcluster.client.records import RecordAck, RecordsLost, ScheduleAck
from logcluster.client.schedules.calls import ScheduleId
from logcluster.model import errors
from logcluster.model.limits import BATCH_SIZE_BYTES_MAX, SCHEDULE_AHEAD_MS_MAX
from logcluster.wire.gen.logcluster.v1 import schedules_pb2 as pb
from logcluster.wire.status import error_detail

DAY_MS = 24 * 60 * 60 * 1000


class Cluster(FakeCluster):
    """Broker 1 keeps what is scheduled; it knows a record by its id."""

    def __init__(self) -> None:
        super().__init__()
        self.kept: dict[bytes, tuple[int, pb.ScheduledRecord]] = {}
        self.requests: list[int] = []
        self.keeper_id = 1

    def _FindScheduleCoordinators(self, broker_id: int, request: Any) -> Any:
        place = pb.ScheduleCoordinator(broker_id=self.keeper_id, host="fake")
        return pb.FindScheduleCoordinatorsResponse(coordinators=[place for _ in request.partitions])

    def _ScheduleRecords(self, broker_id: int, request: Any) -> Any:
        self._check(broker_id)
        assert request.partition.topic_id == self.topic_ids[request.partition.topic]
        self.requests.append(len(request.records))
        if any(item.record.value == b"bad" for item in request.records):
            raise errors.InvalidRecord("it is bad")
        for item in request.records:
            self.kept[item.id] = (request.partition.partition, item)
        return pb.ScheduleRecordsResponse()

    def _CancelSchedules(self, broker_id: int, request: Any) -> Any:
        self._check(broker_id)
        response = pb.CancelSchedulesResponse()
        for item in request.schedules:
            found = self.kept.pop(item.id, None)
            is_there = found is not None and found[1].deliver_at_ms == item.deliver_at_ms
            response.errors.add().CopyFrom(
                pb.CancelSchedulesResponse().errors.add() if is_there else error_detail(errors.ScheduleNotFound())
            )
        return response

    def _check(self, broker_id: int) -> None:
        if broker_id != self.keeper_id:
            raise errors.NotCoordinator()


async def test_a_scheduled_record_is_acknowledged_with_an_id_to_cancel_it_by() -> None:
    cluster = Cluster()
    cluster.add_topic("big-jobs", 3)
    async with cluster.client() as client, client.producer() as producer:
        before_ms = int(time.time() * 1000)
        ack = await producer.send("big-jobs", b"v", b"k", {"h": None}, delay_ms=DAY_MS)
        assert isinstance(ack, ScheduleAck)
        assert ack.offset is None
        assert before_ms <= ack.timestamp_ms - DAY_MS <= int(time.time() * 1000)
        ((partition, item),) = cluster.kept.values()
        assert (partition, item.deliver_at_ms) == (ack.partition, ack.timestamp_ms)
        assert (item.record.key, item.record.value, item.record.headers[0].key) == (b"k", b"v", "h")
        assert not item.record.headers[0].HasField("value")
        assert not item.record.HasField("timestamp_ms")
        assert pickle.loads(pickle.dumps(ack)).schedule_id == ack.schedule_id
        await producer.cancel(ack.schedule_id)
        assert not cluster.kept
        with pytest.raises(errors.ScheduleNotFound):
            await producer.cancel(ack.schedule_id)
        assert cluster.topics["big-jobs"][ack.partition].values() == []


async def test_a_time_in_the_past_and_a_named_partition() -> None:
    cluster = Cluster()
    cluster.add_topic("t", 3)
    async with cluster.client() as client, client.producer() as producer:
        ack = await producer.send("t", b"v", partition=2, deliver_at_ms=5)
        assert (ack.partition, ack.timestamp_ms) == (2, 5)
        with pytest.raises(errors.UnknownTopicOrPartition):
            await producer.send("t", b"v", partition=3, deliver_at_ms=5)


async def test_many_scheduled_records_share_requests_and_are_flushed() -> None:
    cluster = Cluster()
    cluster.add_topic("t", 2)
    async with cluster.client() as client, client.producer() as producer:
        for number in range(5_000):
            producer.send_nowait("t", b"%d" % number, b"%d" % number, delay_ms=1_000)
        assert producer.buffered_size_bytes > 100_000
        await producer.flush()
        assert len(cluster.kept) == 5_000
        assert producer.buffered_size_bytes == 0
    assert len(cluster.requests) <= 12
    assert max(cluster.requests) == 1_000


async def test_a_lost_answer_and_a_coordinator_that_moves_schedule_nothing_twice() -> None:
    cluster = Cluster()
    cluster.add_topic("t")
    failures = 2

    async def after(broker_id: int, method: str, request: Any) -> None:
        nonlocal failures
        if method == "ScheduleRecords" and failures:
            failures -= 1
            cluster.keeper_id = 2
            raise lost()

    cluster.after = after
    async with cluster.client() as client, client.producer() as producer:
        await producer.send("t", b"v", delay_ms=5)
    assert failures == 0
    assert len(cluster.kept) == 1


async def test_a_refused_record_does_not_take_others_with_it() -> None:
    cluster = Cluster()
    cluster.add_topic("t")
    async with cluster.client() as client:
        with pytest.raises(RecordsLost, match="it is bad") as caught:
            async with client.producer() as producer:
                for value in (b"a", b"bad", b"c"):
                    producer.send_nowait("t", value, delay_ms=5)
        assert caught.value.definite
        assert sorted(item.record.value for _, item in cluster.kept.values()) == [b"a", b"c"]


@pytest.mark.parametrize(
    "options",
    [
        {"delay_ms": 5, "deliver_at_ms": 5},
        {"delay_ms": -1},
        {"delay_ms": 1.5},
        {"ttl_ms": 0},
        {"delay_ms": SCHEDULE_AHEAD_MS_MAX + DAY_MS},
        {"delay_ms": 5, "timestamp_ms": 5},
    ],
)
async def test_times_that_make_no_sense_are_refused(options: dict[str, Any]) -> None:
    cluster = Cluster()
    cluster.add_topic("t")
    async with cluster.client() as client, client.producer() as producer:
        with pytest.raises(errors.InvalidRequest):
            producer.send_nowait("t", b"v", **options)
        with pytest.raises(errors.InvalidRecord):
            producer.send_nowait("t", "text", delay_ms=5)  # type: ignore[arg-type]
    assert not cluster.kept


@pytest.mark.parametrize("text", ["", "t-0-5", "t-0-5-xy", "t-a-5-" + "0" * 32, "-0-5-" + "0" * 32, None])
async def test_what_is_no_id_cancels_nothing(text: Any) -> None:
    async with Cluster().client() as client, client.producer() as producer:
        with pytest.raises(errors.InvalidRequest, match="not a valid schedule id") as caught:
            await producer.cancel(text)
    assert "schedule ls" in command_hint(caught.value)


@pytest.mark.parametrize("place", ["t-1", "gone-0"])
async def test_an_id_of_a_partition_that_is_not_there_is_refused_without_asking_anybody(place: str) -> None:
    cluster = Cluster()
    cluster.add_topic("t")
    async with cluster.client(topic_wait_ms=10) as client, client.producer() as producer:
        with pytest.raises(errors.UnknownTopicOrPartition):
            await producer.cancel(f"{place}-5-{'0' * 32}")
    assert "FindScheduleCoordinators" not in {method for _, method in cluster.calls}


def test_ids_are_read_as_they_are_written() -> None:
    schedule = ScheduleId("a-b-7", 3, 1_790_000_000_000, bytes(range(16)))
    assert ScheduleId.parse(str(schedule)) == schedule


async def test_expired_records_are_left_out_unless_they_are_asked_for() -> None:
    cluster = Cluster()
    (partition,) = cluster.add_topic("t")
    async with cluster.client() as client:
        async with client.producer() as producer:
            ack = await producer.send("t", b"short", ttl_ms=1)
            assert type(ack) is RecordAck
            await producer.send("t", b"long", headers=[("a", b"b")], ttl_ms=DAY_MS)
            await producer.send("t", b"plain", headers=[("a", b"b")])
            scheduled = await producer.send("t", b"later", ttl_ms=1_000, delay_ms=DAY_MS)
        ((_, item),) = cluster.kept.values()
        assert int(item.record.headers[0].value) == scheduled.timestamp_ms + 1_000
        while time.time() * 1000 <= ack.timestamp_ms + 3:
            time.sleep(0.001)
        for with_expired in (False, True):
            async with client.consumer("t", start="earliest", until="end", with_expired=with_expired) as consumer:
                values = [record.value async for record in consumer]
            assert values == [b"short"] * with_expired + [b"long", b"plain"]
    assert partition.end_offset == 3


async def test_a_scheduled_record_carries_its_trace(spans: Spans) -> None:
    cluster = Cluster()
    cluster.add_topic("t")
    async with cluster.client(traces=True) as client, client.producer() as producer:
        await producer.send("t", b"v", delay_ms=5)
        await producer.send_nowait("t", b"v", delay_ms=5, ttl_ms=5)
    names = [[header.key for header in item.record.headers] for _, item in cluster.kept.values()]
    assert sorted(names) == [["traceparent"], ["traceparent", "logcluster.expires_at_ms"]]
    assert [span.name for span in spans()] == ["send t", "send t"]


async def test_a_transaction_schedules_nothing() -> None:
    cluster = TransactionCluster()
    cluster.add_topic("t")
    async with cluster.client() as client, client.producer(transactional_id="a") as producer:
        with pytest.raises(errors.InvalidTransactionState, match="must send inside a transaction"):
            await producer.send("t", b"v", delay_ms=5)
        async with producer.transaction() as txn:
            with pytest.raises(errors.InvalidTransactionState, match="cannot be sent in a transaction"):
                await txn.send("t", b"v", delay_ms=5)
            await txn.send("t", b"v", ttl_ms=5_000)


async def test_a_used_up_storage_quota_refuses_a_scheduled_record_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(broker_id: int, request: Any) -> None:
        cluster.requests.append(len(request.records))
        raise errors.StorageQuotaExceeded()

    cluster = Cluster()
    cluster.add_topic("jobs", 1)
    monkeypatch.setattr(cluster, "_ScheduleRecords", refuse)
    async with cluster.client() as client, client.producer(delivery_timeout_ms=2_000) as producer:
        with pytest.raises(errors.StorageQuotaExceeded) as refusal:
            await producer.send("jobs", b"v", delay_ms=DAY_MS)
    assert refusal.value.definite
    assert cluster.requests == [1]


def hold_responses(cluster: Cluster) -> tuple[asyncio.Event, asyncio.Event]:
    """Return an event that reports a stored request, and one that releases the responses."""
    stored, released = asyncio.Event(), asyncio.Event()

    async def after(broker_id: int, method: str, request: Any) -> None:
        if method == "ScheduleRecords":
            stored.set()
            await released.wait()

    cluster.after = after
    return stored, released


async def test_records_that_arrive_during_a_request_share_the_next_one_in_order() -> None:
    cluster = Cluster()
    cluster.add_topic("t")
    stored, released = hold_responses(cluster)
    values = [b"%d" % number for number in range(6)]
    async with cluster.client() as client, client.producer() as producer:
        for value in values:
            producer.send_nowait("t", value, delay_ms=5)
            await stored.wait()
            await asyncio.sleep(0)
        released.set()
    assert cluster.requests == [1, 5]
    assert [item.record.value for _, item in cluster.kept.values()] == values


async def test_a_record_in_flight_when_the_producer_stops_may_be_stored(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("logcluster.client.producer.CANCELLED_FLUSH_MS_MAX", 1)
    cluster = Cluster()
    cluster.add_topic("t")
    stored, _ = hold_responses(cluster)
    async with cluster.client() as client:
        with pytest.raises(asyncio.CancelledError):
            async with client.producer() as producer:
                sent = producer.send_nowait("t", b"sent", delay_ms=5)
                await stored.wait()
                waiting = producer.send_nowait("t", b"waiting", delay_ms=5)
                raise asyncio.CancelledError
    assert len(cluster.kept) == 1
    assert [error.definite for future in (sent, waiting) if (error := future.exception())] == [False, True]


async def test_records_of_one_request_have_their_own_results_and_unchecked_failures_are_counted() -> None:
    cluster = Cluster()
    cluster.add_topic("t", 2)
    records = [(b"bad", 0), (b"a", 1), (b"b", 0), (b"x", 7), (b"c", 1), (b"y", 7), (b"z", 7)]
    async with cluster.client() as client:
        with pytest.raises(RecordsLost, match="2 records were not written to t-7"):
            async with client.producer() as producer:
                futures = {value: producer.send_nowait("t", value, partition=to, delay_ms=5) for value, to in records}
                await producer._drain()
                assert isinstance(futures[b"bad"].exception(), errors.InvalidRecord)
                assert isinstance(futures[b"y"].exception(), errors.UnknownTopicOrPartition)
                assert producer.buffered_size_bytes == 0
    assert len(cluster.kept) == 3
    for partition, item in cluster.kept.values():
        ack = futures[item.record.value].result()
        assert isinstance(ack, ScheduleAck)
        assert ScheduleId.parse(ack.schedule_id) == ("t", partition, item.deliver_at_ms, item.id)


async def test_a_rejection_after_a_lost_response_is_not_definite() -> None:
    cluster = Cluster()
    cluster.add_topic("t")

    async def after(broker_id: int, method: str, request: Any) -> None:
        if method == "ScheduleRecords":
            if len(cluster.requests) == 1:
                raise lost()
            raise errors.InvalidRecord("the topic has changed")

    cluster.after = after
    async with cluster.client() as client, client.producer() as producer:
        futures = [producer.send_nowait("t", b"v", delay_ms=5) for _ in range(2)]
        with pytest.raises(RecordsLost):
            await producer.flush()
        assert [error.definite for future in futures if (error := future.exception())] == [False, False]
    assert cluster.requests == [2, 2, 1, 1]


async def test_headers_count_toward_the_request_size_and_impossible_records_fail_at_once() -> None:
    cluster = Cluster()
    cluster.add_topic("t")
    async with cluster.client() as client, client.producer() as producer:
        with pytest.raises(errors.InvalidRecord, match="1001 headers"):
            producer.send_nowait("t", b"v", headers=[("h", None)] * 1_001, delay_ms=5)
        with pytest.raises(errors.MessageTooLarge):
            producer.send_nowait("t", b"v", headers={"h": bytes(BATCH_SIZE_BYTES_MAX)}, delay_ms=5)
        for _ in range(3):
            producer.send_nowait("t", bytes(200_000), headers={"h": bytes(200_000)}, delay_ms=5)
    assert cluster.requests == [2, 1]

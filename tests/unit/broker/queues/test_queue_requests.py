"""What workers and people ask of queues, as messages; and what they are told when that makes no sense."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest
from support.broker.coordinator_bench import TOPIC_ID, in_virtual_time
from support.broker.queue_broker import QueueBroker, values_of_batches
from support.broker.queue_requests import queue_requests

from logcluster.broker.requests.access import Access
from logcluster.core.metadata.image import EMPTY
from logcluster.model.caller import NOBODY
from logcluster.model.errors import (
    CoordinatorNotAvailable,
    InvalidGroupId,
    InvalidRequest,
    LogClusterError,
    QueueNotFound,
    QueueSessionNotFound,
    UnknownTopicOrPartition,
)
from logcluster.protocols.grpc.queue_service import QueueServicer
from logcluster.wire.gen.logcluster.v1 import data_pb2, queues_pb2 as pb, transactions_pb2

CONTEXT: Any = SimpleNamespace(caller=NOBODY._replace(client_id="me"), time_remaining=lambda: 5.0)
OPEN = {"group": "g", "topics": ["jobs"], "session_id": "w1", "order": pb.QUEUE_ORDER_NONE}
ACCEPT = {"delivery_count": 1, "kind": pb.SETTLEMENT_KIND_ACCEPT}


def servicer(bench: QueueBroker) -> QueueServicer:
    return QueueServicer(queue_requests(bench), turns=bench.turns)


async def opened(service: QueueServicer, **changes: Any) -> Any:
    stream = service.OpenQueueSession(pb.OpenQueueSessionRequest(**{**OPEN, **changes}), CONTEXT)
    await anext(stream)
    return stream


async def settle(service: QueueServicer, *settlements: dict[str, Any], **item: Any) -> pb.PartitionSettlementResult:
    named = {"topic": "jobs", "partition": 0, "settlements": settlements, **item}
    request = pb.SettleRecordsRequest(group="g", session_id="w1", partitions=[named])  # type: ignore[list-item]
    return (await service.SettleRecords(request, CONTEXT)).partitions[0]


async def take(service: QueueServicer, **options: Any) -> pb.AcquireRecordsResponse:
    request = pb.AcquireRecordsRequest(**{"group": "g", "session_id": "w1", "max_wait_ms": 20, **options})
    return await service.AcquireRecords(request, CONTEXT)


@in_virtual_time
async def test_a_worker_is_told_what_it_got_and_what_it_may_not_settle() -> None:
    async with QueueBroker() as bench:
        service = servicer(bench)
        bench.produce(b"a", b"b", b"c")
        stream = await opened(service)
        (part,) = (await take(service)).partitions
        assert (part.topic, part.partition, part.topic_id) == ("jobs", 0, TOPIC_ID)
        assert values_of_batches(part.batches) == [b"a", b"b", b"c"]
        assert [(item.first_offset, item.last_offset, item.delivery_count) for item in part.deliveries] == [(0, 2, 1)]
        result = await settle(service, {"first_offset": 1, "last_offset": 1, **ACCEPT, "delivery_count": 7})
        ((refused),) = result.refused
        assert (refused.first_offset, refused.last_offset, refused.error.name) == (1, 1, "InvalidRecordState")
        assert not (await settle(service, {"offsets": [0, 2], **ACCEPT})).refused
        await stream.aclose()


@in_virtual_time
async def test_clients_without_a_codec_get_records() -> None:
    async with QueueBroker() as bench:
        service = servicer(bench)
        bench.produce(b"a", b"b", keys=(b"k", None))
        await opened(service)
        (part,) = (await take(service, format=data_pb2.FETCH_FORMAT_RECORDS)).partitions
        assert not part.batches
        assert [(record.offset, record.value, record.HasField("key")) for record in part.records] == [
            (0, b"a", True),
            (1, b"b", False),
        ]


@pytest.mark.parametrize(
    ("changes", "error"),
    [
        ({"order": 0}, InvalidRequest),
        ({"order": 9}, InvalidRequest),
        ({"session_id": ""}, InvalidRequest),
        ({"session_id": "x" * 65}, InvalidRequest),
        ({"topics": []}, InvalidRequest),
        ({"topics": [f"t{number}" for number in range(1_001)]}, InvalidRequest),
        ({"topics": ["nowhere"]}, UnknownTopicOrPartition),
        ({"group": ""}, InvalidGroupId),
        ({"group": "a\x00b"}, InvalidGroupId),
        ({"held": [{"topic": "jobs", "ranges": [{"first_offset": 5, "last_offset": 4}]}]}, InvalidRequest),
        ({"held": [{"topic": "jobs", "ranges": [{"first_offset": 0, "last_offset": 2**62}]}]}, InvalidRequest),
    ],
)
@in_virtual_time
async def test_a_session_that_makes_no_sense_is_refused_and_leaves_nothing(
    changes: dict[str, Any], error: type[LogClusterError]
) -> None:
    async with QueueBroker() as bench:
        with pytest.raises(error):
            await opened(servicer(bench), **changes)
        await bench.pass_time()
        assert bench.queue_count == 0


@in_virtual_time
async def test_a_broker_without_metadata_does_not_report_the_topics_as_unknown() -> None:
    async with QueueBroker() as bench:
        bench.image = EMPTY
        with pytest.raises(CoordinatorNotAvailable):
            await opened(servicer(bench))


@pytest.mark.parametrize(
    "settlement",
    [
        {"first_offset": 0, "last_offset": 0, "delivery_count": 1},
        {"first_offset": -1, "last_offset": 0, **ACCEPT},
        {"first_offset": 1, "last_offset": 0, **ACCEPT},
        {"first_offset": 0, "last_offset": 2**62, **ACCEPT},
        {"offsets": [2, 1], **ACCEPT},
        {"offsets": [1, 1], **ACCEPT},
        {"offsets": [-3], **ACCEPT},
        {"first_offset": 0, "last_offset": 0, "delivery_count": 1, "kind": pb.SETTLEMENT_KIND_RELEASE, "delay_ms": -1},
    ],
)
@in_virtual_time
async def test_a_settlement_that_makes_no_sense_settles_nothing(settlement: dict[str, Any]) -> None:
    async with QueueBroker() as bench:
        service = servicer(bench)
        bench.produce(b"a")
        await opened(service)
        assert (await take(service)).partitions
        assert (await settle(service, settlement)).error.name == "InvalidRequest"
        assert not (await settle(service, {"offsets": [0], **ACCEPT})).refused


@in_virtual_time
async def test_other_partitions_are_settled_whatever_becomes_of_one() -> None:
    async with QueueBroker() as bench:
        service = servicer(bench)
        bench.produce(b"a")
        await opened(service)
        await take(service)
        settlement = {"offsets": [0], **ACCEPT}
        request = pb.SettleRecordsRequest(
            group="g",
            session_id="w1",
            partitions=[
                {"topic": "nowhere", "settlements": [settlement]},  # type: ignore[list-item]
                {"topic": "jobs", "topic_id": b"?" * 16, "settlements": [settlement]},  # type: ignore[list-item]
                {"topic": "jobs", "settlements": [settlement]},  # type: ignore[list-item]
            ],
        )
        results = (await service.SettleRecords(request, CONTEXT)).partitions
        assert [result.error.name for result in results] == ["UnknownTopicOrPartition", "UnknownTopicId", ""]
        assert bench.keeper.writes[-1].progress.start_offset == 1


@in_virtual_time
async def test_who_has_no_session_gets_nothing_but_may_say_that_work_is_done() -> None:
    async with QueueBroker() as bench:
        service = servicer(bench)
        bench.produce(b"a")
        with pytest.raises(QueueSessionNotFound):
            await take(service)
        stream = await opened(service)
        await take(service)
        await stream.aclose()
        await bench.pass_time(2_000)
        with pytest.raises(QueueSessionNotFound):
            await take(service)
        assert not (await settle(service, {"offsets": [0], **ACCEPT})).refused
        await opened(service)
        assert not (await take(service)).partitions


@in_virtual_time
async def test_a_transaction_that_cannot_be_is_refused() -> None:
    async with QueueBroker() as bench:
        request = pb.SettleRecordsRequest(group="g", transaction=transactions_pb2.TransactionIdentity())
        with pytest.raises(InvalidRequest):
            await servicer(bench).SettleRecords(request, CONTEXT)


@in_virtual_time
async def test_people_see_what_there_is_to_do_and_take_nothing() -> None:
    async with QueueBroker() as bench:
        service = servicer(bench)
        bench.produce(*[b"%d" % number for number in range(5)])
        describe = pb.DescribeQueueRequest(group="g", topics=["jobs"])
        peek = pb.PeekQueueRequest(group="g", topic="jobs")
        assert not (await service.DescribeQueue(describe, CONTEXT)).partitions
        with pytest.raises(QueueNotFound):
            await service.PeekQueue(peek, CONTEXT)
        assert not bench.keeper.kept, "who looks makes no queue"
        await opened(service)
        await take(service, max_records=2)
        await settle(service, {"offsets": [0], **ACCEPT})
        for request in (describe, pb.DescribeQueueRequest(group="g")):
            described = await service.DescribeQueue(request, CONTEXT)
            (partition,) = described.partitions
            assert (partition.start_offset, partition.end_offset, partition.depth) == (1, 5, 4)
            assert (partition.in_flight_count, partition.oldest_timestamp_ms, partition.leader_id) == (1, 5_001, 1)
            ((session),) = described.sessions
            assert (session.session_id, session.client_id, session.in_flight_count) == ("w1", "me", 1)
        peeked = await service.PeekQueue(peek, CONTEXT)
        assert [(item.record.value, item.state, item.session_id) for item in peeked.records] == [
            (b"1", "in_flight", "w1"),
            (b"2", "available", ""),
            (b"3", "available", ""),
            (b"4", "available", ""),
        ]
        assert peeked.next_offset == 5
        peeked = await service.PeekQueue(pb.PeekQueueRequest(group="g", topic="jobs", max_records=2), CONTEXT)
        assert (len(peeked.records), peeked.next_offset) == (2, 3)
        (part,) = (await take(service)).partitions
        assert values_of_batches(part.batches) == [b"2", b"3", b"4"]


@in_virtual_time
async def test_an_operator_decides_about_records_that_block_a_partition() -> None:
    async with QueueBroker(failure_count_limit=1, end_action="block") as bench:
        service = servicer(bench)
        bench.produce(b"a", b"b", b"c")
        with pytest.raises(QueueNotFound):
            await decide(service, pb.QUEUE_DECISION_RETRY, 0)
        await opened(service)
        await take(service, max_records=2)
        failed = {"kind": pb.SETTLEMENT_KIND_RELEASE, "reason": "no such flight"}
        await settle(service, {"offsets": [0], "delivery_count": 1, **failed})
        await settle(service, {"offsets": [1], **ACCEPT})
        assert not (await take(service)).partitions, "the partition is blocked"
        (peeked, _) = (await service.PeekQueue(pb.PeekQueueRequest(group="g", topic="jobs"), CONTEXT)).records
        assert (peeked.state, peeked.last_reason) == ("blocked", "no such flight")
        assert await decide(service, pb.QUEUE_DECISION_RETRY, 0, 1) == [1]
        assert bench.keeper.writes[-1].records[0].end_reason is None, "answered when it is stored"
        (part,) = (await take(service)).partitions
        assert values_of_batches(part.batches) == [b"a", b"c"]
        assert await decide(service, pb.QUEUE_DECISION_DROP, 0) == [0], "a worker has it"
        await settle(service, {"offsets": [0], "delivery_count": 2, **failed})
        assert await decide(service, pb.QUEUE_DECISION_DROP, 0) == []
        await settle(service, {"offsets": [2], **ACCEPT})
        assert bench.keeper.writes[-1].progress.start_offset == 3


@in_virtual_time
async def test_decisions_that_make_no_sense_are_refused() -> None:
    async with QueueBroker() as bench:
        service = servicer(bench)
        for decision, offsets in (
            (pb.QUEUE_DECISION_UNSPECIFIED, [0]),
            (pb.QUEUE_DECISION_DROP, []),
            (pb.QUEUE_DECISION_DROP, [-1]),
            (pb.QUEUE_DECISION_DROP, range(1_001)),
        ):
            with pytest.raises(InvalidRequest):
                await decide(service, decision, *offsets)


async def decide(service: QueueServicer, decision: Any, *offsets: int) -> list[int]:
    """Returns what was refused."""
    request = pb.DecideRecordsRequest(group="g", topic="jobs", offsets=offsets, decision=decision)
    return [item.first_offset for item in (await service.DecideRecords(request, CONTEXT)).refused]


@in_virtual_time
async def test_a_stall_is_shown_only_to_callers_that_may_see_its_topic(monkeypatch: pytest.MonkeyPatch) -> None:
    async with QueueBroker(end_action="block") as bench:
        service = servicer(bench)
        bench.produce(b"a")
        stream = await opened(service)
        await take(service)
        await settle(service, {"delivery_count": 1, "kind": pb.SETTLEMENT_KIND_REJECT})
        [described] = (await service.DescribeQueue(pb.DescribeQueueRequest(group="g"), CONTEXT)).partitions
        assert described.stall.reason == "blocked"
        await bench.pass_time(5_000)
        listing = pb.ListQueuesRequest(stalls_only=True)
        assert list((await anext(stream)).stalls) == [described.stall]
        assert list((await service.ListQueues(listing, CONTEXT)).stalls) == [described.stall]
        monkeypatch.setattr(Access, "may", lambda _self, _caller, _operation, name="": name != "jobs")
        bench.queues.group("g").sessions.notify_all()
        assert not (await anext(stream)).stalls
        assert not (await service.ListQueues(listing, CONTEXT)).stalls
        await stream.aclose()

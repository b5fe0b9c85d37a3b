"""Share consumers take records from queues and acknowledge them, in sessions that lose nothing unnoticed."""

from __future__ import annotations

from dataclasses import replace
from typing import Any, Self
from unittest.mock import patch

import pytest
from kafka_messages import CALLER, Connection, ask
from support.broker.coordinator_bench import TOPIC_ID, in_virtual_time
from support.broker.queue_broker import QueueBroker, values_of_batches
from support.broker.queue_requests import queue_requests
from support.core.controller_bench import Bench

from logcluster.model.errors import (
    BrokerNotAvailable,
    InvalidQueueSessionEpoch,
    InvalidRecordState,
    InvalidRequest,
    LeaderNotAvailable,
    LimitExceeded,
    NotLeaderOrFollower,
    QueueSessionNotFound,
    RequestTimedOut,
    UnknownTopicId,
)
from logcluster.model.external import ExternalAddress
from logcluster.protocols.kafka.brokers import KafkaBrokers
from logcluster.protocols.kafka.codec.messages import to_uuid
from logcluster.protocols.kafka.share.fetch import SHARE_ACKNOWLEDGE, SHARE_FETCH, ShareFetchRequests

GAP, ACCEPT, RELEASE, REJECT, RENEW = range(5)
TOPIC = to_uuid(TOPIC_ID)
Said = tuple[int, int, list[int]]
"""First and last offset, and types."""


class Member:
    """A share consumer that counts its requests as clients do."""

    def __init__(self, broker: ShareBroker, member_id: str = "m1") -> None:
        self.broker, self.member_id = broker, member_id
        self.connection = Connection()
        self.epoch = 0

    async def fetch(self, *said: Said, partitions: tuple[int, ...] = (0,), **fields: Any) -> Any:
        """The answer's first partition, or the answer itself if it has none."""
        kind = SHARE_FETCH.request.FetchTopic
        batches = [_batch(kind.FetchPartition.AcknowledgementBatch, one) for one in said]
        asked = [
            kind.FetchPartition(partition_index=index, acknowledgement_batches=batches if index == 0 else [])
            for index in partitions
            if self.epoch == 0 or batches or index
        ]
        options = {"max_wait_ms": 20, "min_bytes": 1, "max_bytes": 1 << 20, "max_records": 500, "batch_size": 500}
        answer = await self._ask(
            SHARE_FETCH, **{**options, "topics": [kind(topic_id=TOPIC, partitions=asked)], **fields}
        )
        return answer.responses[0].partitions[0] if answer.responses else answer

    async def values(self, *said: Said, **fields: Any) -> list[bytes | None]:
        told = await self.fetch(*said, **fields)
        assert told.error_code == 0
        return values_of_batches(bytes(getattr(told, "records", b"")))

    async def acknowledge(self, *said: Said, **fields: Any) -> int:
        """The error of the partition, or of all."""
        kind = SHARE_ACKNOWLEDGE.request.AcknowledgeTopic
        part = kind.AcknowledgePartition
        batches = [_batch(part.AcknowledgementBatch, one) for one in said]
        topics = [kind(topic_id=TOPIC, partitions=[part(partition_index=0, acknowledgement_batches=batches)])]
        answer = await self._ask(SHARE_ACKNOWLEDGE, **{"topics": topics, **fields})
        return int(answer.responses[0].partitions[0].error_code if answer.responses else answer.error_code)

    async def _ask(self, api: Any, **fields: Any) -> Any:
        named = {"group_id": "g", "member_id": self.member_id, "share_session_epoch": self.epoch, **fields}
        answer = await ask(api, self.broker.served, 2, connection=self.connection, **named)
        self.epoch += 1
        return answer


def _end(connection: Connection) -> None:
    for tell in connection.on_end:
        tell()


def _batch(kind: Any, said: Said) -> Any:
    return kind(first_offset=said[0], last_offset=said[1], acknowledge_types=said[2])


class ShareBroker(QueueBroker):
    """A broker with queues that speaks to Kafka's clients."""

    async def __aenter__(self) -> Self:
        brokers = KafkaBrokers(lambda: self.image, broker_id=1)
        self.served = ShareFetchRequests(queue_requests(self), brokers).served()
        return await super().__aenter__()


def _ranges(told: Any) -> list[tuple[int, int, int]]:
    return [(one.first_offset, one.last_offset, one.delivery_count) for one in told.acquired_records]


@in_virtual_time
async def test_records_are_acquired_and_acknowledged() -> None:
    async with ShareBroker() as broker:
        broker.produce(b"a", b"b", b"c", b"d")
        member = Member(broker)
        told = await member.fetch(batch_size=3)
        assert _ranges(told) == [(0, 2, 1), (3, 3, 1)]
        assert values_of_batches(bytes(told.records)) == [b"a", b"b", b"c", b"d"]
        assert await member.acknowledge((0, 2, [ACCEPT]), (3, 3, [RELEASE])) == 0
        await broker.pass_time(2_000)  # the policy's delay after a failure
        told = await member.fetch()
        assert (_ranges(told), values_of_batches(bytes(told.records))) == ([(3, 3, 2)], [b"d"])


@in_virtual_time
async def test_acknowledgements_come_along_with_the_next_request_for_records() -> None:
    async with ShareBroker() as broker:
        broker.produce(b"a", b"b")
        member = Member(broker)
        assert await member.values(max_records=1) == [b"a"]
        told = await member.fetch((0, 0, [ACCEPT]))
        assert (told.acknowledge_error_code, _ranges(told)) == (0, [(1, 1, 1)])
        assert not _ranges(await member.fetch((1, 1, [GAP]), max_records=0))
        assert await member.acknowledge((1, 1, [REJECT])) == InvalidRecordState.code
        assert broker.keeper.writes[-1].progress.start_offset == 2


@in_virtual_time
async def test_only_what_a_member_has_acquired_is_in_its_ranges() -> None:
    async with ShareBroker() as broker:
        broker.produce(b"a", b"b", b"c")
        member, other = Member(broker), Member(broker, "m2")
        assert await member.values(max_records=1) == [b"a"]
        assert await other.values(max_records=1) == [b"b"]
        assert await member.values((0, 0, [ACCEPT])) == [b"c"]
        assert await other.acknowledge((1, 1, [RELEASE])) == 0
        await broker.pass_time(2_000)
        broker.produce(b"d")
        await broker.pass_time()
        assert _ranges(await member.fetch((2, 2, [ACCEPT]))) == [(1, 1, 2), (3, 3, 1)]


@in_virtual_time
async def test_what_a_member_does_not_hold_it_cannot_acknowledge() -> None:
    async with ShareBroker() as broker:
        broker.produce(b"a", b"b")
        member, other = Member(broker), Member(broker, "m2")
        await member.fetch(max_records=1)
        await other.fetch()
        assert await other.acknowledge((0, 1, [ACCEPT])) == InvalidRecordState.code
        assert await member.acknowledge((0, 0, [ACCEPT])) == 0


@in_virtual_time
async def test_locks_are_renewed() -> None:
    async with ShareBroker(lock_duration_ms=1_000) as broker:
        broker.produce(b"a")
        member, other = Member(broker), Member(broker, "m2")
        await member.fetch()
        await broker.pass_time(700)
        assert await member.acknowledge((0, 0, [RENEW]), is_renew_ack=True) == 0
        await broker.pass_time(700)
        assert await other.values() == []
        told = await member.fetch(
            (0, 0, [RENEW]), is_renew_ack=True, max_wait_ms=0, min_bytes=0, max_bytes=0, max_records=0
        )
        assert told.acknowledge_error_code == 0
        await broker.pass_time(700)
        assert await other.values() == []
        await broker.pass_time(700)
        assert await other.values() == [b"a"]


@in_virtual_time
async def test_renewals_end_at_the_time_limit() -> None:
    async with ShareBroker(lock_duration_ms=1_000, time_limit_ms=1_000, retry_backoff_ms=0) as broker:
        broker.produce(b"a")
        member, other = Member(broker), Member(broker, "m2")
        await member.fetch()
        codes = []
        for _ in range(6):
            await broker.pass_time(700)
            codes.append(await member.acknowledge((0, 0, [RENEW]), is_renew_ack=True))
        assert codes[:4] == [0] * 4 and codes[-1] != 0
        assert await other.values() == [b"a"]


@in_virtual_time
async def test_a_request_out_of_turn_is_noticed() -> None:
    async with ShareBroker() as broker:
        broker.produce(b"a", b"b")
        member = Member(broker)
        assert await member.acknowledge((0, 0, [ACCEPT])) == InvalidQueueSessionEpoch.code
        assert (await member.fetch()).error_code == QueueSessionNotFound.code
        member.epoch = 0
        assert await member.values(max_records=1) == [b"a"]
        member.epoch = 2
        assert (await member.fetch()).error_code == InvalidQueueSessionEpoch.code
        member.epoch = 0
        # Who begins anew knows of nothing that it had; that is handed out when it is written down that it came back.
        assert [await member.values(), await member.values()] == [[b"b"], [b"a"]]


@in_virtual_time
async def test_who_leaves_gives_the_rest_back_without_a_failure() -> None:
    async with ShareBroker() as broker:
        broker.produce(b"a", b"b")
        member, other = Member(broker), Member(broker, "m2")
        await member.fetch()
        member.epoch = -1
        assert await member.acknowledge((0, 0, [ACCEPT])) == 0
        assert await other.values() == [b"b"]
        assert broker.queues.counters.of("g", "jobs").returned == 1
        member.epoch = -1
        assert await member.acknowledge() == QueueSessionNotFound.code


@in_virtual_time
async def test_records_of_a_lost_connection_go_to_others() -> None:
    async with ShareBroker() as broker:
        broker.produce(b"a")
        member, other = Member(broker), Member(broker, "m2")
        await member.fetch()
        assert await other.values() == []
        _end(member.connection)
        assert await other.values(max_wait_ms=5_000) == [b"a"]
        assert (await member.fetch()).error_code == QueueSessionNotFound.code


@in_virtual_time
async def test_the_end_of_an_old_connection_harms_no_new_session() -> None:
    async with ShareBroker() as broker:
        broker.produce(b"a")
        member = Member(broker)
        await member.fetch()
        old, member.connection, member.epoch = member.connection, Connection(), 0
        assert await member.values() == [b"a"]
        _end(old)
        await broker.pass_time(5_000)
        assert await member.acknowledge((0, 0, [ACCEPT])) == 0


@in_virtual_time
async def test_only_partitions_of_the_session_give_records() -> None:
    async with ShareBroker(partitions=2) as broker:
        broker.produce(b"a")
        broker.produce(b"b", partition=1)
        member = Member(broker)
        assert await member.values() == [b"a"]
        assert await member.values() == []
        assert await member.values(partitions=(1,)) == [b"b"]
        broker.produce(b"c")
        forgotten = SHARE_FETCH.request.ForgottenTopic(topic_id=TOPIC, partitions=[0])
        assert await member.values(forgotten_topics_data=[forgotten]) == []


@in_virtual_time
async def test_a_client_is_told_who_leads() -> None:
    async with ShareBroker() as broker:
        broker.produce(b"a")
        member = Member(broker)
        await member.fetch()
        broker.lead(2)
        assert await member.acknowledge((0, 0, [ACCEPT])) == NotLeaderOrFollower.code
        told = await member.fetch()
        assert told.error_code == NotLeaderOrFollower.code
        assert (told.current_leader.leader_id, told.current_leader.leader_epoch) == (2, 2)


@in_virtual_time
async def test_an_outside_client_is_given_the_external_address_of_the_leader() -> None:
    async with ShareBroker() as broker:
        member = Member(broker)
        await member.fetch()
        broker.lead(2)
        leader = replace(Bench(3).image.brokers[2], kafka_port=9092, external=ExternalAddress("outside", 1, 2, 3))
        broker.image = replace(broker.image, brokers={**broker.image.brokers, 2: leader})
        with patch("kafka_messages.CALLER", CALLER._replace(is_external=True, principal="shop")):
            answer = await ask(
                SHARE_FETCH, broker.served, 2, connection=Connection(), group_id="g", member_id="m2",
                share_session_epoch=0, topics=[_first_partition()],
            )  # fmt: skip
        assert [(one.host, one.port) for one in answer.node_endpoints] == [("outside", 3)]


def _first_partition() -> Any:
    kind = SHARE_FETCH.request.FetchTopic
    return kind(topic_id=TOPIC, partitions=[kind.FetchPartition(partition_index=0, acknowledgement_batches=[])])


@in_virtual_time
async def test_a_deleted_topic_is_told() -> None:
    async with ShareBroker() as broker:
        topics = [
            SHARE_FETCH.request.FetchTopic(
                topic_id=to_uuid(b"?" * 16),
                partitions=[SHARE_FETCH.request.FetchTopic.FetchPartition(partition_index=0)],
            )
        ]
        assert (await Member(broker).fetch(topics=topics)).error_code == UnknownTopicId.code


@pytest.mark.parametrize(
    "said",
    [
        [(1, 0, [ACCEPT])],
        [(0, 0, [])],
        [(0, 2, [ACCEPT, ACCEPT])],
        [(0, 0, [5])],
        [(0, 0, [RENEW])],
        [(1, 1, [ACCEPT]), (0, 0, [ACCEPT])],
        [(0, 2**62, [ACCEPT])],
        [(-1, 0, [ACCEPT])],
    ],
)
@in_virtual_time
async def test_acknowledgements_that_make_no_sense_change_nothing(said: list[Said]) -> None:
    async with ShareBroker() as broker:
        broker.produce(b"a", b"b", b"c")
        member = Member(broker)
        await member.fetch()
        assert await member.acknowledge(*said) == InvalidRequest.code
        assert await member.acknowledge((0, 2, [ACCEPT])) == 0


@pytest.mark.parametrize(
    "fields", [{"group_id": None}, {"member_id": ""}, {"share_session_epoch": -2}, {"is_renew_ack": True}]
)
@in_virtual_time
async def test_requests_that_make_no_sense_are_refused(fields: dict[str, Any]) -> None:
    async with ShareBroker() as broker:
        assert (await Member(broker).fetch(**fields)).error_code == InvalidRequest.code
        assert (await Member(broker).fetch((0, 0, [ACCEPT]))).error_code == InvalidRequest.code


@in_virtual_time
async def test_one_connection_has_a_bounded_number_of_sessions() -> None:
    async with ShareBroker() as broker:
        connection = Connection()
        errors = []
        for number in range(102):
            member = Member(broker, f"m{number}")
            member.connection = connection
            errors.append((await member.fetch(max_wait_ms=0)).error_code)
        assert errors[:100] == [0] * 100
        assert all(errors[100:])


@in_virtual_time
async def test_share_consumers_and_our_workers_share_a_queue() -> None:
    async with ShareBroker() as broker:
        broker.produce(b"a", b"b", b"c")
        member = Member(broker)
        await broker.join("w1")
        assert await broker.values("w1", 1) == [b"a"]
        assert await member.values(max_records=1) == [b"b"]
        assert await broker.values("w1") == [b"c"]
        assert not await broker.settle("w1", 0)
        assert await member.acknowledge((1, 1, [ACCEPT])) == 0
        assert not await broker.settle("w1", 2, kind="reject")
        await broker.pass_time(100)
        assert [letter.value for letter in broker.letters.read()] == [b"c"]


@pytest.mark.parametrize("first", [RELEASE, REJECT])
@in_virtual_time
async def test_an_accept_does_not_overrule_an_earlier_acknowledgement(first: int) -> None:
    async with ShareBroker(end_action="block") as broker:
        broker.produce(b"a")
        member = Member(broker)
        assert await member.values() == [b"a"]
        assert await member.acknowledge((0, 0, [first])) == 0
        assert await member.acknowledge((0, 0, [ACCEPT])) == InvalidRecordState.code
        assert [record.failure_count for record in broker.keeper.writes[-1].records] == [1]


@in_virtual_time
async def test_a_second_entry_for_a_partition_does_not_replace_the_first() -> None:
    async with ShareBroker() as broker:
        broker.produce(b"a")
        member = Member(broker)
        assert await member.values() == [b"a"]
        kind = SHARE_ACKNOWLEDGE.request.AcknowledgeTopic
        part = kind.AcknowledgePartition
        twice = [
            part(partition_index=0, acknowledgement_batches=[_batch(part.AcknowledgementBatch, (0, 0, [outcome]))])
            for outcome in (RELEASE, ACCEPT)
        ]
        assert await member.acknowledge(topics=[kind(topic_id=TOPIC, partitions=twice)]) == InvalidRequest.code
        assert await member.acknowledge((0, 0, [RELEASE])) == 0


@in_virtual_time
async def test_a_leader_that_may_have_been_replaced_sends_an_idle_member_away() -> None:
    async with ShareBroker() as broker:
        broker.produce(b"a")
        member = Member(broker)
        broker.queues.environment.may_be_fenced = lambda: True
        with patch.dict(broker.partition.leadership.state.remotes, {2: None}):
            assert await member.values() == [b"a"]
            assert (await member.fetch()).error_code == NotLeaderOrFollower.code
            assert await member.values(max_wait_ms=0) == []


@in_virtual_time
async def test_a_member_at_its_share_is_told_after_its_wait_to_open_another_session() -> None:
    async with ShareBroker() as broker:
        broker.produce(b"a")
        pool, began_ms = broker.queues.environment.pools["queue_workers"], broker.clock.monotonic_ms()
        pool.add(CALLER.principal, pool.bytes_max)
        assert (await Member(broker).fetch(max_wait_ms=500)).error_code == 133
        assert broker.clock.monotonic_ms() - began_ms >= 500
        pool.add(CALLER.principal, -pool.bytes_max)
        assert await Member(broker).values() == [b"a"]


@pytest.mark.parametrize("error", [LimitExceeded, LeaderNotAvailable, BrokerNotAvailable])
@in_virtual_time
async def test_a_temporary_error_of_a_partition_has_a_code_that_java_retries(error: type[Exception]) -> None:
    async with ShareBroker() as broker:
        broker.produce(b"a")
        member = Member(broker)
        await member.values()
        with patch.object(broker.queues, "settle", side_effect=LimitExceeded("full")):
            assert await member.acknowledge((0, 0, [ACCEPT])) == RequestTimedOut.code
        with patch.object(broker.queues, "leadership", side_effect=error("later")):
            assert (await member.fetch()).error_code == NotLeaderOrFollower.code

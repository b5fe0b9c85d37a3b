"""Produce and Fetch of Kafka's clients on replicated partitions: errors, hints of leaders, waits, and their ends."""

from __future__ import annotations

import asyncio
import dataclasses
from random import Random
from typing import Any

import pytest
from kafka_records import FETCH_MESSAGES, PRODUCE_MESSAGES, KafkaClient, KafkaWorld
from support.kafka.kafka_wire import frame, until

from logcluster.broker.requests.quotas import Quotas
from logcluster.core.metadata.image import EMPTY, MetadataDelta
from logcluster.core.metadata.rights_image import RightsImage
from logcluster.model import errors
from logcluster.model.caller import ANONYMOUS
from logcluster.model.limits import PARTITIONS_PER_REQUEST_MAX
from logcluster.model.rights import CONSUMER_BYTE_RATE, QuotaKey
from logcluster.protocols.kafka.codec.primitives import unsigned
from logcluster.protocols.kafka.fetch import FETCH_SESSION_ID_NOT_FOUND
from logcluster.protocols.kafka.record_errors import RECORD_ERRORS_MAX, SEARCH_COST_MAX
from logcluster.record.batch import decode_records
from logcluster.record.builder import build_batch
from logcluster.record.compression import Compression, compress
from logcluster.record.header import HEADER_SIZE_BYTES, read_header, seal
from logcluster.runtime.clock import SystemClock

pytestmark = pytest.mark.small

OTHER_ID = b"another topic id"


def batch(*values: bytes) -> bytes:
    return build_batch([(1_000, b"k", value, []) for value in values])


def with_magic(magic: int) -> bytes:
    changed = bytearray(batch(b"old"))
    changed[16] = magic
    return bytes(changed)


def parts_of(answer: Any) -> list[Any]:
    """What an answer says of the partitions of its only topic."""
    (topic,) = answer.responses
    parts: list[Any] = getattr(topic, "partition_responses", None) or topic.partitions
    return parts


def error_codes(answer: Any) -> list[int]:
    return [part.error_code for part in parts_of(answer)]


@pytest.mark.parametrize(("produce", "fetch"), [(3, 4), (7, 11), (8, 12), (12, 12), (13, 13), (13, 18)])
async def test_what_is_written_is_read_in_every_version(produce: int, fetch: int) -> None:
    async with KafkaWorld() as cluster:
        client = await cluster.connect()
        for start, values in ((0, (b"a", b"b")), (2, (b"c",))):
            (ack,) = parts_of(await client.produce((0, batch(*values)), version=produce))
            assert (ack.index, ack.error_code, ack.base_offset, ack.log_append_time_ms) == (0, 0, start, -1)
            assert ack.log_start_offset == (0 if produce >= 5 else -1)
        (part,) = parts_of(await client.fetch((0, 0), version=fetch))
        assert (part.error_code, part.high_watermark, part.last_stable_offset) == (0, 3, 3)
        assert part.aborted_transactions is None
        first = batch(b"a", b"b")
        assert [record.value for record in decode_records(part.records[: len(first)])] == [b"a", b"b"]
        assert part.records[17 : len(first)] == first[17:], "behind offset, size, epoch and magic nothing is changed"
        (part,) = parts_of(await client.fetch((0, 3), version=fetch, isolation_level=1))
        assert (part.records, part.aborted_transactions) == (b"", []), "an empty set of records, which is not null"


async def test_who_may_read_slowly_gets_a_little_at_a_time() -> None:
    """And not all at once, with a long pause behind it."""
    rights = RightsImage(quotas={QuotaKey(user=ANONYMOUS): {CONSUMER_BYTE_RATE: 2_500.0}})
    quotas = Quotas(clock=SystemClock())
    quotas.on_metadata(dataclasses.replace(EMPTY, rights=rights), MetadataDelta())
    async with KafkaWorld(quotas=quotas) as cluster:
        client = await cluster.connect()
        for _ in range(10):
            await client.produce((0, batch(bytes(1_000))))
        answer = await client.fetch((0, 0))
        (part,) = parts_of(answer)
        assert 1_000 < len(part.records) < 2_500
        assert answer.throttle_time_ms == 0, "what is taken at once after a rest"
        (part,) = parts_of(answer := await client.fetch((0, 2)))
        assert 0 < answer.throttle_time_ms <= 1_000


async def test_each_partition_has_its_own_error() -> None:
    sound = batch(b"sound")
    damaged = bytearray(sound)
    damaged[-1] ^= 1
    cases: list[tuple[bytes | None, int]] = [
        (sound, 0),
        (bytes(damaged), errors.CorruptMessage.code),
        (sound[:-5], errors.InvalidRecord.code),
        (seal(read_header(sound), sound[HEADER_SIZE_BYTES:] + b"\0"), errors.InvalidRecord.code),
        (sound + sound, errors.InvalidRecord.code),
        (with_magic(0), errors.InvalidRecord.code),
        (with_magic(1), errors.InvalidRecord.code),
        (with_magic(3), errors.InvalidRecord.code),
        (None, errors.InvalidRecord.code),
        (b"", errors.InvalidRecord.code),
        (b"batch", errors.InvalidRecord.code),
        (sound, 0),
    ]
    async with KafkaWorld() as cluster:
        client = await cluster.connect()
        answer = await client.produce(*((0, records) for records, _ in cases), (7, sound))
        assert error_codes(answer) == [*(code for _, code in cases), errors.UnknownTopicOrPartition.code]
        refused = [part for part in parts_of(answer) if part.error_code]
        assert all(part.base_offset == part.log_start_offset == -1 and part.error_message for part in refused)
        assert cluster.world[1].partition().log.log_end_offset == 2


async def test_other_acks_than_all_one_and_none_are_refused() -> None:
    async with KafkaWorld() as cluster:
        client = await cluster.connect()
        assert error_codes(await client.produce((0, batch(b"a")), acks=2)) == [errors.InvalidRequiredAcks.code]
        assert error_codes(await client.produce((0, batch(b"a")), acks=1)) == [0]


async def test_who_wants_no_acks_gets_none_but_the_end_if_it_fails() -> None:
    async with KafkaWorld() as cluster:
        client = await cluster.connect()
        for value in (b"a", b"b"):
            client.send(PRODUCE_MESSAGES, client.records((0, batch(value)), version=9, acks=0), 9)
        assert parts_of(await client.produce((0, batch(b"c"))))[0].base_offset == 2
        client.send(PRODUCE_MESSAGES, client.records((5, batch(b"d")), version=9, acks=0), 9)
        assert await client.wire.is_closed()


async def test_a_client_learns_who_leads_from_the_error() -> None:
    async with KafkaWorld() as cluster:
        client = await cluster.connect(2)
        produced, fetched = await client.produce((0, batch(b"a"))), await client.fetch((0, 0))
        for answer in (produced, fetched):
            assert error_codes(answer) == [errors.NotLeaderOrFollower.code]
            leader = parts_of(answer)[0].current_leader
            assert (leader.leader_id, leader.leader_epoch) == (1, 0)
            (endpoint,) = answer.node_endpoints
            assert (endpoint.node_id, endpoint.host, endpoint.port) == (1, "broker-1", 9091)
        cluster.world.controller.change(leader_id=2, in_sync_replicas=(1, 2, 3))
        await until(lambda: cluster.world[2].partition().role.leader_id == 2)
        stale = await client.fetch((0, 0), leader_epoch=0)
        assert error_codes(stale) == [errors.FencedLeaderEpoch.code]
        assert parts_of(stale)[0].current_leader.leader_epoch == 1
        assert error_codes(await client.fetch((0, 0), leader_epoch=7)) == [errors.UnknownLeaderEpoch.code]
        assert error_codes(await client.produce((0, batch(b"a")))) == [0]


async def test_a_topic_that_nobody_knows_is_refused_by_id_and_by_name() -> None:
    async with KafkaWorld() as cluster:
        client = await cluster.connect()
        by_id = await client.produce((0, batch(b"a")), topic_id=OTHER_ID)
        assert (by_id.responses[0].topic_id.bytes, error_codes(by_id)) == (OTHER_ID, [errors.UnknownTopicId.code])
        by_id = await client.fetch((0, 0), topic_id=OTHER_ID, wait_ms=60_000)
        assert (by_id.responses[0].topic_id.bytes, error_codes(by_id)) == (OTHER_ID, [errors.UnknownTopicId.code])
        by_name = await client.produce((0, batch(b"a")), topic="else", version=12)
        assert error_codes(by_name) == [errors.UnknownTopicOrPartition.code]
        by_name = await client.fetch((0, 0), topic="else", version=12)
        assert error_codes(by_name) == [errors.UnknownTopicOrPartition.code]


async def test_offsets_outside_the_log_are_refused() -> None:
    async with KafkaWorld() as cluster:
        client = await cluster.connect()
        (part,) = parts_of(await client.fetch((0, 5), wait_ms=60_000))
        assert (part.error_code, part.high_watermark) == (errors.OffsetOutOfRange.code, -1)


async def test_sessions_are_declined() -> None:
    async with KafkaWorld() as cluster:
        client = await cluster.connect()
        offered = await client.fetch((0, 0), session_epoch=0)
        assert (offered.error_code, offered.session_id, len(offered.responses)) == (0, 0, 1)
        assert (await client.fetch((0, 0), session_id=9, session_epoch=1)).error_code == FETCH_SESSION_ID_NOT_FOUND


@pytest.mark.parametrize(("session_id", "epoch"), [(-1, -1), (12345, -1), (12345, 0)])
async def test_a_full_fetch_ignores_the_session_id(session_id: int, epoch: int) -> None:
    async with KafkaWorld() as cluster:
        client = await cluster.connect()
        await client.produce((0, batch(b"a")))
        answer = await client.fetch((0, 0), session_id=session_id, session_epoch=epoch)
        assert (answer.error_code, answer.session_id) == (0, 0)
        assert [record.value for record in decode_records(parts_of(answer)[0].records)] == [b"a"]


@pytest.mark.parametrize("version", [8, 13])
@pytest.mark.parametrize("codec", [Compression.NONE, Compression.ZSTD])
async def test_a_rejected_batch_names_its_invalid_records(version: int, codec: Compression) -> None:
    config = {"cleanup.policy": "compact", "message.timestamp.after.max.ms": "1000"}
    async with KafkaWorld(**config) as cluster:
        client = await cluster.connect()

        async def rejected(*records: tuple[int, bytes | None, bytes]) -> tuple[int, list[int]]:
            data = build_batch([(*record, []) for record in records], compression=codec)
            (ack,) = parts_of(await client.produce((0, data), version=version))
            assert all(error.batch_index_error_message for error in ack.record_errors)
            return ack.error_code, [error.batch_index for error in ack.record_errors]

        good, keyless, long = (5, b"k", b"v"), (5, None, b"v"), bytes(100_000)
        found = await rejected(good, keyless, (5, b"", long), (5, None, long), good, keyless)
        assert found == (errors.InvalidRecord.code, [1, 3, 5])
        found = await rejected(good, (2**50, b"k", b"v"), good, (2**50, b"k", long))
        assert found == (errors.InvalidTimestamp.code, [1, 3])
        assert (await rejected(*[keyless] * 2_000))[1] == list(range(RECORD_ERRORS_MAX))
        assert await rejected(*[good] * 3 * SEARCH_COST_MAX, keyless) == (errors.InvalidRecord.code, [])
        assert await rejected(good) == (0, [])


@pytest.mark.parametrize("codec", [codec for codec in Compression if codec])
@pytest.mark.parametrize("value_size_bytes", [10, 2_000_000])
async def test_concatenated_streams_are_stored_as_one(codec: Compression, value_size_bytes: int) -> None:
    values = [b"first", bytes(value_size_bytes)]
    plain = build_batch([(1_000, None, value, []) for value in values])
    records = plain[HEADER_SIZE_BYTES:]
    header = read_header(plain)._replace(attributes=int(codec))
    async with KafkaWorld() as cluster:
        client = await cluster.connect()
        data = seal(header, compress(codec, records[:9]) + compress(codec, records[9:]))
        assert error_codes(await client.produce((0, data))) == [0]
        stored = parts_of(await client.fetch((0, 0)))[0].records
        assert stored[HEADER_SIZE_BYTES:] == compress(codec, records)
        assert [record.value for record in decode_records(stored)] == values


async def test_append_time_is_told_and_written() -> None:
    async with KafkaWorld(message_timestamp_type="LogAppendTime") as cluster:
        client = await cluster.connect()
        (ack,) = parts_of(await client.produce((0, batch(b"a"))))
        assert ack.log_append_time_ms > 1_000
        (part,) = parts_of(await client.fetch((0, 0)))
        assert [record.timestamp for record in decode_records(part.records)] == [ack.log_append_time_ms]


async def test_a_fetch_waits_until_there_is_something() -> None:
    async with KafkaWorld() as cluster:
        reader, writer = await cluster.connect(), await cluster.connect()
        reader.send(FETCH_MESSAGES, reader.positions((0, 0), version=18, wait_ms=60_000), 18)
        await until(lambda: cluster.world[1].partition().replica.readers)
        await writer.produce((0, batch(b"a")))
        (part,) = parts_of(await reader.answer(FETCH_MESSAGES, 18))
        assert [record.value for record in decode_records(part.records)] == [b"a"]
        (part,) = parts_of(await reader.fetch((0, 1), wait_ms=30))
        assert part.records == b""
        (part,) = parts_of(await reader.fetch((0, 1), wait_ms=60_000, min_bytes=0))
        assert part.records == b"", "who wants nothing at least does not wait"


async def test_nobody_waits_long_when_a_broker_has_gone() -> None:
    """kafkajs reads on only when the last of its fetches is answered."""
    async with KafkaWorld() as cluster:
        reader, world = await cluster.connect(), cluster.world
        reader.send(FETCH_MESSAGES, reader.positions((0, 0), version=18, wait_ms=600_000), 18)
        own = asyncio.create_task(world.fetch(1, 0, max_wait_ms=600_000, min_bytes=1))
        await until(lambda: len(world[1].partition().replica.readers) == 2)
        world.controller.fence(3)
        assert parts_of(await reader.answer(FETCH_MESSAGES, 18))[0].records == b""
        assert parts_of(await reader.fetch((0, 0), wait_ms=600_000))[0].records == b"", "nor who asks soon after"
        assert len(world[1].partition().replica.readers) == 1, "our clients need no such answer"
        own.cancel()


@pytest.mark.parametrize("isolation", [0, 1])
async def test_nothing_is_left_of_a_client_that_goes_while_its_fetch_waits(isolation: int) -> None:
    async with KafkaWorld() as cluster:
        client = await cluster.connect()
        request = client.positions((0, 0), version=18, wait_ms=600_000, isolation_level=isolation)
        client.send(FETCH_MESSAGES, request, 18)
        replica = cluster.world[1].partition().replica
        await until(lambda: replica.readers or replica.stable_readers)
        client.wire.writer.transport.abort()
        await until(lambda: not replica.readers and not replica.stable_readers)
        await until(lambda: not cluster.wires[1].listener.scope.task_count)
        assert not cluster.world[1].fetch._waiting


async def test_what_has_no_room_in_an_answer_is_named_all_the_same() -> None:
    """A client without a session drops an answer that lacks a partition."""
    async with KafkaWorld() as cluster:
        cluster.world.controller.change(leader_id=1, in_sync_replicas=(1, 2, 3), index=1)
        client = await cluster.connect()
        await until(lambda: cluster.world[1].partition(1).role.leader_id == 1)
        await client.produce((0, batch(bytes(5_000))), (1, batch(bytes(5_000))))
        first, second = parts_of(await client.fetch((0, 0), (1, 0), max_bytes=100))
        assert len(first.records) > 5_000, "the first batch is always whole"
        assert (second.partition_index, second.error_code, second.records, second.high_watermark) == (1, 0, b"", 1)


async def test_records_of_one_connection_are_appended_in_their_order() -> None:
    """A request of very many partitions is read in turns; the next ones wait for it."""
    count = 2_000
    async with KafkaWorld() as cluster:
        client = await cluster.connect()
        many = [(0, batch(b"%d" % number)) if not number % 500 else (9, b"none") for number in range(count)]
        client.send(PRODUCE_MESSAGES, client.records(*many, version=9), 9)
        client.send(PRODUCE_MESSAGES, client.records((0, batch(b"last")), version=9), 9)
        answer = await client.answer(PRODUCE_MESSAGES, 9)
        assert error_codes(answer) == [87 if number % 500 else 0 for number in range(count)]
        assert parts_of(await client.answer(PRODUCE_MESSAGES, 9))[0].base_offset == 4


async def test_a_fetch_of_very_many_partitions_is_answered() -> None:
    async with KafkaWorld() as cluster:
        client = await cluster.connect()
        answer = await client.fetch((0, 0), *((number, 0) for number in range(5, 3_000)))
        assert error_codes(answer) == [0, *([errors.UnknownTopicOrPartition.code] * 2_995)]


@pytest.mark.parametrize("api", [PRODUCE_MESSAGES, FETCH_MESSAGES], ids=lambda api: api.api.name)
async def test_partitions_without_end_are_refused_and_others_are_served_meanwhile(api: Any) -> None:
    """Fails by order, not by time: what is asked later is answered earlier."""
    async with KafkaWorld() as cluster:
        greedy, other = await cluster.connect(), await cluster.connect()
        count = 3 * PARTITIONS_PER_REQUEST_MAX
        # Partitions as small as they can be, one after the other.
        part = {"Produce": bytes(4) + b"\x01\x00", "Fetch": bytes(32) + b"\x00"}[api.api.name]
        head = KafkaClient.records(version=9) if api is PRODUCE_MESSAGES else KafkaClient.positions(version=12)
        start = bytes(head.encode(version=12))
        start = start[: start.index(b"\x07orders") + 7]
        body = start + unsigned(count + 1) + part * count + b"\x00\x00"
        order: list[str] = []

        async def is_ended() -> None:
            assert await greedy.wire.is_closed()
            order.append("greedy")

        greedy.wire.send(frame(api.api.key, 12, 1, b"\x00" + body))
        ending = asyncio.ensure_future(is_ended())
        await until(lambda: any(one.is_busy() for one in cluster.wires[1].connections))
        assert error_codes(await other.produce((0, batch(b"a")))) == [0]
        order.append("other")
        await ending
        assert order == ["other", "greedy"]


@pytest.mark.parametrize("limit", ["max_bytes", "partition_max_bytes"])
async def test_a_size_limit_of_zero_returns_only_the_first_batch(limit: str) -> None:
    async with KafkaWorld() as cluster:
        client = await cluster.connect()
        for value in (b"a", b"b"):
            await client.produce((0, batch(value)))
        request = client.positions((0, 0), version=12)
        setattr(request if limit == "max_bytes" else request.topics[0].partitions[0], limit, 0)
        (part,) = parts_of(await client.ask(FETCH_MESSAGES, request, 12))
        assert len(part.records) == len(batch(b"a"))


@pytest.mark.parametrize("timestamp_type", ["CreateTime", "LogAppendTime"])
async def test_large_batches_are_checked_and_corrected_as_views_of_their_request(timestamp_type: str) -> None:
    records = [(1_000, b"k", Random(index).randbytes(1_000), []) for index in range(80)]
    async with KafkaWorld(**{"cleanup.policy": "compact", "message.timestamp.type": timestamp_type}) as kafka:
        client = await kafka.connect()
        for codec in Compression:
            keyless = build_batch([*records, (1_000, None, b"v", [])], compression=codec)
            sound = build_batch(records, compression=codec)
            untimed = seal(read_header(sound)._replace(max_timestamp_ms=-1), sound[HEADER_SIZE_BYTES:])
            request = client.records((0, keyless), (0, sound), (0, untimed), version=13)
            refused, *accepted = (await client.ask(PRODUCE_MESSAGES, request, 13)).responses[0].partition_responses
            assert [one.batch_index for one in refused.record_errors] == [80]
            assert [one.error_code for one in accepted] == [0, 0]
            for ack in accepted:
                log = kafka.world[1].partition().log
                stored = log.read(ack.base_offset, size_bytes_max=1, end_offset=log.log_end_offset).data
                assert [one.value for one in decode_records(stored)] == [one[2] for one in records]
                assert read_header(stored).max_timestamp_ms == max(1_000, ack.log_append_time_ms)

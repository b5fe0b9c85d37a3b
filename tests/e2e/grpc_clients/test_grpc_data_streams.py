"""ProduceStream, FetchStream and idempotent typed records, with plain generated stubs against a real broker."""

import asyncio
import random
from contextlib import AsyncExitStack
from functools import partial
from itertools import count

import grpc
import pytest

import logcluster
from logcluster import Acl, AclOperation, ResourceType
from logcluster.model import errors
from logcluster.model.rights import QuotaKey
from logcluster.testing import Cluster
from logcluster.wire.gen.logcluster.v1 import data_pb2 as pb, data_pb2_grpc
from logcluster.wire.status import error_from_rpc

pytestmark = [pytest.mark.small, pytest.mark.cluster]
NUMBERS = count()
PASSWORD = "a password for tests"


@pytest.fixture(scope="module")
def broker():
    with Cluster.sync(brokers=1) as running:
        yield running


@pytest.fixture
async def admin(broker):
    async with logcluster.connect(broker.bootstrap) as client:
        yield client.admin


@pytest.fixture
async def topic(admin):
    name = f"topic{next(NUMBERS)}"
    await admin.create_topic(name, partitions=2)
    return name


@pytest.fixture
async def stub(broker, topic):
    async with grpc.aio.insecure_channel(broker.bootstrap, options=[("grpc.primary_user_agent", topic)]) as channel:
        yield data_pb2_grpc.DataServiceStub(channel)


def batch(topic, *values, partition=0, producer=None):
    records = {"records": [{"value": value} for value in values], "producer": producer}
    return {"topic": topic, "partition": partition, "records": records}


def produce(*batches, **fields):
    return pb.ProduceStreamRequest(request={"partitions": batches, **fields})


def fetch(topic, *partitions, **fields):
    items = [{"topic": topic, "partition": partition} for partition in partitions]
    return pb.FetchStreamRequest(request={"partitions": items, "format": pb.FETCH_FORMAT_RECORDS, **fields})


async def acks_of(stub, *requests):
    return [ack async for message in stub.ProduceStream(iter(requests)) for ack in message.response.partitions]


async def read_values(stream, number):
    values = []
    while len(values) < number:
        for part in (await stream.read()).response.partitions:
            assert not part.error.code
            values += [record.value for record in part.records]
    return values


async def error_of(stream):
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await stream.read()
    return error_from_rpc(caught.value)


async def test_small_requests_do_not_overtake_one_that_is_parsed_and_appended_in_steps(stub, topic):
    values = [b"%0200d" % number for number in range(1_100)]
    batches = [batch(topic, value) for value in values]
    acks = await acks_of(stub, produce(*batches[:1_000]), *map(produce, batches[1_000:]))
    assert [ack.base_offset for ack in acks] == list(range(1_100))
    assert await read_values(stub.FetchStream(fetch(topic, 0, max_bytes=20_000)), 1_100) == values


async def test_an_error_of_a_partition_leaves_the_stream_open(stub, topic):
    acks = await acks_of(stub, produce(batch("absent", b"a")), produce(batch(topic, b"b")))
    assert [ack.error.code for ack in acks] == [errors.UnknownTopicOrPartition.code, 0]


@pytest.mark.parametrize("size", [10, 100_000], ids=["at once", "in steps"])
async def test_a_retry_of_typed_records_is_stored_once_and_a_gap_is_refused(stub, topic, size):
    producer_id = (await stub.InitProducerId(pb.InitProducerIdRequest())).producer_id

    def at(sequence, value):
        return produce(batch(topic, value, value, producer={"producer_id": producer_id, "base_sequence": sequence}))

    acks = await acks_of(stub, at(0, bytes(size)), at(2, b"b"), at(0, bytes(size)), at(6, b"gap"), at(4, b"c"))
    assert acks.pop(3).error.code == errors.OutOfOrderSequenceNumber.code
    assert [(ack.error.code, ack.base_offset) for ack in acks] == [(0, 0), (0, 2), (0, 0), (0, 4)]


@pytest.mark.parametrize("producer", [{"producer_id": -1}, {"producer_epoch": 2**15}, {"base_sequence": -1}])
async def test_an_invalid_producer_is_refused(stub, topic, producer):
    (ack,) = await acks_of(stub, produce(batch(topic, b"a", producer=producer)))
    assert ack.error.code == errors.InvalidRecord.code


async def test_an_idle_fetch_sends_heartbeats_and_then_new_records(stub, topic):
    stream = stub.FetchStream(fetch(topic, 0, 1, max_wait_ms=1))
    assert [list(part.records) for part in (await stream.read()).response.partitions] == [[], []]
    for partition in (0, 1, 0):
        await acks_of(stub, produce(batch(topic, b"%d" % partition, partition=partition)))
        assert await read_values(stream, 1) == [b"%d" % partition]


async def test_a_backlog_does_not_starve_another_partition(stub, topic):
    await acks_of(stub, produce(*[batch(topic, b"0")] * 5, batch(topic, b"1", partition=1)))
    assert await read_values(stub.FetchStream(fetch(topic, 0, 1, max_bytes=1)), 3) == [b"0", b"1", b"0"]


async def test_aborted_records_are_skipped_without_waiting(broker, stub, topic):
    async with (
        logcluster.connect(broker.bootstrap) as client,
        client.producer(transactional_id=topic) as producer,
        producer.transaction() as transaction,
    ):
        for seed in range(3):
            await transaction.send(topic, random.Random(seed).randbytes(600_000), partition=0)
        await transaction.abort()
    await acks_of(stub, produce(batch(topic, b"committed")))
    stream = stub.FetchStream(fetch(topic, 0, isolation=pb.ISOLATION_READ_COMMITTED, max_wait_ms=60_000))
    assert await asyncio.wait_for(read_values(stream, 1), 30) == [b"committed"]


async def test_min_bytes_does_not_delay_a_response_that_cannot_grow(stub, topic):
    await acks_of(stub, produce(batch(topic, b"small"), batch(topic, random.Random(1).randbytes(20_000))))
    asked = fetch(topic, 0, min_bytes=10_000, max_wait_ms=60_000)
    asked.request.partitions[0].max_bytes = 10_000
    assert await asyncio.wait_for(read_values(stub.FetchStream(asked), 1), 30) == [b"small"]


async def test_an_error_keeps_the_position(stub, topic):
    asked = fetch(topic, 0)
    asked.request.partitions[0].fetch_offset = 7
    (part,) = (await stub.FetchStream(asked).read()).response.partitions
    assert (part.error.code, part.next_offset) == (errors.OffsetOutOfRange.code, 7)


@pytest.mark.parametrize(
    ("method", "asked"),
    [
        ("Fetch", pb.FetchRequest(isolation=9)),
        ("Fetch", pb.FetchRequest(format=9)),
        ("ListOffsets", pb.ListOffsetsRequest(isolation=9)),
    ],
)
async def test_an_unknown_isolation_or_format_is_refused(stub, method, asked):
    with pytest.raises(grpc.aio.AioRpcError, match="unknown"):
        await getattr(stub, method)(asked)


async def test_a_failed_partition_is_reported_once_and_the_stream_ends_with_the_last(stub, topic, admin):
    stream = stub.FetchStream(fetch(topic, 0, 7))
    assert [bool(part.error.code) for part in (await stream.read()).response.partitions] == [False, True]
    await admin.delete_topic(topic)
    failed = []
    while (message := await stream.read()) is not grpc.aio.EOF:
        failed += [part.partition for part in message.response.partitions if part.error.code]
    assert failed == [0]


@pytest.mark.parametrize("asked", [fetch("t"), fetch("t", 0, 0), fetch("t", 0, max_bytes=-1)])
async def test_an_invalid_fetch_is_refused(stub, asked):
    assert isinstance(await error_of(stub.FetchStream(asked)), errors.InvalidRequest)


async def test_quotas_pause_both_streams(stub, topic, admin):
    value = random.Random(1).randbytes(100_000)
    await acks_of(stub, produce(batch(topic, value)))
    await admin.set_quotas({QuotaKey(client_id=topic): {"producer_byte_rate": 100, "consumer_byte_rate": 100}})
    writing = stub.ProduceStream(iter([produce(batch(topic, value), slows_down=True)] * 2))
    assert (await writing.read()).response.throttle_ms
    reading = stub.FetchStream(fetch(topic, 0))
    assert await read_values(reading, 1) == [value]
    heartbeat = (await reading.read()).response
    assert heartbeat.throttle_ms and not heartbeat.partitions
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(writing.read(), 0.2)


async def test_a_revoked_right_applies_to_open_streams():
    async with Cluster(brokers=1) as cluster, AsyncExitStack() as stack:
        async with logcluster.connect(cluster.bootstrap) as client:
            await client.admin.create_topic("t", partitions=1)
            await client.admin.create_user("root", PASSWORD)
        connect = partial(logcluster.connect, cluster.bootstrap, password=PASSWORD)
        root = (await stack.enter_async_context(connect(user="root"))).admin
        await root.create_user("app", PASSWORD)
        await root.create_acls([Acl.allow("User:app", AclOperation.ALL, ResourceType.TOPIC, "t")])
        app = await stack.enter_async_context(connect(user="app", transport="grpc"))
        await app.admin.list_topics()
        stub = app._open().connections.stubs(0).data
        writing, reading = stub.ProduceStream(), stub.FetchStream(fetch("t", 0, max_wait_ms=100))
        await writing.write(produce(batch("t", b"a")))
        assert not (await writing.read()).response.partitions[0].error.code
        assert await read_values(reading, 1) == [b"a"]

        await root.create_acls([Acl.deny("User:app", AclOperation.ALL, ResourceType.TOPIC, "t")])
        await writing.write(produce(batch("t", b"b")))
        assert (await writing.read()).response.partitions[0].error.code == errors.TopicAuthorizationFailed.code
        while not (code := (await reading.read()).response.partitions[0].error.code):
            pass
        assert code == errors.TopicAuthorizationFailed.code

"""An invalid argument fails its own call, and never another record or the producer."""

from __future__ import annotations

import array
import asyncio
import datetime
from decimal import Decimal

import pytest
from support.client.fake_cluster import FakeCluster

from logcluster.model import errors
from logcluster.model.limits import HEADERS_PER_RECORD_MAX
from logcluster.record.batch import decode_records

HUGE = 10**5000
NOT_NUMBERS = [1.0, 0.5, float("nan"), Decimal(1), "1", b"1", True, [], [1], object(), datetime.timedelta(1)]
NOT_BYTES = ["text", "", 0, 5, 1.5, False, [], [1], {"a": 1}, object(), memoryview(b"abcd")[::2]]
INVALID = {
    "topic": [None, 5, b"t", ["t"], "", "é", "x" * 300, HUGE],
    "value": NOT_BYTES,
    "key": NOT_BYTES,
    "headers": [
        *(
            "ab",
            b"ab",
            5,
            object(),
            ("a", b"b"),
            [None],
            [("a",)],
            [("a", b"b", b"c")],
            [("a", b"b")] * (HEADERS_PER_RECORD_MAX + 1),
        ),
        *({name: b"b"} for name in (None, 5, b"a", "\ud800")),
        *({"good": b"1", "a": value} for value in NOT_BYTES),
        {"a": bytearray(b"b")},
        [["a", b"b"]],
        (pair for pair in [("a", b"b")]),
    ],
    "partition": [*NOT_NUMBERS, 0.0, -1, 2, 2**31, 2**64, HUGE],
    "timestamp_ms": [*NOT_NUMBERS, 1.7e12, -1, 2**63, HUGE, -HUGE],
    "deliver_at_ms": [*NOT_NUMBERS, -1, 2**63, HUGE],
    "delay_ms": [*NOT_NUMBERS, -1, 2**63, HUGE],
    "ttl_ms": [*NOT_NUMBERS, -1, 0],
}


class Cluster(FakeCluster):
    """Has the topics `t` and `other`, and rejects timestamps as a broker does."""

    def __init__(self):
        super().__init__()
        self.add_topic("t", 2)
        self.add_topic("other")

    def _append(self, broker_id, request, item):
        if any(record.timestamp > 10**14 for record in decode_records(item.batch)):
            raise errors.InvalidTimestamp("too far ahead")
        return super()._append(broker_id, request, item)

    def written(self):
        return sorted(value for partitions in self.topics.values() for log in partitions for value in log.values())


async def call(producer, method, name, argument):
    fields = {"topic": "t", "value": b"bad", "partition": None if name == "key" else 0, name: argument}
    if method == "send_many":
        record = (fields.pop("key", None), fields.pop("value"))
        return await producer.send_many(records=[record], **fields)
    if method in {"delay_ms", "ttl_ms"}:
        return await producer.send(**{method: 60_000, **fields})
    return await getattr(producer, method)(**fields)


@pytest.mark.parametrize("state", ["topic unknown", "no batch", "open batch"])
@pytest.mark.parametrize("method", ["send", "send_nowait", "send_many", "delay_ms", "ttl_ms"])
async def test_an_invalid_argument_fails_only_its_own_call(method, state, caplog):
    for name, arguments in INVALID.items():
        if method == "send_many" and name.endswith("_ms"):
            continue
        cluster = Cluster()
        async with cluster.client() as client, client.producer() as producer:
            if state != "topic unknown":
                await producer.send("t", b"first")
            places = [("other", 0)] if state == "no batch" else [("other", 0), ("t", 0), ("t", 1)]
            # All calls start in the same turn of the loop, so each invalid one finds the same state.
            results = await asyncio.gather(
                *(producer.send(topic, b"before", partition=number) for topic, number in places),
                *(call(producer, method, name, argument) for argument in arguments),
                producer.send("t", b"after", partition=0),
                return_exceptions=True,
            )
        is_refused = [isinstance(result, errors.RequestError) for result in results]
        assert is_refused == [False] * len(places) + [True] * len(arguments) + [False], name
        assert cluster.written() == [b"after"] + [b"before"] * len(places) + [b"first"] * (state != "topic unknown")
        assert producer.buffered_size_bytes == 0, name
        assert not caplog.records, name


@pytest.mark.parametrize("is_known", [False, True])
async def test_a_timestamp_in_nanoseconds_fails_alone(is_known):
    async with Cluster().client() as client, client.producer() as producer:
        if is_known:
            await producer.send("other", b"first")
        before, bad, after = (producer.send_nowait("other", b"v", timestamp_ms=at) for at in (1, 17 * 10**17, 1))
        with pytest.raises(errors.InvalidTimestamp):
            await bad
        assert (await before).offset + 1 == (await after).offset


@pytest.mark.parametrize("is_known", [False, True])
@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"timestamp_ms": 1.5}, "timestamp_ms must be a non-negative 64-bit integer, not 1.5"),
        ({"partition": "0"}, "partition must be a partition number, not '0'"),
        ({"key": "k"}, "the key of a record must be bytes or None, not str"),
        ({"headers": {"a": "b"}}, "the value of header 'a' must be bytes or None, not str"),
    ],
)
async def test_the_error_names_the_argument(fields, message, is_known):
    async with Cluster().client() as client, client.producer() as producer:
        if is_known:
            await producer.send("t", b"first")
        with pytest.raises(errors.RequestError) as caught:
            producer.send_nowait("t", b"v", **fields)
        assert str(caught.value) == message


@pytest.mark.parametrize("item", [(), (b"k", b"v", b"x"), "text", ("k", b"v"), 5])
async def test_send_many_still_sends_the_records_before_an_invalid_one(item):
    cluster = Cluster()
    async with cluster.client() as client, client.producer() as producer:
        for _ in ("topic unknown", "topic known"):
            with pytest.raises(errors.InvalidRecord, match="must be"):
                await producer.send_many("other", [b"1", b"2", item, b"3"])
            await producer.flush()
    assert cluster.written() == [b"1", b"1", b"2", b"2"]


async def test_other_integer_and_buffer_types_are_valid():
    class One:
        def __index__(self):
            return 1

    cluster = Cluster()
    async with cluster.client() as client, client.producer() as producer:
        for _ in ("topic unknown", "topic known"):
            value = bytearray(b"kept")
            future = producer.send_nowait("t", value, array.array("i", [1]), partition=One(), timestamp_ms=One())
            value.clear()
            ack = await future
            assert (ack.partition, ack.timestamp_ms) == (1, 1)
    assert cluster.written() == [b"kept", b"kept"]

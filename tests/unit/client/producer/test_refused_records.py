"""What a producer reports, or has to know, when records cannot be written as they were sent."""

from __future__ import annotations

import pytest
from support.client.fake_cluster import FakeCluster

from logcluster.model import errors
from logcluster.wire.gen.logcluster.v1 import admin_pb2


@pytest.mark.parametrize(
    "refusal",
    [
        errors.InvalidRecord("the reason", requires_key=True),
        errors.InvalidTimestamp("the reason", timestamp_min_ms=0, timestamp_max_ms=10),
    ],
)
async def test_the_error_of_a_refused_batch_names_the_invalid_record(refusal):
    class Refusing(FakeCluster):
        def _append(self, broker_id, request, item):
            raise refusal

    cluster = Refusing()
    cluster.add_topic("t")
    async with cluster.client() as client, client.producer() as producer:
        futures = [
            producer.send_nowait("t", b"valid", key=b"k", timestamp_ms=1),
            producer.send_nowait("t", b"bad", timestamp_ms=11),
        ]
        for future in futures:
            with pytest.raises(type(refusal), match=r"whole batch of 2 .* record 2 \(timestamp 11, .*: the reason"):
                await future
        with pytest.raises(type(refusal), match=r"^the reason"):
            await producer.send("t", b"alone")


async def test_a_producer_that_was_never_opened_says_so():
    async with FakeCluster().client() as client:
        with pytest.raises(errors.ShuttingDown, match="has not been opened") as caught:
            client.producer().send_nowait("t", b"1")
        assert caught.typename == "ProducerNotOpen"


async def test_added_partitions_can_be_used_at_once_by_the_client_that_added_them():
    class Growing(FakeCluster):
        def _CreatePartitions(self, broker_id, request):
            self.topics["t"] += self.add_topic("spare", request.partitions - 1)
            return admin_pb2.CreatePartitionsResponse()

    cluster = Growing()
    cluster.add_topic("t")
    async with cluster.client() as client, client.producer() as producer:
        await producer.send("t", b"1")
        await client.admin.create_partitions("t", 3)
        assert (await producer.send("t", b"2", partition=2)).partition == 2

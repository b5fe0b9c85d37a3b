"""A real broker slows its clients down over both carriers, and nothing of theirs is lost or cut."""

from __future__ import annotations

import random
import time
import urllib.request

import pytest

import logcluster
from logcluster.model.rights import CONSUMER_BYTE_RATE, PRODUCER_BYTE_RATE, REQUEST_PERCENTAGE, QuotaKey
from logcluster.testing import Cluster

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(120)]

RATE = 200_000
VALUES = [random.Random(number).randbytes(50_000) for number in range(12)]
LEAST_S = len(VALUES) * 50_000 / RATE - 2
"""A second's worth comes at once after a rest, and nobody waits behind the last; a slow machine only takes longer."""


async def test_writing_and_reading_take_the_time_that_the_quota_says() -> None:
    async with Cluster(brokers=1) as cluster:
        async with cluster.client() as client:
            quotas = {PRODUCER_BYTE_RATE: RATE, CONSUMER_BYTE_RATE: RATE, REQUEST_PERCENTAGE: 50}
            await client.admin.set_quotas({QuotaKey(user=""): quotas})
        for transport in ("lane", "grpc"):
            async with logcluster.connect(cluster.bootstrap, transport=transport) as client:
                await client.admin.create_topic(transport, partitions=1)
                began_s = time.monotonic()
                async with client.producer(compression="none") as producer:
                    for value in VALUES:
                        await producer.send(transport, value)
                written_s = time.monotonic()
                assert written_s - began_s >= LEAST_S
                async with client.consumer(transport, start="earliest", until="end") as consumer:
                    assert [record.value async for record in consumer] == VALUES
                assert time.monotonic() - written_s >= LEAST_S
        plan = cluster.node(0)
        with urllib.request.urlopen(f"http://{plan.host}:{plan.ports.http}/metrics") as response:
            metrics = response.read().decode()
        for quota in (PRODUCER_BYTE_RATE, CONSUMER_BYTE_RATE):
            series = f'logcluster_broker_throttled_seconds_total{{quota="{quota}"}} '
            assert float(metrics.partition(series)[2].partition("\n")[0]) > 0

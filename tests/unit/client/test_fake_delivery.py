"""Handlers can be tested without a cluster."""

import pytest

from logcluster import InvalidRecordState
from logcluster.testing import FakeDelivery


async def test_the_first_outcome_is_kept():
    job = FakeDelivery({"id": 7}, key="ann", headers={"source": b"shop"}, failure_count=2)
    assert (job.value, job.key, job.headers, job.delivery_count) == ({"id": 7}, "ann", [("source", b"shop")], 3)
    assert job.outcome is None
    async with job:
        await job.renew()
        await job.nack(delay_ms=50, reason="later")
    with pytest.raises(InvalidRecordState):
        await job.ack()
    assert (job.outcome, job.reason, job.delay_ms) == ("failed", "later", 50)


def test_a_block_settles_a_job_as_process_would():
    done, failed, rejected = (FakeDelivery(b"") for _ in range(3))
    with done, rejected:
        rejected.reject(error="Invalid")
    with pytest.raises(KeyError), failed:
        raise KeyError("id")
    outcomes = [(job.outcome, job.error) for job in (done, failed, rejected)]
    assert outcomes == [("acknowledged", ""), ("failed", "KeyError"), ("rejected", "Invalid")]

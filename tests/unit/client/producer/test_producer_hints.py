"""The hints of a producer's errors are advice that works."""

from __future__ import annotations

import pytest
from support.client.fake_cluster import FakeCluster

from logcluster.cli.client_advice import command_hint
from logcluster.client.records import RecordsLost
from logcluster.model.errors import BufferFull, MessageTooLarge, RequestTimedOut, ShuttingDown, UnknownTopicOrPartition


@pytest.mark.parametrize(
    ("cause", "advice"),
    [
        (UnknownTopicOrPartition(), "topic create"),
        (MessageTooLarge(), "max.message.bytes"),
        (RequestTimedOut(), "only if duplicates are acceptable"),
        (ShuttingDown(), "delivery_timeout_ms"),
    ],
)
def test_lost_records_have_the_hint_of_their_cause(cause: Exception, advice: str) -> None:
    hint = RecordsLost("lost", [cause, cause]).hint
    assert hint.count(advice) == 1
    assert ("delivery_timeout_ms" in hint) == (advice == "delivery_timeout_ms")


async def test_waiting_is_no_advice_for_a_record_larger_than_the_buffer() -> None:
    async with FakeCluster().client() as client, client.producer(buffer_size_bytes=100) as producer:
        with pytest.raises(BufferFull, match="does not fit") as caught:
            await producer.send("t", bytes(200))
    assert "send()" not in caught.value.hint
    assert command_hint(caught.value) == command_hint(RecordsLost("lost", [caught.value])) == "send smaller records"

"""Searches see the changes of retained messages that have not reached the store."""

from collections import Counter
from unittest.mock import AsyncMock, Mock

from logcluster.core.mqtt.records import RETAINED, RetainedRecord
from logcluster.protocols.mqtt.sessions.retained import RetainedShard
from logcluster.wire.gen.logcluster.internal.v1.mqtt_pb2 import FindRetainedRequest, RetainedQuery
from logcluster.wire.mqtt_records import encode_record


async def test_storing_an_earlier_deletion_does_not_revive_a_message():
    message, on_stored = RetainedRecord(bytes(16), 0, 1, 1, b"body"), []
    store = [(RETAINED + name, encode_record(message)) for name in (b"deleted", b"kept")]
    writer = Mock(journal=Mock(when_stored=on_stored.append))
    writer.read = AsyncMock(side_effect=lambda work: work(lambda _start: store))
    shard = RetainedShard(Mock(), writer, Counter())
    for record in (None, message, None):
        shard._change(b"deleted", record)
    for callback in on_stored[:2]:
        callback()
    response = await shard.find(FindRetainedRequest(queries=[RetainedQuery(topic_filter=b"#")]))
    assert response.pages[0].topics == [b"kept"]

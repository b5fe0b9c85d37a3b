"""An inbox does not read a chunk that the store has yet to replace."""

from unittest.mock import Mock

from logcluster.core.mqtt.messages import EXPIRY_HEADER, make_entry, read_record
from logcluster.core.mqtt.records import ChunkRecord, InboxRecord
from logcluster.protocols.mqtt.core.inbox import Inbox, InboxHost
from logcluster.protocols.mqtt.core.journal import Journal
from logcluster.protocols.mqtt.core.readers import Reader
from logcluster.wire.mqtt_records import encode_record


def test_a_purged_chunk_is_loaded_only_when_it_is_stored():
    messages = [read_record(b"t", b"payload", headers, 0) for headers in ([], [(EXPIRY_HEADER, b"1")])]
    entries = [make_entry(message.body, 1, retain=False) for message in messages]
    host = InboxHost(Journal(encode_record, Mock()), Mock(), lambda due: due.deliver(5_000), Mock(), Mock())
    inbox = Inbox(host, 1, InboxRecord(tail=2, size_bytes=sum(map(len, entries))), "user", is_shared=False)
    assert inbox.begin_purge()
    inbox.purge([ChunkRecord(0, entries)], 5_000)
    inbox.end_purge(0, is_complete=True)
    inbox.attach(Reader(Mock(), 1, 10, "user"))
    assert not host.load.called
    for effect in host.journal.take().on_stored:
        effect()
    host.load.assert_called_once_with(inbox, 0)

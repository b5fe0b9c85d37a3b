"""The stored bytes of MQTT records. Data that a release has written must keep opening."""

import pytest

from logcluster.core.mqtt import records
from logcluster.core.mqtt.requests import Subscription
from logcluster.model.errors import CorruptMessage
from logcluster.wire.mqtt_records import decode_record, encode_record, whole_chunk

MESSAGE = records.LogMessage("mqtt", 1, b"t", b"v", [("h", b"x")])
STORED = [
    (
        records.SESSION,
        records.SessionRecord("c", "u", 5, records.Owner(1, b"i", 2), True, 3, 4, MESSAGE, 6),
        "99a163a175059301c4016902c3030495a46d71747401c40174c401769192a168c4017806",
    ),
    (records.SUBSCRIPTION, Subscription(b"a/#", 2, True, False, 1, 7), "96c403612f2302c3c20107"),
    (
        records.CURSORS,
        records.CursorsRecord(("mqtt",), (records.Cursor(b"i", 1, -2, 3),)),
        "9291a46d7174749194c4016901fe03",
    ),
    (records.INBOX, records.InboxRecord(9, 8, (6, 7), (6,), 5, 4, 3), "9709089206079106050403"),
    (records.PRODUCER, records.Identity(7, 2), "920702"),
    (records.MAPS, records.MapsRecord((("d", ((b"#", "t"),)),)), "919192a1649192c40123a174"),
    (records.GARBAGE, records.Mark(), "90"),
    (records.PACKET_ID, records.PacketIdRecord(7), "9107"),
    (records.LINE, records.LineRecord("mqtt", 1, 2, 3, 4), "95a46d71747401020304"),
    (
        records.STAGED,
        records.StagedRecord(MESSAGE, 1, "c", 2, 3),
        "9595a46d71747401c40174c401769192a168c4017801a1630203",
    ),
    (records.RESTORE_MARK, records.RestoreMark(b"i", 1, 2, "complete"), "94c401690102a8636f6d706c657465"),
    (records.CHUNK, records.ChunkRecord(1, [b"e"]), "920191c40165"),
    (records.RETAINED, records.RetainedRecord(b"i", 1, 2, 0, b"b", "u"), "96c40169010200c40162a175"),
    (records.WILL_AUTHOR, records.WillAuthor("a"), "91a161"),
    (records.HAS_PAYLOADS, records.Mark(), "90"),
    (records.BACKLOG, records.BacklogRecord((records.Cursor(b"i", 1, 2),)), "929194c40169010200c400"),
    (records.START, records.BacklogRecord((), b"#"), "9290c40123"),
    (records.HOLDERS, records.HoldersRecord([b"k"]), "9191c4016b"),
    (records.PAYLOAD, records.PayloadRecord(b"p"), "91c40170"),
]


@pytest.mark.parametrize(("kind", "record", "stored"), STORED, ids=[type(record).__name__ for _, record, _ in STORED])
def test_an_mqtt_record_keeps_its_stored_bytes(kind, record, stored):
    assert encode_record(record).hex() == stored
    assert decode_record(kind, bytes.fromhex(stored)) == record


def test_a_retained_message_without_a_user_still_opens():
    record, stored = records.RetainedRecord(b"i", 1, 2, 0, b"b"), bytes.fromhex("95c40169010200c40162")
    assert decode_record(records.RETAINED, stored) == record


def test_a_chunk_needs_its_shared_payload_unless_it_was_deleted_meanwhile():
    chunk, payload_key = bytes.fromhex("920192c4016592c4016807"), records.numbered_key(records.PAYLOAD, 7)
    assert encode_record(records.StoredChunk(1, [b"e", records.Reference(b"h", 7)])) == chunk
    assert whole_chunk(b"x", chunk, {payload_key: bytes.fromhex("91c40170")}.get) == (1, [b"e", b"hp"])
    assert whole_chunk(b"x", chunk, {}.get) is None
    with pytest.raises(CorruptMessage):
        whole_chunk(b"x", chunk, {b"x": chunk}.get)


def test_a_packet_id_without_a_checksum_still_opens():
    assert decode_record(records.PACKET_ID, b"\x90") == records.PacketIdRecord(None)


@pytest.mark.parametrize(("key", "value"), [(b"?", b"\x90"), (records.INBOX, b"\x91\xa1x"), (records.CHUNK, b"")])
def test_a_damaged_mqtt_record_is_reported(key, value):
    with pytest.raises(CorruptMessage):
        decode_record(key, value)

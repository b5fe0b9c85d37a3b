"""`ConsumerRecord.properties`, and its JSON and text forms."""

from __future__ import annotations

import json
from datetime import UTC, datetime
from decimal import Decimal

import pytest
from hypothesis import given, strategies as st
from support.protocol_records import NOW_MS, amqp_record, mqtt_record, sqs_record

from logcluster import ConsumerRecord, DeadLetter, MessageProperties
from logcluster.core.amqp.dead_letters import dead_letter
from logcluster.core.amqp.tables import DEPTH_MAX
from logcluster.core.cloud.records import Origin
from logcluster.core.message.forms import header_entries, message_json, message_json_line, protocol_properties, summary
from logcluster.model.ids import uuid_of
from logcluster.model.routing.entries import NamedQueue
from logcluster.model.routing.messages import Message
from logcluster.record.dead_letters import LetterHistory, letter_headers
from logcluster.record.json_lines import json_line

TIME = datetime.fromtimestamp(NOW_MS // 1000, UTC)
TABLE = {
    "attempt": 48213,
    "price": Decimal("1.50"),
    "at": TIME,
    "raw": b"\xff",
    "tags": ["a", {"ok": True}],
    "no": None,
}


def plain(*headers: tuple[str, bytes | None], topic: str = "jobs", key: object = None) -> ConsumerRecord:
    return ConsumerRecord(topic, 0, 7, NOW_MS, key, b"v", list(headers))


def as_dead_letter(record: ConsumerRecord) -> DeadLetter:
    history = LetterHistory(record.topic, 0, record.offset, NOW_MS, "workers", "failed", "", 1, 1, 0, NOW_MS + 5)
    copy = ConsumerRecord("dlq.workers", 0, 99, NOW_MS + 5, record.key, b"", letter_headers(record.headers, history))
    return DeadLetter(record=copy, history=history, redrive_count=0)


def test_every_amqp_property_has_its_type() -> None:
    texts = ("content_type", "content_encoding", "correlation_id", "reply_to", "message_id", "type", "user_id")
    same = {name: name.upper() for name in (*texts, "app_id", "cluster_id")} | {"delivery_mode": 2, "priority": 5}
    record = amqp_record(headers=TABLE, expiration="60000", timestamp=NOW_MS // 1000, **same)
    assert record.properties == MessageProperties(
        protocol="amqp",
        exchange="shop",
        routing_key="order.paid",
        headers=TABLE,
        expiration_ms=60_000,
        timestamp=TIME,
        **same,
    )


def test_amqp_values_that_are_not_what_they_should_be_are_kept() -> None:
    found = amqp_record("", correlation_id=b"\xff\x00", app_id=b"a\xff", timestamp=NOW_MS).properties
    assert (found.exchange, found.correlation_id, found.app_id, found.timestamp) == ("", b"\xff\x00", "a\\xff", NOW_MS)


def test_x_death_is_a_list_of_tables() -> None:
    record = amqp_record(headers={"attempt": 1})
    queue = NamedQueue(virtual_host="/", name="jobs")
    letter = dead_letter(Message(record.key, b"", record.headers), queue, "rejected", NOW_MS).message
    found = record._replace(headers=letter.headers).properties
    (death,) = found.headers["x-death"]
    assert (death["count"], death["queue"], death["time"]) == (1, "jobs", TIME)
    texts = {one.name: one.text for one in header_entries(found)}
    assert (texts["x-death.0.time"], texts["x-death.0.routing-keys.0"]) == ("2023-11-14T22:13:20Z", "order.paid")


def test_a_route_that_the_broker_removed_is_not_reported() -> None:
    record = amqp_record()
    found = record._replace(headers=[record.headers[0], ("amqp.exchange", None)]).properties
    assert (found.protocol, found.exchange, found.routing_key) == ("amqp", "", None)


def test_mqtt_properties_have_the_names_of_their_amqp_counterparts() -> None:
    user = (("unit", "C"), ("unit", "K"), ("amqp.properties", "forged"))
    record = mqtt_record(
        2,
        retain=True,
        payload_format=1,
        expiry_s=30,
        content_type="text/plain",
        response_topic="replies/7",
        correlation_data=b"\xff",
        user=user,
    )
    assert record.properties == MessageProperties(
        protocol="mqtt",
        topic="plant/7",
        qos=2,
        retain=True,
        client_id="sensor-7",
        payload_format=1,
        expiration_ms=30_000,
        content_type="text/plain",
        reply_to="replies/7",
        correlation_id=b"\xff",
        headers={"unit": "K", "amqp.properties": "forged"},
        user_properties=user,
    )
    assert [one.text for one in header_entries(record.properties)] == ["C", "K", "forged"]


@pytest.mark.parametrize(
    ("data_type", "stored", "expected"),
    [
        ("String", b"12", "12"),
        ("Number", b"-12", -12),
        ("Number.float", b"1.10", Decimal("1.10")),
        ("Number", b"1e3", Decimal("1e3")),
        ("Binary.png", b"text", b"text"),
        ("Number", b"NaN", "NaN"),
        ("Number", b"1e" + b"9" * 30, "1e" + "9" * 30),
        pytest.param("Number", b"9" * 5_000, "9" * 5_000, id="too-many-digits"),
    ],
)
def test_sqs_attributes_have_their_types(data_type: str, stored: bytes, expected: object) -> None:
    found = sqs_record(("a", data_type, stored)).properties
    assert (found.protocol, found.message_id, found.sender, found.priority) == ("sqs", "id-1", "alice", None)
    assert (found.headers, type(found.headers["a"])) == ({"a": expected}, type(expected))
    assert found.attribute_types == {"a": data_type}


def test_a_fifo_message_has_the_id_that_its_sender_was_given() -> None:
    record = sqs_record(is_fifo=True, group_id="g", deduplication_id="d-1", trace_header="Root=1", priority=3)
    assert record.properties == MessageProperties(
        protocol="sqs",
        message_id=uuid_of(Origin("sqs.jobs.fifo", 7, NOW_MS).digest()),
        group_id="g",
        deduplication_id="d-1",
        sender="alice",
        trace_header="Root=1",
        priority=3,
    )
    assert record._replace(offset=-1).properties.message_id is None


@pytest.mark.parametrize(
    "record", [amqp_record(headers=TABLE), mqtt_record(user=(("a", "1"),)), sqs_record(is_fifo=True, group_id="g")]
)
def test_a_dead_letter_has_the_properties_of_its_original(record: ConsumerRecord) -> None:
    letter = as_dead_letter(record)
    assert letter.properties == record.properties
    assert protocol_properties(letter.record) == letter.properties


def test_plain_headers_are_text_where_they_can_be() -> None:
    record = plain(("a", b"0"), ("a", b"1"), ("b", b"\xff"), ("c", None), ("content-type", b"text/csv"))
    headers = {"a": "1", "b": b"\xff", "c": None, "content-type": "text/csv"}
    assert record.properties == MessageProperties(content_type="text/csv", headers=headers)
    assert message_json_line(record) == json_line(record)
    assert protocol_properties(as_dead_letter(record).record) is None


def test_the_key_of_a_typed_record_is_the_routing_key_only_as_text() -> None:
    assert amqp_record()._replace(key="order.paid").properties.routing_key == "order.paid"
    assert amqp_record()._replace(key=42).properties.routing_key is None


def nested(depth: int) -> bytes:
    table = b"\0\0\0\0"
    for _ in range(depth - 1):
        table = (len(table) + 3).to_bytes(4) + b"\x01aF" + table
    return b"\x20\x00" + table


@pytest.mark.parametrize("stored", [None, b"", b"\xff\xff", b"\x20\x00\xff\xff\xff\xff", nested(5_000)], ids=range(5))
def test_malformed_amqp_properties_stay_a_plain_header(stored: bytes | None) -> None:
    found = plain(("amqp.properties", stored), topic="amqp.jobs").properties
    assert (found.protocol, list(found.headers)) == (None, ["amqp.properties"])


def test_amqp_properties_that_no_frame_can_carry_are_not_decoded() -> None:
    assert amqp_record(headers={"a": "x" * 130_000}).properties.protocol == "amqp"
    found = amqp_record(headers={"a": "x" * 270_000}).properties
    assert (found.protocol, "amqp.properties" in found.headers) == (None, True)


def test_the_deepest_table_is_decoded() -> None:
    (entry,) = header_entries(plain(("amqp.properties", nested(DEPTH_MAX))).properties)
    assert (entry.name, entry.text) == (".".join("a" * (DEPTH_MAX - 1)), "{}")


def test_a_forged_amqp_user_is_ignored_in_an_sqs_queue() -> None:
    found = amqp_record(user_id="admin")._replace(topic="sqs.jobs").properties
    assert (found.protocol, found.user_id) == ("sqs", None)


def test_json_adds_one_field_and_tags_what_it_lacks() -> None:
    record = amqp_record(headers=TABLE | {"nan": float("nan")}, correlation_id="c-1")
    document = json.loads(message_json_line(record), parse_constant=pytest.fail)
    assert document.pop("properties") == {
        "protocol": "amqp",
        "exchange": "shop",
        "routing_key": "order.paid",
        "correlation_id": "c-1",
        "headers": {
            "attempt": 48213,
            "price": {"$decimal": "1.50"},
            "at": {"$time": "2023-11-14T22:13:20+00:00"},
            "raw": {"$bytes": "/w=="},
            "tags": ["a", {"ok": True}],
            "no": None,
            "nan": {"$float": "nan"},
        },
    }
    assert document == json.loads(json_line(record))
    assert message_json(mqtt_record(user=(("a", "1"),)))["properties"]["user_properties"] == [
        {"key": "a", "value": "1"}
    ]
    assert message_json(sqs_record(("n", "Number", b"1")))["properties"]["attribute_types"] == {"n": "Number"}


def test_a_summary_has_what_tells_messages_apart_and_is_bounded() -> None:
    found = amqp_record("", headers={"attempt": 3}, correlation_id="c-1", delivery_mode=2).properties
    assert summary(found, 80) == "attempt=3 correlation_id=c-1"
    assert summary(mqtt_record(0).properties, 80) == "qos=0 client_id=sensor-7"
    assert summary(amqp_record(headers={"a": "x" * 100_000}).properties, 5) == "a=xxx…"


NAMES = st.sampled_from(
    [
        "amqp.properties",
        "amqp.exchange",
        "mqtt.qos",
        "mqtt.retain",
        "mqtt.client_id",
        "mqtt.message_expiry_interval",
        "mqtt.user.",
        "mqtt.payload_format_indicator",
        "mqtt.content_type",
        "mqtt.response_topic",
        "mqtt.correlation_data",
        "sqs.id",
        "sqs.sender",
        "sqs.type.a",
        "sqs.attribute.a",
        "a",
        "dlq.topic",
        "dlq.offset",
        "dlq.timestamp-ms",
        "logcluster.priority",
        "logcluster.message_id",
        "logcluster.expires_at_ms",
        "content-type",
    ]
)
VALID = amqp_record(headers=TABLE, expiration="1", timestamp=1, app_id="a").headers[0][1]
DAMAGED = st.tuples(st.integers(0, len(VALID) - 1), st.binary(min_size=1, max_size=2)).map(
    lambda change: VALID[: change[0]] + change[1] + VALID[change[0] + len(change[1]) :]
)
VALUES = st.none() | st.binary(max_size=8) | st.sampled_from([b"1", b"Number", b"sqs.a", b"9" * 30, "²".encode()])


@given(
    st.sampled_from(["jobs", "sqs.jobs", "amqp.jobs"]),
    st.none() | st.binary(max_size=4) | st.just(b"k" * 70_000),
    st.lists(st.tuples(NAMES | st.text(max_size=3), VALUES) | st.tuples(st.just("amqp.properties"), DAMAGED)),
)
def test_no_header_raises(topic: str, key: bytes | None, headers: list[tuple[str, bytes | None]]) -> None:
    record = plain(*headers, topic=topic, key=key)
    found = record.properties
    assert protocol_properties(record) == (found if found.protocol else None) or "nan" in repr(found)
    assert len(summary(found, 50)) <= 51
    assert json.loads(message_json_line(record))["headers"] == json.loads(json_line(record))["headers"]

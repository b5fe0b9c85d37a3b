"""The properties of AMQP, MQTT and SQS messages in lists, searches, downloads and on a record's page."""

from __future__ import annotations

import json
from types import SimpleNamespace

import pytest
from support.client.stored_logs import SteppingClock, StoredLog, StoredTopic
from support.protocol_records import amqp_record, mqtt_record, sqs_record

from logcluster.apps.console.records import properties
from logcluster.apps.console.records.browsing import TopicView
from logcluster.apps.console.records.exports import FORMATS, export
from logcluster.apps.console.records.filters import RecordFilter
from logcluster.apps.console.records.properties import ENTRIES_MAX, Shown, described, listed
from logcluster.record.needle import Needle

MESSAGES = [
    amqp_record(headers={"attempt": 48213, "urgent": True}, correlation_id="c-1", timestamp=1_700_000_000),
    mqtt_record(2, user=(("unit", "C"),)),
    sqs_record(("attempt", "Number", b"7")),
    amqp_record()._replace(headers=[("amqp.properties", b"\xffbroken")]),
]


def topic_of(records) -> StoredTopic:
    return StoredTopic(StoredLog().add([one._replace(offset=2 * index) for index, one in enumerate(records)]))


async def search(text: str, records=MESSAGES, field: str = "all") -> dict[int, bytes]:
    view = await TopicView.open(topic_of(records), None, clock=SteppingClock())
    wanted = RecordFilter(needle=Needle(text), field=field)
    result = await view.page(await view.cursor_at("oldest"), wanted, is_backward=False, limit=50)
    return {row.offset // 2: row.matching_header.data for row in result.rows}


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("48213", {0: b"attempt=48213"}),
        ("attempt", {0: b"attempt=48213", 2: b"attempt=7"}),
        ("Attempt=7", {2: b"attempt=7"}),
        ("2023-11-14T22", {0: b"timestamp=2023-11-14T22:13:20Z"}),
        ("TRUE", {0: b"urgent=true"}),
        ("correlation", {0: b"correlation_id=c-1"}),
        ("qos=2", {1: b"qos=2"}),
        ("broken", {3: b"amqp.properties: \xffbroken"}),
        ("48214", {}),
    ],
)
async def test_a_search_finds_what_is_shown(text: str, expected: dict[int, bytes]) -> None:
    assert await search(text) == await search(text, field="headers") == expected
    assert await search(text, field="value") == {}


async def test_a_search_for_ordinary_text_decodes_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(properties, "protocol_properties", pytest.fail)
    assert await search("order-12345") == {}


async def test_a_search_decodes_a_limited_part_of_a_batch(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(properties, "SEARCHED_BYTES_MAX", 1)
    assert list(await search("48213", MESSAGES[:1] * 3)) == [0]


def test_a_list_decodes_only_small_headers() -> None:
    text = "attempt=48213 urgent=true exchange=shop correlation_id=c-1 timestamp=2023-11-14T22:13:20Z"
    assert listed(MESSAGES[0]) == ("AMQP", text, 2)
    assert listed(MESSAGES[3]) is None
    assert listed(amqp_record(headers={"a": [None] * 20_000})) is None


def test_a_page_shows_the_beginning_of_a_large_table() -> None:
    found = described(amqp_record(headers={"a": [None] * 20_000}))
    assert (len(found.headers), found.headers[-1], found.is_complete) == (ENTRIES_MAX, ("a.199", b"null", ""), False)


def test_a_sender_is_marked_outside_its_protocols_topics() -> None:
    for record, name in ((amqp_record(user_id="alice"), "user_id"), (sqs_record(), "sender")):
        assert Shown(name, b"alice", "") in described(record).fields
        for topic in ("orders", "amqp-orders"):
            assert Shown(name, b"alice", "not verified") in described(record._replace(topic=topic)).fields


def test_headers_that_are_not_part_of_the_message_stay_in_view() -> None:
    added = [("dlq.error", b"failed"), ("sqs.sender", b"forged"), ("attempt", b"1")]
    assert described(MESSAGES[0]._replace(headers=[*MESSAGES[0].headers, *added])).others == added
    assert described(sqs_record(("a", "String", b"1"), ("no name", "String", b"2"))).others == [("no name", b"2")]


def test_a_record_that_has_no_position_yet_is_described() -> None:
    scheduled = SimpleNamespace(key=b"k", headers=MESSAGES[0].headers)
    assert Shown("attempt", b"48213", "integer") in described(scheduled).headers


async def test_a_download_has_the_properties_and_yields_between_messages() -> None:
    topic, clock = topic_of(MESSAGES[:1] * 20), SteppingClock(10)
    view = await TopicView.open(topic, None, clock=SteppingClock())
    parts = export(topic, view.between(None, None), RecordFilter(), FORMATS["jsonl"].line, clock=clock)
    lines = b"".join([part async for part in parts]).splitlines()
    assert [json.loads(line)["properties"]["headers"]["attempt"] for line in lines] == [48213] * 20
    assert clock.sleep_count >= 20

"""AMQP messages as records, records as AMQP messages, and dead letters."""

import json
from datetime import UTC, datetime
from decimal import Decimal

import pytest
from pika import BasicProperties
from support.allocations import allocating_less_than

from logcluster.core.amqp.dead_letters import DEATHS_MAX, dead_letter, keys_in
from logcluster.core.amqp.messages import PROPERTIES_HEADER, Publication, for_consumer, to_delivery, with_delivery_count
from logcluster.core.amqp.named_properties import decode_properties, encode_properties
from logcluster.core.amqp.tables import VALUES_MAX, MalformedData, encode_value, join_fields
from logcluster.model.errors import InvalidRequest, PreconditionFailed
from logcluster.model.header_names import PRIORITY_HEADER
from logcluster.model.routing.entries import NamedQueue, QueueOptions
from logcluster.model.routing.messages import Message
from logcluster.record.expiry import expiry_of

NOW_MS = 1_800_000_000_000


def publish(**properties):
    return Publication("shop", "order.new", b"".join(BasicProperties(**properties).encode()), b"body", NOW_MS)


def received(message):
    return BasicProperties().decode(to_delivery(message, "q").properties)


def queue(name, routing_key=None):
    return NamedQueue(name=name, options=QueueOptions(dead_letter_exchange="dlx", dead_letter_routing_key=routing_key))


def test_a_message_is_a_record_with_the_same_body_and_properties():
    encoded = b"".join(BasicProperties(priority=7, expiration="500", user_id="ann", headers={"n": 1}).encode())
    publication = Publication("shop", "größe", encoded, b"\xff", NOW_MS)
    message = publication.message
    assert (message.key, message.value) == ("größe".encode(), b"\xff")
    assert (dict(message.headers)[PRIORITY_HEADER], expiry_of(message.headers)) == (b"7", NOW_MS + 500)
    assert (publication.user_id, publication.reply_to, publication.headers()) == ("ann", None, {"n": 1})
    assert to_delivery(message, "q") == ("shop", "größe", encoded, b"\xff")


@pytest.mark.parametrize("expiration", ["", "-1", "1.5", "soon", "9" * 20])
def test_an_invalid_expiration_is_refused(expiration):
    with pytest.raises(PreconditionFailed, match="invalid expiration"):
        publish(expiration=expiration)


def test_headers_that_a_consumer_could_not_decode_are_refused():
    with pytest.raises(MalformedData):
        Publication("", "q", b"\x20\x00" + join_fields({b"a": b"?"}), b"", NOW_MS)


def test_copies_are_routed_and_blind_copies_are_hidden():
    publication = publish(headers={"CC": ["a"], "BCC": ["b"]})
    assert publication.routing_keys == ["order.new", "a", "b"]
    assert received(publication.message).headers == {"CC": ["a"]}
    with pytest.raises(PreconditionFailed, match="CC header"):
        publish(headers={"CC": "a"})


def test_dead_letters_follow_blind_copies_until_their_routing_key_is_replaced():
    message, routes = publish(headers={"CC": ["a"], "BCC": ["blind"]}).message, []
    for key in (None, None, "fixed", None):
        letter = dead_letter(message, queue("q", key), "rejected", NOW_MS)
        message = letter.message
        routes.append(letter.routing_keys)
        assert b"blind" not in to_delivery(message, "q").properties
    assert routes == [["order.new", "a", "blind"]] * 2 + [["fixed"]] * 2


@pytest.mark.parametrize("value", [None, b"", b"?", b"A\xff", b"t\x01", b"l"])
def test_blind_copies_that_another_producer_has_garbled_are_ignored(value):
    message = Message(None, b"body", [("amqp.bcc", value)])
    assert dead_letter(message, queue("q"), "rejected", NOW_MS).routing_keys == ["q"]


def test_the_reply_address_and_the_delivery_count_can_be_set():
    publication = publish(reply_to="old", correlation_id="7")
    publication.set_reply_to("new")
    found = BasicProperties().decode(with_delivery_count(to_delivery(publication.message, "q").properties, 2))
    assert (found.reply_to, found.correlation_id, found.headers) == ("new", "7", {"x-delivery-count": 2})


def test_a_record_from_another_protocol_is_a_persistent_message():
    headers = [("content-type", b"text/plain"), ("raw", b"\xff"), ("none", None), (PRIORITY_HEADER, b"3")]
    message = Message(b"key", b"v", headers)
    assert to_delivery(message, "q")[:2] == ("", "q")
    found = received(message)
    assert (found.content_type, found.delivery_mode, found.priority) == ("text/plain", 2, 3)
    assert found.headers == {"logcluster.key": "key", "raw": b"\xff", "none": None}


def test_repeated_headers_and_long_names_reach_the_consumer():
    headers = [("hop", b"a"), ("n" * 300, b"\xff"), ("hop", b"b"), ("logcluster.headers", b"mine")]
    assert received(Message(None, b"v", headers)).headers == {
        "hop": ["a", "b"],
        "logcluster.headers": [["n" * 300, b"\xff"], ["logcluster.headers", "mine"]],
    }


def test_headers_that_were_added_to_a_copy_reach_the_consumer():
    original = Publication("", "q", encode_properties({"headers": {"step": 1}}), b"v", NOW_MS).message
    copy = original._replace(headers=[*original.headers, ("trace", b"t"), ("step", b"2")])
    assert received(copy).headers == {"step": 1, "trace": "t", "logcluster.headers": [["step", "2"]]}


def test_a_record_whose_headers_fit_in_no_frame_is_delivered_in_the_body():
    message = Message(b"key", b"\xff", [("large", b"x" * 200_000), ("none", None)])
    for form in (message, dead_letter(message, queue("q"), "rejected", NOW_MS).message):
        assert received(form).headers["logcluster.encoding"] == "record"
        assert json.loads(to_delivery(form, "q").body) == {
            "key": "key",
            "value": {"$bytes": "/w=="},
            "headers": [["large", "x" * 200_000], ["none", None]],
        }


@pytest.mark.parametrize(("key", "properties"), [(b"k", b"\x20\x00\xff"), (b"\xff", b"\0\0"), (b"k" * 300, b"\0\0")])
def test_invalid_amqp_headers_of_a_record_never_reach_a_consumer(key, properties):
    message = Message(key, b"v", [(PROPERTIES_HEADER, properties)])
    assert to_delivery(message, "q").routing_key == "q"
    assert PROPERTIES_HEADER in received(message).headers


def test_a_dead_letter_has_its_history_and_does_not_expire():
    letter = dead_letter(publish(expiration="5", headers={"CC": ["a"]}).message, queue("work"), "expired", NOW_MS)
    found = received(letter.message)
    assert found.headers["x-death"] == [
        {
            "count": 1,
            "reason": "expired",
            "queue": "work",
            "time": datetime.fromtimestamp(NOW_MS // 1000, UTC),
            "exchange": "shop",
            "routing-keys": ["order.new", "a"],
            "original-expiration": "5",
        }
    ]
    assert (found.expiration, expiry_of(letter.message.headers)) == (None, None)
    assert (to_delivery(letter.message, "q").exchange, letter.routing_keys) == ("dlx", ["order.new", "a"])


def test_deaths_are_counted_by_queue_and_reason():
    message = publish().message
    for name, reason in [("work", "rejected"), ("wait", "expired")] * 2 + [("work", "rejected"), ("work", "maxlen")]:
        message = dead_letter(message, queue(name, "again"), reason, NOW_MS).message
    headers = received(message).headers
    counts = [(death["queue"], death["reason"], death["count"]) for death in headers["x-death"]]
    assert counts == [("work", "maxlen", 1), ("work", "rejected", 3), ("wait", "expired", 2)]
    assert (headers["x-first-death-reason"], headers["x-last-death-reason"]) == ("rejected", "maxlen")
    assert message.key == b"again"


def test_only_a_cycle_without_a_rejection_is_stopped():
    first = dead_letter(publish().message, queue("a"), "expired", NOW_MS)
    second = dead_letter(first.message, queue("b"), "maxlen", NOW_MS)
    assert [second.may_reach(name) for name in "abc"] == [False, False, True]
    assert all(dead_letter(second.message, queue("c"), "rejected", NOW_MS).may_reach(name) for name in "abc")


def test_a_message_that_a_client_publishes_again_starts_a_new_path():
    first = dead_letter(publish().message, queue("a"), "expired", NOW_MS)
    again = Publication(*to_delivery(first.message, "q"), NOW_MS)
    assert dead_letter(again.message, queue("b"), "expired", NOW_MS).may_reach("a")


@pytest.mark.parametrize("deaths", ["text", [1, None], [{"queue": str(n)} for n in range(100)]])
def test_any_x_death_header_of_a_client_is_tolerated(deaths):
    letter = dead_letter(publish(headers={"x-death": deaths}).message, queue("a"), "rejected", NOW_MS)
    found = letter.headers()["x-death"]
    assert found[0]["queue"] == "a"
    assert len(found) <= DEATHS_MAX


def test_dead_lettering_keeps_the_types_of_other_headers():
    narrow = b"\x05float" + b"f\x3f\xc0\x00\x00"
    message = Publication("", "q", b"\x20\x00" + join_fields({b"float": narrow[6:]}), b"", NOW_MS).message
    assert narrow in to_delivery(dead_letter(message, queue("a"), "rejected", NOW_MS).message, "q").properties


@pytest.mark.parametrize(
    ("size", "expected"),
    [(130_000, {"big", "x-death", "x-delivery-count"}), (131_030, {"big"}), (200_000, {"logcluster.encoding"})],
)
def test_a_delivery_fits_in_a_frame(size, expected):
    encoded = encode_properties({"headers": {"big": "x" * size, "x-death": []}})
    content = for_consumer(Message(b"q", b"body", [("amqp.properties", encoded)]), "q", earlier_count=1)
    assert len(content.properties) <= 128 * 1024 - 8 - 12
    assert set(decode_properties(content.properties)["headers"]) == expected
    assert (
        json.loads(content.body)["value"].encode() if "logcluster.encoding" in expected else content.body
    ) == b"body"


def nulls(count):
    return b"A" + count.to_bytes(4) + b"V" * count


def test_the_headers_that_a_publisher_may_send_are_delivered_with_a_count():
    encoded = b"\x20\0" + join_fields({b"a": nulls(VALUES_MAX - 1)})
    message = Publication("", "q", encoded, b"", NOW_MS).message
    assert to_delivery(message, "q").properties == encoded
    assert b"x-delivery-count" in for_consumer(message, "q", earlier_count=1).properties


def test_a_record_whose_properties_have_too_many_values_is_of_another_protocol():
    encoded = b"\x20\0" + join_fields({b"a": nulls(VALUES_MAX)})
    assert received(Message(b"", b"", [(PROPERTIES_HEADER, encoded)])).headers.keys() >= {PROPERTIES_HEADER}


def test_a_vast_list_of_copies_is_not_decoded():
    assert keys_in(encode_value(["a"])) == ["a"]
    encoded = nulls(1_000_000)
    with allocating_less_than(4 * len(encoded)):
        assert keys_in(encoded) == []


@pytest.mark.parametrize("text", ["1e10", "1e999999", "1e99999999", "1e-99999999"])
def test_a_decimal_that_cannot_fit_is_not_expanded(text):
    with allocating_less_than(100_000), pytest.raises(InvalidRequest, match="does not fit"):
        encode_properties({"headers": {"a": Decimal(text)}})

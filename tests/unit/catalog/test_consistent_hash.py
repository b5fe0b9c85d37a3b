"""The consistent-hash exchange."""

from collections import Counter

import pytest

from logcluster.core.amqp import properties as fields
from logcluster.core.amqp.dead_letters import dead_letter
from logcluster.core.amqp.messages import Publication
from logcluster.core.amqp.tables import encode_value
from logcluster.core.catalog.equivalence import check_same_exchange, check_same_routing
from logcluster.core.catalog.records import key_of
from logcluster.core.catalog.validation import check_binding_to, check_exchange
from logcluster.core.catalog.view import RoutingView
from logcluster.model.errors import PreconditionFailed
from logcluster.model.routing.entries import Binding, Exchange, NamedQueue

KEYS = [f"order-{number}" for number in range(3_000)]


def exchange(arguments=None):
    return Exchange(name="x", type="x-consistent-hash", arguments=arguments or {})


def view_of(arguments=None, **weights):
    view = RoutingView()
    queues = [NamedQueue(name=name, topic_id=name.encode()) for name in weights]
    bindings = [Binding(source="x", destination=name, routing_key=str(weight)) for name, weight in weights.items()]
    for entry in (exchange(arguments), *queues, *bindings):
        view.add(key_of(entry), entry)
    return view


def choices(view, *copies):
    return "".join(queue.name for key in KEYS for queue in view.route(exchange(), [key, *copies], pytest.fail))


def test_keys_are_shared_by_weight_whatever_the_order_of_the_bindings():
    chosen = choices(view_of(a=1, b=2, c=3))
    assert Counter(chosen) == pytest.approx({"a": 500, "b": 1_000, "c": 1_500}, abs=80)
    assert chosen == choices(view_of(c=30, b=20, a=10), "a key from CC")
    assert chosen[:32] == "ccabcccbcccccbababbccbbcbbccccbc", "brokers of different releases must agree"


def test_a_change_moves_only_the_keys_of_its_own_queue():
    view, without = view_of(a=1, b=1, c=1, d=1), choices(view_of(a=1, c=1, d=1))
    assert {new for old, new in zip(without, choices(view), strict=True) if old != new} == {"b"}
    view.remove(key_of(NamedQueue(name="b")))  # its binding is removed later
    assert choices(view) == without


@pytest.mark.parametrize(
    ("arguments", "encode"),
    [
        ({"hash-header": "h"}, lambda number: fields.with_raw_headers({}, {b"h": encode_value(number)})),
        ({"hash-header": "h"}, lambda number: fields.with_raw_headers({}, {b"h": encode_value([b"\xff", number])})),
        ({"hash-property": "message_id"}, lambda number: {fields.MESSAGE_ID: bytes([2, 255, number])}),
        ({"hash-property": "correlation_id"}, lambda number: {fields.CORRELATION_ID: bytes([1, number])}),
        ({"hash-property": "timestamp"}, lambda number: {fields.TIMESTAMP: number.to_bytes(8)}),
    ],
)
def test_a_header_or_property_replaces_the_key(arguments, encode):
    view = view_of(arguments, a=1, b=1, c=1)

    def choice(key, properties):
        sent = Publication("x", key, fields.join_properties(properties), b"", 0)
        both = sent, dead_letter(sent.message, NamedQueue(name="q"), "rejected", 0)
        (name,) = {
            queue.name for one in both for queue in view.route(exchange(), [key], one.headers, "", one.properties)
        }
        return name

    assert {choice("same", encode(number)) for number in range(30)} == set("abc")
    for properties in (encode(1), {}):
        assert len({choice(key, properties) for key in KEYS[:30]}) == 1


def test_invalid_definitions_are_refused():
    for arguments in ({"hash-header": 1}, {"hash-property": "type"}, {"hash-header": "", "hash-property": "timestamp"}):
        with pytest.raises(PreconditionFailed, match="hash-"):
            check_exchange(exchange(arguments))
    for key in ("", "0", "-1", "1.5", " 1", "1_0", "²"):
        with pytest.raises(PreconditionFailed, match="integer"):
            check_binding_to(exchange(), Binding(source="x", destination="q", routing_key=key))


def test_only_files_must_repeat_what_is_hashed():
    check_same_exchange(exchange(), exchange({"hash-header": "h"}))
    with pytest.raises(PreconditionFailed, match="hash-header"):
        check_same_routing(exchange(), exchange({"hash-header": "h"}))

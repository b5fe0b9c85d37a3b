"""The catalog's decisions, its stored format and its leases."""

from dataclasses import replace
from datetime import UTC, datetime
from decimal import Decimal

import pytest

from logcluster.core.catalog import rules as rules_module
from logcluster.core.catalog.leases import FENCED_LEASE_MS, LEASE_MS, Leases
from logcluster.core.catalog.queue_topics import group_settings, topic_settings
from logcluster.core.catalog.records import TopicRemoval, VirtualHost, key_of
from logcluster.core.catalog.rules import BATCH_RECORDS_MAX, CatalogRules
from logcluster.core.catalog.state import CatalogState
from logcluster.core.metadata.group_config import queue_policy
from logcluster.core.metadata.topic_config import validate_overrides
from logcluster.model import errors
from logcluster.model.routing.entries import Binding, Exchange, NamedQueue, Owner, QueueOptions, resource_name
from logcluster.model.routing.table_json import table_from_json
from logcluster.wire.catalog_records import decode_entry, encode_entry

ME, OTHER = (Owner(broker_id=0, incarnation_id=b"i", connection_id=number) for number in (1, 2))
ALL_ARGUMENTS = {
    "x-message-ttl": 0,
    "x-expires": 1,
    "x-dead-letter-exchange": "",
    "x-dead-letter-routing-key": "k",
    "x-max-length": 0,
    "x-max-length-bytes": 2**63 - 1,
    "x-overflow": "reject-publish",
    "x-max-priority": 255,
    "x-single-active-consumer": True,
    "x-delivery-limit": 2**40,
    "x-queue-type": "quorum",
}


@pytest.fixture
def rules():
    return CatalogRules(CatalogState(), 0)


def ready(rules, name="q", **fields):
    queue = rules.declare_queue(NamedQueue(name=name, **fields))
    rules.finish_creation(queue, b"topic")
    return rules.state.queue(queue.virtual_host, name)


def drain(rules):
    rules.sweep()
    batches = [rules.take_batch()]
    while rules.has_orphans:
        rules.sweep()
        batches.append(rules.take_batch())
    return batches


def test_arguments_become_options_and_valid_settings(rules):
    queue = ready(rules, arguments=ALL_ARGUMENTS)
    assert queue.options == QueueOptions(
        message_ttl_ms=0,
        expires_ms=1,
        dead_letter_exchange="",
        dead_letter_routing_key="k",
        length_max=0,
        size_bytes_max=2**63 - 1,
        overflow="reject-publish",
        priority_max=255,
        is_single_active_consumer=True,
        delivery_limit=2**40,
    )
    validate_overrides(topic_settings(queue))
    assert topic_settings(queue)["queue.length.max"] == topic_settings(queue)["queue.message.ttl.ms"] == "0"
    assert queue_policy(group_settings(queue)).end_action == "route"
    limited = queue_policy(group_settings(ready(rules, "l", arguments={"x-delivery-limit": 2})))
    assert (limited.failure_count_limit, limited.end_action) == (3, "drop")
    assert ready(rules, "u", arguments={"x-delivery-limit": -1}).options.delivery_limit is None


def nested(depth):
    return [nested(depth - 1)] if depth else 0


@pytest.mark.parametrize(
    "fields",
    [
        *({"name": name} for name in ("", "ö" * 128, "\ud83d")),
        {"virtual_host": ""},
        *(
            {"arguments": {key: value}}
            for key, value in [
                *(("x-message-ttl", value) for value in (-1, "1", True, 2**40, None)),
                ("x-expires", 0),
                ("x-max-priority", 256),
                ("x-overflow", "x"),
                ("x-dead-letter-routing-key", "k"),
                ("x-dead-letter-exchange", "x" * 256),
                ("x-single-active-consumer", 1),
                ("x-queue-type", "stream"),
                ("x-max-age", "1D"),
                *(("own", value) for value in ("x" * 20_000, nested(20), 2**64, Decimal("sNaN"))),
            ]
        ),
    ],
)
def test_invalid_queues_change_nothing(rules, fields):
    with pytest.raises(errors.PreconditionFailed):
        rules.declare_queue(NamedQueue(**{"name": "q", **fields}))
    assert rules.take_batch() == []


def test_redeclaring_compares_as_rabbitmq_does(rules):
    queue = ready(rules)
    rules.take_batch()
    for arguments in ({"x-queue-type": "classic"}, {"x-queue-type": "undefined"}, {"own": 1, "x-queue-mode": "lazy"}):
        assert rules.declare_queue(NamedQueue(name="q", arguments=arguments)) is queue
    for fields, name, text in [
        ({"is_durable": False}, "durable", "'false' but current is 'true'"),
        ({"is_auto_delete": True}, "auto_delete", "'true' but current is 'false'"),
        ({"arguments": {"x-queue-type": "quorum"}}, "x-queue-type", "'quorum' but current is 'classic'"),
        ({"arguments": {"x-expires": 5}}, "x-expires", "the value '5' of type 'signedint' but current is none"),
    ]:
        with pytest.raises(errors.PreconditionFailed) as raised:
            rules.declare_queue(NamedQueue(name="q", **fields))
        assert raised.value.message == f"inequivalent arg '{name}' for queue 'q' in vhost '/': received {text}"
    assert rules.take_batch() == []


def test_an_exclusive_queue_is_locked_to_other_connections_but_not_to_operators(rules):
    queue, binding = ready(rules, owner=ME), Binding(source="amq.direct", destination="q")
    assert rules.declare_queue(replace(queue, is_durable=False)) is queue
    for attempt in (
        lambda: rules.declare_queue(replace(queue, owner=OTHER)),
        lambda: rules.declare_queue(replace(queue, owner=None)),
        lambda: rules.bind(binding, OTHER),
        lambda: rules.unbind(binding, OTHER),
        lambda: rules.delete_queue(queue, OTHER),
    ):
        with pytest.raises(errors.QueueLocked):
            attempt()
    rules.delete_queue(queue, None)
    assert not rules.state.owned
    assert not rules.state.removals


def test_refusals_of_exchanges_and_bindings(rules):
    ready(rules)
    rules.declare_queue(NamedQueue(name="pending"))
    rules.declare_exchange(Exchange(name="h", type="headers"))
    rules.declare_exchange(Exchange(name="amq.topic", type="topic"))
    binding = Binding(source="h", destination="q")
    rules.bind(binding, None)
    rules.take_batch()
    for error, attempt in [
        (errors.ReservedName, lambda: rules.declare_exchange(Exchange(name="amq.new"))),
        (errors.ReservedName, lambda: rules.declare_exchange(Exchange(name=""))),
        (errors.ReservedName, lambda: rules.delete_exchange("/", "amq.topic", if_unused=False)),
        (errors.ReservedName, lambda: rules.bind(replace(binding, source=""), None)),
        (errors.PreconditionFailed, lambda: rules.declare_exchange(Exchange(name="h"))),
        (errors.PreconditionFailed, lambda: rules.delete_exchange("/", "h", if_unused=True)),
        (errors.PreconditionFailed, lambda: rules.bind(replace(binding, arguments={"x-match": "some"}), None)),
        (errors.ExchangeNotFound, lambda: rules.bind(replace(binding, source="absent"), None)),
        (errors.ExchangeNotFound, lambda: rules.bind(replace(binding, destination_type="exchange"), None)),
        (errors.QueueNotFound, lambda: rules.bind(replace(binding, destination="pending"), None)),
    ]:
        with pytest.raises(error):
            attempt()
    rules.bind(binding, None)
    rules.unbind(replace(binding, source="absent"), None)
    assert rules.take_batch() == []


def test_names_with_the_same_topic_are_refused(rules):
    ready(rules, "a@b")
    with pytest.raises(errors.PreconditionFailed, match="would share the topic"):
        ready(rules, resource_name("/", "a@b").removeprefix("amqp."))


def test_late_steps_of_a_deleted_queue_do_not_touch_its_successor(rules):
    first = ready(rules)
    rules.delete_queue(first, None)
    second = rules.declare_queue(NamedQueue(name="q"))
    rules.delete_queue(first, None)
    rules.finish_creation(first, b"late")
    assert rules.state.pending == {"amqp.q": second}
    rules.delete_queue(second, None)
    assert rules.state.removals == {"amqp.q": TopicRemoval("amqp.q", b"topic")}


def test_auto_delete_exchanges_go_with_their_last_bindings(rules):
    queue = ready(rules, owner=ME)
    for name in ("a", "b", "unused"):
        rules.declare_exchange(Exchange(name=name, is_auto_delete=True))
    rules.bind(Binding(source="a", destination="b", destination_type="exchange"), None)
    for key in "12":
        rules.bind(Binding(source="b", destination="q", routing_key=key), ME)
    rules.unbind(Binding(source="b", destination="q", routing_key="1"), ME)
    assert rules.state.exchange("/", "b") is not None
    rules.delete_queue(queue, ME)
    drain(rules)
    assert list(rules.state.entries.values()) == [VirtualHost("/"), Exchange(name="unused", is_auto_delete=True)]


@pytest.mark.parametrize("deleted", ["queue", "host", "owner"])
def test_a_successor_finishes_a_large_deletion_in_bounded_batches(rules, deleted):
    queue = ready(rules, owner=ME)
    for number in range(3 * BATCH_RECORDS_MAX):
        rules.bind(Binding(source="amq.direct", destination="q", routing_key=str(number)), ME)
    rules.take_batch()
    {
        "queue": lambda: rules.delete_queue(queue, ME),
        "host": lambda: rules.delete_virtual_host("/"),
        "owner": lambda: rules.release(ME),
    }[deleted]()
    rules.sweep()
    successor = CatalogRules(CatalogState(), rules.sequence)
    for key, entry in rules.state.entries.items():
        successor.state.put(key, entry)
    successor.find_orphans(rules.state.entries.values())
    assert max(map(len, [rules.take_batch(), *drain(successor)])) == BATCH_RECORDS_MAX
    assert set(successor.state.entries) <= {key_of(VirtualHost("/"))}
    assert not successor.state.incoming


@pytest.mark.parametrize(
    ("limit", "value"), [("ENTRIES_MAX", 2), ("CATALOG_SIZE_BYTES_MAX", 250), ("CATALOG_MEMORY_BYTES_MAX", 6_000)]
)
def test_a_full_catalog_refuses_only_new_entries(rules, monkeypatch, limit, value):
    monkeypatch.setattr(rules_module, limit, value)
    queue = ready(rules, owner=ME)
    with pytest.raises(errors.PreconditionFailed, match=f"limit of {value}"):
        rules.declare_exchange(Exchange(name="x"))
    rules.delete_queue(ready(rules, owner=ME), ME)
    assert ready(rules, owner=ME).id != queue.id


def test_entries_survive_encoding(rules):
    odd = [b"\xff", Decimal("1.50"), datetime(2026, 1, 2, tzinfo=UTC), float("inf"), 1.0, True, None, "\udcff"]
    arguments = {"$bytes": {"$table": {"$bytes": "text"}}, "list": odd}
    for entry in (
        VirtualHost("ö"),
        TopicRemoval("t", None),
        Exchange(name="x", type="topic", is_internal=True, arguments=arguments),
        Binding(source="a", destination="b", destination_type="exchange", arguments=arguments),
        ready(rules, arguments=dict(sorted(ALL_ARGUMENTS.items()))),
        ready(rules, "light", owner=ME),
    ):
        assert repr(decode_entry(encode_entry(entry))) == repr(entry)
    assert decode_entry(b"\x7a\x00") is None


@pytest.mark.parametrize("text", ["[", "[]", '{"a":{"$bytes":"!"}}', '{"a":{"$decimal":"x"}}', '{"a":{"$time":1}}'])
def test_malformed_json_arguments_are_refused(text):
    with pytest.raises(errors.InvalidRequest):
        table_from_json(text)


def test_a_change_waits_for_an_acknowledgement_or_the_end_of_the_lease():
    leases = Leases(0, session_timeout_ms=1_500)
    assert leases.wait_ms(5, {1: False}, 100) == LEASE_MS - 100
    leases.acknowledge(1, 5)
    assert leases.wait_ms(5, {1: False}, 100) == 0


def test_the_lease_of_a_fenced_broker_ends_when_it_suspects_its_fencing():
    leases = Leases(0, session_timeout_ms=1_500)
    leases.note_fencing({1: True}, 100)
    assert leases.wait_ms(5, {1: True}, 600) == 1_000
    assert leases.grant(1, 5, 2_000)  # it may have been unfenced meanwhile
    assert leases.wait_ms(6, {1: True}, 2_100) == 1_500
    assert leases.wait_ms(6, {1: False}, 11_000) == leases.wait_ms(6, {1: True}, 11_000) == 1_000
    assert Leases(0, session_timeout_ms=100).wait_ms(5, {1: True}, 100) == FENCED_LEASE_MS - 100


def test_a_broker_that_polls_without_progress_cannot_extend_the_wait():
    leases = Leases(0, session_timeout_ms=1_500)
    assert leases.grant(1, 5, 100)
    assert not leases.grant(1, 5, 5_000)
    assert leases.grant(1, 5, LEASE_MS + 100)
    assert leases.wait_ms(5, {1: False}, LEASE_MS + 100) == 0
    assert leases.wait_ms(6, {1: False}, LEASE_MS + 100) == LEASE_MS

"""The catalog's decisions about cloud queues, their stored format, and the plans of move tasks."""

from dataclasses import replace

import pytest

from logcluster.core.catalog import rules as rules_module
from logcluster.core.catalog.cloud_entries import (
    ATTRIBUTE_NAMES,
    Alter,
    CloudEntry,
    Create,
    Delete,
    StartMove,
    StoredMove,
    UpdateMove,
)
from logcluster.core.catalog.cloud_rules import MOVES_KEPT_MAX
from logcluster.core.catalog.queue_topics import group_settings, topic_settings
from logcluster.core.catalog.records import key_of
from logcluster.core.catalog.rules import CatalogRules
from logcluster.core.catalog.sizes import size_of
from logcluster.core.catalog.state import CatalogState
from logcluster.core.catalog.view import RoutingView
from logcluster.core.cloud import moves
from logcluster.core.cloud.moves import Letter, plan
from logcluster.core.cloud.records import details_of
from logcluster.core.metadata.group_config import queue_policy
from logcluster.core.metadata.topic_config import TopicConfig
from logcluster.model import errors
from logcluster.model.cloud.queues import CloudAttributes, MoveTask, Redrive, RedrivePermission
from logcluster.model.header_names import MESSAGE_ID_HEADER
from logcluster.model.routing.entries import Definitions, NamedQueue
from logcluster.wire.catalog_records import decode_entry, encode_entry
from logcluster.wire.cloud_queues import change_from_proto, change_to_proto

LARGEST_TAGS = {f"{number:02}" + "😀" * 126: "😀" * 256 for number in range(50)}
TASK = MoveTask(
    handle="h",
    source="dead",
    destination=None,
    rate_max=None,
    status="RUNNING",
    moved_count=0,
    total_count=9,
    started_ms=5,
)
ALL_SET = CloudAttributes(
    visibility_timeout_s=0,
    delay_s=900,
    wait_s=20,
    retention_s=60,
    message_size_bytes_max=1024,
    is_fifo=True,
    is_content_deduplicated=True,
    deduplication_scope="messageGroup",
    throughput_limit="perMessageGroupId",
    redrive=Redrive("dead.fifo", 3),
    redrive_permission=RedrivePermission("byQueue", ("a.fifo", "b.fifo")),
    has_priorities=True,
)


@pytest.fixture
def rules():
    return CatalogRules(CatalogState(), 0)


def entry(name, *, tags=None, **attributes):
    attributes.setdefault("is_fifo", name.endswith(".fifo"))
    return CloudEntry(name=name, attributes=CloudAttributes(**attributes), tags=tags or {})


def create(rules, name, **fields):
    pending = rules.create_cloud_queue(Create(entry(name, **fields), ()))
    rules.finish_creation(pending, name.encode().ljust(16)[:16])
    rules.take_batch()
    return rules.state.cloud_queue(name)


def change(rules, queue, request):
    return rules.change_cloud_queue(queue.name, queue.id, request)


def test_cloud_entries_and_changes_survive_encoding():
    move = StoredMove(replace(TASK, destination="x", rate_max=7, failure_reason="why"), (1, 2**40))
    full = CloudEntry(
        name="q.fifo", id=7, topic_id=b"t" * 16, attributes=ALL_SET, tags=LARGEST_TAGS, created_ms=1, modified_ms=2
    )
    for one in (entry("q"), replace(full, moves=(move, StoredMove(TASK)))):
        assert decode_entry(encode_entry(one)) == one
        assert len(encode_entry(one)) <= size_of(one)
    alter = Alter({"redrive": None, "delay_s": 0, "wait_s": 3}, {"a": "", "b": None}, 9)
    for request in (Create(replace(full, id=0), ATTRIBUTE_NAMES, True), alter, StartMove(move), UpdateMove(TASK)):
        decoded = change_from_proto(change_to_proto("q", 7, request))
        assert (type(decoded), decoded) == (type(request), request)
    assert type(change_from_proto(change_to_proto("q", 7, Delete()))) is Delete


def test_an_attribute_of_a_newer_version_is_refused():
    message = change_to_proto("q", 1, Alter())
    message.alter.given.append("colour")
    with pytest.raises(errors.InvalidRequest):
        change_from_proto(message)


@pytest.mark.parametrize(
    ("name", "fields", "key"),
    [
        *((name, {}, "name") for name in ("", "a.b", "ä", "a\n", ".fifo", "x" * 246, "x" * 241 + ".fifo")),
        ("q", {"is_fifo": True}, "is_fifo"),
        ("q.fifo", {"is_fifo": False}, "is_fifo"),
        ("q", {"is_content_deduplicated": True}, "is_content_deduplicated"),
        ("q", {"deduplication_scope": "messageGroup"}, "deduplication_scope"),
        ("q.fifo", {"deduplication_scope": ""}, "deduplication_scope"),
        ("q.fifo", {"throughput_limit": "perMessageGroupId"}, "throughput_limit"),
        ("q", {"retention_s": 0}, "retention_s"),
        ("q", {"visibility_timeout_s": 43_201}, "visibility_timeout_s"),
        *(("q", {"redrive": Redrive(name, 1)}, "redrive") for name in ("q", "absent", "dead.fifo", "closed", "choosy")),
        ("q", {"redrive": Redrive("dead", 0)}, "redrive"),
        ("q", {"redrive_permission": RedrivePermission("denyAll", ("a",))}, "redrive_permission"),
        ("q", {"redrive_permission": RedrivePermission("byQueue", ("a",) * 11)}, "redrive_permission"),
        ("q", {"redrive_permission": RedrivePermission("")}, "redrive_permission"),
        *(("q", {"tags": tags}, "tags") for tags in ({"": ""}, {"k" * 129: ""}, {"k": "v" * 257}, {"k": "\ud800"})),
        ("q", {"tags": {**LARGEST_TAGS, "one more": ""}}, "tags"),
    ],
)
def test_an_invalid_cloud_queue_is_refused_with_the_name_of_the_field(rules, name, fields, key):
    create(rules, "dead")
    create(rules, "dead.fifo")
    create(rules, "closed", redrive_permission=RedrivePermission("denyAll"))
    create(rules, "choosy", redrive_permission=RedrivePermission("byQueue", ("chosen",)))
    assert create(rules, "chosen", redrive=Redrive("choosy", 1))
    with pytest.raises(errors.InvalidRequest) as raised:
        create(rules, name, **fields)
    assert (raised.value.facts["key"], rules.take_batch()) == (key, [])


def test_a_repeated_creation_compares_only_the_given_attributes(rules):
    queue = create(rules, "x" * 245, delay_s=5, wait_s=1, tags=LARGEST_TAGS)
    again = entry(queue.name, delay_s=5)
    assert rules.create_cloud_queue(Create(again, ("delay_s",))) == queue
    with pytest.raises(errors.PreconditionFailed, match="wait_s"):
        rules.create_cloud_queue(Create(again, ("delay_s", "wait_s")))
    assert rules.take_batch() == []


def test_alterations_merge_and_a_repeated_one_writes_nothing(rules):
    queue = create(rules, "q", tags={"a": "1", "b": "2"})
    first = Alter({"delay_s": 1}, {"a": None, "c": "3"}, 100)
    change(rules, queue, first)
    change(rules, queue, Alter({"wait_s": 2}, time_ms=90))
    altered = change(rules, queue, Alter({"has_priorities": True}, {"d": ""}, 200))
    assert altered.attributes == CloudAttributes(delay_s=1, wait_s=2, has_priorities=True)
    assert (altered.tags, altered.modified_ms, altered.id) == ({"b": "2", "c": "3", "d": ""}, 100, queue.id)
    rules.take_batch()
    assert change(rules, queue, first._replace(time_ms=300)) == altered
    assert rules.take_batch() == []


def test_a_late_alteration_does_not_reach_a_later_queue_of_the_same_name(rules):
    old = create(rules, "q")
    rules.delete_queue(old, None)
    create(rules, "q")
    with pytest.raises(errors.QueueNotFound):
        change(rules, old, Alter({"delay_s": 1}))


def test_a_missing_dead_letter_queue_stops_only_changes_of_the_policy(rules):
    dead, source = create(rules, "dead"), create(rules, "q", redrive=Redrive("dead", 2))
    rules.delete_queue(dead, None)
    change(rules, source, Alter({"delay_s": 1, "redrive": Redrive("dead", 2)}))
    with pytest.raises(errors.InvalidRequest, match="does not exist"):
        change(rules, source, Alter({"redrive": Redrive("dead", 3)}))
    assert rules.create_cloud_queue(Create(entry("r", redrive=Redrive("dead", 2)), (), is_restored=True))


def test_a_full_catalog_refuses_growth_but_lets_a_task_end(rules, monkeypatch):
    queue = change(rules, create(rules, "q", tags={"a": "1"}), StartMove(StoredMove(TASK)))
    monkeypatch.setattr(rules_module, "CATALOG_SIZE_BYTES_MAX", 1)
    for grow in (lambda: change(rules, queue, Alter(tags={"b": "2"})), lambda: create(rules, "r")):
        with pytest.raises(errors.LimitExceeded, match="limit"):
            grow()
    change(rules, queue, Alter(tags={"a": None}))
    assert not change(rules, queue, UpdateMove(replace(TASK, status="FAILED", failure_reason="why"))).active_move


def test_cloud_queues_are_no_orphans_and_no_amqp_name_reaches_them(rules):
    queue = create(rules, "q")
    rules.find_orphans([queue])
    assert not rules.has_orphans
    with pytest.raises(errors.PreconditionFailed):
        rules.declare_queue(NamedQueue(virtual_host=queue.virtual_host, name="q"))
    view = RoutingView()
    view.add(key_of(queue), queue)
    assert (view.queue_of_topic(queue.topic_id), view.cloud_queues) == (queue, {"q": queue.described()})
    assert view.queue(queue.virtual_host, "q") is None
    assert not view.route(view.exchange(queue.virtual_host, ""), ["q"], dict)
    assert (view.definitions(), view.definitions(queue.virtual_host)) == (
        Definitions(virtual_hosts=("/",)),
        Definitions(),
    )
    view.remove(key_of(queue))
    assert (view.queue_of_topic(queue.topic_id), view.cloud_entries, view.cloud_queues) == (None, {}, {})


def test_the_attributes_of_a_cloud_queue_become_its_settings():
    full, plain = CloudEntry(name="q.fifo", attributes=ALL_SET), entry("q")
    topic, policy = TopicConfig.from_overrides(topic_settings(full)), queue_policy(group_settings(full))
    assert (topic.queue_group, topic.queue_message_ttl_ms, topic.queue_delete_delay_ms) == (
        "sqs.q.fifo",
        60_000,
        300_000,
    )
    assert (policy.dead_letter_topic, policy.failure_count_limit) == ("sqs.dead.fifo", 3)
    assert (policy.is_ordered, policy.priority_max) == (True, 16)
    policy = queue_policy(group_settings(plain))
    assert (policy.dead_letter_topic, policy.failure_count_limit, policy.is_ordered) == ("", 2**31 - 1, False)
    assert (policy.end_action, policy.expired_action, policy.redelivery) == ("dead-letter", "drop", "plain")


def test_the_status_and_the_count_of_a_move_task_only_advance(rules):
    queue = create(rules, "dead")
    start = StartMove(StoredMove(TASK, (4,)))
    assert change(rules, queue, start) == change(rules, queue, start)
    with pytest.raises(errors.PreconditionFailed):
        change(rules, queue, StartMove(StoredMove(replace(TASK, handle="other"))))

    def report(**fields):
        (move,) = change(rules, queue, UpdateMove(replace(TASK, **fields))).moves
        return move.task.status, move.task.moved_count, move.destination_ids

    assert report(moved_count=3) == ("RUNNING", 3, (4,))
    assert report(handle="other", status="FAILED") == ("RUNNING", 3, (4,))
    assert report(status="CANCELLING") == ("CANCELLING", 3, (4,))
    assert report(moved_count=5) == ("CANCELLING", 5, (4,))
    assert report(status="CANCELLED") == report(status="CANCELLING", moved_count=8) == ("CANCELLED", 5, ())
    for number in range(12):
        task = replace(TASK, handle=str(number))
        change(rules, queue, StartMove(StoredMove(task)))
        queue = change(rules, queue, UpdateMove(replace(task, status="COMPLETED")))
    assert (len(queue.moves), queue.moves[0].task.handle) == (MOVES_KEPT_MAX, "11")


def letter(offset, origin, value=b"v", *headers):
    return Letter(offset, b"k", value, [*headers, *([("dlq.topic", origin.encode())] if origin else [])])


QUEUES = {
    queue.name: replace(queue, id=number)
    for number, queue in enumerate(
        [entry(name, redrive=Redrive("dead", 1)) for name in ("a", "b.fifo", "denied")] + [entry("unrelated")]
    )
}
BACK = StoredMove(TASK, (0, 1, 3))


@pytest.mark.parametrize("origin", ["", "orders", "sqs.denied", "sqs.unrelated", "sqs.absent"])
def test_a_move_stops_at_a_letter_whose_origin_it_may_not_write(origin):
    letters = [letter(0, "sqs.a"), letter(1, origin), letter(2, "sqs.a")]
    shipments, obstacle = plan(BACK, b"s", letters, QUEUES)
    assert ([len(one.messages) for one in shipments], bool(obstacle)) == ([1], True)
    (shipment,), obstacle = plan(StoredMove(replace(TASK, destination="unrelated"), (3,)), b"s", letters, QUEUES)
    assert (shipment.destination.name, len(shipment.messages), obstacle) == ("unrelated", 3, "")


def test_shipments_keep_the_order_and_a_size_and_have_ids_of_their_position(monkeypatch):
    monkeypatch.setattr(moves, "SHIPMENT_SIZE_BYTES_MAX", 2_500)
    same_id = (MESSAGE_ID_HEADER, b"group mine")
    origins = ["sqs.a"] * 3 + ["sqs.b.fifo"] * 2 + ["sqs.a"]
    letters = [letter(offset, origin, bytes(1_000), same_id) for offset, origin in enumerate(origins)]
    shipments = plan(BACK, b"s", letters, QUEUES).shipments
    assert [(one.destination.name, len(one.messages)) for one in shipments] == [
        ("a", 2),
        ("a", 1),
        ("b.fifo", 2),
        ("a", 1),
    ]
    headers = [message.headers for one in shipments for message in one.messages]
    assert len({dict(one)[MESSAGE_ID_HEADER] for one in headers}) == 6
    assert [details_of(one).deduplication_id for one in headers] == [None] * 3 + ["mine"] * 2 + [None]
    assert plan(BACK, b"s", letters[5:], QUEUES).shipments == shipments[3:]

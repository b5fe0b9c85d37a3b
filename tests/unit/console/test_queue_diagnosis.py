"""How the console explains a queue's state and policy."""

from __future__ import annotations

import pytest

from logcluster.apps.console.pages.dead_letters.reading import spans_of
from logcluster.apps.console.pages.queues.diagnosis import diagnose, policy_summary, status, worth_peeking
from logcluster.client.admin.descriptions import ConfigValue
from logcluster.client.admin.queue_descriptions import QueueFacts, QueuePartitionFacts, QueueSessionFacts
from logcluster.core.metadata.group_config import GROUP_CONFIG_KEYS
from logcluster.model.errors import LeaderNotAvailable
from logcluster.model.ids import TopicPartition
from logcluster.model.queues import QueueStall

WORKER = QueueSessionFacts(session_id="s", client_id="c", host="h", order="none", in_flight_count=0, broker_ids=(1,))


def partition(number=0, *, stall=None, **fields):
    counts = dict.fromkeys(("start_offset", "end_offset", "in_flight_count", "delayed_count", "archiving_count"), 0)
    return QueuePartitionFacts(
        **{"depth": 5, "blocked_offset": None, "oldest_timestamp_ms": 1, "topic": "jobs", **counts, **fields},
        partition=number,
        leader_id=1,
        stall=stall and QueueStall("g", "jobs", number, stall, "it is stuck", "do something"),
    )


def queue(*partitions, sessions=(WORKER,), **fields):
    return QueueFacts(group="g", partitions=partitions, sessions=sessions, **fields)


LOST = {TopicPartition("jobs", 9): LeaderNotAvailable("no leader")}


@pytest.mark.parametrize(
    ("facts", "paused", "labels"),
    [
        (queue(partition()), False, []),
        (queue(partition(depth=0), sessions=()), False, []),
        (queue(partition(), sessions=()), True, ["Paused", "No workers"]),
        (queue(partition(), sessions=(), failures=LOST), False, ["Partly unknown"]),
        (queue(partition(), failures=LOST, offline_coordinator_count=1), False, ["Partly unknown", "Incomplete"]),
        (queue(partition(delayed_count=5)), False, ["Retrying"]),
        (
            QueueFacts(
                group="sqs.q", partitions=(partition(topic="sqs.q", delayed_count=5, has_receivers=True),), sessions=()
            ),
            False,
            [],
        ),
        (
            QueueFacts(group="sqs.q", partitions=(partition(topic="sqs.q", has_receivers=False),), sessions=()),
            False,
            ["No workers"],
        ),
        (QueueFacts(group="sqs.q", partitions=(partition(),), sessions=()), False, ["No workers"]),
        (queue(partition(blocked_offset=0, stall="blocked")), False, ["Blocked"]),
        (queue(*(partition(number, blocked_offset=3) for number in range(1000))), False, ["Blocked"] * 4),
        (queue(*(partition(number, stall="read-failed") for number in range(1000))), False, ["Stalled"]),
    ],
)
def test_each_reason_is_named_once(facts, paused, labels):
    findings = diagnose(facts, paused=paused)
    assert [finding.label for finding in findings] == labels
    assert status(facts, findings)[0] == (labels[0] if labels else "Working" if facts.depth else "Caught up")


def test_a_queue_with_a_silent_partition_is_not_called_working():
    assert queue(partition(), failures=LOST).state == "unknown"


def test_blocked_and_failing_partitions_are_peeked_first():
    facts = queue(partition(0), partition(1, depth=0), partition(2, delayed_count=1), partition(3, blocked_offset=0))
    assert [one.partition for one in worth_peeking(facts, 9)] == [3, 2, 0]


@pytest.mark.parametrize(
    ("changes", "phrases"),
    [
        ({}, ["the delay doubles up to 10m", "After 16 failures", "becomes a dead letter"]),
        ({"queue.retry.delays.ms": "250, 60000", "queue.end.action": "drop"}, ["250 ms, then 1m", "is dropped"]),
        ({"queue.delivery.count.limit": "1", "queue.end.action": "block"}, ["not retried: it blocks"]),
        ({"queue.redelivery": "plain"}, ["again at once. After 16 failures"]),
        ({"queue.redelivery": "plain", "queue.delivery.count.limit": "2147483647"}, ["at once. If it is rejected"]),
    ],
)
def test_the_policy_is_put_into_words(changes, phrases):
    policy = {
        name: ConfigValue(
            key=name, value=changes.get(name, key.default), is_default=True, default_value="", description=""
        )
        for name, key in GROUP_CONFIG_KEYS.items()
    }
    assert [phrase for phrase in phrases if phrase not in policy_summary(policy)] == []


def test_nearby_dead_letters_are_read_together():
    assert spans_of([9_000, 5, 7, 200]) == [range(5, 201), range(9_000, 9_001)]

"""The overview's verdict and findings, and their agreement with `top`."""

from __future__ import annotations

from dataclasses import replace

import pytest
from support.snapshots import EPOCH_MS, broker, snapshot, topic

from logcluster.apps.console.pages.brokers import replicas_on
from logcluster.apps.console.pages.findings import health_of
from logcluster.apps.console.pages.overview import backlogs
from logcluster.apps.overview.health import problems_of
from logcluster.apps.overview.rows import GroupRow
from logcluster.apps.overview.scraped_metrics import parse_metrics
from logcluster.apps.overview.snapshot import QueueSnapshot
from logcluster.apps.overview.view import compare_snapshots
from logcluster.client.admin.descriptions import QuorumFacts, VoterFacts
from logcluster.client.admin.lag import LagTotal, LagTrend
from logcluster.client.admin.queue_descriptions import QueueFacts, QueuePartitionFacts
from logcluster.client.dead_letters import DeadLetterListing
from logcluster.model.errors import ClusterAuthorizationFailed, RequestTimedOut
from logcluster.model.moves import PartitionMove


def letters(group, count=3):
    return DeadLetterListing(group=group, topic="dlq", undecided_count=count, settled_count=0, oldest_ms=EPOCH_MS)


def queue(group, depth=1, blocked_offset=None):
    partition = QueuePartitionFacts(
        topic="orders", partition=0, start_offset=0, end_offset=depth, depth=depth, in_flight_count=0, delayed_count=0,
        archiving_count=0, blocked_offset=blocked_offset, oldest_timestamp_ms=None, leader_id=1,
    )  # fmt: skip
    facts = QueueFacts(group=group, partitions=(partition,), sessions=())
    return QueueSnapshot(group=group, topics=("orders",), facts=facts)


def quorum(match_index=9, last_contact_ms=10):
    voters = [
        VoterFacts(node_id=node_id, directory_id=b"", host="h", port=1, match_index=index, last_contact_ms=contact_ms)
        for node_id, index, contact_ms in ((1, 9, None), (2, match_index, last_contact_ms))
    ]
    return QuorumFacts(leader_id=1, term=1, commit_index=9, voters=tuple(voters))


def view_of(*, apart_ms=5_000, **fields):
    return compare_snapshots(snapshot(0, **fields), snapshot(apart_ms, **fields))


DOWN = [broker(1), broker(2, state="fenced", is_reachable=False)]
CASES = {
    "healthy": ({}, "ok", []),
    "a broker and its vote": ({"brokers": DOWN, "quorum": quorum(1, 9_000)}, "danger", [("brokers", "2")]),
    "a stuck voter": ({"quorum": quorum(1)}, "danger", [("brokers",)]),
    "a voter that is behind in two close samples": ({"quorum": quorum(1), "apart_ms": 100}, "ok", []),
    "no controller": ({"controller_id": None}, "danger", [("brokers",)]),
    "a silent controller": ({"errors": {"quorum": RequestTimedOut("late")}}, "danger", [("brokers",)]),
    "a hidden quorum": ({"errors": {"quorum": ClusterAuthorizationFailed("no")}}, "ok", []),
    "out of sync": ({"topics": [topic(in_sync=(1,)), topic("b")]}, "warning", [("topics", "orders")]),
    "below the minimum": (
        {"topics": [topic(in_sync=(1,))], "min_in_sync": {"orders": 2}}, "danger", [("topics", "orders")],
    ),
    "offline": ({"topics": [topic(leader=None), topic("b", leader=None)]}, "danger", [("topics",)]),
    "dead letters": ({"dead_letters": (letters("a/b"), letters("c", 0))}, "ok", [("queues", "a/b", "dead-letters")]),
    "dead letters of two": ({"dead_letters": (letters("a"), letters("b"))}, "ok", [("dead-letters",)]),
    "queues": ({"queues": (queue("a"), queue("b", blocked_offset=0))}, "ok", [("queues", "b"), ("queues",)]),
    "unanswered": ({"errors": dict.fromkeys(("queues", "settings"), RequestTimedOut("late"))}, "ok", [None]),
}  # fmt: skip


@pytest.mark.parametrize("case", CASES)
def test_the_verdict_is_that_of_top_and_each_finding_leads_to_its_page(case):
    fields, tone, links = CASES[case]
    view = view_of(**fields)

    health = health_of(view.checks, view)

    assert health.tone == tone
    assert (tone == "ok") == (problems_of(view) == [])
    assert [finding.link and finding.link.segments for finding in health.findings] == links


@pytest.mark.parametrize(("members", "seconds", "links"), [(1, 60, [("groups", "billing")]), (1, 5, []), (0, 60, [])])
def test_a_stuck_group_is_a_finding_of_a_healthy_cluster(members, seconds, links):
    total = LagTotal(records=9, seconds=seconds, unknown_count=0)
    row = GroupRow(group="billing", state="stable", members=members, total=total, trend=LagTrend(direction="stalled"))
    view = replace(view_of(), groups=(row,))
    health = health_of(view.checks, view)
    assert (health.tone, [finding.link.segments for finding in health.findings]) == ("ok", links)


@pytest.mark.parametrize("is_open", [False, True])
def test_an_open_cluster_is_a_finding(is_open):
    metrics = parse_metrics(f"logcluster_node_open {int(is_open)}\n")
    view = view_of(brokers=[broker(1), broker(2, metrics=metrics)])
    found = [(finding.tone, finding.title) for finding in health_of(view.checks, view).findings]
    assert found == [("warning", "Other machines can use the cluster without credentials, at broker 2")] * is_open


def test_a_finding_names_internal_topics_last():
    view = view_of(topics=[topic("__offsets", in_sync=(1,)), topic(in_sync=(1,))])
    (finding,) = health_of(view.checks, view).findings
    assert finding.detail.index("orders") < finding.detail.index("__offsets")


def test_blocked_queues_come_first_and_hidden_dead_letters_are_unknown():
    view = view_of(
        queues=(queue("deep", 900), queue("blocked", blocked_offset=0), queue("hidden")),
        dead_letters=(letters("consumers"),),
        dead_letters_hidden=frozenset({"hidden"}),
    )
    found = [(row.group, row.dead_letters) for row in backlogs(view)]
    assert found == [("blocked", 0), ("consumers", 3), ("deep", 0), ("hidden", None)]


def test_a_replica_that_a_move_adds_is_not_called_out_of_sync():
    move = PartitionMove(original=(1, 2), target=(1, 3))
    facts = topic(in_sync=(1,))
    facts = replace(facts, partitions=(replace(facts.partitions[0], replicas=move.replicas, move=move),))
    roles = [[replica.role for replica in replicas_on(broker_id, facts)] for broker_id in (1, 2, 3, 4)]
    assert roles == [["leader"], ["out of sync"], ["joining"], []]

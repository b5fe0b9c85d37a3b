"""What members read follows their rights: of patterns, of named topics, and when rights change."""

from __future__ import annotations

from support.core.group_bench import Bench

from logcluster.broker.coordinators.groups.topics import CurrentTopics
from logcluster.core.coordinators.groups.records import MemberValue
from logcluster.core.metadata.image import EMPTY
from logcluster.core.metadata.records import AclRecord, UserRecord
from logcluster.model.rights import Acl, AclOperation, PatternType, Permission, ResourceType, User


def test_a_pattern_gives_a_member_only_what_it_may_read() -> None:
    bench = Bench(orders=1, payments=1)
    bench.topics.forbidden = {("alice", "payments")}
    bench.join("a", regex=".*", principal="alice")
    bench.settle()
    assert bench.has("a") == "orders-0"
    bench.join("b", regex=".*", principal="bob")
    bench.settle()
    assert "payments-0" in bench.has("b")


def test_a_right_that_is_taken_takes_the_partitions_and_one_that_is_given_gives_them() -> None:
    bench = Bench(orders=1, payments=1)
    bench.join("a", "orders", "payments", principal="alice")
    bench.settle()
    assert bench.has("a") == "orders-0 payments-0"
    bench.topics.forbidden = {("alice", "payments")}
    bench.look_at_topics()
    bench.settle()
    assert bench.has("a") == "orders-0"
    bench.topics.forbidden = set()
    bench.look_at_topics()
    bench.settle()
    assert bench.has("a") == "orders-0 payments-0"


def test_who_may_not_read_any_more_loses_its_partitions_to_a_member_that_may() -> None:
    """The topics of the group as a whole stay the same."""
    bench = Bench(orders=2)
    bench.join("a", "orders", principal="alice")
    bench.join("b", "orders", principal="bob")
    bench.settle()
    assert bench.has("a")
    bench.topics.forbidden = {("alice", "orders")}
    bench.look_at_topics()
    bench.settle()
    assert (bench.has("a"), bench.has("b")) == ("", "orders-0 orders-1")
    assert "member a is no longer allowed to read orders" in str(bench.events("topics-changed", "rebalanced"))


def test_who_may_read_more_gets_its_share_of_what_others_read_already() -> None:
    bench = Bench(orders=2)
    bench.topics.forbidden = {("alice", "orders")}
    bench.join("a", "orders", principal="alice")
    bench.join("b", "orders", principal="bob")
    bench.settle()
    assert (bench.has("a"), bench.has("b")) == ("", "orders-0 orders-1")
    records = len(bench.batches)
    bench.look_at_topics()
    assert len(bench.batches) == records, "nothing has changed"
    bench.topics.forbidden = set()
    bench.look_at_topics()
    bench.settle()
    assert bench.has("a") and bench.has("b")
    records = len(bench.batches)
    bench.look_at_topics()
    assert len(bench.batches) == records, "nothing has changed"


def test_a_member_that_says_who_it_is_later_reads_by_that_right() -> None:
    """Members of an earlier release have no principal in the log."""
    bench = Bench(orders=1)
    bench.topics.forbidden = {("", "orders")}
    bench.join("a", "orders")
    bench.settle()
    assert bench.has("a") == ""
    bench.beat("a", principal="alice")
    bench.settle()
    assert bench.has("a") == "orders-0"
    bench.fail_over()
    bench.look_at_topics()
    assert bench.has("a") == "orders-0"


def test_members_are_judged_by_the_rules_of_the_metadata() -> None:
    image = EMPTY
    topics = CurrentTopics(lambda: image)
    member = MemberValue(
        instance_id=None, rack_id="", client_id="", client_host="10.0.0.7", topics=(), topic_regex=".*", assignor="",
        session_timeout_ms=1, rebalance_timeout_ms=1, joined_ms=1, principal="alice", roles=("shop",),
    )  # fmt: skip
    assert topics().may_read(topics().reader(member), "orders")
    image = image.apply([UserRecord(user=User(name="boss", is_super=True))], offset=1, term=1)[0]
    assert not topics().may_read(topics().reader(member), "orders")
    acl = Acl(
        "Role:shop", "10.0.0.7", Permission.ALLOW, AclOperation.READ, ResourceType.TOPIC, PatternType.PREFIXED, "ord"
    )
    image = image.apply([AclRecord(acl=acl)], offset=2, term=1)[0]
    assert topics().may_read(topics().reader(member), "orders")
    assert not topics().may_read(topics().reader(member), "payments")

"""A user whose share of the pool is used up cannot add to a group, but present members keep working."""

import pytest
from support.core.classic_bench import DELAY_MS, ClassicBench, subscription
from support.core.group_bench import Bench

from logcluster.core.coordinators.groups.requests import Subscription
from logcluster.core.coordinators.groups.share_groups import ShareGroups, ShareHeartbeat
from logcluster.core.rights.pools import Pool
from logcluster.model.errors import CoordinatorLoadInProgress, LimitExceeded
from logcluster.protocols.kafka.errors import JOIN_GROUP_CODES, coordinator_error_code


def exhaust(bench, user="full"):
    bench.coordinator.pool = Pool("groups", 1_000)
    bench.coordinator.pool.add(user, 500)


def test_members_keep_working_but_add_nothing():
    bench = Bench(t=2, u=1)
    bench.join("a", "t", principal="full")
    exhaust(bench)

    for request in (
        lambda: bench.join("b", "t", principal="full"),
        lambda: bench.beat("a", subscription=Subscription(topics=("t", "u"))),
        lambda: bench.beat("a", subscription=Subscription(topic_regex=".*")),
        lambda: bench.commit("a", "t-0", 1, metadata="m" * 1_000),
        lambda: bench.commit("a", "u-0", 1),
    ):
        with pytest.raises(LimitExceeded):
            request()
    bench.join("a", "t", principal="full")
    assert bench.commit("a", "t-0", 1) is None
    bench.leave("a")
    assert bench.group.owner == ""
    bench.join("c", "t", principal="other")
    assert bench.has("c") == "t-0 t-1"


def test_classic_members_rebalance_but_add_nothing_even_after_a_failover():
    bench = ClassicBench()
    bench.gather("a", "b", principal="full")
    bench.fail_over()
    exhaust(bench)

    for name, owned in (("c", b""), ("a", bytes(5_000))):
        with pytest.raises(LimitExceeded):
            bench.enter(name, metadata=subscription("t", owned=owned))
    for name in "ab":
        bench.enter(name, metadata=subscription("t", owned=bytes(50)), principal="full")
    bench.let_time_pass(DELAY_MS)
    assert bench.outcome("a") and bench.outcome("b")
    with pytest.raises(LimitExceeded):
        bench.sync("a", assignments={"a": bytes(5_000)})
    bench.assign("a", "b")
    assert bench.group.state == "stable"


def test_metadata_counts_from_the_join_request_until_the_member_leaves():
    bench = ClassicBench()
    bench.enter("a", metadata=subscription("t", owned=bytes(100_000)), principal="user")
    assert bench.group.owner == "user" and bench.group.memory_bytes > 100_000
    bench.let_time_pass(DELAY_MS)
    assert 100_000 < bench.group.memory_bytes < 110_000
    bench.go("a")
    assert bench.group.memory_bytes < 10_000


def test_members_of_share_groups_count_until_they_expire():
    pool, topics = Pool("groups", 5_000), Bench(t=1).topics
    groups = ShareGroups(session_timeout_ms=1_000, members_max=10, pool=pool)

    def join(group, user):
        groups.heartbeat(ShareHeartbeat(group, "member", 0, ("t",), principal=user), topics, 0)

    for group in "aba":
        join(group, "full")
    with pytest.raises(LimitExceeded):
        join("c", "full")
    join("c", "other")
    groups.forget(["a"])
    groups.expire(1_000)
    assert pool.used_bytes == 0


@pytest.mark.parametrize("code_of", [coordinator_error_code, JOIN_GROUP_CODES])
def test_kafka_clients_are_told_to_retry(code_of):
    assert code_of(LimitExceeded()) == CoordinatorLoadInProgress.code

"""The journal's head, and the plan for the standby's topics."""

from dataclasses import replace

import pytest

from logcluster.apps.backup.cut import CutPartition, CutTopic
from logcluster.apps.standby import FollowOptions, Problem, TopicStatus
from logcluster.apps.standby.head import (
    Head,
    Link,
    Seal,
    blob_of,
    check_may_follow,
    decode_head,
    encode_head,
    status_of,
)
from logcluster.apps.standby.plans import Existing, Plan, Recopy, plan_topics
from logcluster.model.errors import StandbyDiverged, StandbyRefused

HEAD = Head(
    source_id="east",
    options=FollowOptions(exclude=("x*",)),
    links={"a": Link("01", "0a")},
    seal=Seal(1_000, {"0a": (CutPartition(1, 2),)}, {"offsets": blob_of([7, 8, 3])}, blob_of([9])),
    owned=blob_of([5]),
    reported_ms=1_000,
    topics=(TopicStatus(name="a", partitions=1, lag_records=4),),
    warnings=("w",),
)
DENIED = Problem(kind="denied", message="no")
OWNED = Existing("0a", 1, {"standby.source": "east"})
TOPIC = CutTopic(
    name="a", topic_id=b"\x01", config={}, replication_factor=1, is_compacted=False, partitions=(CutPartition(0, 0),)
)


def plan(topics, existing, head=HEAD, recopy=()):
    return plan_topics(topics, {"a": existing}, head, own_id="west", recopy=Recopy(recopy))


def test_a_head_survives_its_encoding():
    head = replace(HEAD, problem=DENIED)
    assert decode_head(encode_head(head)) == head
    assert head.seal.sections["offsets"] == ((7, 2), (3, 1)) and head.first_needed_offset() == 3


@pytest.mark.parametrize("data", [b"", b"[]", b"\xff", b'{"version": 1}', b'{"version": 2}'])
def test_a_malformed_or_newer_head_is_refused(data):
    with pytest.raises(StandbyRefused, match="journal has"):
        decode_head(data)


@pytest.mark.parametrize(
    ("changes", "now_ms", "state", "kind", "lag_ms"),
    [
        ({}, 1_400, "following", None, 400),
        ({"seal": None}, 1_400, "copying", None, None),
        ({"problem": DENIED}, 1_400, "stalled", "denied", 400),
        ({"problem": DENIED}, 21_000, "stopped", "follower_stopped", 20_000),
        ({"problem": DENIED, "is_stopped": True}, 21_000, "stopped", "denied", 20_000),
        ({"problem": replace(DENIED, kind="diverged")}, 21_000, "diverged", "diverged", 20_000),
        ({"stage": "opening"}, 21_000, "promoting", "follower_stopped", None),
        ({"stage": "promoted"}, 21_000, "promoted", None, None),
    ],
)
def test_the_status_of_a_head(changes, now_ms, state, kind, lag_ms):
    status = status_of(replace(HEAD, **changes), now_ms)
    assert (status.state, status.problem and status.problem.kind, status.lag_ms) == (state, kind, lag_ms)


def test_following_resumes_after_an_abandoned_switch_but_not_with_another_source():
    check_may_follow(replace(HEAD, stage="switching"), "east", 60_000)
    with pytest.raises(StandbyRefused, match="being promoted"):
        check_may_follow(replace(HEAD, stage="promoting"), "east", 60_000)
    with pytest.raises(StandbyRefused, match="standby of cluster east"):
        check_may_follow(HEAD, "north", 60_000)


def test_only_the_copy_of_a_deleted_topic_is_dropped():
    assert plan([], OWNED) == Plan({"a": "0a"}, {}, {})
    assert not plan([], OWNED._replace(config={})).dropped
    unlinked, both = Head(source_id="east"), {"a": OWNED, "b": OWNED._replace(topic_id="0b")}
    assert plan_topics([TOPIC], both, unlinked, own_id="west", recopy=Recopy()).dropped == {"b": "0b"}
    with pytest.raises(StandbyRefused, match="may have lost its data"):
        plan([], OWNED, unlinked)
    assert not plan([TOPIC], OWNED, Head(source_id="east")).dropped
    assert not plan([], OWNED._replace(config={"standby.source": "north"})).dropped
    assert not plan([], OWNED, replace(HEAD, options=FollowOptions(exclude=("a",)))).dropped


def test_an_interrupted_deletion_is_completed():
    assert plan([TOPIC], OWNED, replace(HEAD, links={}, dropped={"a": "0a"})) == Plan({"a": "0a"}, {}, {})


@pytest.mark.parametrize("existing", [OWNED._replace(config={}), OWNED._replace(partition_count=2)])
def test_a_diverged_topic_is_dropped_only_on_request(existing):
    with pytest.raises(StandbyDiverged):
        plan([TOPIC], existing, recopy=("b",))
    assert plan([TOPIC], existing, recopy=("*",))[:2] == ({"a": "0a"}, {})
    assert plan([TOPIC], OWNED, recopy=("*",)) == Plan({}, HEAD.links, {})


@pytest.mark.parametrize("suffix", ["", ".promoting", ".unsealed"])
def test_only_a_copy_from_this_very_cluster_makes_the_source_its_standby(suffix):
    def plan_copy_from(cluster_id):
        topic = replace(TOPIC, name="b", standby_source=cluster_id + suffix)
        return plan([TOPIC, topic], OWNED)

    assert plan_copy_from("west-2") == plan([TOPIC], OWNED)
    with pytest.raises(StandbyRefused, match="a standby of this cluster"):
        plan_copy_from("west")

"""Changes of the cluster: made here or passed on once, answered when they are known here; and how they travel."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest
from support.broker.admin_node import MADE, ORDERS, REFUSED, TOPIC_ID, Node, Peer

from logcluster.broker.controller.quorum_changes import ChangeVoter, VoterChange
from logcluster.broker.requests.admin import forwarding
from logcluster.broker.requests.admin.cluster import CHANGE_VOTER
from logcluster.core.controller.requests import (
    AlterGroupConfig,
    AlterSettings,
    AlterSettingsResult,
    AlterTopicConfig,
    CreatePartitions,
    CreateTopics,
    DeleteTopics,
    DrainBroker,
    DrainBrokerResult,
    ElectLeaders,
    ElectResult,
    NewTopic,
    NodeFeatureLevel,
    UnregisterBroker,
    UpgradeCluster,
    UpgradeClusterResult,
)
from logcluster.core.metadata.image import EMPTY
from logcluster.model.caller import NOBODY
from logcluster.model.errors import (
    InvalidGroupId,
    InvalidRequest,
    InvalidTopic,
    LogClusterError,
    NotController,
    Overloaded,
    UnsupportedVersion,
)
from logcluster.model.ids import Endpoint
from logcluster.wire.gen.logcluster.v1 import admin_pb2 as pb

PAIRS: list[tuple[Any, Any]] = [
    (
        CreateTopics(
            topics=(
                NewTopic(name="orders", partitions=2, replication_factor=1, config={"retention.ms": "5"}),
                NewTopic(name="__timers", assignments=((1, 2), (2, 1))),
            ),
            validate_only=True,
        ),
        (MADE, REFUSED),
    ),
    (DeleteTopics(names=("orders", "__timers"), validate_only=True, topic_ids={"orders": TOPIC_ID}), (MADE, REFUSED)),
    (CreatePartitions(topic="orders", partitions=2, assignments=((1,),), validate_only=True), MADE),
    (AlterTopicConfig(topic="orders", set_values={"a": "1"}, unset_keys=("b",), validate_only=True), None),
    (AlterGroupConfig(group="jobs", set_values={"a": "1"}, unset_keys=("b",), validate_only=True), None),
    (
        ElectLeaders(partitions=(("orders", 1),), unclean=True),
        (
            ElectResult(topic="orders", partition=1, leader_id=0),
            ElectResult(topic="x", partition=0, error=InvalidTopic()),
        ),
    ),
    (ElectLeaders(partitions=None), ()),
    (AlterSettings(set_values={"a": "1"}, validate_only=True), AlterSettingsResult(metadata_offset=7)),
    (AlterSettings(node_id=0, unset_keys=("b",)), AlterSettingsResult(metadata_offset=7)),
    (DrainBroker(broker_id=3, drain=True, until_restart=True), DrainBrokerResult(leaders_remaining=7)),
    (UnregisterBroker(broker_id=3), None),
    (
        UpgradeCluster(voters={}, validate_only=True),
        UpgradeClusterResult(
            feature_level=1,
            feature_level_next=2,
            feature_level_max=3,
            nodes=(
                NodeFeatureLevel(node_id=1, is_broker=True, is_voter=False, feature_level_max=2),
                NodeFeatureLevel(node_id=2, is_broker=False, is_voter=True, feature_level_max=None),
            ),
            hindrance="node 2 is away",
        ),
    ),
    (ChangeVoter(change=VoterChange.REPLACE, node_id=2, address=Endpoint("a.example", 7071)), True),
    (ChangeVoter(change=VoterChange.REMOVE, node_id=2), False),
]


def plain(value: Any) -> Any:
    """A value whose errors can be compared."""
    if isinstance(value, tuple):
        return tuple(map(plain, value))
    error = getattr(value, "error", None)
    if not isinstance(error, LogClusterError):
        return value
    return type(error), error.message, error.hint, error.facts, {**_fields(value), "error": None}


def _fields(value: Any) -> dict[str, Any]:
    return {name: getattr(value, name) for name in value.__slots__}


@pytest.mark.parametrize(("request_", "result"), PAIRS)
async def test_a_request_that_is_passed_on_and_its_answer_stay_what_they_are(request_: Any, result: Any) -> None:
    peer: Any = Peer(result)
    answer = await forwarding.send(peer, request_, timeout_s=2.5)
    assert plain(answer) == plain(result)
    assert peer.asked == [(request_, {"timeout": 2.5, "metadata": ((forwarding.FORWARDED_KEY, "1"),)})]


@pytest.mark.parametrize(
    ("fields", "error"),
    [({}, UnsupportedVersion), ({"change": pb.VOTER_CHANGE_ADD, "host": "a", "port": 99_999}, InvalidRequest)],
)
def test_a_change_of_voters_that_makes_no_sense_is_refused(fields: Any, error: type[LogClusterError]) -> None:
    with pytest.raises(error):
        CHANGE_VOTER.codec.read_request(pb.ChangeVoterRequest(**fields))


CREATE = CreateTopics(topics=(NewTopic(name="orders"),))


async def test_the_active_controller_makes_a_change_itself() -> None:
    node = Node(is_active=True)
    assert await node.requests.change(NOBODY, CREATE) == (MADE,)
    assert (node.made, node.peer.asked) == ([CREATE], [])


@pytest.mark.parametrize("is_active", [None, False])
async def test_another_node_passes_a_change_on(is_active: bool | None) -> None:
    node = Node(is_active=is_active)
    assert await node.requests.change(NOBODY, CREATE) == (MADE,)
    assert (node.made, [request for request, _ in node.peer.asked]) == ([], [CREATE])


async def test_a_controller_that_was_deposed_a_moment_ago_passes_a_change_on() -> None:
    node = Node(is_active=True)
    lost = node.result = NotController(leader_id=3)
    await node.requests.change(NOBODY, CREATE)
    assert (node.noted, len(node.peer.asked)) == ([lost], 1)


async def test_only_the_node_that_was_asked_waits_until_it_knows_the_change() -> None:
    node = Node(is_active=True)
    await node.requests.change(NOBODY._replace(is_node=True), CREATE, is_forwarded=True)
    assert node.conditions == [], "a node that is a controller only would wait for metadata that never come"
    await node.requests.change(NOBODY, CREATE)
    assert len(node.conditions) == 1


@pytest.mark.parametrize(("leader_id", "facts"), [(3, {"leader_id": 3}), (1, {}), (None, {})])
async def test_nothing_is_passed_on_twice(leader_id: int | None, facts: dict[str, int]) -> None:
    node = Node(is_active=False)
    node.leader_id = leader_id
    with pytest.raises(NotController) as refusal:
        await node.requests.change(NOBODY, CREATE, is_forwarded=True)
    assert (refusal.value.facts, node.peer.asked) == (facts, [])


@pytest.mark.parametrize(
    ("change", "count"),
    [
        (CREATE, 1),
        (CreateTopics(topics=(NewTopic(name="a", partitions=7), NewTopic(name="b", assignments=((1,), (2,))))), 9),
        (DeleteTopics(names=("orders", "unknown")), 2),
        (CreatePartitions(topic="orders", partitions=5), 3),
        (CreatePartitions(topic="orders", partitions=5, validate_only=True), None),
        (AlterTopicConfig(topic="orders", set_values={"retention.ms": "5"}), None),
    ],
)
async def test_partitions_that_are_made_or_deleted_count_for_the_quota(change: Any, count: int | None) -> None:
    node = Node(is_active=True)
    asked: list[Any] = []
    quotas: Any = SimpleNamespace(changing=lambda caller, count: asked.append((caller, count)))
    node.requests._quotas = quotas
    await node.requests.change(NOBODY, change)
    assert asked == ([] if count is None else [(NOBODY, count)])
    await node.requests.change(NOBODY._replace(is_node=True), change, is_forwarded=True)
    assert len(asked) <= 1, "the node that passed it on has asked"

    def refuse(caller: Any, count: int) -> None:
        raise Overloaded

    quotas.changing = refuse
    node.made.clear()
    if count is not None:
        with pytest.raises(Overloaded):
            await node.requests.change(NOBODY, change)
        assert not node.made


UPGRADED = UpgradeClusterResult(feature_level=0, feature_level_next=99, feature_level_max=99, nodes=())


@pytest.mark.parametrize(
    ("change", "result", "is_known_before", "is_known_after"),
    [
        (CREATE, (MADE,), False, True),
        (DeleteTopics(names=("orders",)), (MADE,), True, False),
        (CreatePartitions(topic="orders", partitions=2), MADE, False, True),
        (CreatePartitions(topic="orders", partitions=3), MADE, False, False),
        (CreatePartitions(topic="orders", partitions=3, validate_only=True), MADE, True, True),
        (AlterTopicConfig(topic="orders", set_values={"retention.ms": "5"}), None, False, True),
        (AlterTopicConfig(topic="orders", set_values={"retention.ms": "6"}), None, False, False),
        (AlterTopicConfig(topic="orders", set_values={}, unset_keys=("retention.ms",)), None, False, False),
        (AlterGroupConfig(group="jobs", set_values={"queue.paused": "true"}), None, False, True),
        (AlterGroupConfig(group="jobs", set_values={"queue.paused": "false"}), None, False, False),
        (AlterGroupConfig(group="jobs", set_values={}, unset_keys=("queue.paused",)), None, True, False),
        (UpgradeCluster(voters={}), UPGRADED, False, False),
        (UnregisterBroker(broker_id=1), None, True, True),
    ],
)
async def test_an_answer_waits_until_the_change_is_known_here(
    change: Any, result: Any, is_known_before: bool, is_known_after: bool
) -> None:
    for image, is_known in ((EMPTY, is_known_before), (ORDERS, is_known_after)):
        node = Node(is_active=False, image=image, result=result)
        await node.requests.change(NOBODY, change)
        assert node.conditions == [is_known]


async def test_the_settings_of_a_topic_are_its_own_and_the_defaults() -> None:
    values = {value.key: value for value in Node(is_active=False).requests.topic_config(NOBODY, "orders")}
    assert (values["retention.ms"].value, values["retention.ms"].is_default) == ("5", False)
    assert values["flush.mode"].is_default
    assert values["flush.mode"].value == values["flush.mode"].default


async def test_every_group_has_settings_be_it_there_or_not() -> None:
    requests = Node(is_active=False).requests
    values = {value.key: value for value in requests.group_config(NOBODY, "jobs")}
    assert (values["queue.paused"].value, values["queue.paused"].is_default) == ("true", False)
    assert values["queue.delivery.count.limit"].value == "16"
    assert values["queue.dead.letter.topic"].value == values["queue.dead.letter.topic"].default == "dlq.jobs"
    assert all(value.is_default for value in requests.group_config(NOBODY, "nobody"))
    with pytest.raises(InvalidGroupId):
        requests.group_config(NOBODY, "")

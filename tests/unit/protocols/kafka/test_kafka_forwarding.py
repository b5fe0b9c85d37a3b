"""A member leaves or commits at a broker that has coordinated its group until a moment ago."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import Any

import grpc
import pytest
from kafka_groups import Groups
from kafka_messages import CALLER, ask
from support.core.classic_bench import DELAY_MS

from logcluster.broker.coordinators.groups.forwarder import LEAVE_TIMEOUT_MS, GroupForwarder
from logcluster.broker.coordinators.internal_topic import CoordinatorAddress
from logcluster.broker.metadata.pauses import PauseDetector
from logcluster.broker.requests.access import Access
from logcluster.broker.requests.groups import GroupRequests
from logcluster.core.coordinators.groups.requests import Heartbeat, Subscription
from logcluster.model.errors import (
    CoordinatorLoadInProgress,
    CoordinatorNotAvailable,
    IllegalGeneration,
    LogClusterError,
    NotCoordinator,
    UnknownMemberId,
    UnknownTopicOrPartition,
)
from logcluster.model.ids import Endpoint
from logcluster.protocols.kafka.groups.classic import LEAVE_GROUP, ClassicGroupRequests
from logcluster.protocols.kafka.groups.consumer import CONSUMER_GROUP_HEARTBEAT, ConsumerGroupRequests
from logcluster.protocols.kafka.groups.offsets import OFFSET_COMMIT, GroupOffsetRequests
from logcluster.wire.status import status_from_error

PLACE = CoordinatorAddress(
    broker_id=1, host="one", grpc_port=7070, lane_port=7071, topic="__consumer_offsets", partition=0, leader_epoch=3
)


class Brokers:
    """Broker 1 coordinates every group now; broker 2 did, and is asked.

    Attributes:
        places: what broker 2 finds out first, before it knows of broker 1.
    """

    def __init__(self) -> None:
        self.groups = Groups(t=2)
        self.places: list[Any] = []
        self.now_ms = 0
        self.calls = 0
        old: Any = self
        forwarder = GroupForwarder(old, old, broker_id=2, clock=old, pauses=PauseDetector(old, threshold_ms=3_000))
        requests = GroupRequests(old, forwarder=forwarder, access=Access())
        self.served = (
            *ClassicGroupRequests(requests).served(),
            *ConsumerGroupRequests(requests, new_member_id=lambda: "").served(),
            *GroupOffsetRequests(requests).served(),
        )

    # -- groups on broker 2 ------------------------------------------------------------------------------------------

    async def heartbeat(self, request: Any, *, timeout_ms: int) -> Any:
        raise NotCoordinator("not here any more")

    leave = commit = heartbeat

    def topic_name(self, topic_id: Any) -> str | None:
        return self.groups.topic_name(topic_id)

    async def locate(self, groups: Any) -> list[Any]:
        return [self.places.pop(0) if self.places else PLACE]

    # -- its clock, and its way to broker 1 --------------------------------------------------------------------------

    def monotonic_ms(self) -> int:
        return self.now_ms

    async def sleep_ms(self, delay_ms: int) -> None:
        self.now_ms += delay_ms
        await asyncio.sleep(0)

    def channel(self, endpoint: Endpoint) -> Any:
        assert endpoint == Endpoint("one", 7071)
        return self

    def unary_unary(self, path: str, **_codec: Any) -> Any:
        async def call(message: Any, *, timeout: float) -> Any:
            self.calls += 1
            try:
                return await getattr(self.groups.service, path.rsplit("/", 1)[1])(message, self.groups.context)
            except LogClusterError as error:
                code, details, trailers = status_from_error(error)
                raise grpc.aio.AioRpcError(code, grpc.aio.Metadata(), grpc.aio.Metadata(*trailers), details) from error

        return call

    def unary_stream(self, path: str, **_codec: Any) -> None:
        return None

    # -- clients -----------------------------------------------------------------------------------------------------

    async def leave_classic(self, *member_ids: str, version: int = 5, **fields: Any) -> list[int]:
        if version < 3:
            return [(await ask(LEAVE_GROUP, self.served, version, group_id="g", member_id=member_ids[0])).error_code]
        members = [LEAVE_GROUP.request.MemberIdentity(member_id=member_id, **fields) for member_id in member_ids]
        answer = await ask(LEAVE_GROUP, self.served, version, group_id="g", members=members)
        return [answer.error_code] if answer.error_code else [member.error_code for member in answer.members]

    async def commit_as(self, member_id: str, generation: int, offset: int, **fields: Any) -> list[int]:
        """Partitions 0, which there is, and 9, which there is not."""
        topic = OFFSET_COMMIT.request.OffsetCommitRequestTopic
        part = topic.OffsetCommitRequestPartition
        parts = [
            part(partition_index=index, committed_offset=offset, committed_leader_epoch=-1, committed_metadata="m")
            for index in (0, 9)
        ]
        asked = {"group_id": "g", "member_id": member_id, "generation_id_or_member_epoch": generation, **fields}
        answer = await ask(OFFSET_COMMIT, self.served, 8, topics=[topic(name="t", partitions=parts)], **asked)
        return [found.error_code for found in answer.topics[0].partitions]

    async def beat(self, member_id: str, epoch: int) -> int:
        asked: dict[str, Any] = {"group_id": "g", "member_id": member_id, "member_epoch": epoch}
        return int((await ask(CONSUMER_GROUP_HEARTBEAT, self.served, 1, **asked)).error_code)


@pytest.fixture
def brokers() -> Brokers:
    return Brokers()


async def join(brokers: Brokers, member_id: str, instance_id: str | None = None) -> None:
    request = Heartbeat(
        group="g",
        member_id=member_id,
        member_epoch=0,
        instance_id=instance_id,
        subscription=Subscription(topics=("t",)),
        owned=frozenset(),
    )
    await brokers.groups.requests.heartbeat(CALLER, request, timeout_ms=1_000)


async def test_a_consumer_leaves_where_its_group_is_now(brokers: Brokers) -> None:
    await join(brokers, "gone")
    await join(brokers, "away", "desk-1")
    group = brokers.groups.group("g").group
    assert await brokers.beat("gone", -1) == 0
    assert group.members.keys() == {"away"}
    assert await brokers.beat("away", -2) == 0
    assert group.currents["away"].is_away
    assert await brokers.beat("gone", -1) == UnknownMemberId.code


async def test_who_stays_has_to_look_for_the_coordinator(brokers: Brokers) -> None:
    await join(brokers, "here")
    assert await brokers.beat("here", 1) == NotCoordinator.code
    assert brokers.calls == 0


@pytest.mark.parametrize("version", [0, 5])
async def test_members_of_a_classic_group_do_too(brokers: Brokers, version: int) -> None:
    bench = brokers.groups.group("g")
    bench.gather("a", "b")
    assert await brokers.leave_classic(bench.ids["a"], version=version) == [0]
    assert bench.group.classic_members.keys() == {bench.ids["b"]}
    bench.let_time_pass(DELAY_MS)
    if version:
        assert await brokers.leave_classic(bench.ids["a"], bench.ids["b"]) == [UnknownMemberId.code, 0]


async def test_a_tool_that_names_an_instance_looks_for_the_coordinator_itself(brokers: Brokers) -> None:
    assert await brokers.leave_classic("", group_instance_id="desk-1") == [NotCoordinator.code]
    assert brokers.calls == 0


async def test_it_waits_until_the_new_coordinator_is_known_and_has_read_its_groups(brokers: Brokers) -> None:
    await join(brokers, "gone")
    brokers.places = [CoordinatorNotAvailable("nobody leads"), replace(PLACE, broker_id=2)]
    brokers.groups.error = CoordinatorLoadInProgress("it reads")
    assert await brokers.beat("gone", -1) == 0
    assert brokers.calls == 2
    assert not brokers.groups.group("g").group.members


async def test_it_does_not_wait_for_ever(brokers: Brokers) -> None:
    brokers.places = [CoordinatorNotAvailable("nobody leads")] * 1_000
    assert await brokers.beat("gone", -1) == CoordinatorNotAvailable.code
    assert 0 < brokers.now_ms <= LEAVE_TIMEOUT_MS


async def test_a_member_of_a_classic_group_can_still_commit(brokers: Brokers) -> None:
    """kafkajs knows no other coordinator for a while, and gets again what it cannot commit until then."""
    bench = brokers.groups.group("g")
    bench.gather("a")
    member_id, generation = bench.ids["a"], bench.group.epoch
    assert await brokers.commit_as(member_id, generation, 7) == [0, UnknownTopicOrPartition.code]
    (known,) = bench.group.offsets.values()
    assert (known.offset, known.metadata) == (7, "m")

    assert set(await brokers.commit_as(member_id, generation - 1, 8)) == {IllegalGeneration.code}
    assert set(await brokers.commit_as("stranger", generation, 8)) == {UnknownMemberId.code}
    calls = brokers.calls
    for fields in ({"member_id": "", "generation": -1}, {"group_instance_id": "desk-1"}):
        asked: dict[str, Any] = {"member_id": member_id, "generation": generation, "offset": 8, **fields}
        assert set(await brokers.commit_as(**asked)) == {NotCoordinator.code}
    brokers.places = [CoordinatorNotAvailable("nobody leads")]
    assert set(await brokers.commit_as(member_id, generation, 8)) == {NotCoordinator.code}
    assert brokers.calls == calls, "tools look for the coordinator themselves"
    (known,) = bench.group.offsets.values()
    assert known.offset == 7


@pytest.mark.parametrize("is_direct", [True, False])
async def test_a_commit_that_a_paused_broker_passes_on_lowers_no_offset(brokers: Brokers, is_direct: bool) -> None:
    bench = brokers.groups.group("g")
    bench.gather("a")
    member_id, generation, forwarding = bench.ids["a"], bench.group.epoch, brokers.served
    if is_direct:
        brokers.served = GroupOffsetRequests(brokers.groups.requests).served()
    assert (await brokers.commit_as(member_id, generation, 9))[0] == 0
    brokers.served = forwarding
    assert (await brokers.commit_as(member_id, generation, 7))[0] == NotCoordinator.code
    assert [known.offset for known in bench.group.offsets.values()] == [9]


@pytest.mark.fails_without("commit-after-rewind")
async def test_a_forwarded_commit_does_not_undo_a_later_one_that_moved_backward(brokers: Brokers) -> None:
    bench = brokers.groups.group("g")
    bench.gather("a")
    member_id, generation, forwarding = bench.ids["a"], bench.group.epoch, brokers.served
    brokers.served = GroupOffsetRequests(brokers.groups.requests).served()
    for offset in (7, 3, 4):
        assert (await brokers.commit_as(member_id, generation, offset))[0] == 0
    brokers.served = forwarding
    assert (await brokers.commit_as(member_id, generation, 7))[0] == NotCoordinator.code
    assert [known.offset for known in bench.group.offsets.values()] == [4]

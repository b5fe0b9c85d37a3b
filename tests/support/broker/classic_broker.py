"""A broker that coordinates classic groups, in virtual time; the tests are in the files beside."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Coroutine
from contextlib import asynccontextmanager
from typing import Any

from logcluster.broker.coordinators.groups.classic import ClassicMembers
from logcluster.core.coordinators.groups.classic_requests import (
    ClassicHeartbeat,
    JoinGroup,
    JoinResult,
    SyncGroup,
)
from logcluster.core.coordinators.groups.coordinator import GroupCoordinator
from logcluster.core.coordinators.groups.requests import GroupSettings
from logcluster.core.metadata.records import TopicRecord
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.model.internal_topics import GROUP_TOPIC
from logcluster.runtime.entropy import SeededEntropy
from logcluster.wire.group_records import GroupRecordCodec
from support.broker.coordinator_bench import Roles, make_partition
from support.broker.coordinator_broker import Broker, running
from support.core.group_bench import FakeTopics

GROUPS_ID = TopicId(b"g" * 16)
TIMEOUT_MS = 5_000
SESSION_MS = 10_000


class Scene:
    """A broker that coordinates classic groups; its follower keeps up when a test lets it."""

    def __init__(self, broker: Broker) -> None:
        coordinator = GroupCoordinator(GroupSettings(initial_rebalance_delay_ms=200), FakeTopics)
        self.broker = broker
        self.runtime = broker.build(coordinator, GroupRecordCodec())
        self.members = ClassicMembers(coordinator, self.runtime, random_id=SeededEntropy(1).random_id)
        self.runtime.start()
        broker.runtimes.append(self.runtime)
        partition = make_partition(broker.clock, topic=GROUP_TOPIC, topic_id=GROUPS_ID)
        broker.others[TopicIdPartition(GROUPS_ID, 0)] = partition
        broker.learn(TopicRecord(name=GROUP_TOPIC, topic_id=GROUPS_ID), broker.place(0, 1, 2, topic_id=GROUPS_ID))
        self.roles = Roles(partition)

    async def follow_up(self, ms: int = 400) -> None:
        """Time passes, and the other replica keeps up."""
        for _ in range(ms // 20):
            self.roles.commit()
            await self.broker.pass_time(20)

    def join(
        self, name: str, member_id: str = "", *, timeout_ms: int = TIMEOUT_MS, **fields: Any
    ) -> asyncio.Task[JoinResult]:
        request = JoinGroup(
            **{
                "group": "g",
                "member_id": member_id,
                "client_id": name,
                "session_timeout_ms": SESSION_MS,
                "rebalance_timeout_ms": 60_000,
                "protocol_type": "consumer",
                "protocols": (("range", name.encode()),),
                "must_know_member_id": False,
                **fields,
            }
        )
        return begin(self.members.join(request, timeout_ms=timeout_ms))

    def sync(self, joined: JoinResult, **assignments: bytes) -> asyncio.Task[Any]:
        by_name = {member.metadata.decode(): member.member_id for member in joined.members}
        request = SyncGroup(
            group="g",
            member_id=joined.member_id,
            generation=joined.generation,
            assignments={by_name[name]: value for name, value in assignments.items()},
        )
        return begin(self.members.sync(request, timeout_ms=TIMEOUT_MS))

    async def stay(self, joined: JoinResult, ms: int) -> None:
        """A heartbeat, and then time passes."""
        heartbeat = ClassicHeartbeat(group="g", member_id=joined.member_id, generation=joined.generation)
        hearing = begin(self.members.heartbeat(heartbeat, timeout_ms=TIMEOUT_MS))
        await self.follow_up(ms)
        hearing.result()

    async def gather(self, *names: str) -> list[JoinResult]:
        """Members that have come together, the leader first."""
        joining = [self.join(name) for name in names]
        await self.follow_up()
        return [task.result() for task in joining]


def begin(call: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
    return asyncio.get_running_loop().create_task(call)


@asynccontextmanager
async def scene() -> AsyncIterator[Scene]:
    async with running() as broker:
        played = Scene(broker)
        played.roles.lead(1)
        await played.follow_up()
        yield played

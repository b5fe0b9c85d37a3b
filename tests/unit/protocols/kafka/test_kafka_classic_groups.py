"""Members of classic groups as Kafka's clients are, in every version of their requests."""

from __future__ import annotations

import asyncio
from typing import Any, cast

import pytest
from kafka_messages import ask
from support.broker.classic_broker import Scene, begin, scene
from support.broker.coordinator_bench import in_virtual_time

from logcluster.broker.requests.access import Access
from logcluster.broker.requests.groups import GroupRequests
from logcluster.model.errors import (
    BrokerNotAvailable,
    CoordinatorLoadInProgress,
    CoordinatorNotAvailable,
    Disconnected,
    IllegalGeneration,
    InconsistentGroupProtocol,
    InvalidSessionTimeout,
    LogClusterError,
    MemberIdRequired,
    NotCoordinator,
    RebalanceInProgress,
    RequestTimedOut,
    ShuttingDown,
    UnknownMemberId,
)
from logcluster.protocols.kafka.groups.classic import (
    HEARTBEAT,
    JOIN_GROUP,
    LEAVE_GROUP,
    SYNC_GROUP,
    ClassicGroupRequests,
)

VERSIONS = range(JOIN_GROUP.api.version_max + 1)


class Client:
    """A client of one version of JoinGroup, and of the versions of the other requests that go with it."""

    def __init__(self, played: Scene, version: int) -> None:
        self.played = played
        self.version = version
        host = played.members
        self.served = ClassicGroupRequests(GroupRequests(cast(Any, _Host(host)), access=Access())).served()
        self.member_id = ""
        self.generation = -1

    async def ask(self, api: Any, **fields: Any) -> Any:
        version = min(self.version, api.api.version_max)
        asking = begin(ask(api, self.served, version, group_id="g", **fields))
        await self.played.follow_up()
        return await asking

    async def join(self, **fields: Any) -> Any:
        protocol = JOIN_GROUP.request.JoinGroupRequestProtocol
        given = {
            "session_timeout_ms": 10_000,
            "rebalance_timeout_ms": 60_000,
            "member_id": self.member_id,
            "protocol_type": "consumer",
            "protocols": [protocol(name="range", metadata=b"mine")],
        }
        answer = await self.ask(JOIN_GROUP, **{**given, **fields})
        self.member_id, self.generation = answer.member_id or self.member_id, answer.generation_id
        return answer

    async def enter(self) -> Any:
        """Join, with a second request where the member id is told first."""
        answer = await self.join()
        return await self.join() if answer.error_code == MemberIdRequired.code else answer

    async def sync(self, **assignments: bytes) -> Any:
        assigned = SYNC_GROUP.request.SyncGroupRequestAssignment
        return await self.ask(
            SYNC_GROUP,
            generation_id=self.generation,
            member_id=self.member_id,
            protocol_type="consumer",
            protocol_name="range",
            assignments=[assigned(member_id=self.member_id, assignment=value) for value in assignments.values()],
        )

    async def stay(self, generation: int | None = None) -> int:
        answer = await self.ask(
            HEARTBEAT,
            generation_id=self.generation if generation is None else generation,
            member_id=self.member_id,
        )
        return int(answer.error_code)

    async def leave(self, member_id: str | None = None) -> list[int]:
        """The errors of the request and, where there is one, of the member."""
        leaving = member_id or self.member_id
        member = LEAVE_GROUP.request.MemberIdentity(member_id=leaving, group_instance_id=None, reason="bye")
        answer = await self.ask(LEAVE_GROUP, member_id=leaving, members=[member])
        return [answer.error_code, *(one.error_code for one in answer.members or ())]


class _Host:
    """What `LocalGroupHost` hands on."""

    def __init__(self, members: Any) -> None:
        self.join, self.sync, self.leave = members.join, members.sync, members.leave
        self.classic_heartbeat = members.heartbeat


@pytest.mark.parametrize("version", VERSIONS)
@in_virtual_time
async def test_a_member_joins_syncs_stays_and_leaves(version: int) -> None:
    async with scene() as played:
        client = Client(played, version)
        first = await client.join()
        assert first.error_code == (MemberIdRequired.code if version >= 4 else 0)
        assert first.member_id
        joined = first if version < 4 else await client.join()
        assert (joined.error_code, joined.generation_id, joined.protocol_name) == (0, 1, "range")
        assert joined.leader == joined.member_id == client.member_id
        assert [(member.member_id, member.metadata) for member in joined.members] == [(client.member_id, b"mine")]
        synced = await client.sync(mine=b"t-0")
        assert (synced.error_code, synced.assignment) == (0, b"t-0")
        assert await client.stay() == 0
        assert await client.stay(7) == IllegalGeneration.code
        assert await client.leave() == ([0] if version < 3 else [0, 0])
        gone = UnknownMemberId.code
        assert await client.leave() == ([gone] if version < 3 else [0, gone])
        assert await client.stay() == gone


@pytest.mark.parametrize("version", VERSIONS)
@in_virtual_time
async def test_a_refusal_names_no_protocol(version: int) -> None:
    async with scene() as played:
        client = Client(played, version)
        refused = await client.join(session_timeout_ms=1)
        assert (refused.error_code, refused.generation_id, refused.leader) == (InvalidSessionTimeout.code, -1, "")
        assert refused.protocol_name == ("" if version < 7 else None)
        assert (await client.join(protocols=[])).error_code == InconsistentGroupProtocol.code
        client.member_id = "ghost"
        assert (await client.join()).error_code == UnknownMemberId.code
        assert (await client.sync()).error_code == UnknownMemberId.code


@pytest.mark.parametrize(("version", "waits_ms"), [(0, 10_000), (1, 60_000)])
@in_virtual_time
async def test_in_version_0_the_session_timeout_stands_for_that_of_the_rebalance(version: int, waits_ms: int) -> None:
    async with scene() as played:
        await Client(played, version).enter()
        (members,) = [shard.held["g"].entity.classic_members for shard in played.runtime.shards]
        assert [member.rebalance_timeout_ms for member in members.values()] == [waits_ms]


@in_virtual_time
async def test_a_static_leader_that_comes_back_learns_that_it_need_not_assign() -> None:
    async with scene() as played:
        for version in (8, 9):
            client = Client(played, version)
            await client.join(group_instance_id="i")
            await client.sync(mine=b"t-0")
            again = await Client(played, version).join(group_instance_id="i")
            assert again.generation_id == client.generation
            assert (again.leader == again.member_id) == (version == 9)
            assert bool(again.skip_assignment) == (version == 9)


@in_virtual_time
async def test_a_member_is_told_to_join_again_when_another_one_comes() -> None:
    async with scene() as played:
        first = Client(played, 5)
        await first.enter()
        await first.sync()
        joining = asyncio.ensure_future(Client(played, 3).join())
        await played.follow_up()
        assert await first.stay() == RebalanceInProgress.code
        assert len((await first.join()).members) == 2
        assert (await joining).leader == first.member_id


class _Failing:
    """A coordinator that comes to no answer."""

    def __init__(self, error: LogClusterError) -> None:
        self._error = error

    async def _refuse(self, _request: object, *, timeout_ms: int) -> Any:
        raise self._error

    join = sync = classic_heartbeat = leave = _refuse


@pytest.mark.parametrize(
    "error", [RequestTimedOut(), Disconnected(), ShuttingDown(), BrokerNotAvailable(), CoordinatorNotAvailable()]
)
async def test_after_an_error_that_may_pass_members_look_for_the_coordinator_again(error: LogClusterError) -> None:
    """kafkajs gives up over any other number, sarama and others over most."""
    served = ClassicGroupRequests(GroupRequests(cast(Any, _Failing(error)), access=Access())).served()
    for api in (JOIN_GROUP, SYNC_GROUP, HEARTBEAT, LEAVE_GROUP):
        assert (await ask(api, served, 3, group_id="g")).error_code == NotCoordinator.code


async def test_a_member_stays_while_its_group_is_loaded() -> None:
    """Java's consumers take the error for final; what they missed they hear with the next heartbeat."""
    served = ClassicGroupRequests(
        GroupRequests(cast(Any, _Failing(CoordinatorLoadInProgress())), access=Access())
    ).served()
    codes = [(await ask(api, served, 3, group_id="g")).error_code for api in (JOIN_GROUP, SYNC_GROUP, HEARTBEAT)]
    assert codes == [CoordinatorLoadInProgress.code, NotCoordinator.code, 0]

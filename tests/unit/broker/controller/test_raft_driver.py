"""Three drivers in one process: elect, propose, lose the leader, propose again; refusals and faults."""

from __future__ import annotations

import asyncio
import contextlib
import gc
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

import pytest

from logcluster.broker.raft.driver import RaftDriver
from logcluster.broker.raft.ports import CommittedEntry, Leadership
from logcluster.core.raft.config import RaftConfig
from logcluster.core.raft.messages import (
    AppendRequest,
    AppendResponse,
    CensusRequest,
    CensusResponse,
    Snapshot,
    SnapshotRequest,
    SnapshotResponse,
    TimeoutNowRequest,
    TimeoutNowResponse,
    Voter,
    VoteRequest,
    VoteResponse,
    VoterId,
)
from logcluster.model.errors import (
    Disconnected,
    InconsistentVoterSet,
    InvalidRequest,
    NotController,
    ShuttingDown,
    StorageFailure,
)
from logcluster.runtime.clock import SystemClock
from logcluster.runtime.disk import InlineDisk
from logcluster.runtime.entropy import SeededEntropy
from logcluster.storage.kv_store import MemoryKeyValueStore
from logcluster.storage.raft_store import RaftStore


@dataclass
class Application:
    """Keeps what was committed; lets tests wait for a condition."""

    payloads: list[bytes] = field(default_factory=list)
    applied_index: int = 0
    leadership: Leadership | None = None
    restored: list[Snapshot] = field(default_factory=list)
    changed: asyncio.Event = field(default_factory=asyncio.Event)

    def on_committed(self, entries: Sequence[CommittedEntry]) -> None:
        self.payloads.extend(entry.payload for entry in entries)

    def on_applied(self, index: int) -> None:
        self.applied_index = index
        self.changed.set()

    def on_snapshot(self, snapshot: Snapshot) -> None:
        self.payloads = snapshot.payload.split(b",") if snapshot.payload else []
        self.restored.append(snapshot)

    def on_leadership(self, leadership: Leadership) -> None:
        self.leadership = leadership
        self.changed.set()


@dataclass
class Peer:
    """Calls another driver of the same process, unless the link is cut."""

    cluster: Cluster
    frm: int
    to: int

    async def _ask(self, request: Any) -> Any:
        await asyncio.sleep(0)
        target = self.cluster.drivers.get(self.to)
        if target is None or {self.frm, self.to} & self.cluster.isolated:
            raise Disconnected("no such node")
        return await target.handle_request(request)

    async def vote(self, request: VoteRequest, *, timeout_ms: int) -> VoteResponse:
        return await self._ask(request)

    async def append_entries(self, request: AppendRequest, *, timeout_ms: int) -> AppendResponse:
        return await self._ask(request)

    async def install_snapshot(self, request: SnapshotRequest, *, timeout_ms: int) -> SnapshotResponse:
        return await self._ask(request)

    async def timeout_now(self, request: TimeoutNowRequest, *, timeout_ms: int) -> TimeoutNowResponse:
        return await self._ask(request)

    async def census(self, request: CensusRequest, *, timeout_ms: int) -> CensusResponse:
        return await self._ask(request)


def directory_id(node_id: int) -> bytes:
    return bytes([node_id]) * 16


@dataclass
class Cluster:
    """Drivers by node id; each may be stopped and started on its store."""

    voters: tuple[Voter, ...]
    drivers: dict[int, RaftDriver] = field(default_factory=dict)
    applications: dict[int, Application] = field(default_factory=dict)
    stores: dict[int, MemoryKeyValueStore] = field(default_factory=dict)
    stacks: dict[int, contextlib.AsyncExitStack] = field(default_factory=dict)
    isolated: set[int] = field(default_factory=set)
    faults: list[BaseException] = field(default_factory=list)

    async def start(self, node_id: int, **settings: Any) -> RaftDriver:
        application = self.applications[node_id] = Application()
        store = self.stores.setdefault(node_id, MemoryKeyValueStore())
        settings.setdefault("bootstrap_voters", self.voters)
        config = RaftConfig(
            node_id=node_id,
            directory_id=directory_id(node_id),
            heartbeat_ms=10,
            stickiness_ms=40,
            election_timeout_ms_min=80,
            election_timeout_ms_max=160,
            check_quorum_ms=120,
            hint_delay_ms_min=1,
            hint_delay_ms_max=10,
            **settings,
        )
        driver = RaftDriver(
            config,
            store=RaftStore(store),
            disk=InlineDisk(),
            clock=SystemClock(),
            entropy=SeededEntropy(node_id),
            peers=lambda to: Peer(self, node_id, to),
            listener=application,
            on_fault=lambda name, error: self.faults.append(error),
        )
        stack = self.stacks[node_id] = contextlib.AsyncExitStack()
        await stack.enter_async_context(driver)
        self.drivers[node_id] = driver
        return driver

    async def kill(self, node_id: int) -> None:
        del self.drivers[node_id]
        for driver in self.drivers.values():
            driver.peer_connection_lost(node_id)
        await self.stacks.pop(node_id).aclose()
        self.stores[node_id].crash()

    async def close(self) -> None:
        for stack in self.stacks.values():
            await stack.aclose()

    async def until(self, condition: Callable[[], bool]) -> None:
        async with asyncio.timeout(10):
            while not condition():
                waits = []
                for application in self.applications.values():
                    application.changed.clear()
                    waits.append(asyncio.ensure_future(application.changed.wait()))
                _, pending = await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
                for wait in pending:
                    wait.cancel()

    async def leader(self) -> RaftDriver:
        await self.until(lambda: any(driver.is_leader for driver in self.drivers.values()))
        return max((driver for driver in self.drivers.values() if driver.is_leader), key=lambda driver: driver.term)

    def id_of(self, driver: RaftDriver) -> int:
        return next(node_id for node_id, other in self.drivers.items() if other is driver)


@pytest.fixture
async def cluster() -> AsyncIterator[Cluster]:
    cluster = Cluster(tuple(Voter(node_id, directory_id(node_id)) for node_id in (1, 2, 3)))
    yield cluster
    await cluster.close()


async def started(cluster: Cluster) -> RaftDriver:
    for node_id in (1, 2, 3):
        await cluster.start(node_id)
    return await cluster.leader()


async def test_proposals_reach_every_node_in_order(cluster: Cluster) -> None:
    leader = await started(cluster)
    for number in range(5):
        await leader.propose(b"%d" % number)
    last = leader.last_log_index
    await cluster.until(lambda: all(one.applied_index >= last for one in cluster.applications.values()))
    assert all(one.payloads == [b"0", b"1", b"2", b"3", b"4"] for one in cluster.applications.values())
    assert not cluster.faults


async def test_killed_leader_is_replaced_and_nothing_is_lost(cluster: Cluster) -> None:
    first = await started(cluster)
    await first.propose(b"before")
    await cluster.kill(cluster.id_of(first))
    second = await cluster.leader()
    assert second.term > first.term
    await second.propose(b"after")
    assert cluster.applications[cluster.id_of(second)].payloads == [b"before", b"after"]


async def test_restarted_node_catches_up(cluster: Cluster) -> None:
    first = await started(cluster)
    await first.propose(b"a")
    killed = cluster.id_of(first)
    await cluster.kill(killed)
    second = await cluster.leader()
    await second.propose(b"b")
    await cluster.start(killed)
    await cluster.until(lambda: cluster.applications[killed].payloads == [b"a", b"b"])


async def test_index_of_a_proposal_is_known_at_once(cluster: Cluster) -> None:
    leader = await started(cluster)
    expected = leader.last_log_index + 1
    index, future = leader.propose_nowait(b"x")
    assert index == expected == leader.last_log_index
    assert not future.done()
    assert await future == index


async def test_follower_refuses_proposals_and_names_the_leader(cluster: Cluster) -> None:
    leader = await started(cluster)
    follower = next(driver for driver in cluster.drivers.values() if driver is not leader)
    await cluster.until(lambda: follower.leader_id is not None)
    with pytest.raises(NotController) as refusal:
        follower.propose_nowait(b"x")
    assert refusal.value.facts["leader_id"] == cluster.id_of(leader)


async def test_refused_proposal_leaves_nothing_unretrieved(cluster: Cluster) -> None:
    # Found by the simulator: the refusal was raised and also left in a future that nobody would ever look at.
    leader = await started(cluster)
    follower = next(driver for driver in cluster.drivers.values() if driver is not leader)
    complaints: list[str] = []
    loop = asyncio.get_running_loop()
    loop.set_exception_handler(lambda _loop, context: complaints.append(str(context["message"])))
    with pytest.raises(NotController):
        follower.propose_nowait(b"x")
    gc.collect()
    assert not complaints


async def test_proposal_of_an_isolated_leader_has_an_unknown_outcome(cluster: Cluster) -> None:
    leader = await started(cluster)
    cluster.isolated.add(cluster.id_of(leader))
    _, future = leader.propose_nowait(b"lost")
    with pytest.raises(Disconnected) as failure:
        await future
    assert not failure.value.definite
    assert not leader.is_leader


async def test_leadership_is_handed_over(cluster: Cluster) -> None:
    leader = await started(cluster)
    target = next(node_id for node_id, driver in cluster.drivers.items() if driver is not leader)
    await leader.transfer_leadership(target)
    await cluster.until(lambda: cluster.drivers[target].is_leader)
    assert not leader.is_leader


async def test_late_follower_gets_a_snapshot(cluster: Cluster) -> None:
    for node_id in (1, 2):
        await cluster.start(node_id, trailing_entries=0)
    leader = await cluster.leader()
    for number in range(3):
        await leader.propose(b"%d" % number)
    leader.compact(leader.applied_index, b"0,1,2")
    await leader.propose(b"3")
    await cluster.start(3, trailing_entries=0)
    await cluster.until(lambda: cluster.applications[3].payloads == [b"0", b"1", b"2", b"3"])
    assert [snapshot.index for snapshot in cluster.applications[3].restored] == [leader.snapshot_index]
    with pytest.raises(InvalidRequest):
        leader.compact(leader.applied_index + 1, b"")


async def test_a_listener_may_hand_over_a_snapshot_of_what_it_is_just_told(cluster: Cluster) -> None:
    leader = await started(cluster)
    application = cluster.applications[cluster.id_of(leader)]
    application.on_committed = lambda entries: leader.compact(entries[-1].index, b"a")  # type: ignore[method-assign]
    index = await leader.propose(b"a")
    assert leader.snapshot_index == index
    assert not cluster.faults


async def test_voter_is_added_and_removed(cluster: Cluster) -> None:
    leader = await started(cluster)
    await leader.propose(b"a")
    await cluster.start(4, bootstrap_voters=())
    await leader.add_voter(Voter(4, directory_id(4)))
    assert [voter.node_id for voter in leader.voters] == [1, 2, 3, 4]
    await cluster.until(lambda: cluster.applications[4].payloads == [b"a"])
    await leader.remove_voter(4)
    assert [voter.node_id for voter in leader.voters] == [1, 2, 3]
    with pytest.raises(InvalidRequest):
        await leader.remove_voter(4)


async def test_request_for_another_disk_is_refused(cluster: Cluster) -> None:
    leader = await started(cluster)
    request = VoteRequest(
        term=99,
        candidate=VoterId(9, directory_id(9)),
        voter=VoterId(cluster.id_of(leader), directory_id(7)),
        last_log_index=99,
        last_log_term=99,
        pre_vote=False,
    )
    term = leader.term
    with pytest.raises(InconsistentVoterSet):
        await leader.handle_request(request)
    assert leader.term == term


async def test_failed_write_stops_the_driver_and_leaves_the_outcome_open(cluster: Cluster) -> None:
    leader = await started(cluster)
    cluster.stores[cluster.id_of(leader)].fail_after(0)
    _, future = leader.propose_nowait(b"x")
    with pytest.raises(Disconnected):
        await future
    assert [type(fault) for fault in cluster.faults] == [StorageFailure]
    with pytest.raises(ShuttingDown):
        leader.propose_nowait(b"y")


async def test_sole_voter_commits_alone_and_restarts_in_a_later_term() -> None:
    cluster = Cluster((Voter(1, directory_id(1)),))
    driver = await cluster.start(1)
    leader = await cluster.leader()
    assert leader is driver
    await driver.propose(b"a")
    term = driver.term
    await cluster.kill(1)
    again = await cluster.start(1)
    await cluster.leader()
    assert again.term > term
    assert cluster.applications[1].payloads == [b"a"]
    await cluster.close()


@pytest.fixture
async def unknown_disks() -> AsyncIterator[Cluster]:
    cluster = Cluster(tuple(Voter(node_id) for node_id in (1, 2, 3)))
    yield cluster
    await cluster.close()


async def test_bootstrap_voters_agree_on_their_disks_before_they_elect(unknown_disks: Cluster) -> None:
    leader = await started(unknown_disks)
    assert leader.voters == tuple(Voter(node_id, directory_id(node_id)) for node_id in (1, 2, 3))
    assert leader.hindrance is None


async def test_a_voter_that_starts_late_is_waited_for(unknown_disks: Cluster, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO", logger="logcluster.raft")
    for node_id in (1, 2):
        await unknown_disks.start(node_id)
    reason = "waiting for voter 3 to respond before the first election"
    async with asyncio.timeout(10):
        while [driver.hindrance for driver in unknown_disks.drivers.values()] != [reason, reason]:
            await asyncio.sleep(0)
    assert f"quorum_waits reason={reason}" in caplog.messages
    await unknown_disks.start(3)
    leader = await unknown_disks.leader()
    assert await leader.propose(b"a") > 0
    assert "quorum_joined" in caplog.messages


async def test_empty_stores_beside_a_history_are_reported_and_elect_nobody(
    unknown_disks: Cluster, caplog: pytest.LogCaptureFixture
) -> None:
    leader = await started(unknown_disks)
    index = await leader.propose(b"a")
    await unknown_disks.until(lambda: unknown_disks.applications[3].applied_index >= index)
    for node_id in (1, 2, 3):
        await unknown_disks.kill(node_id)
    for node_id in (1, 2):
        unknown_disks.stores[node_id] = MemoryKeyValueStore()
    for node_id in (1, 2, 3):
        await unknown_disks.start(node_id)
    drivers = [unknown_disks.drivers[node_id] for node_id in (1, 2)]
    async with asyncio.timeout(10):
        while not all("the local quorum store is empty" in (driver.hindrance or "") for driver in drivers):
            await asyncio.sleep(0)
    assert [driver.term for driver in drivers] == [0, 0]
    warnings = [line for line in caplog.messages if line.startswith("quorum_not_founded reason=voter 3: this disk")]
    assert len(warnings) == 2, "one of each of the two"
    assert all("move the `quorum` directory out of `data.dir`" in warning for warning in warnings)


async def test_a_listener_that_takes_many_turns_keeps_nobody_waiting_and_leads_only_when_it_is_done(
    cluster: Cluster,
) -> None:
    leader = await started(cluster)
    others = [node_id for node_id, driver in cluster.drivers.items() if driver is not leader]
    is_open = False
    for node_id in others:
        application = cluster.applications[node_id]

        def on_committed(entries: Sequence[CommittedEntry], application: Application = application) -> Iterator[None]:
            while not is_open:
                yield
            application.payloads.extend(entry.payload for entry in entries)

        application.on_committed = on_committed  # type: ignore[method-assign, assignment]
    await leader.propose(b"a")
    # The others take part in the quorum, while they have yet to apply the first entry.
    await leader.propose(b"b")
    await cluster.until(lambda: all(cluster.drivers[node_id].commit_index >= 2 for node_id in others))
    await cluster.kill(cluster.id_of(leader))
    successor = await elected(cluster)
    application = cluster.applications[cluster.id_of(successor)]
    assert not successor.is_leader
    assert application.payloads == []
    with pytest.raises(NotController):
        successor.propose_nowait(b"too early")
    is_open = True
    await cluster.until(lambda: successor.is_leader)
    assert application.payloads == [b"a", b"b"]
    await successor.propose(b"c")
    assert not cluster.faults


async def elected(cluster: Cluster) -> RaftDriver:
    """The driver whose node leads, whether its listener knows or not."""
    async with asyncio.timeout(10):
        while True:
            for driver in cluster.drivers.values():
                if driver._node is not None and driver._node.is_leader:
                    return driver
            await asyncio.sleep(0.005)

"""Decommissions, rebalances and automatic balancing in a simulated cluster. Nodes 0 to 2 are the initial voters."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from logcluster.model.balance import BlockCause
from logcluster.model.errors import InvalidConfig, InvalidReplicaAssignment, InvalidRequest, NotFound
from logcluster_sim.world import World, WorldOptions

VALUE = b"v" * 5_000
SLOW = 2_000
"""A throttle at which no move of these tests completes."""


class Scene:
    def __init__(self, brokers: int, **settings: Any) -> None:
        settings = {"groups.partitions": 2, **{f"balance.{name}": value for name, value in settings.items()}}
        self.world = World(1, WorldOptions(brokers=brokers, late_nodes=max(0, brokers - 3), settings=settings))

    def play(self, script: Callable[[Scene], Awaitable[None]]) -> None:
        async def main() -> None:
            await self.world.start()
            await self.world.sleep_ms(200)  # until the feature level is raised
            async with self.world.connect(self.world.driver) as self.client:
                self.admin = self.client.admin
                await script(self)

        self.world.run(main)

    async def fill(self, assignments: list[list[int]], topic: str = "t", records: int = 10) -> None:
        await self.admin.create_topic(topic, assignments=assignments)
        async with self.client.producer(compression="none") as producer:
            for partition in range(len(assignments)):
                for _ in range(records):
                    await producer.send(topic, VALUE, partition=partition)

    async def until(self, condition: Callable[[Any], object], timeout_ms: int = 30_000) -> Any:
        """Wait for a status of the balancer, and then for the brokers' metadata."""
        deadline_ms = self.world.now_ms + timeout_ms
        while not condition(status := await self.admin.describe_balance()):
            assert self.world.now_ms < deadline_ms, status
            await self.world.sleep_ms(100)
        await self.world.sleep_ms(300)
        return status

    async def removed(self, broker_id: int, timeout_ms: int = 30_000) -> None:
        await self.until(
            lambda status: any(one.broker_id == broker_id and one.is_complete for one in status.decommissions),
            timeout_ms,
        )

    def kill(self, *node_ids: int) -> None:
        for node_id in node_ids:
            self.world.nodes[node_id].keep_down = True
            self.world.nodes[node_id].crash()

    async def replicas(self, topic: str = "t") -> list[list[int]]:
        return [list(one.replicas) for one in (await self.admin.describe_topic(topic)).partitions]

    async def voters(self) -> list[int]:
        return [voter.node_id for voter in (await self.admin.describe_quorum()).voters]

    async def sizes(self, topic: str = "t") -> list[int]:
        replicas = await self.admin.describe_replicas([topic])
        return [one.high_watermark for one in sorted(replicas, key=lambda one: one.partition) if one.is_leader]


def scene(brokers: int, **settings: Any) -> Any:
    def decorate(script: Callable[[Scene], Awaitable[None]]) -> Callable[[], None]:
        def test() -> None:
            Scene(brokers, **settings).play(script)

        return test

    return decorate


@scene(6)
async def test_all_original_voters_leave_and_the_others_restart_without_them(s: Scene) -> None:
    await s.fill([[0, 1], [1, 2], [2, 0]])
    for broker_id, voters in ((0, [1, 2, 3]), (1, [2, 3, 4]), (2, [3, 4, 5])):
        assert (await s.admin.decommission_broker(broker_id)).voters_after == tuple(voters)
        await s.removed(broker_id)
        assert await s.voters() == voters
    await s.admin.remove_voter(5)
    await s.world.sleep_ms(1_000)
    s.kill(3, 4, 5)
    s.world.nodes[5].stores.clear()  # Like a broker without the controller role, it has no voters in a log.
    for node_id in (3, 4, 5):
        s.world.nodes[node_id].start()
    await s.world.wait(lambda: all(s.world.nodes[one].is_active for one in (3, 4, 5)), timeout_ms=10_000, what="back")
    await s.world.sleep_ms(2_000)
    assert [broker.broker_id for broker in await s.admin.list_brokers()] == [3, 4, 5]
    assert await s.sizes() == [10, 10, 10]


@scene(4)
async def test_a_removed_broker_stays_out_until_it_has_an_empty_disk(s: Scene) -> None:
    node = s.world.nodes[3]
    s.kill(3)
    await s.admin.decommission_broker(3)
    await s.removed(3)
    assert not (await s.admin.decommission_broker(3)).before
    with pytest.raises(InvalidRequest, match="is complete"):
        await s.admin.cancel_decommission(3)
    node.start()
    await s.world.wait(lambda: isinstance(node.last_failure, InvalidConfig), timeout_ms=5_000, what="refused")
    assert "was decommissioned" in str(node.last_failure)
    assert len(await s.admin.list_brokers()) == 3
    node.keep_down = True
    await s.world.sleep_ms(1_000)
    node.wipe()
    node.start()
    await s.world.wait(lambda: node.is_active, timeout_ms=5_000, what="reused")
    assert not (await s.admin.describe_balance()).decommissions


@scene(5)
async def test_a_decommission_survives_the_controller_and_a_restart_of_its_broker(s: Scene) -> None:
    controller = (await s.admin.describe_quorum()).leader_id
    leaving = (controller + 1) % 3
    await s.fill([[leaving, controller]] * 4)
    await s.admin.decommission_broker(leaving, throttle_bytes_per_second=20_000)
    await s.until(lambda status: status.moves_running)
    s.world.nodes[controller].crash()
    await s.world.sleep_ms(2_000)
    s.world.nodes[leaving].crash()
    await s.removed(leaving)
    assert await s.sizes() == [10] * 4
    assert len(await s.voters()) == 3


@scene(4)
async def test_a_voter_waits_for_a_replacement_that_is_restarting(s: Scene) -> None:
    s.kill(3)
    await s.admin.decommission_broker(1)
    await s.until(lambda status: "broker 3 to come back" in status.decommissions[0].waiting_for)
    assert await s.voters() == [0, 1, 2]
    s.world.nodes[3].start()
    await s.removed(1)
    assert await s.voters() == [0, 2, 3]


@scene(3)
async def test_too_few_brokers_change_nothing_and_internal_topics_shrink_with_the_cluster(s: Scene) -> None:
    await s.fill([[0, 1, 2]])
    await s.admin.groups.offsets("g")
    plan = await s.admin.decommission_broker(2)
    assert not plan.is_started
    assert [(one.topic, one.cause) for one in plan.blocked] == [("t", BlockCause.TOO_FEW_BROKERS)]
    assert not (await s.admin.describe_balance()).decommissions
    await s.admin.wait_for_moves(await s.admin.move_partitions({("t", 0): [0, 1]}))
    plan = await s.admin.decommission_broker(2)
    assert (plan.lowered_topics, plan.voters_after) == (("__consumer_offsets",), (0, 1))
    await s.removed(2)
    assert [sorted(one) for one in await s.replicas("__consumer_offsets")] == [[0, 1]] * 2
    async with s.client.producer() as producer:
        await producer.send("t", b"later", delay_ms=10)  # creates another internal topic
    assert len((await s.replicas("__timers"))[0]) == 2


@scene(1)
async def test_bad_requests_are_refused(s: Scene) -> None:
    with pytest.raises(InvalidRequest, match="last broker"):
        await s.admin.decommission_broker(0)
    with pytest.raises(InvalidRequest, match="is running"):
        await s.admin.decommission_broker(0, allow_data_loss=True)
    with pytest.raises(NotFound):
        await s.admin.decommission_broker(9, dry_run=True)
    with pytest.raises(InvalidRequest, match="throttle"):
        await s.admin.rebalance_cluster(throttle_bytes_per_second=-1)


@scene(5)
async def test_data_of_a_dead_broker_is_given_up_only_on_request(s: Scene) -> None:
    await s.fill([[4]], "only")
    await s.fill([[4, 0]], "safe")
    await s.admin.create_topic("stale", assignments=[[4, 3, 1]], config={"min.insync.replicas": "1"})
    async with s.client.producer() as producer:
        for dying in (3, 1, 4):  # Broker 3 has one record, broker 1 has two, and broker 4 has all three.
            await producer.send("stale", b"x")
            await producer.flush()
            s.kill(dying)
            await s.world.sleep_ms(3_000)
    s.world.nodes[3].start()
    s.world.nodes[1].start()
    await s.world.sleep_ms(3_000)
    await s.admin.decommission_broker(4)
    status = await s.until(lambda status: status.decommissions[0].replicas == 2 and status.blocked)
    assert {(one.topic, one.cause) for one in status.blocked} == {
        (name, BlockCause.ONLY_REPLICA_OFFLINE) for name in ("only", "stale")
    }
    await s.admin.decommission_broker(4, allow_data_loss=True)
    await s.removed(4)
    assert [await s.sizes(name) for name in ("only", "safe", "stale")] == [[0], [10], [2]]
    assert [len((await s.replicas(name))[0]) for name in ("only", "safe", "stale")] == [1, 2, 3]
    async with s.client.producer() as producer:
        await producer.send("only", b"again")
    assert await s.sizes("only") == [1]


@scene(4)
async def test_canceling_a_move_pauses_and_canceling_the_decommission_restores(s: Scene) -> None:
    await s.fill([[3]] * 2, records=40)
    await s.admin.decommission_broker(3, throttle_bytes_per_second=SLOW)
    await s.until(lambda status: status.moves_running == 2)
    assert [one.is_decommissioning for one in await s.admin.list_brokers()] == [False, False, False, True]
    await s.admin.create_topic("new", partitions=6, replication_factor=3)
    assert all(3 not in replicas for replicas in await s.replicas("new"))
    (refused,) = await s.admin.move_partitions({("new", 0): [3]})
    assert isinstance(refused.error, InvalidReplicaAssignment)
    await s.admin.cancel_moves([("t", 0)])
    await s.world.sleep_ms(3_000)
    status = await s.admin.describe_balance()
    assert (status.paused, status.moves_running) == (("decommission",), 1)
    await s.admin.decommission_broker(3)
    await s.until(lambda status: status.moves_running == 2 and not status.paused)
    await s.admin.cancel_decommission(3)
    await s.until(lambda status: not status.decommissions)
    assert await s.replicas() == [[3], [3]]


@pytest.mark.long
@scene(5, moves_per_broker_max=1)
async def test_moves_are_limited_and_planned_again_when_their_target_dies(s: Scene) -> None:
    await s.fill([[0, 1, 2]] * 2, "other", records=0)
    await s.fill([[4]] * 2, records=40)
    await s.admin.decommission_broker(4, throttle_bytes_per_second=SLOW)
    status = await s.until(lambda status: status.moves_running)
    assert (status.moves_running, status.moves_waiting) == (1, 1)
    assert [move.target for move in await s.admin.list_moves()] == [(3,)]
    s.kill(3)
    await s.admin.decommission_broker(4, throttle_bytes_per_second=0)
    await s.removed(4)
    assert await s.sizes() == [40, 40]


@scene(5)
async def test_a_rebalance_survives_the_controller_and_converges(s: Scene) -> None:
    await s.fill([[0, 1, 2]] * 5)
    planned = await s.admin.rebalance_cluster(dry_run=True)
    assert not planned.is_started
    assert not (await s.admin.describe_balance()).is_rebalancing
    await s.admin.rebalance_cluster(throttle_bytes_per_second=50_000)
    await s.until(lambda status: status.moves_running)
    s.world.nodes[(await s.admin.describe_quorum()).leader_id].crash()
    await s.until(lambda status: not status.is_rebalancing)
    again = await s.admin.rebalance_cluster(dry_run=True)
    assert (again.moves, again.leader_changes) == (0, 0)
    assert {load.replicas for load in again.before} == {3}
    assert sorted(one.leader_id for one in (await s.admin.describe_topic("t")).partitions) == [0, 1, 2, 3, 4]


@pytest.mark.long
@scene(4, on_new_broker=True)
async def test_only_a_new_broker_starts_a_rebalance(s: Scene) -> None:
    await s.admin.decommission_broker(3)
    s.world.nodes[3].keep_down = True
    await s.removed(3)
    await s.until(lambda status: not status.is_rebalancing)
    await s.fill([[0]] * 4, records=1)
    s.world.nodes[1].crash()
    await s.world.sleep_ms(4_000)
    assert await s.replicas() == [[0]] * 4
    s.world.nodes[3].wipe()
    s.world.nodes[3].start()
    await s.world.sleep_ms(4_000)
    assert sorted(await s.replicas()) == [[0], [1], [2], [3]]


@scene(5, dead_broker_timeout_ms=3_000)
async def test_a_dead_broker_is_replaced_but_not_in_a_mass_outage_and_without_losing_data(s: Scene) -> None:
    await s.fill([[0, 4], [4, 0]], records=1)
    await s.fill([[4]], "only", records=1)
    s.kill(3, 4)
    await s.world.sleep_ms(6_000)
    assert await s.replicas() == [[0, 4], [4, 0]]
    s.world.nodes[3].start()
    status = await s.until(lambda status: status.blocked and not status.moves_running and not status.moves_waiting)
    assert all(4 not in replicas and len(replicas) == 2 for replicas in await s.replicas())
    assert [(one.topic, one.cause) for one in status.blocked] == [("only", BlockCause.ONLY_REPLICA_OFFLINE)]


@scene(3)
async def test_a_nearly_full_disk_is_relieved_once_the_setting_is_on(s: Scene) -> None:
    await s.fill([[0]] * 4, records=40)
    for node_id, percent in enumerate((60, 5, 5)):
        s.world.nodes[node_id].disk.capacity_bytes = s.world.nodes[0].disk.used_bytes() * 100 // percent
    await s.world.sleep_ms(1_000)
    assert await s.replicas() == [[0]] * 4
    await s.admin.alter_settings(set={"balance.full_disk_percent": "55"})
    await s.world.sleep_ms(3_000)
    assert await s.replicas() != [[0]] * 4
    assert await s.sizes() == [40] * 4

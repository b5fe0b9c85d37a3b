"""Scenarios of clients that continue after they have lost their partitions or their transaction (P5, P6)."""

from __future__ import annotations

import asyncio
from contextlib import closing, suppress
from typing import Final

from logcluster.client.client import Client
from logcluster.client.group.commits import Position
from logcluster.client.group.consumer import GroupConsumer
from logcluster.client.group.membership import AssignedPartition
from logcluster.model.errors import LogClusterError
from logcluster_sim.ablations import ABLATIONS
from logcluster_sim.scenarios.actors import Actor
from logcluster_sim.scenarios.scenario import Scenario
from logcluster_sim.scenarios.stage import OffScript, Stage, StageOptions
from logcluster_sim.workload.kafka.cluster import Cluster
from logcluster_sim.workload.kafka.transactions import TransactionalProducer

SESSION_TIMEOUT_MS: Final = 1_000
TRANSACTION_TIMEOUT_MS: Final = 1_000
STALE_OFFSET: Final = 3
CURRENT_OFFSET: Final = 7
GROUPS: Final = StageOptions(
    settings={"groups.partitions": 1, "groups.heartbeat_interval_ms": 100, "groups.initial_rebalance_delay_ms": 0}
)


class Member(Actor):
    """A member of a group that commits only what the script tells it to."""

    async def _use(self, client: Client) -> None:
        consumer = client.consumer(
            "orders", group="billing", auto_commit_interval_ms=None, session_timeout_ms=SESSION_TIMEOUT_MS
        )
        assert isinstance(consumer, GroupConsumer)
        self.commits, self.membership = consumer._assignment.commits, consumer._assignment.membership
        async with consumer:
            while not self._leave.is_set():
                await consumer.read(100, timeout_ms=50)
                self._is_open = bool(self.membership.owned)

    def leave(self) -> None:
        self._leave.set()

    def commit(self, partition: AssignedPartition, offset: int) -> asyncio.Task[bool]:
        """Begin a commit. The task returns whether it was acknowledged."""

        async def commit() -> bool:
            with suppress(LogClusterError):
                return not await self.commits.commit({partition: Position(offset, None)})
            return False

        return self.process.spawn(commit(), name="commit")


async def _first_member(stage: Stage) -> Member:
    await stage.create_placed_topic("orders", 2, 3)
    writer = await stage.writer()
    for partition in range(2):
        await stage.acked(writer.send_many("orders", CURRENT_OFFSET, partition))
    member = Member(stage.world, stage.ledger, "zombie")
    await member.open()
    return member


async def _take_over(stage: Stage) -> Member:
    """Let another member join, and commit the partitions that it is given."""
    member = Member(stage.world, stage.ledger, "successor")
    await member.open()
    for partition in sorted(member.membership.owned):
        if not await member.commit(partition, CURRENT_OFFSET):
            raise OffScript("the new owner could not commit")
    return member


async def _expect_current(stage: Stage, member: Member, partition: AssignedPartition) -> None:
    found = (await member.process.spawn(member.commits.fetch([partition]), name="fetch"))[partition]
    is_current = found is not None and found.offset == CURRENT_OFFSET
    stage.expect(is_current, "commit-went-back", f"{found} is committed, after {CURRENT_OFFSET} was acknowledged")


async def _commit_after_reassignment(stage: Stage) -> None:
    zombie = await _first_member(stage)
    successor = await _take_over(stage)
    partition = min(successor.membership.owned)
    await zombie.commit(partition, STALE_OFFSET)
    await _expect_current(stage, successor, partition)


async def _commit_after_eviction(stage: Stage) -> None:
    zombie = await _first_member(stage)
    partition, evicted_id = min(zombie.membership.owned), zombie.membership.member_id
    async with zombie.commits._lock:  # as if an earlier commit were still being retried
        late = zombie.commit(partition, STALE_OFFSET)
        for node in stage.others():
            stage.cut(zombie.host, node)
        await stage.sleep(2 * SESSION_TIMEOUT_MS)
        (await _take_over(stage)).leave()
        stage.heal()
        await stage.wait_until(
            lambda: zombie.membership.member_id != evicted_id and partition in zombie.membership.owned,
            "the evicted member has its partition again",
        )
    await late
    await _expect_current(stage, zombie, partition)


async def _transaction_continues_after_its_timeout(stage: Stage) -> None:
    await stage.ask(lambda client: client.admin.create_topic("transfers", partitions=2, replication_factor=3))
    process = stage.world.process("client-kafka")
    cluster = Cluster(
        process,
        [node.kafka_endpoint for node in stage.world.nodes.values()],
        client_id="kafka",
        age="old",  # keeps its epoch from one transaction to the next
        rng=stage.world.stream("kafka"),
        on_fault=lambda what: stage.find("kafka-protocol", what, "crash"),
    )
    producer = TransactionalProducer(cluster, "transfer", timeout_ms=TRANSACTION_TIMEOUT_MS)

    async def write(partition: int, value: bytes) -> None:
        await producer.add([("transfers", partition)])
        await producer.send_nowait("transfers", partition, value, timestamp_ms=process.clock.now_ms())

    async def transfer() -> None:
        with closing(cluster):
            await producer.start()
            await write(0, b"debit")
            await process.clock.sleep_ms(3 * TRANSACTION_TIMEOUT_MS)
            with suppress(LogClusterError):
                await write(1, b"credit")
                await producer.end(commits=True)
            await producer.close()

    async def read(client: Client) -> list[bytes | None]:
        async with client.consumer("transfers", start="earliest", until="end", isolation="read_committed") as consumer:
            return [record.value async for record in consumer]

    await process.spawn(transfer(), name="transfer")
    await stage.sleep(200)
    found = await stage.ask(read)
    stage.expect(not found, "torn-transaction", f"{found} of an aborted transaction is committed")


SCENARIOS: Final = (
    Scenario(
        name="commit-after-reassignment",
        title="A member commits a partition that it has given up, and overwrites the new owner's offset",
        source="KIP-848",
        safeguard=ABLATIONS["commit-fence"].safeguard,
        ablation="commit-fence",
        expected=frozenset({"commit-went-back"}),
        play=_commit_after_reassignment,
        options=GROUPS,
    ),
    Scenario(
        name="commit-after-eviction",
        title="The delayed commit of an evicted member overwrites its successor's offset",
        source="KIP-848",
        safeguard=ABLATIONS["commit-by-members-only"].safeguard,
        ablation="commit-by-members-only",
        expected=frozenset({"commit-went-back"}),
        play=_commit_after_eviction,
        options=GROUPS,
    ),
    Scenario(
        name="commit-under-new-identity",
        title="An evicted member rejoins, and sends a delayed commit with its new member id",
        source="KIP-447",
        safeguard=ABLATIONS["commit-as-who-read"].safeguard,
        ablation="commit-as-who-read",
        expected=frozenset({"commit-went-back"}),
        play=_commit_after_eviction,
        options=GROUPS,
    ),
    Scenario(
        name="transaction-after-timeout",
        title="A Kafka producer continues a transaction that has timed out, and commits its second half",
        source="KIP-98",
        safeguard=ABLATIONS["aborted-epoch-is-over"].safeguard,
        ablation="aborted-epoch-is-over",
        expected=frozenset({"torn-transaction"}),
        play=_transaction_continues_after_its_timeout,
        options=StageOptions(serves_kafka=True, settings={"transactions.partitions": 1}),
    ),
)

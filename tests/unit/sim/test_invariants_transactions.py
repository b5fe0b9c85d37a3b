"""Transactions: markers that disagree, records served too early, and transactions that nobody will end are found."""

from __future__ import annotations

from typing import Any

from invariants_support import Scene, found

from logcluster.client.client import Client
from logcluster.node.components.transactions import Transactions
from logcluster.record.builder import build_batch
from logcluster.record.control import ControlType, build_control_batch, read_marker
from logcluster.record.header import read_header
from logcluster_sim.invariants.history import TransactionShadow


async def begin(scene: Scene) -> None:
    """Let a transaction be open in the partition, for as long as the world stands."""
    is_open = False

    async def use(client: Client) -> None:
        nonlocal is_open
        async with client.producer(transactional_id="payments", linger_ms=0) as producer:
            async with producer.transaction() as transaction:
                await transaction.send("orders", b"committed")
            async with producer.transaction() as transaction:
                await transaction.send("orders", b"open")
                is_open = True
                await scene.client_process.clock.sleep_ms(600_000)

    async def live() -> None:
        async with scene.world.connect(scene.client_process) as client:
            await use(client)

    scene.client_process.spawn(live(), name="payments")
    await scene.world.wait(lambda: is_open, timeout_ms=20_000, what="an open transaction")
    scene.invariants.at_checkpoint()
    assert scene.invariants.findings == []


def transactions(scene: Scene) -> Any:
    return scene.replica(scene.leader).replica.producers.transactions


def test_an_open_transaction_is_nothing_to_complain_of_while_its_coordinator_knows_it() -> None:
    async def act(scene: Scene) -> None:
        await begin(scene)
        assert len(transactions(scene).open) == 1
        partition = scene.replica(scene.leader)
        assert partition.replica.last_stable_offset < partition.high_watermark

    assert found(act) == []


def test_a_leader_that_forgets_an_open_transaction_serves_it() -> None:
    async def act(scene: Scene) -> None:
        await begin(scene)
        transactions(scene).open.clear()
        scene.invariants.at_checkpoint()

    assert found(act) == ["undecided-records-served"]


def test_a_coordinator_that_forgets_a_transaction_ends_it_never() -> None:
    async def act(scene: Scene) -> None:
        await begin(scene)
        for machine in scene.world.nodes.values():
            host: Any = scene.node(machine).components.require(Transactions)
            for shard in host.runtime.shards:
                for held in shard.held.values():
                    held.entity.open = None
        scene.invariants.at_checkpoint()

    assert found(act) == ["orphaned-transaction"]


def test_markers_that_disagree() -> None:
    async def act(scene: Scene) -> None:
        checks, copy = scene.invariants._transactions, scene.copy(scene.leader)
        for producer_epoch, control_type in ((1, ControlType.COMMIT), (2, ControlType.ABORT), (1, ControlType.ABORT)):
            assert scene.invariants.findings == []
            marker = build_control_batch(
                control_type, producer_id=7, producer_epoch=producer_epoch, coordinator_epoch=0, timestamp_ms=0
            )
            checks.note(copy, read_header(marker), marker)

    assert found(act) == ["marker-disagreement"]


def test_a_marker_of_the_same_epoch_ends_the_transactions_of_producers_that_keep_theirs() -> None:
    shadow = TransactionShadow()
    batch = build_batch([(0, None, b"1", ())], producer_id=7, producer_epoch=3, base_sequence=0, is_transactional=True)
    shadow.note(read_header(batch), next_epoch=3)
    assert shadow.stable_offset(10) == 0
    for number, stable_offset in ((-1, 0), (0, 10)):
        content = build_control_batch(
            ControlType.COMMIT,
            producer_id=7,
            producer_epoch=3,
            coordinator_epoch=0,
            timestamp_ms=0,
            base_offset=1,
            number=number,
        )
        marker = read_marker(content, read_header(content))
        assert marker is not None
        shadow.note(read_header(content), marker.next_epoch)
        assert shadow.stable_offset(10) == stable_offset

"""Transactions of the client over whole nodes in virtual time: coordinator, partitions and groups together."""

from __future__ import annotations

import asyncio

import pytest
from support.cluster.group_scene import Scene, play

from logcluster.client.producer import Producer
from logcluster.model.errors import InvalidTransactionState, ProducerFenced, TransactionAborted, TransactionalIdNotFound

SETTINGS = {"transactions__partitions": 2}
TRANSACTIONS = "logcluster_transaction"
LOADS = "logcluster_coordinator_load_duration_seconds_count"


def producer_of(scene: Scene, name: str = "payments", *, timeout_ms: int = 60_000) -> Producer:
    return scene.client.producer(transactional_id=name, transaction_timeout_ms=timeout_ms)


async def committed(scene: Scene, count: int) -> list[bytes]:
    """The first values that a reader of committed records gets."""
    async with scene.client.consumer(
        "orders", start="beginning", isolation="read_committed", max_records=count
    ) as consumer:
        return sorted([record.value async for record in consumer if record.value is not None])


def test_records_of_several_partitions_count_together_or_not_at_all() -> None:
    async def work(scene: Scene) -> None:
        async with producer_of(scene) as producer:
            for number in range(6):
                try:
                    async with producer.transaction() as txn:
                        for partition in range(4):
                            await txn.send("orders", b"%d-%d" % (number, partition), partition=partition)
                        if number % 2:
                            raise ZeroDivisionError
                except ZeroDivisionError:
                    pass
        expected = [b"%d-%d" % (number, partition) for number in (0, 2, 4) for partition in range(4)]
        assert await committed(scene, 12) == expected

    play(work, **SETTINGS)


def test_an_operator_sees_and_aborts_what_is_open() -> None:
    async def work(scene: Scene) -> None:
        transactions = scene.client.admin.transactions
        async with producer_of(scene) as producer:
            with pytest.raises(TransactionAborted, match="operator"):
                async with producer.transaction() as txn:
                    await txn.send("orders", b"lost", partition=1)
                    (listed,) = await transactions.list(states=["ongoing"])
                    (facts,) = await transactions.describe("payments")
                    assert (facts.producer_epoch, facts.partitions) == (listed.producer_epoch, (("orders", 1),))
                    with pytest.raises(InvalidTransactionState):
                        await transactions.abort("payments", producer_epoch=listed.producer_epoch + 1)
                    await transactions.abort("payments", producer_epoch=listed.producer_epoch)
            async with producer.transaction() as txn:
                await txn.send("orders", b"kept", partition=1)
        assert await committed(scene, 1) == [b"kept"]
        (facts,) = await transactions.describe("payments")
        assert (facts.last_outcome, facts.timeout_ms) == ("commit", 60_000)

    play(work, **SETTINGS)


def test_ids_that_are_not_in_memory_are_listed_and_forgotten_when_nobody_uses_them() -> None:
    async def work(scene: Scene) -> None:
        transactions = scene.client.admin.transactions
        names = [f"id-{number}" for number in range(10, 40)]
        for name in names:
            async with producer_of(scene, name) as producer, producer.transaction() as txn:
                await txn.send("orders", b"a", partition=0)
        await scene.sleep(2_000)  # until the store has all of them, and the memory has none
        async with producer_of(scene, "last") as producer, producer.transaction() as txn:
            await txn.send("orders", b"a", partition=0)
            assert [listing.transactional_id for listing in await transactions.list()] == [*names, "last"]
            assert [listing.transactional_id for listing in await transactions.list(states=["ongoing"])] == ["last"]
            await scene.sleep(32_000)
            assert [listing.transactional_id for listing in await transactions.list()] == ["last"]
            with pytest.raises(TransactionalIdNotFound):
                await transactions.describe("id-10")

    play(
        work,
        groups__cache_keys_max=0,
        transactions__id_expiration_ms=30_000,
        transactions__id_expiration_check_interval_ms=1_000,
        **SETTINGS,
    )


def test_a_producer_whose_id_was_forgotten_goes_on_with_its_next_transaction() -> None:
    async def work(scene: Scene) -> None:
        async with producer_of(scene) as producer:
            async with producer.transaction() as txn:
                await txn.send("orders", b"before", partition=0)
            await scene.sleep(5_000)
            with pytest.raises(TransactionAborted, match="has expired"):
                async with producer.transaction() as txn:
                    await txn.send("orders", b"lost", partition=0)
            async with producer.transaction() as txn:
                await txn.send("orders", b"after", partition=0)
        assert await committed(scene, 2) == [b"after", b"before"]

    play(work, transactions__id_expiration_ms=3_000, transactions__id_expiration_check_interval_ms=500, **SETTINGS)


def test_metrics_show_what_is_open_how_it_ended_and_what_is_overdue() -> None:
    async def work(scene: Scene) -> None:
        async def scrape() -> dict[str, float]:
            (facts,) = await scene.client.admin.transactions.describe("payments")
            node = scene.world.nodes[facts.coordinator_id].node
            assert node is not None
            _, _, text = await node.metrics.answer()
            pairs = (line.rsplit(" ", 1) for line in text.decode().splitlines())
            return {
                name: float(value) for name, value in pairs if name.startswith((TRANSACTIONS, LOADS)) and value != "0.0"
            }

        async with producer_of(scene) as producer:
            async with producer.transaction() as txn:
                await txn.send("orders", b"a", partition=0)
                await scene.sleep(3_000)
                found = await scrape()
                assert found['logcluster_transactions_open{state="ongoing"}'] == 1
                assert found["logcluster_transaction_oldest_seconds"] >= 3
                assert "logcluster_transaction_overdue_seconds" not in found
            await scene.sleep(100)
            found = await scrape()
            assert found.pop(LOADS) >= 1, "nothing but transactions has a coordinator here"
            assert found == {'logcluster_transactions_ended_total{cause="producer",outcome="commit"}': 1}

    play(work, **SETTINGS)


def test_a_transaction_that_takes_too_long_is_aborted_and_the_next_one_works() -> None:
    async def work(scene: Scene) -> None:
        async with producer_of(scene, timeout_ms=1_000) as producer:
            with pytest.raises(TransactionAborted, match="timeout"):
                async with producer.transaction() as txn:
                    await txn.send("orders", b"late", partition=0)
                    await scene.sleep(2_500)
            async with producer.transaction() as txn:
                await txn.send("orders", b"in time", partition=0)
        assert await committed(scene, 1) == [b"in time"]

    play(work, **SETTINGS)


def test_the_instance_before_is_told_that_it_is_fenced() -> None:
    async def work(scene: Scene) -> None:
        async with producer_of(scene) as old:
            with pytest.raises(ProducerFenced):
                async with old.transaction() as txn:
                    await txn.send("orders", b"old", partition=0)
                    async with producer_of(scene) as new, new.transaction() as other:
                        await other.send("orders", b"new", partition=0)
            with pytest.raises(ProducerFenced):
                old.transaction()
        assert await committed(scene, 1) == [b"new"]

    play(work, **SETTINGS)


@pytest.mark.parametrize("seed", range(3))
def test_transactions_stay_whole_while_brokers_crash(seed: int) -> None:
    async def work(scene: Scene) -> None:
        done: list[int] = []

        async def write(number: int) -> None:
            async with producer_of(scene, f"writer-{number}") as producer:
                for round_number in range(12):
                    value = 100 * number + round_number
                    try:
                        async with producer.transaction() as txn:
                            for partition in range(4):
                                await txn.send("orders", b"%d" % value, partition=partition)
                        done.append(value)
                    except TransactionAborted:
                        pass
                    await scene.sleep(200)

        writers = [asyncio.ensure_future(write(number)) for number in range(4)]
        for machine in scene.world.nodes.values():
            await scene.sleep(1_000)
            machine.crash()
            await scene.world.wait(lambda machine=machine: machine.is_active, timeout_ms=60_000, what="its return")
        for writer in writers:
            await writer
        assert len(done) > 24
        values = await committed(scene, 4 * len(done))
        assert values == sorted(b"%d" % value for value in done for _ in range(4))

    play(work, seed=seed, **SETTINGS)

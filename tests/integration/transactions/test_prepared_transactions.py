"""Transactions whose records wait for a decision, on whole nodes in virtual time."""

from __future__ import annotations

import asyncio
import random
from contextlib import AsyncExitStack
from itertools import pairwise
from typing import Any

import pytest
from support.cluster.group_scene import Scene, play

from logcluster.broker.coordinators.transactions.check_back import CheckBacks
from logcluster.client.client import Client
from logcluster.client.misuse import is_misuse
from logcluster.client.transactions.instance import Instance
from logcluster.client.transactions.transaction import Transaction
from logcluster.model.errors import (
    InvalidRecord,
    InvalidRequest,
    InvalidTimestamp,
    InvalidTransactionState,
    LogClusterError,
    MessageTooLarge,
    NotCoordinator,
    ProducerFenced,
    RequestTimedOut,
    StorageQuotaExceeded,
    TransactionAborted,
    TransactionalIdNotFound,
)
from logcluster.node.components.transactions import Transactions
from logcluster.wire.gen.logcluster.v1 import transactions_pb2 as pb

SETTINGS = {"transactions__partitions": 4}


async def prepare(client: Client, *values: bytes, name: str = "billing", **options: Any) -> str:
    async with client.producer(transactional_id=name) as producer, producer.transaction(prepare=True) as txn:
        for number, value in enumerate(values):
            await txn.send("orders", value, partition=number % 4)
        return await txn.prepare(**options)


async def read(client: Client) -> list[bytes | None]:
    """All committed records. A commit returns before its markers are written, so this first waits, in virtual time."""
    await asyncio.sleep(0.1)
    consumer = client.consumer("orders", start="earliest", until="end", isolation="read_committed")
    async with consumer:
        return sorted([record.value async for record in consumer])


def test_records_exist_once_they_are_committed_and_only_then() -> None:
    async def work(scene: Scene) -> None:
        client = scene.client
        token = await prepare(client, b"1", b"2", b"3")
        await scene.write(1)
        assert await read(client) == [b"0"], "nobody waits for what is undecided"
        prepared = client.resume(token)
        assert [record.value for record in await prepared.records()] == [b"1", b"2", b"3"]
        await prepared.commit()
        assert await read(client) == [b"0", b"1", b"2", b"3"]
        assert (await prepared.describe()).state == "commit"
        for used in (prepared.commit, prepared.abort, client.resume(token).commit):
            with pytest.raises(InvalidTransactionState, match="already committed"):
                await used()
        assert len(await read(client)) == 4

    play(work, **SETTINGS)


def test_records_that_are_aborted_never_exist() -> None:
    async def work(scene: Scene) -> None:
        client = scene.client
        token = await prepare(client, b"1")
        await client.resume(token).abort()
        for used in (client.resume(token).commit, client.resume(token).abort):
            with pytest.raises(InvalidTransactionState, match="already aborted") as caught:
                await used()
            assert caught.value.definite
            assert caught.value.facts["outcome"] == "abort"
        assert await client.resume(token).records() == []
        assert await read(client) == []

    play(work, **SETTINGS)


async def log_size(client: Client) -> int:
    """Records and markers in all partitions."""
    return sum(await client.admin.list_offsets("orders"))


def test_nothing_reaches_the_topic_before_the_commit() -> None:
    async def work(scene: Scene) -> None:
        client = scene.client
        committed, aborted = await prepare(client, b"1", b"2", b"3"), await prepare(client, b"4")
        await client.resume(aborted).abort()
        await scene.sleep(1_000)
        assert await log_size(client) == 0
        await client.resume(committed).commit()
        async with client.consumer("orders", start="earliest", until="end") as consumer:
            assert sorted([record.value async for record in consumer]) == [b"1", b"2", b"3"]

    play(work, **SETTINGS)


@pytest.mark.parametrize("values", [[], [b"1"]])
def test_an_ordinary_transaction_cannot_be_prepared(values: list[bytes]) -> None:
    async def work(scene: Scene) -> None:
        async with scene.client.producer(transactional_id="billing") as producer:
            with pytest.raises(InvalidTransactionState) as caught:
                async with producer.transaction() as txn:
                    await txn.send_many("orders", values)
                    await txn.prepare()
        assert is_misuse(caught.value)
        assert "transaction(prepare=True)" in caught.value.hint
        assert txn.outcome == "abort"
        assert not await scene.client.admin.transactions.prepared()
        assert await read(scene.client) == []

    play(work, **SETTINGS)


def test_an_ordinary_transaction_beside_a_prepared_one_has_offsets() -> None:
    async def work(scene: Scene) -> None:
        async with scene.client.producer(transactional_id="billing") as producer:
            async with producer.transaction() as txn:
                assert (await txn.send("orders", b"ordinary")).offset == 0
            async with producer.transaction(prepare=True) as txn:
                assert (await txn.send("orders", b"prepared")).offset == -1
                await txn.prepare()

    play(work, **SETTINGS)


def test_held_records_are_written_in_order_if_the_transaction_is_committed_directly() -> None:
    async def work(scene: Scene) -> None:
        async with scene.client.producer(transactional_id="billing") as producer:
            async with producer.transaction(prepare=True) as txn:
                await txn.send("orders", b"dropped", partition=0)
                await txn.abort()
            async with producer.transaction(prepare=True) as txn:
                await txn.send("orders", b"1", partition=0)
                await txn.send("orders", b"2", partition=0)
                txn.send_nowait("orders", b"3", partition=0)
        async with scene.client.consumer("orders", start="earliest", until="end") as consumer:
            assert [record.value async for record in consumer] == [b"1", b"2", b"3"]

    play(work, **SETTINGS)


def test_held_records_are_bounded_by_the_buffer() -> None:
    async def work(scene: Scene) -> None:
        async with scene.client.producer(transactional_id="billing", buffer_size_bytes=2_000) as producer:
            with pytest.raises(InvalidTransactionState, match="buffer_size_bytes"):
                async with producer.transaction(prepare=True) as txn:
                    for _ in range(3):
                        await txn.send("orders", bytes(900))
        assert await log_size(scene.client) == 0

    play(work, **SETTINGS)


def test_held_records_are_not_prepared_for_a_topic_that_was_created_again() -> None:
    async def work(scene: Scene) -> None:
        client = scene.client
        async with client.producer(transactional_id="billing") as producer, producer.transaction(prepare=True) as txn:
            await txn.send("orders", b"1")
            await client.admin.delete_topic("orders")
            await client.admin.create_topic("orders", partitions=4)
            with pytest.raises(LogClusterError, match="orders"):
                await txn.prepare()
        assert not await client.admin.transactions.prepared()

    play(work, **SETTINGS)


@pytest.mark.parametrize(
    ("config", "record", "refusal"),
    [
        ({"cleanup.policy": "compact"}, {"value": b"1"}, InvalidRecord),
        ({"max.message.bytes": "2000"}, {"value": random.Random(1).randbytes(3_000), "key": b"k"}, MessageTooLarge),
        ({"message.timestamp.before.max.ms": "60000"}, {"value": b"1", "timestamp_ms": 1}, InvalidTimestamp),
    ],
)
def test_a_record_that_its_topic_would_refuse_is_not_prepared(
    config: dict[str, str], record: dict[str, Any], refusal: type[LogClusterError]
) -> None:
    async def work(scene: Scene) -> None:
        client = scene.client
        await client.admin.create_topic("strict", partitions=1, config=config)
        await scene.sleep(100)
        async with client.producer(transactional_id="billing") as producer:
            with pytest.raises(refusal):
                async with producer.transaction(prepare=True) as txn:
                    await txn.send("strict", **record)
                    await txn.prepare()
            async with producer.transaction(prepare=True) as txn:
                await txn.send_many("strict", [(b"k", random.Random(seed).randbytes(900)) for seed in range(5)])
                token = await txn.prepare()
        await client.resume(token).commit()
        assert not await client.admin.transactions.prepared()

    play(work, **SETTINGS)


def test_a_fenced_producer_prepares_nothing() -> None:
    async def work(scene: Scene) -> None:
        client = scene.client
        async with client.producer(transactional_id="billing") as producer, producer.transaction(prepare=True) as txn:
            await txn.send("orders", b"1")
            async with client.producer(transactional_id="billing"):
                with pytest.raises(ProducerFenced):
                    await txn.prepare()
        assert not await client.admin.transactions.prepared()

    play(work, **SETTINGS)


def test_records_keep_their_fields_and_their_order() -> None:
    async def work(scene: Scene) -> None:
        client = scene.client
        async with (
            client.producer(transactional_id="billing", batch_size_bytes=1_000) as producer,
            producer.transaction(prepare=True) as txn,
        ):
            for number in range(300):
                txn.send_nowait("orders", b"%d" % number, b"key", [("a", b"1"), ("a", None)], timestamp_ms=number)
            await txn.send("orders", None, b"gone", partition=3)
            token = await txn.prepare("elsewhere")
        assert token.startswith("elsewhere#")
        await client.resume(token).commit()
        async with client.consumer("orders", start="earliest", until="end") as consumer:
            records = [record async for record in consumer]
        keyed = [record for record in records if record.key == b"key"]
        assert [(record.value, record.timestamp_ms) for record in keyed] == [(b"%d" % n, n) for n in range(300)]
        assert len({record.partition for record in keyed}) == 1
        assert list(keyed[0].headers) == [("a", b"1"), ("a", None)]
        assert [record.value for record in records if record.key == b"gone"] == [None]

    play(work, **SETTINGS)


def test_a_transaction_without_records_can_be_prepared_too() -> None:
    async def work(scene: Scene) -> None:
        token = await prepare(scene.client)
        await scene.client.resume(token).commit()
        assert (await scene.client.resume(token).describe()).state == "commit"

    play(work, **SETTINGS)


def test_the_producer_goes_on_after_it() -> None:
    async def work(scene: Scene) -> None:
        client = scene.client
        async with client.producer(transactional_id="billing") as producer:
            async with producer.transaction(prepare=True) as txn:
                await txn.send("orders", b"prepared")
                await txn.prepare()
                for refused in (txn.prepare, txn.abort, txn.commit):
                    with pytest.raises(InvalidTransactionState, match="prepared"):
                        await refused()
            assert txn.outcome is None
            async with producer.transaction() as txn:
                await txn.send("orders", b"committed")
        assert await read(client) == [b"committed"]

    play(work, **SETTINGS)


def test_what_cannot_be_prepared_or_resumed() -> None:
    async def work(scene: Scene) -> None:
        client = scene.client
        async with client.producer(transactional_id="billing") as producer:
            with pytest.raises(InvalidTransactionState, match="960 KiB"):
                async with producer.transaction(prepare=True) as txn:
                    await txn.send_many("orders", [b"x" * 10_000] * 100)
                    await txn.prepare()
            with pytest.raises(InvalidTransactionState, match="offsets"):
                async with (
                    client.consumer("orders", group="billing") as consumer,
                    producer.transaction(consumer, prepare=True) as txn,
                ):
                    await txn.prepare()
            with pytest.raises(InvalidRequest):
                async with producer.transaction(prepare=True) as txn:
                    await txn.prepare("x" * 250)
            async with producer.transaction() as txn:
                await txn.send("orders", b"after all")
        assert await read(client) == [b"after all"]
        made_up = client.resume("billing#00000000-0000-0000-0000-000000000000")
        for asked in (made_up.commit, made_up.abort, made_up.describe, made_up.records):
            with pytest.raises(TransactionalIdNotFound):
                await asked()
        for malformed in ("", "billing", "billing#1", 7):
            with pytest.raises(InvalidRequest):
                client.resume(malformed)  # type: ignore[arg-type]

    play(work, **SETTINGS)


# -- who decides at the same time, and who dies meanwhile --------------------------------------------------------------


def test_of_many_who_commit_at_once_records_come_once() -> None:
    async def work(scene: Scene) -> None:
        client = scene.client
        token = await prepare(client, b"1", b"2", b"3", b"4")

        async def commit() -> str:
            try:
                await client.resume(token).commit()
            except (InvalidTransactionState, ProducerFenced, TransactionAborted) as error:
                assert error.definite
                return type(error).__name__
            return "committed"

        outcomes = await asyncio.gather(*(commit() for _ in range(5)))
        while (await client.resume(token).describe()).state == "undecided":
            outcomes.append(await commit())
        assert outcomes.count("committed") == 1
        assert await read(client) == [b"1", b"2", b"3", b"4"]

    play(work, **SETTINGS)


def test_a_commit_that_is_overtaken_by_an_abort_says_so(monkeypatch: pytest.MonkeyPatch) -> None:
    async def work(scene: Scene) -> None:
        client = scene.client
        token = await prepare(client, b"1")
        send = Transaction.commit

        async def abort_first(transaction: Transaction) -> None:
            await client.resume(token).abort()
            await send(transaction)

        monkeypatch.setattr(Transaction, "commit", abort_first)
        with pytest.raises(InvalidTransactionState, match="already aborted"):
            await client.resume(token).commit()
        assert await read(client) == []

    play(work, **SETTINGS)


def test_a_commit_that_fails_half_way_forgets_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    async def work(scene: Scene) -> None:
        client = scene.client
        token = await prepare(client, b"1")

        async def fail(_: Transaction) -> None:
            raise RuntimeError("the process is gone")

        with monkeypatch.context() as patch:
            patch.setattr(Transaction, "commit", fail)
            with pytest.raises(RuntimeError):
                await client.resume(token).commit()
        assert (await client.resume(token).describe()).state == "undecided"
        await client.resume(token).commit()
        assert await read(client) == [b"1"]

    play(work, **SETTINGS)


def test_who_got_no_answer_asks_again_and_hears_that_it_was_committed(monkeypatch: pytest.MonkeyPatch) -> None:
    async def work(scene: Scene) -> None:
        client = scene.client
        prepared = client.resume(await prepare(client, b"1"))
        commit = Instance.commit

        async def lose_the_answer(*arguments: Any, **options: Any) -> None:
            await commit(*arguments, **options)
            raise RequestTimedOut

        with monkeypatch.context() as patch:
            patch.setattr(Instance, "commit", lose_the_answer)
            with pytest.raises(RequestTimedOut) as caught:
                await prepared.commit()
            assert not caught.value.definite
        await prepared.commit()
        with pytest.raises(InvalidTransactionState, match="already committed"):
            await client.resume(prepared.token).commit()
        assert await read(client) == [b"1"]

    play(work, **SETTINGS)


def test_records_survive_their_coordinator() -> None:
    async def work(scene: Scene) -> None:
        client = scene.client
        tokens = [await prepare(client, b"%d" % number, name=f"billing-{number}") for number in range(6)]
        scene.world.nodes[1].crash()
        await client.resume(tokens[0]).abort()
        for token in tokens[1:]:
            await client.resume(token).commit()
        assert await read(client) == [b"1", b"2", b"3", b"4", b"5"]

    play(work, **SETTINGS)


# -- the cluster asks back ---------------------------------------------------------------------------------------------


class Owner:
    """Answers questions, and notes them with the time."""

    def __init__(self, scene: Scene, answer: object = True) -> None:
        self.scene = scene
        self.answer = answer
        self.asked: list[tuple[int, str]] = []

    async def decide(self, token: str) -> Any:
        self.asked.append((self.scene.process.clock.monotonic_ms(), token))
        if isinstance(self.answer, Exception):
            raise self.answer
        return self.answer

    async def wait(self, count: int) -> None:
        while len(self.asked) < count:
            await self.scene.sleep(50)


async def settled(client: Client, token: str) -> str:
    """How it ended, once it has."""
    while (state := (await client.resume(token).describe()).state) == "undecided":
        await client._open().clock.sleep_ms(50)
    return state


@pytest.mark.parametrize(("answer", "outcome"), [(True, "commit"), (False, "abort")])
def test_a_client_is_asked_and_its_answer_carried_out(answer: bool, outcome: str) -> None:
    async def work(scene: Scene) -> None:
        owner = Owner(scene, answer)
        async with scene.client.check_back("billing", owner.decide):
            token = await prepare(scene.client, b"1")
            begun_ms = scene.process.clock.monotonic_ms()
            assert await settled(scene.client, token) == outcome
            ((asked_ms, asked),) = owner.asked
            assert asked == token
            assert 5_000 < asked_ms - begun_ms <= 7_000
        assert await read(scene.client) == ([b"1"] if answer else [])

    play(work, **SETTINGS)


@pytest.mark.parametrize("answer", [None, RuntimeError("no database"), "yes"])
def test_who_does_not_know_yet_is_asked_again_after_longer_pauses(answer: object) -> None:
    async def work(scene: Scene) -> None:
        owner = Owner(scene, answer)
        async with scene.client.check_back("billing", owner.decide):
            token = await prepare(scene.client, b"1")
            await owner.wait(3)
            times = [asked_ms for asked_ms, _ in owner.asked]
            assert [round((after - before) / 1_000) for before, after in pairwise(times)] == [2, 4]
            await scene.sleep(60_000)
            assert len(owner.asked) == 4, "then it is left to people"
            facts = await scene.client.resume(token).describe()
            assert (facts.state, facts.asked_count, facts.next_question_ms) == ("undecided", 4, None)

    play(work, transactions__check_back_delay_ms=1_000, transactions__check_back_count_max=4, **SETTINGS)


def test_a_client_that_comes_later_is_asked_what_was_due_while_there_was_none() -> None:
    async def work(scene: Scene) -> None:
        tokens = [await prepare(scene.client, b"%d" % number) for number in range(40)]
        other = await prepare(scene.client, b"x", name="other")
        await scene.sleep(100_000)
        owner = Owner(scene)
        async with scene.client.check_back("billing", owner.decide):
            for token in tokens:
                assert await settled(scene.client, token) == "commit"
        assert sorted(token for _, token in owner.asked) == sorted(tokens)
        assert (await scene.client.resume(other).describe()).asked_count == 0

    play(work, **SETTINGS)


def test_clients_take_turns() -> None:
    async def work(scene: Scene) -> None:
        owners = [Owner(scene, answer) for answer in (None, True)]
        async with AsyncExitStack() as stack:
            for owner in owners:
                await stack.enter_async_context(scene.client.check_back("billing", owner.decide))
            token = await prepare(scene.client, b"1")
            assert await settled(scene.client, token) == "commit"
        assert len(owners[0].asked) <= 1

    play(work, **SETTINGS)


def test_the_next_coordinator_asks_where_the_last_one_stopped() -> None:
    async def work(scene: Scene) -> None:
        owner = Owner(scene, None)
        async with scene.client.check_back("billing", owner.decide):
            token = await prepare(scene.client, b"1")
            await owner.wait(1)
            (place,) = await coordinators(scene.client, "billing#")
            scene.world.nodes[place].crash()
            await owner.wait(2)
            facts = await scene.client.resume(token).describe()
            assert facts.asked_count == 2
            owner.answer = True
            assert await settled(scene.client, token) == "commit"
        assert await read(scene.client) == [b"1"]

    play(work, **SETTINGS)


async def questions_of(scene: Scene) -> CheckBacks:
    """Those of the broker that coordinates `billing`."""
    (place,) = await coordinators(scene.client, "billing#")
    questions = scene.world.nodes[place].node.components.require(Transactions).prepared.check_backs  # type: ignore[union-attr]
    assert isinstance(questions, CheckBacks)
    return questions


def test_undecided_ones_are_listed_and_measured() -> None:
    async def work(scene: Scene) -> None:
        listed = scene.client.admin.transactions
        first, second = [await prepare(scene.client, b"%d" % number) for number in range(2)]
        await scene.sleep(10_000)
        assert [facts.token for facts in await listed.prepared()] == [first, second]
        (place,) = await coordinators(scene.client, "billing#")

        async def scrape() -> list[float]:
            node = scene.world.nodes[place].node
            assert node is not None
            _, _, text = await node.metrics.answer()
            found = dict(line.rsplit(" ", 1) for line in text.decode().splitlines())
            names = ("logcluster_transactions_undecided", "logcluster_transaction_undecided_oldest_seconds")
            return [float(found[name]) for name in names]

        count, oldest_s = await scrape()
        assert count == 2
        assert oldest_s >= 10
        await scene.client.resume(first).abort()
        assert [facts.token for facts in await listed.prepared()] == [second]
        await scene.client.resume(second).commit()
        assert await scrape() == [0, 0]
        assert not await listed.prepared()

    play(work, **SETTINGS)


def test_what_is_decided_while_a_leadership_begins_is_not_taken_for_undecided() -> None:
    async def work(scene: Scene) -> None:
        token = await prepare(scene.client, b"1")
        questions = await questions_of(scene)
        runtime = questions._runtime
        shard = runtime.shard_of(token)
        read_store = runtime.store.read

        async def read_slowly(reading: Any) -> Any:
            found = await read_store(reading)
            assert found
            await scene.client.resume(token).abort()
            return found

        await scene.sleep(1_000)  # until the store has it
        questions.on_state(shard.partition.topic_partition, "active")
        runtime.store.read = read_slowly  # type: ignore[method-assign]
        while questions.coverage.loading:
            await scene.sleep(10)
        assert not questions.undecided

    play(work, **SETTINGS)


@pytest.mark.parametrize("is_written", [False, True])
def test_a_question_does_not_go_with_the_client_that_was_about_to_hear_it(is_written: bool) -> None:
    async def work(scene: Scene) -> None:
        token = await prepare(scene.client, b"1")
        questions = await questions_of(scene)
        listening = asyncio.ensure_future(anext(questions.watch("billing")))
        await scene.sleep(100)
        other = asyncio.ensure_future(anext(questions.watch("billing")))
        await scene.sleep(100)
        assert not listening.done()
        questions._plan(token, questions._undecided[token]._replace(due_ms=0))
        if is_written:
            await asyncio.sleep(0)
        listening.cancel()
        with pytest.raises(asyncio.CancelledError):
            await listening
        assert await other == token

    play(work, **SETTINGS)


def test_a_client_hears_that_its_name_is_coordinated_elsewhere_now() -> None:
    async def work(scene: Scene) -> None:
        await prepare(scene.client, b"1")
        questions = await questions_of(scene)
        listening = asyncio.ensure_future(anext(questions.watch("billing")))
        await scene.sleep(100)
        (place,) = await coordinators(scene.client, "billing#")
        await scene.client.admin.drain_broker(place)
        with pytest.raises(NotCoordinator):
            await listening
        with pytest.raises(NotCoordinator):
            await anext(questions.watch("billing"))
        assert not questions._names
        assert not questions.undecided

    play(work, **SETTINGS)


async def coordinators(client: Client, *ids: str) -> list[int]:
    answer = await client._open().connections.ask_any(
        lambda stubs: stubs.transactions.FindTransactionCoordinators,
        pb.FindTransactionCoordinatorsRequest(transactional_ids=ids),
        timeout_ms=5_000,
    )
    return [found.broker_id for found in answer.coordinators]


def test_a_full_storage_quota_refuses_to_prepare_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    attempts = []

    async def refuse(*arguments: Any) -> None:
        attempts.append(arguments)
        raise StorageQuotaExceeded

    async def work(scene: Scene) -> None:
        with pytest.raises(StorageQuotaExceeded):
            await prepare(scene.client, b"1")

    monkeypatch.setattr("logcluster.broker.requests.prepared_records.PreparedRecordChecks.__call__", refuse)
    play(work, **SETTINGS)
    assert len(attempts) == 1

"""Each ablation about clients of Apache Kafka takes its safeguard away: shown on one connection, and on one group."""

from __future__ import annotations

from support.core.classic_bench import DELAY_MS, ClassicBench, assignment
from support.core.transaction_bench import Bench
from support.kafka.kafka_wire import DIRECT, Wire, frame, until
from support.sim.ablations_support import proves, proves_async

from logcluster.model.errors import IllegalGeneration, InvalidTransactionState, TransactionAborted


async def test_answers_keep_the_order_of_the_requests() -> None:
    async def is_kept() -> bool:
        async with Wire() as wire:
            client = await wire.connect()
            wire.handlers.is_holding = True
            client.send(frame(DIRECT.key, 0, 1, b"a"), frame(DIRECT.key, 0, 2, b"b"))
            await until(lambda: len(wire.handlers.held) == 2)
            wire.handlers.release(b"b", b"a")
            return [(await client.answer())[0] for _ in range(2)] == [1, 2]

    await proves_async("kafka-answer-order", is_kept)


def test_an_old_generation_commits_nothing() -> None:
    def is_kept() -> bool:
        bench = ClassicBench()
        bench.gather("a", "b")
        try:
            bench.commit_all(bench.ids["a"], [bench.item("t-0", 1)], bench.generations["a"] - 1)
        except IllegalGeneration:
            return True
        return False

    proves("classic-commit-fence", is_kept)


def test_nobody_but_the_leader_assigns() -> None:
    def is_kept() -> bool:
        bench = ClassicBench()
        for name in ("a", "b"):
            bench.enter(name)
        bench.let_time_pass(DELAY_MS)
        for name in ("a", "b"):
            bench.outcome(name)
        return bench.sync("b") is None

    proves("classic-leader-assigns", is_kept)


def test_a_generation_begins_without_an_assignment() -> None:
    def is_kept() -> bool:
        bench = ClassicBench()
        bench.gather("a", "b")
        bench.go("b")
        bench.enter("a")
        bench.let_time_pass(DELAY_MS)
        bench.outcome("a")
        answer = bench.sync("a", assignments={"a": assignment("t-0", "t-1")})
        return answer is not None and answer.assignment == assignment("t-0", "t-1")

    proves("classic-new-assignment", is_kept)


def test_a_round_waits_for_everybody() -> None:
    def is_kept() -> bool:
        bench = ClassicBench()
        bench.gather("a", "b")
        bench.enter("c")
        bench.let_time_pass(DELAY_MS)
        return bench.ids["b"] in bench.group.classic_members

    proves("classic-round-is-whole", is_kept)


def test_what_is_left_of_an_aborted_transaction_is_no_other_one() -> None:
    def is_kept() -> bool:
        bench = Bench()
        producer = bench.init()
        bench.add(producer, 0)
        bench.abort()
        bench.tell()
        try:
            bench.add(producer, 1)
        except TransactionAborted:
            return True
        return False

    proves("aborted-epoch-is-over", is_kept)


def test_a_late_batch_begins_no_transaction() -> None:
    def is_kept() -> bool:
        bench = Bench()
        producer = bench.init()
        try:
            bench.verify(producer, 0)
        except InvalidTransactionState:
            return True
        return False

    proves("announced-partitions-only", is_kept)

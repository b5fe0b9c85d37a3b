"""Each ablation of consumer groups takes its safeguard away: shown on one group, one turn, one shard at the bench."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Coroutine
from random import Random
from types import SimpleNamespace
from typing import Any, cast

from support.broker.coordinator_bench import Bench as ShardBench, in_virtual_time, look, write
from support.client.made_columns import some_columns
from support.core.group_bench import Bench
from support.sim.ablations_support import proves, proves_async

from logcluster.client.fetching.deliveries import Deliveries
from logcluster.client.fetching.subscription import PartitionState
from logcluster.client.group.commits import Commits, Position
from logcluster.client.group.membership import AssignedPartition, MemberOptions, Membership
from logcluster.model.errors import LogClusterError
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.model.invariants import InvariantViolation
from logcluster.storage.kv_store import Batch, MemoryKeyValueStore
from logcluster.storage.shard_store import ShardStore, begin_anew_after_boot
from logcluster.wire.gen.logcluster.v1 import groups_pb2


def is_refused(bench: Bench, member_id: str, word: str, **fields: Any) -> bool:
    try:
        return bench.commit(member_id, word, 1, **fields) is not None
    except LogClusterError:
        return True


def test_who_is_no_member_commits_nothing() -> None:
    def is_kept() -> bool:
        bench = Bench(t=1)
        bench.join("a", "t")
        bench.join("b", "t")
        bench.leave("a")
        return is_refused(bench, "a", "t-0", epoch=1)

    proves("commit-by-members-only", is_kept)


def test_a_member_commits_only_what_it_has() -> None:
    def is_kept() -> bool:
        bench = Bench(t=2)
        bench.join("a", "t")
        bench.join("b", "t")
        bench.settle()
        other = bench.has("b")
        return is_refused(bench, "a", other)

    proves("commit-fence", is_kept)


def test_a_commit_that_comes_late_undoes_nothing() -> None:
    def is_kept() -> bool:
        bench = Bench(t=1)
        bench.join("a", "t")
        bench.commit_all("a", [bench.item("t-0", 8)], sequence=2)
        with contextlib.suppress(LogClusterError):
            bench.commit_all("a", [bench.item("t-0", 3)], sequence=1)
        return bench.fetch("t-0") == {"t-0": 8}

    proves("commit-order", is_kept)


def test_a_store_with_a_hole_is_begun_anew() -> None:
    shard = TopicIdPartition(TopicId(b"t" * 16), 0)

    def is_kept() -> bool:
        for seed in range(20):
            memory = MemoryKeyValueStore()
            begin_anew_after_boot(memory, "boot 1")
            memory.write(Batch(), sync=True)
            store = ShardStore(memory)
            for offset in range(10):
                store.apply(shard, [(b"%d" % offset, b"")], next_offset=offset + 1, leader_epoch=1)
            memory.crash(Random(seed))
            begin_anew_after_boot(memory, "boot 2")
            position = store.position(shard)
            if position is not None and len(store.read(shard, b"")) != position.next_offset:
                return False
        return True

    proves("coordinator-store-of-one-boot", is_kept)


def test_a_partition_is_given_when_it_is_free() -> None:
    def is_kept() -> bool:
        bench = Bench(t=2)
        bench.join("a", "t")
        try:
            bench.join("b", "t")
        except InvariantViolation:  # the group has checked itself
            return False
        return bench.has("b") == ""

    proves("partition-is-free-first", is_kept)


def test_a_partition_is_free_when_its_holder_says_so() -> None:
    def is_kept() -> bool:
        bench = Bench(t=2)
        bench.join("a", "t")
        bench.join("b", "t")
        bench.beat("a")
        return bench.gives_up("a") != ""

    proves("two-step-revocation", is_kept)


def test_a_heartbeat_from_before_the_assignment_frees_nothing() -> None:
    def is_kept() -> bool:
        bench = Bench(t=2)
        version = bench.join("a", "t").assignment_version
        bench.join("b", "t")
        bench.beat("a", assignment_version=version)
        given_up = bench.gives_up("a")
        bench.beat("a", owned="", assignment_version=version)
        return bench.gives_up("a") == given_up != ""

    proves("owned-of-the-newest-assignment", is_kept)


def commit_limit(*, has_arrived: bool) -> int | None:
    """Below which offset a consumer commits that has taken records 5 to 8, and the application has them or not yet."""
    state = PartitionState("t", 0, start="earliest")
    state.move(5)
    deliveries = Deliveries()
    deliveries.buffer(state, some_columns("t", 0, range(5, 9)), 9)
    deliveries.take(None)
    if has_arrived:
        deliveries.arrived(now_ms=1)
    return deliveries.commit_limit(state)


def test_what_is_with_the_application_is_not_done() -> None:
    proves("commit-what-came-back", lambda: commit_limit(has_arrived=True) == 5)


async def test_a_commit_that_waited_is_of_the_membership_in_which_its_records_were_read() -> None:
    async def is_kept() -> bool:
        membership = Membership(MemberOptions(group="g", topics=("t",)), iter("ab").__next__)
        calls = SimpleNamespace(call=lambda group, method, request, **options: sent.append(request.member_id) or turn())
        sent: list[str] = []

        async def turn() -> groups_pb2.CommitOffsetsResponse:
            await asyncio.sleep(0)
            membership.lose(is_forgotten=len(sent) == 1)
            return groups_pb2.CommitOffsetsResponse(results=[groups_pb2.OffsetCommitResult()])

        commits = Commits(membership, cast(Any, calls))
        position = {AssignedPartition("t", b"t" * 16, 0): Position(5, None)}
        await asyncio.gather(commits.commit(position), commits.commit(position))
        return sent == ["a", "a"]

    await proves_async("commit-as-who-read", is_kept)


def test_what_a_read_gathers_is_not_done() -> None:
    proves("commit-what-was-handed-out", lambda: commit_limit(has_arrived=False) == 5)


# -- coordinators ----------------------------------------------------------------------------------------------------


def held(scene: Callable[[], Coroutine[Any, Any, bool]]) -> bool:
    """Run a scene in virtual time; returns what it returns."""
    answers: list[bool] = []

    async def run() -> None:
        answers.append(await scene())

    in_virtual_time(run)()  # type: ignore[unused-coroutine]
    return answers[0]


def test_an_answer_waits_for_the_commit() -> None:
    async def scene() -> bool:
        async with ShardBench() as bench:
            await bench.serve()
            answer = bench.ask("a", write("a", x="1"))
            await bench.pass_time()
            return not answer.done()

    proves("answer-after-commit", lambda: held(scene))


def test_a_question_waits_for_the_proof_that_its_coordinator_leads() -> None:
    async def scene() -> bool:
        async with ShardBench() as bench:
            await bench.serve()
            answer = bench.ask("a", look, is_linearizable=True)
            await bench.pass_time()
            return not answer.done()

    proves("fetch-is-not-stale", lambda: held(scene))


def test_a_coordinator_serves_when_it_knows_everything_from_before() -> None:
    async def scene() -> bool:
        async with ShardBench() as bench:
            bench.follow(1)
            bench.replicate((b"a/live", b"1"), epoch=1)
            await bench.pass_time(100)
            bench.replicate((b"a/live", b"2"), epoch=1, is_committed=False)
            bench.lead(2)
            await bench.pass_time(100)
            return bench.shard.state == "loading"

    proves("load-to-the-epoch-start", lambda: held(scene))

"""Transaction scenarios: late requests, zombie instances, and crashes between two steps (P5)."""

from __future__ import annotations

from typing import Final

from logcluster.model.errors import LogClusterError
from logcluster.model.internal_topics import GROUP_TOPIC, TRANSACTION_TOPIC
from logcluster_sim.echoes import Echoes, HeardCall, channels_of
from logcluster_sim.scenarios.scenario import Scenario
from logcluster_sim.scenarios.stage import OffScript, Stage, StageOptions
from logcluster_sim.scenarios.transactional_actor import CHAIN, TransactionalActor
from logcluster_sim.workload.grouping import group_in_memory

ONE_SHARD: Final = StageOptions(settings={"transactions.partitions": 1, "groups.partitions": 1})


async def _actor(
    stage: Stage, name: str = "teller", *, timeout_ms: int = 20_000, source: str = ""
) -> TransactionalActor:
    """An instance of one transactional id; with a source, of an id of its own."""
    actor = TransactionalActor(
        stage.world, stage.ledger, name, name if source else "accounts", timeout_ms=timeout_ms, source=source
    )
    await actor.open()
    return actor


async def _accounts(stage: Stage) -> None:
    """Two topics with different leaders."""
    await stage.create_topic("debits", [0, 1, 2])
    await stage.create_topic("credits", [1, 2, 0])


def _must(done: bool, actor: TransactionalActor) -> None:
    if not done:
        raise OffScript(f"a step failed: {actor.error!r}")


async def _transfer(actor: TransactionalActor) -> None:
    """A whole transaction."""
    _must(await actor.begin(), actor)
    _must(await actor.send("debits"), actor)
    _must(await actor.send("credits"), actor)
    _must(await actor.commit(), actor)


def _last(echoes: Echoes, method: str) -> HeardCall:
    calls = [call for call in echoes.calls if call.method == method]
    if not calls:
        raise OffScript(f"{method} was never called")
    return calls[-1]


async def _arrives_late(stage: Stage, echoes: Echoes, call: HeardCall) -> LogClusterError | None:
    """A call arrives once more; returns how it was refused."""
    process = stage.world.process("client-echo")

    async def arrive() -> LogClusterError | None:
        channels = channels_of(process)
        try:
            return await echoes.repeat(call, channels)
        finally:
            await channels.close()

    return await process.spawn(arrive(), name=call.method)


async def _late_commit(stage: Stage) -> None:
    await _accounts(stage)
    echoes = Echoes()
    with echoes.listening():
        actor = await _actor(stage)
        await _transfer(actor)
        commit = _last(echoes, "EndTransaction")
        _must(await actor.begin(), actor)
        _must(await actor.send("debits"), actor)
        await _arrives_late(stage, echoes, commit)
        await stage.sleep(50)
        await actor.send("credits")
        await actor.abort()


async def _prepared(stage: Stage) -> None:
    await _accounts(stage)
    actor = await _actor(stage)
    for is_committed in (True, False):
        _must(await actor.begin(prepare=True), actor)
        _must(await actor.send("debits"), actor)
        _must(await actor.send("credits"), actor)
        _must(await actor.prepare_and_decide(is_committed=is_committed), actor)


async def _late_marker(stage: Stage) -> None:
    await _accounts(stage)
    echoes = Echoes()
    with echoes.listening():
        actor = await _actor(stage)
        await _transfer(actor)
        await stage.wait_until(lambda: any(call.method == "WriteMarkers" for call in echoes.calls), "markers")
        markers = [call for call in echoes.calls if call.method == "WriteMarkers"]
        _must(await actor.begin(), actor)
        _must(await actor.send("debits"), actor)
        _must(await actor.send("credits"), actor)
        for marker in markers:
            await _arrives_late(stage, echoes, marker)
        await actor.abort()


async def _late_record(stage: Stage) -> None:
    await _accounts(stage)
    echoes = Echoes()
    with echoes.listening():
        actor = await _actor(stage)
        await _transfer(actor)
        _must(await actor.begin(), actor)
        _must(await actor.send("debits"), actor)
        stage.cut(1, actor.host)  # which leads "credits"
        sending = stage.world.driver.spawn(actor.send("credits"), name="send")
        await stage.sleep(100)
        record = _last(echoes, "Produce")
        await actor.abort()
        await sending
        actor.kill()
        stage.join(1, actor.host)
        await _arrives_late(stage, echoes, record)


async def _read_too_early(stage: Stage) -> None:
    await _accounts(stage)
    actor = await _actor(stage)
    reader = await stage.reader("reader", "debits", isolation="read_committed")
    _must(await actor.begin(), actor)
    _must(await actor.send("debits"), actor)
    await reader.poll()
    await actor.abort()


async def _answer_lost(stage: Stage) -> None:
    await _accounts(stage)
    actor = await _actor(stage)
    await _transfer(actor)
    coordinator = stage.leader_of(TRANSACTION_TOPIC)
    assert coordinator is not None
    _must(await actor.begin(), actor)
    _must(await actor.send("debits"), actor)
    end = stage.replica(coordinator, TRANSACTION_TOPIC).high_watermark
    stage.hold(coordinator, actor.host)
    committing = stage.world.driver.spawn(actor.commit(), name="commit")
    await stage.wait_until(
        lambda: stage.replica(coordinator, TRANSACTION_TOPIC).high_watermark > end, "the decision is committed"
    )
    stage.crash(coordinator)
    await committing


async def _nobody_told(stage: Stage) -> None:
    await _accounts(stage)
    actor = await _actor(stage)
    await _transfer(actor)
    coordinator = stage.leader_of(TRANSACTION_TOPIC)
    assert coordinator is not None
    away = next(name for name in ("debits", "credits") if stage.leader_of(name) != coordinator)
    leader = stage.leader_of(away)
    assert leader is not None
    _must(await actor.begin(), actor)
    _must(await actor.send(away), actor)
    stage.hold(leader, coordinator)  # it commits with the third node, and hears of no marker
    stage.hold(coordinator, leader)
    _must(await actor.commit(), actor)
    stage.crash(coordinator)
    stage.release(leader, coordinator)
    stage.release(coordinator, leader)


async def _nobody_ends_it(stage: Stage) -> None:
    await _accounts(stage)
    actor = await _actor(stage, timeout_ms=1_500)
    for _ in range(3):
        await _transfer(actor)
    _must(await actor.begin(), actor)
    _must(await actor.send("debits"), actor)
    stage.crash(0)  # which leads "debits", and has told nobody yet that the transaction is open there
    actor.kill()
    await stage.wait_until(lambda: stage.leader_of("debits") not in (0, None), "another node is the leader")
    await stage.sleep(8_000)


def _holds_offsets_back(stage: Stage) -> bool:
    known = group_in_memory(stage.world, CHAIN)
    return known is not None and bool(known[1].pending)


async def _offsets_pending(stage: Stage) -> None:
    await stage.create_topic("orders", [0, 1, 2])
    await stage.create_topic("bills", [0, 1, 2])
    writer = await stage.writer()
    await stage.send(writer, "orders", 3)
    first = await _actor(stage, "first", source="orders")
    _must(await first.begin(), first)
    if await first.process_some("bills") != 3:
        raise OffScript("the first member read unexpected records")
    coordinator, groups = stage.leader_of(TRANSACTION_TOPIC), stage.leader_of(GROUP_TOPIC)
    if coordinator is None or coordinator == groups or groups is None:
        raise OffScript("both coordinators are on one node")
    stage.world.driver.spawn(first.commit(), name="commit")
    await stage.wait_until(lambda: _holds_offsets_back(stage), "the group's offsets are pending")
    stage.hold(first.host, coordinator)  # its commit is on the way
    await stage.sleep(100)
    first.process.pause()
    taking_over = stage.world.driver.spawn(_actor(stage, "second", source="orders"), name="second")
    await stage.sleep(4_000)
    stage.release(first.host, coordinator)
    second = await taking_over
    _must(await second.begin(), second)
    await second.process_some("bills")
    await second.commit()
    first.kill()


async def _zombie(stage: Stage) -> None:
    await _accounts(stage)
    zombie = await _actor(stage, "zombie")
    _must(await zombie.begin(), zombie)
    _must(await zombie.send("debits"), zombie)
    zombie.process.pause()
    successor = await _actor(stage, "successor")
    _must(await successor.begin(), successor)
    _must(await successor.send("debits"), successor)
    zombie.process.resume()
    await zombie.commit()
    await successor.send("credits")
    await successor.abort()


async def _timeout_during_commit(stage: Stage) -> None:
    await _accounts(stage)
    actor = await _actor(stage, timeout_ms=1_500)
    await _transfer(actor)
    coordinator = stage.leader_of(TRANSACTION_TOPIC)
    assert coordinator is not None
    _must(await actor.begin(), actor)
    _must(await actor.send("debits"), actor)
    stage.hold(actor.host, coordinator)
    committing = stage.world.driver.spawn(actor.commit(), name="commit")
    await stage.sleep(2_500)
    stage.release(actor.host, coordinator)
    await committing


async def _leader_dies(stage: Stage) -> None:
    await _accounts(stage)
    actor = await _actor(stage)
    reader = await stage.reader("reader", "debits", isolation="read_committed")
    _must(await actor.begin(), actor)
    _must(await actor.send("debits"), actor)
    stage.crash(0)
    await stage.wait_until(lambda: stage.leader_of("debits") not in (0, None), "another node is the leader")
    await reader.poll(timeout_ms=2_000)
    await actor.abort()


HALF: Final = frozenset({"G1a", "G1c-realtime", "torn-transaction", "lost-write", "unseen"})

SCENARIOS: Final = (
    Scenario(
        name="late-commit",
        title="A duplicate commit request arrives during the next transaction and commits part of it",
        source="KIP-890; Bufstream's report on Kafka's transactions",
        safeguard="each transaction has its own epoch, and a commit request carries that epoch",
        ablation="epoch-per-transaction",
        expected=HALF,
        play=_late_commit,
        options=ONE_SHARD,
    ),
    Scenario(
        name="late-marker",
        title="Duplicate markers of a transaction arrive late and complete the next transaction halfway",
        source="KIP-890; Redpanda #3232",
        safeguard="a marker completes only transactions with a lower epoch than its own",
        ablation="marker-fence",
        expected=HALF,
        play=_late_marker,
        options=ONE_SHARD,
    ),
    Scenario(
        name="late-record",
        title="A record arrives after its transaction was aborted and opens a hanging transaction",
        source="KAFKA-14402; KIP-890",
        safeguard="a partition verifies a transaction with the coordinator before it accepts the first record",
        ablation="enrolment-check",
        expected=frozenset({"orphaned-transaction", "partition-not-readable"}),
        play=_late_record,
        options=ONE_SHARD,
    ),
    Scenario(
        name="read-too-early",
        title="A read_committed consumer receives a record of an open transaction that is later aborted",
        source="KoP #1283; KIP-98",
        safeguard="read_committed consumers stop at the first record of an open transaction",
        ablation="last-stable-offset",
        expected=frozenset({"G1a"}),
        play=_read_too_early,
        options=ONE_SHARD,
    ),
    Scenario(
        name="answer-to-a-commit-lost",
        title="A coordinator commits a transaction and crashes before it responds, and the client sees a failure",
        source="Redpanda #3501",
        safeguard="every coordinator knows the outcome of the last transaction and returns it on a retry",
        ablation="idempotent-end",
        expected=frozenset({"G1a"}),
        play=_answer_lost,
        options=ONE_SHARD,
    ),
    Scenario(
        name="nobody-is-told",
        title="A coordinator crashes after it has responded but before a partition has received the marker",
        source="KIP-664, KAFKA-9144",
        safeguard="the next coordinator resumes sending the markers",
        ablation="ends-across-failovers",
        expected=frozenset({"partition-not-readable"}),
        play=_nobody_told,
        options=ONE_SHARD,
    ),
    Scenario(
        name="nobody-ends-a-continued-transaction",
        title="A transaction starts without its coordinator, and both the client and the partition leader crash",
        source="KIP-664, KIP-890",
        safeguard=(
            "a transaction that may have started in the previous transaction's partitions is aborted after its timeout"
        ),
        ablation="continued-transactions",
        expected=frozenset({"orphaned-transaction", "partition-not-readable"}),
        play=_nobody_ends_it,
        options=ONE_SHARD,
    ),
    Scenario(
        name="offsets-still-pending",
        title=("A member is evicted while its commit is in flight, and the next owner resumes from the earlier offset"),
        source="KIP-447; Redpanda #9571, #10669",
        safeguard="a new owner waits until pending transactional offsets are committed or aborted",
        ablation="stable-offsets",
        expected=frozenset({"chain-duplicate"}),
        play=_offsets_pending,
        options=ONE_SHARD,
    ),
    Scenario(
        name="prepared-records-written-early",
        title=(
            "Records are written to their topics, aborted when the transaction is prepared, and written again "
            "at the commit"
        ),
        source="release 0.2.0",
        safeguard="the client buffers the records of a transaction that will be prepared",
        ablation="prepared-records-held",
        expected=frozenset({"prepared-record-in-topic"}),
        play=_prepared,
        options=ONE_SHARD,
    ),
    Scenario(
        name="zombie-commits",
        title="A producer instance stalls, is replaced, resumes and commits",
        source="KIP-98",
        safeguard="the epoch of a replaced instance is fenced",
        ablation="epoch-per-transaction",
        expected=frozenset({"zombie-transaction", "lost-write"}),
        play=_zombie,
        options=ONE_SHARD,
    ),
    Scenario(
        name="timeout-during-a-commit",
        title="A transaction times out and is aborted while its commit is in flight",
        source="KAFKA-18464, KAFKA-20785",
        safeguard="an aborted transaction stays aborted, and a later commit request returns an error",
        ablation="aborted-stays-aborted",
        expected=frozenset({"lost-write", "unseen"}),
        play=_timeout_during_commit,
        options=ONE_SHARD,
    ),
    Scenario(
        name="leader-of-an-open-transaction-dies",
        title="A partition gets a new leader that does not know about an open transaction",
        source="Redpanda #6018; KIP-98",
        safeguard="every replica tracks the open transactions in its log",
        ablation="transactions-on-followers",
        expected=frozenset({"G1a", "undecided-records-served"}),
        play=_leader_dies,
        options=ONE_SHARD,
    ),
)

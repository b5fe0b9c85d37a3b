"""Scenarios of Kafka clients: responses that make librdkafka lose or repeat a batch, and commits (P1, P4, P5, P6)."""

from __future__ import annotations

import asyncio
import contextlib
import copy
from collections.abc import Coroutine
from dataclasses import dataclass
from typing import Any, Final, TypeVar
from unittest.mock import patch

from kafka.protocol.producer import ProduceRequest

from logcluster.broker.requests import batch_checks
from logcluster.model.errors import LogClusterError
from logcluster.model.internal_topics import GROUP_TOPIC
from logcluster.model.limits import BATCH_SIZE_BYTES_MAX
from logcluster.record.builder import BatchBuilder
from logcluster.record.compression import Compression
from logcluster_sim.check.payload import encode
from logcluster_sim.recording.records import SentRecord
from logcluster_sim.recording.voice import Operation
from logcluster_sim.scenarios.scenario import Scenario
from logcluster_sim.scenarios.stage import OffScript, Stage, StageOptions
from logcluster_sim.workload.kafka.cluster import Cluster
from logcluster_sim.workload.kafka.member import GROUP, Member
from logcluster_sim.workload.kafka.producer import ACKS_ALL, OUT_OF_ORDER_SEQUENCE, InDoubt, new_identity
from logcluster_sim.workload.kafka.transactions import TransactionalProducer

Result = TypeVar("Result")

TOPIC: Final = "orders"
PRODUCE_TIMEOUT_MS: Final = 200
PATIENCE_MS: Final = 30_000
RETRIED_BY_LIBRDKAFKA: Final = frozenset({3, 5, 6, 7, 19, 20, 56, 100})
"""Not taken from the listener, so that a fault there cannot cancel out."""
_OPTIONS: Final = StageOptions(serves_kafka=True, settings={"groups.partitions": 1})
_LIBRDKAFKA: Final = "librdkafka's idempotent producer; KIP-360"


class _Client:
    """The process of a Kafka client."""

    def __init__(self, stage: Stage) -> None:
        self.process = stage.world.process("client-kafka")
        self.cluster = Cluster(
            self.process,
            [machine.kafka_endpoint for machine in stage.world.nodes.values()],
            client_id="kafka",
            age="middle",
            rng=stage.world.stream("kafka"),
            on_fault=lambda what: stage.find("kafka-protocol", what, "crash"),
        )

    async def run(self, work: Coroutine[Any, Any, Result]) -> Result:
        return await self.process.spawn(work, name="script")


@dataclass(slots=True)
class _Batch:
    value: str
    operation: Operation
    sequence: int


class _Producer(_Client):
    """Reacts to errors like librdkafka: after any that it does not retry, it renumbers its batches in a new epoch."""

    def __init__(self, stage: Stage) -> None:
        super().__init__(stage)
        self._ledger, self._voice = stage.ledger, stage.ledger.voice("kafka")
        self._in_flight: list[tuple[_Batch, asyncio.Future[Any]]] = []
        self._sequence = 0

    async def open(self) -> _Producer:
        self._identity = await self.run(new_identity(self.cluster))
        self._connection, _ = await self.run(self.cluster.leader(TOPIC, 0))
        return self

    def send(self, value: str, key: bytes | None = None) -> None:
        """Send a batch of one record, without looking at earlier responses."""
        self._ledger.sent[value] = SentRecord(key, None, ())
        operation = self._voice.invoke("send", [f"{TOPIC}-0", None, value], acks="all", idempotent=True)
        self._transmit(_Batch(value, operation, self._sequence))
        self._sequence += 1

    async def flush(self) -> None:
        """Read the responses, and retry until every batch has an outcome."""
        while self._in_flight:
            in_flight, self._in_flight, renumbers = self._in_flight, [], False
            retries: list[_Batch] = []
            for batch, response in in_flight:
                result = (await response).responses[0].partition_responses[0]
                code = result.error_code
                if not code:
                    for stored in (*retries, batch):  # a success confirms the batches before it too
                        offset = max(0, result.base_offset - (batch.sequence - stored.sequence))
                        self._voice.ok(stored.operation, [f"{TOPIC}-0", offset, stored.value])
                    retries.clear()
                elif code in RETRIED_BY_LIBRDKAFKA or code == OUT_OF_ORDER_SEQUENCE:
                    retries.append(batch)
                else:
                    self._voice.failed(batch.operation, InDoubt())
                renumbers |= code != 0 and code not in RETRIED_BY_LIBRDKAFKA
            if renumbers:
                self._identity, self._sequence = self._identity._replace(epoch=self._identity.epoch + 1), len(retries)
                retries = [_Batch(batch.value, batch.operation, number) for number, batch in enumerate(retries)]
            await self.process.clock.sleep_ms(50)
            for batch in retries:
                self._transmit(batch)

    def _transmit(self, batch: _Batch) -> None:
        builder = BatchBuilder(compression=Compression.GZIP, size_bytes_max=BATCH_SIZE_BYTES_MAX)
        builder.append(self.process.clock.now_ms(), self._ledger.sent[batch.value].key, encode(batch.value, 0), ())
        producer_id, epoch = self._identity
        content = builder.build(producer_id=producer_id, producer_epoch=epoch, base_sequence=batch.sequence)
        part = ProduceRequest.TopicProduceData.PartitionProduceData(index=0, records=content)
        topic = ProduceRequest.TopicProduceData(name=TOPIC, partition_data=[part])
        request = ProduceRequest(
            transactional_id=None, acks=ACKS_ALL, timeout_ms=PRODUCE_TIMEOUT_MS, topic_data=[topic]
        )
        version = self.cluster.version("Produce")
        response = self.process.call(lambda: self._connection.ask(request, version, timeout_ms=PATIENCE_MS))
        self._in_flight.append((batch, response))


async def _batch_in_doubt(stage: Stage) -> tuple[_Producer, int, int]:
    """Let a batch time out after its append. Returns the producer, the leader and the follower, which is down."""
    leader, follower = stage.others(stage.controller())
    await stage.create_topic(TOPIC, [leader, follower])
    producer = await _Producer(stage).open()
    producer.send("first")
    await producer.flush()
    stage.crash(follower)
    producer.send("in-doubt")
    await stage.wait_until(lambda: stage.log_end(leader, TOPIC) == 2, "the batch is appended")
    await stage.sleep(2 * PRODUCE_TIMEOUT_MS)
    await stage.wait_until(lambda: stage.in_sync(TOPIC) == (leader,), "too few replicas are in sync")
    return producer, leader, follower


async def _rejoin(stage: Stage, follower: int) -> None:
    await stage.running(follower)
    await stage.wait_until(lambda: len(stage.in_sync(TOPIC)) == 2, "enough replicas are in sync")
    await stage.sleep(50)


async def _gap_behind_refusal(stage: Stage) -> None:
    producer, _, follower = await _batch_in_doubt(stage)
    producer.send("refused")
    await stage.sleep(20)
    await _rejoin(stage, follower)
    producer.send("behind-the-gap")
    await producer.flush()


async def _first_batch_refused(stage: Stage) -> None:
    leader, follower = stage.others(stage.controller())
    await stage.create_topic(TOPIC, [leader, follower])
    producer = await _Producer(stage).open()
    stage.crash(follower)
    await stage.wait_until(lambda: stage.in_sync(TOPIC) == (leader,), "too few replicas are in sync")
    await stage.sleep(50)
    producer.send("refused")
    await stage.sleep(20)
    await _rejoin(stage, follower)
    producer.send("second")
    producer.send("third")
    await producer.flush()


async def _overload(stage: Stage) -> None:
    producer, leader, follower = await _batch_in_doubt(stage)
    stage.slow_disk(leader, 10)
    with patch.object(batch_checks, "UNCHECKED_BATCHES_SIZE_BYTES_MAX", 1):
        producer.send("waits-for-its-check", key=bytes(batch_checks.DECOMPRESSED_ON_LOOP_SIZE_BYTES_MAX))
        producer.send("refused")
        await stage.sleep(100)
    await _rejoin(stage, follower)  # only now, because a success would resolve the batch in doubt
    await producer.flush()


async def _commit_after_refusal(stage: Stage) -> None:
    await stage.create_topic(TOPIC, stage.others(), max_message_bytes=200)
    client = _Client(stage)
    producer = TransactionalProducer(client.cluster, "bank", timeout_ms=PATIENCE_MS)

    async def commit() -> bool:
        await producer.start()
        try:
            await producer.add([(TOPIC, 0)])
            refused = producer.send_nowait(TOPIC, 0, bytes(300), timestamp_ms=client.process.clock.now_ms())
            await asyncio.wait([refused])  # like aiokafka, it does not look at the result
            await producer.end(commits=True)
        except LogClusterError:
            return False
        finally:
            await producer.close()
        return True

    stage.expect(not await client.run(commit()), "partial-transaction", "it committed without its refused batch")


async def _joined_member(stage: Stage) -> tuple[_Client, Member]:
    await stage.create_topic(TOPIC, stage.others())
    client = _Client(stage)
    member = Member(
        client.cluster,
        "billing",
        [TOPIC],
        instance_id=None,
        protocols=["range"],
        session_timeout_ms=PATIENCE_MS,
        rebalance_timeout_ms=1_000,
    )
    await client.run(member.join(lambda: True))
    return client, member


async def _commit_of_earlier_generation(stage: Stage) -> None:
    (client, member), partition = await _joined_member(stage), (TOPIC, 0)
    outdated, member.must_join = copy.copy(member), True
    await client.run(member.join(lambda: True))
    await client.run(member.commit({partition: 9}))
    await client.run(outdated.commit({partition: 7}))
    offset = (await client.run(member.committed()))[partition]
    stage.expect(offset == 9, "commit-went-back", f"the offset is {offset}, after 9 was acknowledged")


async def _late_commit(stage: Stage) -> None:
    (client, member), partition = await _joined_member(stage), (TOPIC, 0)
    former = stage.leader_of(GROUP_TOPIC)
    assert former is not None
    stage.hold(client.process.name, former)
    late = client.process.spawn(member.commit({partition: 7}), name="late")
    stage.isolate(former)
    await stage.wait_until(lambda: stage.leader_of(GROUP_TOPIC) not in (former, None), "the coordinator has moved")
    for other in stage.others(former):
        stage.join(former, other)
    await stage.wait_until(lambda: former in stage.in_sync(GROUP_TOPIC), "the former coordinator follows")
    for _ in range(20):
        client.cluster.forget_coordinator(GROUP, member.group)
        with contextlib.suppress(LogClusterError):
            if not await client.run(member.commit({partition: 9})):
                break
    else:
        raise OffScript("the new coordinator accepted no commit")
    stage.release(client.process.name, former)
    await late
    offset = (await client.run(member.committed()))[partition]
    stage.expect(offset == 9, "commit-went-back", f"the offset is {offset}, after 9 was acknowledged")


SCENARIOS: Final = (
    Scenario(
        name="gap-behind-a-refusal",
        title="A batch behind a refused one is out of order, so the producer repeats one in doubt in a new epoch",
        source=_LIBRDKAFKA,
        safeguard="batches in flight behind a temporary refusal get a retriable error instead of a sequence error",
        ablation="kafka-gap-is-retried",
        expected=frozenset({"duplicate"}),
        play=_gap_behind_refusal,
        options=_OPTIONS,
    ),
    Scenario(
        name="first-batch-refused",
        title="A new producer's second batch is appended, so it takes its refused first one for delivered",
        source="confluent-kafka-go #921",
        safeguard="a batch of an unknown producer is refused if the one before it on the connection has failed",
        ablation="kafka-first-gap-is-refused",
        expected=frozenset({"lost-write"}),
        play=_first_batch_refused,
        options=_OPTIONS,
    ),
    Scenario(
        name="overload-taken-for-final",
        title="A producer takes the error of an overloaded broker for final, and repeats a batch in a new epoch",
        source=_LIBRDKAFKA,
        safeguard="a temporary produce error has a code that Kafka clients retry",
        ablation="kafka-overload-is-retried",
        expected=frozenset({"duplicate"}),
        play=_overload,
        options=_OPTIONS,
    ),
    Scenario(
        name="commit-after-a-refusal",
        title="A producer ignores that one of its batches was refused, and commits the transaction",
        source="aiokafka's transactional producer",
        safeguard="the coordinator records a refused batch, and aborts a transaction that would commit without it",
        ablation="refusal-prevents-commit",
        expected=frozenset({"partial-transaction"}),
        play=_commit_after_refusal,
        options=_OPTIONS,
    ),
    Scenario(
        name="commit-of-earlier-generation",
        title="A commit from before a rebalance replaces one from after it",
        source="KAFKA-5600",
        safeguard="a member of a classic group commits only in the current generation",
        ablation="classic-commit-fence",
        expected=frozenset({"commit-went-back"}),
        play=_commit_of_earlier_generation,
        options=_OPTIONS,
    ),
    Scenario(
        name="late-forwarded-commit",
        title="A former coordinator forwards a delayed commit, which replaces the member's later one",
        source="a request that the network delays; Kafka's commits have no sequence number",
        safeguard="a coordinator refuses a forwarded commit that a later one may have overtaken",
        ablation="forwarded-commit-is-checked",
        expected=frozenset({"commit-went-back"}),
        play=_late_commit,
        options=_OPTIONS,
    ),
)

"""A transaction cannot commit without a batch that a broker has refused (P5)."""

from __future__ import annotations

import pytest
from kafka.protocol.producer import AddPartitionsToTxnRequest, EndTxnRequest, InitProducerIdRequest

from logcluster.broker.coordinators.internal_topic import coordinator_of
from logcluster.model import errors
from logcluster.model.internal_topics import TRANSACTION_TOPIC
from logcluster_sim.world import World, WorldOptions
from tests.support.kafka.simulated_client import ask, batch_of, produce

ID = "bank"
LARGE = bytes(1_500)
TIMESTAMP_MS = 1_700_000_000_000
BOTH_PROTOCOLS = pytest.mark.parametrize("keeps_epoch", [True, False])


class Bank:
    """A transactional Kafka producer that commits whatever became of its batches."""

    def __init__(self, world: World, client, *, keeps_epoch: bool) -> None:
        self.world, self.client, self.keeps_epoch = world, client, keeps_epoch
        self.incomplete = (errors.InvalidTransactionState if keeps_epoch else errors.TransactionAborted).code

    @property
    def image(self):
        return next(node for node in self.world.nodes.values() if node.is_active).node.context.image()

    @property
    def coordinator(self) -> int:
        return coordinator_of(self.image, TRANSACTION_TOPIC, ID).broker_id

    def leader(self, topic: str) -> int:
        found = self.image.topic_by_name(topic)
        return self.coordinator if found is None else found.partitions[0].leader_id

    async def start(self, credits_config: dict[str, str]) -> None:
        async with self.client.producer(transactional_id=ID) as producer, producer.transaction():
            pass  # creates the coordinator's topic
        await self.world.sleep_ms(500)
        replicas = [(self.coordinator + step) % 3 for step in (1, 2, 3)]
        await self.client.admin.create_topic("debits", partitions=1)
        config = {"max.message.bytes": "2000", **credits_config}
        await self.client.admin.create_topic("credits", assignments=[replicas], config=config)
        await self.world.sleep_ms(500)
        request = InitProducerIdRequest(
            transactional_id=ID, transaction_timeout_ms=300_000, producer_id=-1, producer_epoch=-1
        )
        response = await ask(self.world, self.coordinator, request, 1)
        self.producer_id, self.epoch = response.producer_id, response.producer_epoch
        await self.begin()

    async def begin(self) -> None:
        if self.keeps_epoch:
            topic = AddPartitionsToTxnRequest.AddPartitionsToTxnTopic
            request = AddPartitionsToTxnRequest(
                v3_and_below_transactional_id=ID,
                v3_and_below_producer_id=self.producer_id,
                v3_and_below_producer_epoch=self.epoch,
                v3_and_below_topics=[topic(name=name, partitions=[0]) for name in ("debits", "credits")],
            )
            await ask(self.world, self.coordinator, request, 1)

    async def send(self, topic: str, sequence: int, *values: bytes, timestamp_ms: int = TIMESTAMP_MS) -> int:
        batch = batch_of(
            *values,
            timestamp_ms=timestamp_ms,
            producer_id=self.producer_id,
            producer_epoch=self.epoch,
            base_sequence=sequence,
            is_transactional=True,
        )
        version = 7 if self.keeps_epoch else 12
        (code,) = await produce(self.world, self.leader(topic), {topic: batch}, transactional_id=ID, version=version)
        return code

    async def end(self, *, commits: bool = True) -> int:
        request = EndTxnRequest(
            transactional_id=ID, producer_id=self.producer_id, producer_epoch=self.epoch, committed=commits
        )
        response = await ask(self.world, self.coordinator, request, 1 if self.keeps_epoch else 5)
        if not self.keeps_epoch and not response.error_code:
            self.epoch = response.producer_epoch
        return response.error_code

    async def fail_over(self, node_id: int) -> None:
        self.world.nodes[node_id].crash()
        await self.world.sleep_ms(5_000)

    async def committed(self, topic: str = "debits") -> list[bytes]:
        await self.world.sleep_ms(500)
        async with self.client.consumer(topic, start="earliest", until="end", isolation="read_committed") as consumer:
            return [record.value async for record in consumer]

    async def check_commit_fails(self) -> None:
        assert await self.end() == self.incomplete
        assert await self.end() == self.incomplete
        assert await self.committed() == []
        assert (await self.client.admin.transactions.describe(ID))[0].state == "empty", "it blocks no reader"


def run(play, keeps_epoch: bool, credits_config: dict[str, str] | None = None) -> None:
    world = World(
        1, WorldOptions(brokers=3, restart_delay_ms=600_000, serves_kafka=True, settings={"transactions.partitions": 1})
    )

    async def main():
        await world.start()
        async with world.connect(world.driver) as client:
            bank = Bank(world, client, keeps_epoch=keeps_epoch)
            await bank.start(credits_config or {})
            await play(bank)

    world.run(main)


@BOTH_PROTOCOLS
@pytest.mark.parametrize(
    ("config", "values", "error"),
    [
        ({}, [LARGE * 2], errors.MessageTooLarge),
        ({}, [LARGE, LARGE], errors.MessageTooLarge),
        ({"cleanup.policy": "compact"}, [b"no key"], errors.InvalidRecord),
        ({"message.timestamp.before.max.ms": "1"}, [b"old"], errors.InvalidTimestamp),
    ],
)
@pytest.mark.parametrize("failing", ["nobody", "leader", "coordinator"])
def test_a_refused_batch_fails_the_commit(keeps_epoch, config, values, error, failing):
    async def play(bank: Bank):
        assert await bank.send("credits", 0, *values) == error.code
        assert await bank.send("debits", 0, b"debit") == 0
        if failing != "nobody":
            await bank.fail_over(bank.leader("credits") if failing == "leader" else bank.coordinator)
        await bank.check_commit_fails()

    run(play, keeps_epoch, config)


@BOTH_PROTOCOLS
def test_a_batch_for_a_deleted_topic_fails_the_commit(keeps_epoch):
    async def play(bank: Bank):
        assert await bank.send("debits", 0, b"debit") == 0
        await bank.client.admin.delete_topic("credits")
        await bank.world.sleep_ms(500)
        assert await bank.send("credits", 0, b"credit") == errors.UnknownTopicOrPartition.code
        await bank.check_commit_fails()

    run(play, keeps_epoch)


@BOTH_PROTOCOLS
def test_a_batch_that_is_out_of_order_fails_the_commit(keeps_epoch):
    async def play(bank: Bank):
        assert await bank.send("debits", 0, b"debit") == await bank.send("credits", 0, b"first") == 0
        assert await bank.send("credits", 2, b"third") == errors.OutOfOrderSequenceNumber.code
        await bank.check_commit_fails()

    run(play, keeps_epoch)


@BOTH_PROTOCOLS
@pytest.mark.parametrize("failing", ["nobody", "leader", "coordinator"])
def test_a_batch_that_is_split_and_sent_again_commits(keeps_epoch, failing):
    values = [bytes([number]) + LARGE for number in range(12)]

    async def play(bank: Bank):
        assert await bank.send("credits", 0, *values) == errors.MessageTooLarge.code
        if failing != "nobody":
            await bank.fail_over(bank.leader("credits") if failing == "leader" else bank.coordinator)
        for sequence in range(0, len(values), 2):
            assert await bank.send("credits", sequence, *values[sequence : sequence + 2]) == errors.MessageTooLarge.code
            for one in (sequence, sequence + 1):
                assert await bank.send("credits", one, values[one]) == 0
        assert await bank.end() == 0
        assert await bank.committed("credits") == values

    run(play, keeps_epoch)


@BOTH_PROTOCOLS
@pytest.mark.parametrize("later", [[(0, TIMESTAMP_MS)], [(0, TIMESTAMP_MS + 1), (1, TIMESTAMP_MS + 1)], [(2, 0)]])
def test_a_part_of_a_refused_batch_or_other_records_do_not_replace_it(keeps_epoch, later):
    async def play(bank: Bank):
        assert await bank.send("debits", 0, b"debit") == 0
        assert await bank.send("credits", 0, LARGE, LARGE) == errors.MessageTooLarge.code
        for sequence, timestamp_ms in later:
            await bank.send("credits", sequence, LARGE, timestamp_ms=timestamp_ms)
        await bank.check_commit_fails()

    run(play, keeps_epoch)


@BOTH_PROTOCOLS
def test_the_producer_can_abort_and_commit_its_next_transaction(keeps_epoch):
    async def play(bank: Bank):
        assert await bank.send("credits", 0, LARGE * 2) == errors.MessageTooLarge.code
        assert await bank.end(commits=False) == 0
        await bank.begin()
        assert await bank.send("debits", 0, b"debit") == 0
        assert await bank.end() == 0
        assert await bank.committed() == [b"debit"]

    run(play, keeps_epoch)


def test_a_refusal_that_the_coordinator_has_not_recorded_is_retriable():
    async def play(bank: Bank):
        leader, coordinator = bank.leader("credits"), bank.coordinator
        bank.world.cut(f"node-{leader}", f"node-{coordinator}")
        bank.world.nodes[3 - leader - coordinator].pause()  # so that the coordinator stays
        code = await bank.send("credits", 0, LARGE * 2)
        assert code in (errors.NotEnoughReplicas.code, errors.NotLeaderOrFollower.code)

    run(play, keeps_epoch=True)

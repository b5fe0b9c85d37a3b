"""confluent-kafka, which is librdkafka: `python -m chaos.foreign.with_confluent HOST:PORT[,…]`."""

from __future__ import annotations

import sys
from typing import Any, Final

from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    KafkaException,
    Message,
    Producer,
    TopicPartition,
    admin,
)

from chaos.foreign.answering import (
    HEARTBEAT_MS,
    POLL_S,
    POLLED_MAX,
    SESSION_MS,
    Pairs,
    Record,
    answer_all,
    ca_file,
    describe,
    encoded,
    headers_of,
    protocol,
    record_of,
    user,
)

TIMEOUT_S: Final = 60


class ConfluentProgram:
    """One producer, one consumer at a time, one administrator."""

    def __init__(self, bootstrap: str) -> None:
        self._common: dict[str, Any] = {"bootstrap.servers": bootstrap, "client.id": "confluent", "log_level": 0}
        self._common |= {"security.protocol": protocol()} | ({"ssl.ca.location": ca_file()} if ca_file() else {})
        if (known := user()) is not None:
            self._common |= {"sasl.mechanism": "SCRAM-SHA-256", "sasl.username": known[0], "sasl.password": known[1]}
        self._admin = admin.AdminClient(self._common)
        self._producers: dict[str, Producer] = {}
        self._member: Consumer | None = None
        self._topic = self._id = ""
        self._moved: set[int] = set()
        self._held: Message | None = None
        """Came after a rebalance that the answer before it does not tell of."""

    # -- records -----------------------------------------------------------------------------------------------------

    def send(self, topic: str, records: list[Record], compression: str = "none") -> list[int | str]:
        """Idempotent, as everybody's default is by now."""
        settings = {"enable.idempotence": True, "compression.type": compression}
        return self._send(self._producer(compression, settings), topic, records)

    def _producer(self, name: str, settings: dict[str, Any]) -> Producer:
        if name not in self._producers:
            self._producers[name] = Producer(self._common | settings | {"linger.ms": 2})
        return self._producers[name]

    def _send(self, producer: Producer, topic: str, records: list[Record]) -> list[int | str]:
        outcomes: list[int | str] = ["no answer"] * len(records)
        for number, (partition, _, key, value, headers, timestamp_ms) in enumerate(records):

            def note(error: object, message: Message, number: int = number) -> None:
                outcomes[number] = int(message.offset() or 0) if error is None else describe(error)

            producer.produce(
                topic,
                encoded(value),
                encoded(key),
                partition=partition,
                on_delivery=note,
                timestamp=timestamp_ms,
                headers=headers_of(headers),
            )
        while producer.flush(1):
            pass
        return outcomes

    def read(self, topic: str, partitions: list[int], count: int, isolation: str) -> list[Record]:
        """By assignment, without a group."""
        consumer = Consumer(self._common | {"group.id": topic, "isolation.level": isolation})
        consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in partitions])
        found: list[Record] = []
        while len(found) < count:
            message = consumer.poll(POLL_S)
            if message is not None and _is_record(message):
                found.append(_record(message))
        consumer.close()
        return found

    # -- groups ------------------------------------------------------------------------------------------------------

    def join(self, group: str, topic: str, protocol: str = "classic", id: str = "") -> None:  # noqa: A002
        """Become a member."""
        settings: dict[str, Any] = {
            "group.id": group,
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
            "isolation.level": "read_committed",
        }
        if protocol == "classic":
            settings |= {"session.timeout.ms": SESSION_MS, "heartbeat.interval.ms": HEARTBEAT_MS}
        else:
            settings["group.protocol"] = protocol
        self._topic, self._id, self._moved, self._held = topic, id, set(), None
        self._member = Consumer(self._common | settings)
        self._member.subscribe([topic], on_assign=self._note_move, on_revoke=self._note_move, on_lost=self._note_move)

    def _note_move(self, _: Consumer, partitions: list[TopicPartition]) -> None:
        self._moved.update(each.partition for each in partitions)

    def poll(self) -> dict[str, Any]:
        """Records up to the next rebalance."""
        found: list[Record] = []
        if self._held is not None:
            found.append(_record(self._held))
            self._held = None
        told = sorted(self._moved)
        self._moved.clear()
        while len(found) < POLLED_MAX:
            message = self._consumer.poll(0 if found else POLL_S)
            if self._moved and found:
                self._held = message if message is not None and _is_record(message) else None
                break
            told = sorted({*told, *self._moved})
            self._moved.clear()
            if message is None:
                break
            if _is_record(message):
                found.append(_record(message))
        assigned = [each.partition for each in self._consumer.assignment()]
        return {"records": found, "moved": told, "assigned": assigned}

    def commit(self, offsets: Pairs) -> None:
        """As a member."""
        self._consumer.commit(offsets=self._places(offsets), asynchronous=False)

    def leave(self) -> None:
        """Say goodbye."""
        self._consumer.close()
        self._member = None

    @property
    def _consumer(self) -> Consumer:
        assert self._member is not None, "the client has not joined a group"
        return self._member

    def _places(self, offsets: Pairs) -> list[TopicPartition]:
        return [TopicPartition(self._topic, partition, offset) for partition, offset in offsets]

    # -- transactions ------------------------------------------------------------------------------------------------

    def transact(self, topic: str, records: list[Record], offsets: Pairs, commit: bool) -> list[int | str]:
        """Read, process, write."""
        is_new = self._id not in self._producers
        producer = self._producer(self._id, {"transactional.id": self._id, "transaction.timeout.ms": 30_000})
        if is_new:
            producer.init_transactions(TIMEOUT_S)
        producer.begin_transaction()
        outcomes = self._send(producer, topic, records)
        if offsets:
            producer.send_offsets_to_transaction(
                self._places(offsets), self._consumer.consumer_group_metadata(), TIMEOUT_S
            )
        (producer.commit_transaction if commit else producer.abort_transaction)(TIMEOUT_S)
        return outcomes

    def abort(self) -> None:
        """Abort the transaction that has failed."""
        self._producers[self._id].abort_transaction(TIMEOUT_S)

    # -- administration ----------------------------------------------------------------------------------------------

    def create(self, topic: str, partitions: int) -> None:
        """A topic with the cluster's default replicas."""
        self._admin.create_topics([admin.NewTopic(topic, partitions)])[topic].result(TIMEOUT_S)

    def partitions(self, topic: str) -> int:
        """How many it has."""
        return len(self._admin.list_topics(topic, TIMEOUT_S).topics[topic].partitions)

    def grow(self, topic: str, partitions: int) -> None:
        """Add partitions."""
        self._admin.create_partitions([admin.NewPartitions(topic, partitions)])[topic].result(TIMEOUT_S)

    def configure(self, topic: str, name: str, value: str) -> None:
        """Change one setting."""
        entry = admin.ConfigEntry(name, value, incremental_operation=admin.AlterConfigOpType.SET)
        resource = admin.ConfigResource(admin.ResourceType.TOPIC, topic, incremental_configs=[entry])
        self._admin.incremental_alter_configs([resource])[resource].result(TIMEOUT_S)

    def configured(self, topic: str, name: str) -> str:
        """One setting."""
        resource = admin.ConfigResource(admin.ResourceType.TOPIC, topic)
        return str(self._admin.describe_configs([resource])[resource].result(TIMEOUT_S)[name].value)

    def truncate(self, topic: str, partition: int, offset: int) -> None:
        """Delete the records before the offset."""
        place = TopicPartition(topic, partition, offset)
        self._admin.delete_records([place])[TopicPartition(topic, partition)].result(TIMEOUT_S)

    def ends(self, topic: str, partitions: list[int]) -> Pairs:
        """First and next offset of each."""
        return [
            (self._end(topic, each, admin.OffsetSpec.earliest()), self._end(topic, each, admin.OffsetSpec.latest()))
            for each in partitions
        ]

    def _end(self, topic: str, partition: int, which: admin.OffsetSpec) -> int:
        place = TopicPartition(topic, partition)
        return int(self._admin.list_offsets({place: which})[place].result(TIMEOUT_S).offset)

    def groups(self) -> list[str]:
        """Names of all."""
        return [group.group_id for group in self._admin.list_consumer_groups().result(TIMEOUT_S).valid]

    def committed(self, group: str, topic: str, partitions: list[int]) -> list[int | None]:
        """What the group has committed."""
        consumer = Consumer(self._common | {"group.id": group})
        found = consumer.committed([TopicPartition(topic, each) for each in partitions], TIMEOUT_S)
        consumer.close()
        return [each.offset if each.offset >= 0 else None for each in found]

    def forget(self, group: str) -> None:
        """Delete a group."""
        self._admin.delete_consumer_groups([group])[group].result(TIMEOUT_S)

    def delete(self, topic: str) -> None:
        """Delete a topic."""
        self._admin.delete_topics([topic])[topic].result(TIMEOUT_S)


def _is_record(message: Message) -> bool:
    """Whether it is no passing trouble, which the client overcomes by itself.

    Raises:
        KafkaException: it does not pass.
    """
    error = message.error()
    if error is not None and not error.retriable():
        raise KafkaException(error)
    return error is None


def _record(message: Message) -> Record:
    partition, offset, headers = message.partition(), message.offset(), message.headers()
    assert partition is not None and offset is not None
    return record_of(partition, offset, message.key(), message.value(), headers, message.timestamp()[1])  # type: ignore[arg-type]


if __name__ == "__main__":
    answer_all(ConfluentProgram(sys.argv[1]), (KafkaException,))

"""kafka-python: `python -m chaos.foreign.with_kafka_python HOST:PORT[,…]`."""

from __future__ import annotations

import sys
from typing import Any

from kafka import KafkaAdminClient, KafkaConsumer, KafkaProducer, TopicPartition
from kafka.admin import ConfigResource, ConfigResourceType, NewPartitions, NewTopic
from kafka.consumer.subscription_state import ConsumerRebalanceListener
from kafka.errors import KafkaError
from kafka.structs import OffsetAndMetadata

from chaos.foreign.answering import (
    HEARTBEAT_MS,
    POLL_S,
    POLLED_MAX,
    SESSION_MS,
    Moves,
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


class KafkaPythonProgram:
    """Producers, one consumer at a time, one administrator."""

    def __init__(self, bootstrap: str) -> None:
        self._common: dict[str, Any] = {"bootstrap_servers": bootstrap, "client_id": "kafka-python"}
        self._common |= {"security_protocol": protocol()} | ({"ssl_cafile": ca_file()} if ca_file() else {})
        if (known := user()) is not None:
            self._common |= {"sasl_mechanism": "SCRAM-SHA-256"}
            self._common |= {"sasl_plain_username": known[0], "sasl_plain_password": known[1]}
        self._administrator: Any = None
        self._producers: dict[str, Any] = {}
        self._member: Any = None
        self._topic = self._id = ""
        self._moves = _Moves()

    # -- records -----------------------------------------------------------------------------------------------------

    def send(self, topic: str, records: list[Record], compression: str = "none") -> list[int | str]:
        """Idempotent, as everybody's default is by now."""
        kind = None if compression == "none" else compression
        producer = self._producer(compression, enable_idempotence=True, compression_type=kind, retries=sys.maxsize)
        return self._send(producer, topic, records)

    def _producer(self, name: str, **settings: Any) -> Any:
        if name not in self._producers:
            self._producers[name] = KafkaProducer(**self._common, **_supported(KafkaProducer, **settings), linger_ms=2)
        return self._producers[name]

    def _send(self, producer: Any, topic: str, records: list[Record]) -> list[int | str]:
        futures = [
            producer.send(
                topic,
                encoded(value),
                encoded(key),
                partition=partition,
                timestamp_ms=timestamp_ms,
                headers=headers_of(headers),
            )
            for partition, _, key, value, headers, timestamp_ms in records
        ]
        return [_outcome(future) for future in futures]

    def read(self, topic: str, partitions: list[int], count: int, isolation: str) -> list[Record]:
        """By assignment, without a group."""
        consumer = KafkaConsumer(**self._common, auto_offset_reset="earliest", isolation_level=isolation)
        consumer.assign([TopicPartition(topic, partition) for partition in partitions])
        found: list[Record] = []
        while len(found) < count:
            found += _records(consumer.poll(POLL_S * 1000))
        consumer.close()
        return found[:count]

    # -- groups ------------------------------------------------------------------------------------------------------

    def join(self, group: str, topic: str, protocol: str = "classic", id: str = "") -> None:  # noqa: A002
        """Become a member."""
        assert protocol == "classic", "this client supports only the classic group protocol"
        self._topic, self._id, self._moves = topic, id, _Moves()
        self._member = KafkaConsumer(
            **self._common,
            group_id=group,
            auto_offset_reset="earliest",
            enable_auto_commit=False,
            **_supported(KafkaConsumer, isolation_level="read_committed"),
            session_timeout_ms=SESSION_MS,
            heartbeat_interval_ms=HEARTBEAT_MS,
        )
        self._member.subscribe([topic], listener=self._moves)

    def poll(self) -> dict[str, Any]:
        """What has come."""
        records = _records(self._member.poll(POLL_S * 1000, max_records=POLLED_MAX))
        assigned = [place.partition for place in self._member.assignment()]
        return {"records": records, "moved": self._moves.take(), "assigned": assigned}

    def commit(self, offsets: Pairs) -> None:
        """As a member."""
        self._member.commit(self._places(offsets))

    def leave(self) -> None:
        """Say goodbye."""
        self._member.close(autocommit=False)
        self._member = None

    def _places(self, offsets: Pairs) -> dict[TopicPartition, OffsetAndMetadata]:
        return {TopicPartition(self._topic, partition): OffsetAndMetadata(offset, "") for partition, offset in offsets}

    # -- transactions ------------------------------------------------------------------------------------------------

    def transact(self, topic: str, records: list[Record], offsets: Pairs, commit: bool) -> list[int | str]:
        """Read, process, write."""
        is_new = self._id not in self._producers
        producer = self._producer(self._id, transactional_id=self._id, transaction_timeout_ms=30_000)
        if is_new:
            producer.init_transactions()
        producer.begin_transaction()
        outcomes = self._send(producer, topic, records)
        if offsets:
            producer.send_offsets_to_transaction(self._places(offsets), self._member.group_metadata())
        (producer.commit_transaction if commit else producer.abort_transaction)()
        return outcomes

    def abort(self) -> None:
        """Abort the transaction that has failed."""
        self._producers[self._id].abort_transaction()

    # -- administration ----------------------------------------------------------------------------------------------

    def create(self, topic: str, partitions: int) -> None:
        """A topic with the cluster's default replicas."""
        self._admin.create_topics([NewTopic(name=topic, num_partitions=partitions, replication_factor=-1)])

    def partitions(self, topic: str) -> int:
        """How many it has."""
        return len(self._admin.describe_topics([topic])[0]["partitions"])

    def grow(self, topic: str, partitions: int) -> None:
        """Add partitions."""
        self._admin.create_partitions({topic: NewPartitions(partitions)})

    def configure(self, topic: str, name: str, value: str) -> None:
        """Change one setting."""
        self._admin.alter_configs([ConfigResource(ConfigResourceType.TOPIC, topic, configs={name: value})])

    def configured(self, topic: str, name: str) -> Any:
        """One setting."""
        found = self._admin.describe_configs([ConfigResource(ConfigResourceType.TOPIC, topic)], config_filter="all")
        return found["topic"][topic][name]["value"]

    def truncate(self, topic: str, partition: int, offset: int) -> None:
        """Delete the records before the offset."""
        self._admin.delete_records({TopicPartition(topic, partition): offset})

    def ends(self, topic: str, partitions: list[int]) -> Pairs:
        """First and next offset of each."""
        consumer = KafkaConsumer(**self._common)
        places = [TopicPartition(topic, partition) for partition in partitions]
        first, following = consumer.beginning_offsets(places), consumer.end_offsets(places)
        consumer.close()
        return [(first[place], following[place]) for place in places]

    def groups(self) -> list[str]:
        """Names of all."""
        return [group["group_id"] for group in self._admin.list_groups()]

    def committed(self, group: str, topic: str, partitions: list[int]) -> list[int | None]:
        """What the group has committed."""
        found = self._admin.list_group_offsets([group])[group]
        places = [found.get(TopicPartition(topic, partition)) for partition in partitions]
        return [None if place is None or place.offset < 0 else place.offset for place in places]

    def forget(self, group: str) -> None:
        """Delete a group."""
        self._admin.delete_groups([group])

    def delete(self, topic: str) -> None:
        """Delete a topic."""
        # kafka-python's producer never forgets a partition, and spins for as long as one of them has no leader.
        while self._producers:
            self._producers.popitem()[1].close()
        self._admin.delete_topics([topic])

    @property
    def _admin(self) -> Any:
        if self._administrator is None:
            self._administrator = KafkaAdminClient(**self._common)
        return self._administrator


class _Moves(Moves, ConsumerRebalanceListener):
    """As the client wants it."""


def _supported(client: Any, **settings: Any) -> dict[str, Any]:
    """Version 2.0 has neither idempotence nor transactions."""
    return {name: value for name, value in settings.items() if name in client.DEFAULT_CONFIG}


def _outcome(future: Any) -> int | str:
    try:
        return int(future.get().offset)
    except KafkaError as error:
        return describe(error)


def _records(batches: dict[TopicPartition, list[Any]]) -> list[Record]:
    return [
        record_of(each.partition, each.offset, each.key, each.value, each.headers, each.timestamp)
        for batch in batches.values()
        for each in batch
    ]


if __name__ == "__main__":
    answer_all(KafkaPythonProgram(sys.argv[1]), (KafkaError,))

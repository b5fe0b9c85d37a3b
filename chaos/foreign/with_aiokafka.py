"""aiokafka: `python -m chaos.foreign.with_aiokafka HOST:PORT[,…]`."""

from __future__ import annotations

import asyncio
import sys
from typing import Any

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, ConsumerRebalanceListener, TopicPartition
from aiokafka.admin import AIOKafkaAdminClient, NewPartitions, NewTopic, RecordsToDelete
from aiokafka.admin.config_resource import ConfigResource, ConfigResourceType
from aiokafka.errors import KafkaError, for_code
from aiokafka.helpers import create_ssl_context
from aiokafka.structs import ConsumerRecord

from chaos.foreign.answering import (
    HEARTBEAT_MS,
    POLL_S,
    POLLED_MAX,
    Moves,
    Pairs,
    Record,
    answer_one,
    ca_file,
    describe,
    encoded,
    headers_of,
    protocol,
    record_of,
    requests,
    user,
)


class AioKafkaProgram:
    """Producers, one consumer at a time, one administrator."""

    def __init__(self, bootstrap: str) -> None:
        self._common: dict[str, Any] = {"bootstrap_servers": bootstrap, "client_id": "aiokafka"}
        self._common["security_protocol"] = protocol()
        if ca_file():
            self._common["ssl_context"] = create_ssl_context(cafile=ca_file())
        if (known := user()) is not None:
            self._common |= {"sasl_mechanism": "SCRAM-SHA-256"}
            self._common |= {"sasl_plain_username": known[0], "sasl_plain_password": known[1]}
        self._administrator: AIOKafkaAdminClient | None = None
        self._producers: dict[str, AIOKafkaProducer] = {}
        self._member: AIOKafkaConsumer | None = None
        self._group = self._topic = self._id = ""
        self._moves = _Moves()

    # -- records -----------------------------------------------------------------------------------------------------

    async def send(self, topic: str, records: list[Record], compression: str = "none") -> list[int | str]:
        """Idempotent, as everybody's default is by now."""
        kind = None if compression == "none" else compression
        producer = await self._producer(compression, enable_idempotence=True, compression_type=kind)
        return await self._send(producer, topic, records)

    async def _producer(self, name: str, **settings: Any) -> AIOKafkaProducer:
        if name not in self._producers:
            producer = AIOKafkaProducer(**self._common, **settings, linger_ms=2)
            await producer.start()
            self._producers[name] = producer
        return self._producers[name]

    async def _send(self, producer: AIOKafkaProducer, topic: str, records: list[Record]) -> list[int | str]:
        futures = [
            await producer.send(
                topic,
                encoded(value),
                encoded(key),
                partition=partition,
                timestamp_ms=timestamp_ms,
                headers=headers_of(headers),
            )
            for partition, _, key, value, headers, timestamp_ms in records
        ]
        outcomes = await asyncio.gather(*futures, return_exceptions=True)
        return [describe(each) if isinstance(each, BaseException) else each.offset for each in outcomes]

    async def read(self, topic: str, partitions: list[int], count: int, isolation: str) -> list[Record]:
        """By assignment, without a group."""
        consumer = AIOKafkaConsumer(**self._common, auto_offset_reset="earliest", isolation_level=isolation)
        await consumer.start()
        consumer.assign([TopicPartition(topic, partition) for partition in partitions])
        found: list[Record] = []
        while len(found) < count:
            found += [_record(await consumer.getone())]
        await consumer.stop()
        return found

    # -- groups ------------------------------------------------------------------------------------------------------

    async def join(self, group: str, topic: str, protocol: str = "classic", id: str = "") -> None:  # noqa: A002
        """Become a member."""
        assert protocol == "classic", "this client supports only the classic group protocol"
        self._group, self._topic, self._id, self._moves = group, topic, id, _Moves()
        self._member = AIOKafkaConsumer(
            **self._common,
            group_id=group,
            auto_offset_reset="earliest",
            enable_auto_commit=False,
            isolation_level="read_committed",
            heartbeat_interval_ms=HEARTBEAT_MS,
        )
        self._member.subscribe([topic], listener=self._moves)
        await self._member.start()

    async def poll(self) -> dict[str, Any]:
        """What has come."""
        batches = await self._consumer.getmany(timeout_ms=int(POLL_S * 1000), max_records=POLLED_MAX)
        return {
            "records": [_record(record) for batch in batches.values() for record in batch],
            "moved": self._moves.take(),
            "assigned": [place.partition for place in self._consumer.assignment()],
        }

    async def commit(self, offsets: Pairs) -> None:
        """As a member."""
        await self._consumer.commit(self._places(offsets))

    async def leave(self) -> None:
        """Say goodbye."""
        await self._consumer.stop()
        self._member = None

    @property
    def _consumer(self) -> AIOKafkaConsumer:
        assert self._member is not None, "the client has not joined a group"
        return self._member

    def _places(self, offsets: Pairs) -> dict[TopicPartition, int]:
        return {TopicPartition(self._topic, partition): offset for partition, offset in offsets}

    # -- transactions ------------------------------------------------------------------------------------------------

    async def transact(self, topic: str, records: list[Record], offsets: Pairs, commit: bool) -> list[int | str]:
        """Read, process, write."""
        producer = await self._producer(self._id, transactional_id=self._id, transaction_timeout_ms=30_000)
        await producer.begin_transaction()
        outcomes = await self._send(producer, topic, records)
        failed = [each for each in outcomes if isinstance(each, str)]
        if commit and failed:  # This client would commit the others.
            await producer.abort_transaction()
            raise KafkaError(f"{len(failed)} records were not written: {failed[0]}")
        if offsets:
            await producer.send_offsets_to_transaction(self._places(offsets), self._group)
        if commit:
            await producer.commit_transaction()
        else:
            await producer.abort_transaction()
        return outcomes

    # -- administration ----------------------------------------------------------------------------------------------

    async def create(self, topic: str, partitions: int) -> None:
        """It cannot leave the number of replicas to the cluster."""
        admin = await self._admin()
        replicas = min(3, len((await admin.describe_cluster())["brokers"]))
        answer: Any = await admin.create_topics([NewTopic(topic, partitions, replicas)])
        _check(answer.topic_errors[0][1])

    async def partitions(self, topic: str) -> int:
        """How many it has."""
        (found,) = await (await self._admin()).describe_topics([topic])
        _check(found["error_code"])
        return len(found["partitions"])

    async def grow(self, topic: str, partitions: int) -> None:
        """Add partitions."""
        answer: Any = await (await self._admin()).create_partitions({topic: NewPartitions(partitions)})
        _check(answer.topic_errors[0][1])

    async def configure(self, topic: str, name: str, value: str) -> None:
        """All settings at once: it knows no other way."""
        resource = ConfigResource(ConfigResourceType.TOPIC, topic, configs={name: value})
        answers: list[Any] = list(await (await self._admin()).alter_configs([resource]))
        for answer in answers:
            _check(answer.resources[0][0])

    async def configured(self, topic: str, name: str) -> str | None:
        """One setting."""
        resource = ConfigResource(ConfigResourceType.TOPIC, topic, configs={name: None})
        answer: Any = (await (await self._admin()).describe_configs([resource]))[0]
        _check(answer.resources[0][0])
        return next((entry[1] for entry in answer.resources[0][4] if entry[0] == name), None)

    async def truncate(self, topic: str, partition: int, offset: int) -> None:
        """Delete the records before the offset."""
        await (await self._admin()).delete_records({TopicPartition(topic, partition): RecordsToDelete(offset)})

    async def ends(self, topic: str, partitions: list[int]) -> Pairs:
        """First and next offset of each."""
        places = [TopicPartition(topic, partition) for partition in partitions]
        async with AIOKafkaConsumer(**self._common) as consumer:
            first, following = await consumer.beginning_offsets(places), await consumer.end_offsets(places)
        return [(first[place], following[place]) for place in places]

    async def groups(self) -> list[str]:
        """Names of all."""
        return [group for group, _ in await (await self._admin()).list_consumer_groups()]

    async def committed(self, group: str, topic: str, partitions: list[int]) -> list[int | None]:
        """What the group has committed."""
        places = [TopicPartition(topic, partition) for partition in partitions]
        found = await (await self._admin()).list_consumer_group_offsets(group, partitions=places)
        return [found[place].offset if found[place].offset >= 0 else None for place in places]

    async def delete(self, topic: str) -> None:
        """Delete a topic."""
        answer: Any = await (await self._admin()).delete_topics([topic])
        _check(answer.topic_error_codes[0][1])

    async def _admin(self) -> AIOKafkaAdminClient:
        if self._administrator is None:
            administrator = AIOKafkaAdminClient(**self._common)
            await administrator.start()
            self._administrator = administrator
        return self._administrator


class _Moves(Moves, ConsumerRebalanceListener):
    """As the client wants it."""


class Refused(KafkaError):
    """An answer with an error that the client does not raise."""


def _check(code: int) -> None:
    if code:
        raise Refused(for_code(code).__name__)


def _record(record: ConsumerRecord[bytes | None, bytes | None]) -> Record:
    return record_of(record.partition, record.offset, record.key, record.value, record.headers, record.timestamp)


async def main(bootstrap: str) -> None:
    """Answer until nobody asks any more; the client works meanwhile."""
    loop = asyncio.get_running_loop()
    program, asked = AioKafkaProgram(bootstrap), requests()
    while (request := await loop.run_in_executor(None, next, asked, None)) is not None:
        await answer_one(program, (KafkaError,), *request)


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))

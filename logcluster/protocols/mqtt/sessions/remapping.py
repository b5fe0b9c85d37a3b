"""Refuses a change of the mapping or the partitions after which a confirmed record would be overtaken or not published.

A record that is not yet in its topic can wait for a year. Keeping the former rule for it would let the topic's writers
use that rule too.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final, TypeAlias

import grpc

from logcluster.broker.coordinators.schedules.host import LocalScheduleHost, NamedPartition
from logcluster.broker.coordinators.schedules.recurring_host import RecurringHost
from logcluster.broker.peers import BrokerAddress
from logcluster.config.sections import MqttSection
from logcluster.core.controller.requests import AlterSettings, CreatePartitions
from logcluster.core.mqtt.topics import TopicMap, name_problem
from logcluster.model.caller import Caller
from logcluster.model.errors import (
    CoordinatorLoadInProgress,
    InvalidConfig,
    InvalidPartitions,
    LogClusterError,
    ScheduleNotFound,
)
from logcluster.model.internal_topics import TRANSACTION_TOPIC
from logcluster.model.limits import SCHEDULES_PER_REQUEST_MAX
from logcluster.protocols.mqtt.sessions.environment import RETRY_POLICY
from logcluster.protocols.mqtt.sessions.following import LogAccess
from logcluster.protocols.mqtt.sessions.handover import Handover
from logcluster.protocols.mqtt.sessions.restoring import accepts_imports
from logcluster.record.batch import decode_records
from logcluster.runtime.disk import DiskExecutor
from logcluster.wire.gen.logcluster.v1 import schedules_pb2 as pb, transactions_pb2
from logcluster.wire.gen.logcluster.v1.schedules_pb2_grpc import ScheduleServiceStub
from logcluster.wire.gen.logcluster.v1.transactions_pb2_grpc import TransactionServiceStub

TIMEOUT_MS: Final = 5_000
_HINT: Final = "try again when they are delivered; `logcluster mqtt session delete NAME` gives up those of a session"

_CheckKey: TypeAlias = Callable[[str, str, bytes], None]
"""Takes what holds a record, in words, and the record's topic and key."""


class RemappingCheck:
    """Asks the coordinators for the pending records of the log topics.

    Args:
        static: the values that apply when a dynamic setting is removed.
    """

    def __init__(
        self,
        access: LogAccess,
        handover: Handover,
        static: MqttSection,
        delayed: LocalScheduleHost,
        recurring: RecurringHost,
        disk: DiskExecutor,
    ) -> None:
        self._environment, self._topics, self._handover = access.environment, access.topics, handover
        self._static, self._disk = static, disk
        self._delayed, self._recurring = delayed, recurring

    async def check(self, request: AlterSettings) -> None:
        """Raise `InvalidConfig` if the change would strand a record, or the error of a coordinator that cannot tell."""
        current, image = self._environment.settings(), self._environment.metadata.image

        def value(field: str) -> str:
            section = self._static if f"mqtt.{field}" in request.unset_keys else current
            return str(request.set_values.get(f"mqtt.{field}", getattr(section, field))).strip()

        old = TopicMap.parse(current.default_topic, current.topics)
        try:
            new = TopicMap.parse(value("default_topic"), value("topics"))
        except ValueError:
            return  # the controller reports it
        # A restore or promotion sets the mapping under which the records of its topics were written.
        topics = [
            one for one in map(image.topic_by_name, old.topics) if one and not accepts_imports(image, one.topic_id)
        ]
        if new == old or not topics:
            return

        def check_key(holder: str, topic: str, key: bytes) -> None:
            if name_problem(key) is None and old.admits(topic, key) and not new.admits(topic, key):
                raise InvalidConfig(
                    f"{holder} for topic {topic!r} would never reach MQTT subscribers, "
                    f"because the change maps its key to topic {new.topic_for(key)!r}",
                    hint="wait until it is delivered, or remove it and send it to the new topic after the change",
                    topic=topic,
                )

        for one in topics:
            with suppress(ScheduleNotFound):
                await self._check_recurring(one.name, check_key)
            for index in range(len(one.partitions)):
                with suppress(ScheduleNotFound):
                    await self._check_delayed(NamedPartition(one.name, index, one.topic_id), check_key)
        await self._check_prepared({one.name for one in topics}, check_key)
        if obstacle := await self._handover.prepare(self._topics.topics, new):
            raise InvalidConfig(f"the change could reorder MQTT messages: {obstacle}", hint=_HINT)

    async def check_partitions(self, _caller: Caller, request: CreatePartitions) -> None:
        """Raise `InvalidPartitions` if messages in the new partitions could overtake earlier ones."""
        image = self._environment.metadata.image
        topics = [
            one
            for one in self._topics.topics
            if one.name == request.topic
            and 0 < one.partition_count < request.partitions
            and not accepts_imports(image, one.topic_id)
        ]
        if topics and (obstacle := await self._handover.prepare(topics)):
            message = f"adding partitions to topic {request.topic!r} could reorder MQTT messages: {obstacle}"
            raise InvalidPartitions(message, hint=_HINT, topic=request.topic)

    async def _check_delayed(self, named: NamedPartition, check_key: _CheckKey) -> None:
        async def locate() -> BrokerAddress:
            (found,) = await self._delayed.locate([named], existing_only=True)
            if isinstance(found, LogClusterError):
                raise found
            return found

        partition = pb.SchedulePartition(topic=named.topic, topic_id=named.topic_id, partition=named.partition)
        request = pb.ListSchedulesRequest(partition=partition, max_records=SCHEDULES_PER_REQUEST_MAX, with_records=True)
        while page := (await self._ask(locate, ScheduleServiceStub, "ListSchedules", request)).records:
            for one in page:
                check_key("a delayed record", named.topic, one.record.key)
            request.after.id, request.after.deliver_at_ms = page[-1].id, page[-1].deliver_at_ms

    async def _check_recurring(self, topic: str, check_key: _CheckKey) -> None:
        ask = partial(self._ask, partial(self._recurring.locate, existing_only=True), ScheduleServiceStub)
        request = pb.ListRecurringSchedulesRequest(topic=topic)
        while page := (await ask("ListRecurringSchedules", request)).schedules:
            for one in page:
                wanted = pb.DescribeRecurringScheduleRequest(name=one.name, with_record=True)
                found = await ask("DescribeRecurringSchedule", wanted)
                check_key(f"recurring schedule {one.name!r}", topic, found.schedule.record.key)
            request.after = page[-1].name

    async def _check_prepared(self, topics: set[str], check_key: _CheckKey) -> None:
        listed: set[int] = set()
        for shard in range(self._environment.shard_count(TRANSACTION_TOPIC)):
            if shard in listed:
                continue
            ask = partial(
                self._ask, partial(self._environment.locate, TRANSACTION_TOPIC, shard), TransactionServiceStub
            )
            listing = await ask("ListPreparedTransactions", transactions_pb2.ListPreparedTransactionsRequest())
            listed.update(listing.coverage.listed_partitions)
            if shard not in listed:
                raise CoordinatorLoadInProgress(f"the prepared transactions of {TRANSACTION_TOPIC}-{shard} are loading")
            for one in listing.transactions:
                wanted = transactions_pb2.DescribePreparedTransactionRequest(token=one.token, with_records=True)
                for item in (await ask("DescribePreparedTransaction", wanted)).records.batches:
                    if item.topic in topics:
                        for key in await self._disk.run(partial(_keys, item.batch)):
                            check_key("a prepared transaction", item.topic, key)

    async def _ask(
        self, locate: Callable[[], Awaitable[BrokerAddress]], stub: Any, method: str, request: object
    ) -> Any:
        async def remote(channel: grpc.aio.Channel, timeout_ms: int) -> Any:
            return await getattr(stub(channel), method)(request, timeout=timeout_ms / 1000)

        return await self._environment.peers.call(
            locate, local=None, remote=remote, policy=RETRY_POLICY, timeout_ms=TIMEOUT_MS
        )


def _keys(batch: bytes) -> list[bytes]:
    return list(dict.fromkeys(record.key or b"" for record in decode_records(batch)))

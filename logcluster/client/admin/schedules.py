"""`client.admin.schedules`: the admin calls for delayed records."""

from __future__ import annotations

from collections.abc import AsyncIterator
from dataclasses import dataclass

from logcluster.client.context import Context
from logcluster.client.records import Headers
from logcluster.client.schedules.calls import ScheduleCoordinators, ScheduleId, cancel
from logcluster.model.errors import UnknownTopicOrPartition
from logcluster.model.limits import SCHEDULES_PER_REQUEST_MAX
from logcluster.wire.gen.logcluster.v1 import schedules_pb2 as pb


@dataclass(frozen=True, slots=True, kw_only=True)
class ScheduleListing:
    """A delayed record that has not been delivered yet."""

    schedule_id: str
    """The id for `ScheduleAdmin.cancel`."""
    topic: str
    """The destination topic."""
    partition: int
    """The destination partition."""
    deliver_at_ms: int
    """The delivery time, in milliseconds since 1970."""
    key: bytes | None
    """The key, or `None` if the record has no key."""
    value: bytes | None
    """The value, or `None` for a tombstone."""
    headers: Headers
    """The headers, as `(name, value)` pairs."""


class ScheduleAdmin:
    """The admin calls for delayed records. Available as `Admin.schedules`."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._coordinators = ScheduleCoordinators(context)

    async def count(self, topic: str) -> dict[int, int]:
        """Return the number of delayed records for each partition, including those that are being delivered.

        Args:
            topic: The destination topic.

        Raises:
            LogClusterError: The topic does not exist, or a coordinator did not respond.
        """
        partitions = await self._partitions(topic, None)
        return {
            partition: (await self._page(topic, partition, None, 1, with_records=False)).count
            for partition in partitions
        }

    async def list(self, topic: str, *, partition: int | None = None) -> AsyncIterator[ScheduleListing]:
        """Iterate over the delayed records of a topic, ordered by partition and then by delivery time.

        Args:
            topic: The destination topic.
            partition: The destination partition. Defaults to all partitions.

        Raises:
            LogClusterError: The topic or partition does not exist, or a coordinator did not respond.
        """
        for number in await self._partitions(topic, partition):
            after: pb.ScheduleKey | None = None
            while records := (await self._page(topic, number, after, SCHEDULES_PER_REQUEST_MAX)).records:
                for item in records:
                    record = item.record
                    yield ScheduleListing(
                        schedule_id=str(ScheduleId(topic, number, item.deliver_at_ms, item.id)),
                        topic=topic,
                        partition=number,
                        deliver_at_ms=item.deliver_at_ms,
                        key=record.key if record.HasField("key") else None,
                        value=record.value if record.HasField("value") else None,
                        headers=[(one.key, one.value if one.HasField("value") else None) for one in record.headers],
                    )
                after = pb.ScheduleKey(id=records[-1].id, deliver_at_ms=records[-1].deliver_at_ms)

    async def cancel(self, schedule_id: str) -> None:
        """Cancel a delayed record, as described for `Producer.cancel`.

        Args:
            schedule_id: The id from the record's acknowledgement or from `list`.

        Raises:
            ScheduleNotFound: The record has been delivered, or is being delivered.
        """
        await cancel(schedule_id, context=self._context)

    async def _partitions(self, topic: str, partition: int | None) -> range:
        count = len((await self._context.metadata.topic(topic)).partitions)
        if partition is None:
            return range(count)
        if not 0 <= partition < count:
            raise UnknownTopicOrPartition(f"topic {topic!r} has partitions 0 to {count - 1}, not {partition}")
        return range(partition, partition + 1)

    async def _page(
        self, topic: str, partition: int, after: pb.ScheduleKey | None, count_max: int, *, with_records: bool = True
    ) -> pb.ListSchedulesResponse:
        request = pb.ListSchedulesRequest(
            partition=pb.SchedulePartition(topic=topic, partition=partition),
            after=after,
            max_records=count_max,
            with_records=with_records,
        )
        answer: pb.ListSchedulesResponse = await self._coordinators.call(
            f"{topic}-{partition}", lambda schedules: schedules.ListSchedules, request
        )
        return answer

"""Administration of records that come later; `client.admin.schedules`."""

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
    """A record that waits for its time."""

    schedule_id: str
    topic: str
    partition: int
    deliver_at_ms: int
    """Since 1970."""
    key: bytes | None
    value: bytes | None
    headers: Headers


class ScheduleAdmin:
    """Records that come later: count, list, cancel."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._coordinators = ScheduleCoordinators(context)

    async def count(self, topic: str) -> dict[int, int]:
        """How many records wait for each partition of a topic; those on their way are among them.

        Raises:
            LogClusterError: there is no such topic, or a coordinator did not answer.
        """
        partitions = await self._partitions(topic, None)
        return {
            partition: (await self._page(topic, partition, None, 1, with_records=False)).count
            for partition in partitions
        }

    async def list(self, topic: str, *, partition: int | None = None) -> AsyncIterator[ScheduleListing]:
        """What waits for a topic: one partition after the other, and in each in order of time.

        Args:
            partition: only this one.

        Raises:
            LogClusterError: there is no such topic or partition, or a coordinator did not answer.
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
        """As `Producer.cancel`."""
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

"""Requests to the coordinators of delayed records, and the format of schedule ids."""

from __future__ import annotations

from typing import Any, Final, NamedTuple, Self

from logcluster.client.connections import Stubs
from logcluster.client.context import Context
from logcluster.client.coordinators import Coordinators, Method
from logcluster.client.retry import Doubt
from logcluster.model.error_reasons import INVALID_SCHEDULE_ID
from logcluster.model.errors import InvalidRequest, LogClusterError, UnknownTopicOrPartition
from logcluster.wire.gen.logcluster.v1 import schedules_pb2 as pb
from logcluster.wire.status import error_from_detail

ID_SIZE_BYTES: Final = 16


class ScheduleId(NamedTuple):
    """The id of a delayed record: `TOPIC-PARTITION-TIME-ID`."""

    topic: str
    partition: int
    deliver_at_ms: int
    id: bytes

    def __str__(self) -> str:
        return f"{self.topic}-{self.partition}-{self.deliver_at_ms}-{self.id.hex()}"

    @classmethod
    def parse(cls, text: str) -> Self:
        """Read one.

        Raises:
            InvalidRequest: it is none.
        """
        try:
            topic, partition, deliver_at_ms, number = text.rsplit("-", 3)
            found = cls(topic, int(partition), int(deliver_at_ms), bytes.fromhex(number))
        except ValueError, AttributeError:
            found = None
        if (
            found is None
            or not found.topic
            or len(found.id) != ID_SIZE_BYTES
            or str(found) != text
            or max(found.partition >> 31, found.deliver_at_ms >> 63)
        ):
            raise InvalidRequest(
                f"{text!r} is not a valid schedule id",
                hint="use the `schedule_id` from the acknowledgement of the scheduled record; a recurring schedule is "
                "shown with `describe_recurring` and removed with `delete`",
                reason=INVALID_SCHEDULE_ID,
            )
        return found


class ScheduleCoordinators(Coordinators):
    """Finds the coordinator for the delayed records of a partition, by the key `TOPIC-PARTITION`, and calls it."""

    _existing_only = False

    def _service(self, stubs: Stubs) -> Any:
        return stubs.schedules

    def _question(self, key: str) -> tuple[Method, object]:
        topic, _, partition = key.rpartition("-")
        asked = pb.SchedulePartition(topic=topic, partition=int(partition))
        return (
            lambda schedules: schedules.FindScheduleCoordinators,
            pb.FindScheduleCoordinatorsRequest(partitions=[asked], existing_only=self._existing_only),
        )


class ExistingScheduleCoordinators(ScheduleCoordinators):
    """Raises `ScheduleNotFound` if nothing was ever scheduled, instead of creating the internal topic."""

    _existing_only = True


async def cancel(schedule_id: str, *, context: Context) -> None:
    """Let a scheduled record not come; see `Producer.cancel`."""
    named = ScheduleId.parse(schedule_id)
    # Said at once: a coordinator would be looked for until the time is over.
    count = len((await context.metadata.topic(named.topic)).partitions)
    if not 0 <= named.partition < count:
        raise UnknownTopicOrPartition(
            f"topic {named.topic!r} has {count} partitions; partition {named.partition} does not exist"
        )
    doubt = Doubt("the record was cancelled", hint="cancel it again")
    request = pb.CancelSchedulesRequest(
        partition=pb.SchedulePartition(topic=named.topic, partition=named.partition),
        schedules=[pb.ScheduleKey(id=named.id, deliver_at_ms=named.deliver_at_ms)],
    )
    with doubt:
        response = await ScheduleCoordinators(context).call(
            f"{named.topic}-{named.partition}",
            lambda schedules: schedules.CancelSchedules,
            request,
            on_failure=doubt.note,
        )
    error: LogClusterError | None = next((error_from_detail(detail) for detail in response.errors if detail.code), None)
    if error is not None:
        raise error

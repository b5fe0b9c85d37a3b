"""The values that the client gives to applications: records, acknowledgements, log positions and lost records.

They are named tuples because the client creates up to a million of them per second.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from typing import Any, Generic, Literal, NamedTuple, Self, TypeVar

from logcluster.core.message.properties import MessageProperties
from logcluster.model.errors import InvalidRequest, LogClusterError, RequestError

Value = TypeVar("Value", default=bytes | None)
Key = TypeVar("Key", default=bytes)
Value_co = TypeVar("Value_co", default=bytes | None, covariant=True)
Key_co = TypeVar("Key_co", default=bytes, covariant=True)

Headers = Sequence[tuple[str, bytes | None]]
"""Record headers as `(name, value)` pairs. The order is preserved, and a name may occur more than once."""


def header_pairs(headers: Headers | Mapping[str, bytes | None]) -> Headers:
    """Headers as a record has them, of whatever users may write."""
    return list(headers.items()) if isinstance(headers, Mapping) else headers


class RecordAck(NamedTuple):
    """The acknowledgement of a written record."""

    topic: str
    """The topic name."""
    partition: int
    """The partition number."""
    offset: int
    """The offset of the record. It is -1 with `acks=0`, and in a transaction that will be prepared."""
    timestamp_ms: int
    """The timestamp of the record, in milliseconds since 1970.

    It is the broker's time if the topic uses log append time.
    """

    @property
    def schedule_id(self) -> str:
        """The id of a delayed record, for `Producer.cancel`. Empty if the record was not delayed."""
        return ""

    @property
    def is_duplicate(self) -> bool:
        """Whether the record's `message_id` had already been stored. The other fields then describe the original.

        The original may be this producer's own earlier attempt, whose response was lost.
        """
        return False


class DuplicateAck(RecordAck):
    """The acknowledgement of a record whose message ID had already been stored."""

    __slots__ = ()

    @property
    def is_duplicate(self) -> bool:
        """Always true."""
        return True


class ScheduleAck(RecordAck):
    """The acknowledgement of a delayed record. Its `timestamp_ms` is the delivery time."""

    offset: None  # type: ignore[assignment]  # whoever schedules nothing never sees one
    """Always `None`: the record gets its offset when it is delivered."""
    _schedule_id: str

    def __new__(cls, topic: str, partition: int, offset: None, timestamp_ms: int, schedule_id: str = "") -> Self:
        ack = super().__new__(cls, topic, partition, offset, timestamp_ms)  # type: ignore[arg-type]
        ack._schedule_id = schedule_id
        return ack

    @property
    def schedule_id(self) -> str:
        """The id for `Producer.cancel`, which any process can use."""
        return self._schedule_id


class ConsumerRecord(NamedTuple, Generic[Value_co, Key_co]):
    """A record read from a topic.

    `ConsumerRecord[Order, str]` has an `Order` as its value and a `str` as its key. By default, both are bytes.
    """

    topic: str
    """The topic name."""
    partition: int
    """The partition number."""
    offset: int
    """The offset of the record in its partition."""
    timestamp_ms: int
    """The timestamp of the record, in milliseconds since 1970."""
    key: Key_co | None
    """The key, or `None` if the record has no key."""
    value: Value_co
    """The value, or `None` for a tombstone, which marks the key as deleted."""
    headers: Headers
    """The headers as they are stored, as `(name, value)` pairs. `properties` decodes them."""

    @property
    def properties(self) -> MessageProperties:
        """The properties and headers of an AMQP, MQTT or SQS message, or of any other record, as typed values.

        Each access decodes them again. Malformed headers never raise an exception.
        """
        from logcluster.core.message.reading import properties_of  # most programs never need the protocols' codecs

        return properties_of(self)


Handler = Callable[[ConsumerRecord[Value, Key]], object]
"""Processes one record: a coroutine function, or a plain function, which runs in a thread."""


def place_of(records: Sequence[ConsumerRecord[Any, Any]]) -> str:
    """Where records of one partition are, in words; at least one."""
    first, last = records[0], records[-1]
    offsets = f"offset {first.offset}" if first.offset == last.offset else f"offsets {first.offset} to {last.offset}"
    return f"topic {first.topic!r}, partition {first.partition}, {offsets}"


class Timestamp(int):
    """A time in milliseconds since 1970, for arguments in which a plain integer means an offset.

    ```python
    client.consumer("orders", start=logcluster.Timestamp(1_700_000_000_000))
    ```
    """

    @classmethod
    def of(cls, moment: datetime) -> Self:
        """Convert a `datetime` to a timestamp.

        Args:
            moment: The time to convert. A naive `datetime` is interpreted as local time.
        """
        return cls(round(moment.timestamp() * 1000))


Point = Literal["earliest", "latest", "end"] | int | Timestamp | datetime
"""A position in a log: its start, its end, an offset, or the first record at or after a time."""

PartitionKey = int | tuple[str, int]
"""A `(topic, number)` pair, or only the partition number if there is one topic."""

Points = Point | Mapping[int, Point] | Mapping[tuple[str, int], Point]
"""One position for all partitions, or a mapping from partition to position."""


def normalize_point(point: Point) -> Literal["earliest", "latest"] | int | Timestamp:
    """Reduce what users may write to a name, an offset or a timestamp.

    Raises:
        InvalidRequest: it is none of what `Point` lists.
    """
    if isinstance(point, datetime):
        return Timestamp.of(point)
    if isinstance(point, bool):
        raise InvalidRequest(f"{point!r} is not a valid log position")
    if isinstance(point, int):
        if point < 0:
            raise InvalidRequest(f"an offset or timestamp must not be negative: {int(point)}")
        return point
    if point in {"earliest", "beginning"}:
        return "earliest"
    if point in {"latest", "end"}:
        return "latest"
    raise InvalidRequest(
        f"{point!r} is not a valid log position", hint='use "earliest", "latest", an offset, a datetime or a Timestamp'
    )


def _hint_for(errors: Sequence[LogClusterError]) -> str:
    """Advice for lost records: that of their causes, and sending again only where that is safe."""
    hints = list(dict.fromkeys(error.hint for error in errors if error.hint))[:3]
    if any(not error.definite for error in errors):
        hints.append("some may have been written, so send them again only if duplicates are acceptable")
    elif all(error.retriable and not isinstance(error, RequestError) for error in errors):
        hints.append("send them again, or increase `delivery_timeout_ms`")
    return "; ".join(hints)


class RecordsLost(ExceptionGroup[LogClusterError], LogClusterError):  # type: ignore[override]
    """Records in the buffer of a producer were not acknowledged.

    This is an exception group whose `exceptions` are the causes. The message gives the number of records for each
    partition. `definite` is true only if none of the records can have been written.
    """

    code = 1099
    outcomes: Sequence[RecordAck | LogClusterError] = ()
    """For `send_many`, the acknowledgement or error of each record, in order. Otherwise empty."""

    def __new__(cls, message: str, errors: Sequence[LogClusterError]) -> Self:
        return super().__new__(cls, message, list(errors))

    def __init__(self, message: str, errors: Sequence[LogClusterError]) -> None:
        # Not the base's initialiser: `message` of a group is read-only and already there.
        self.hint = _hint_for(errors)
        self._note_hint()
        self.facts = {}
        self.definite = all(error.definite for error in errors)  # type: ignore[misc]  # a fact of the instance here
        self.retriable = all(error.retriable for error in errors)  # type: ignore[misc]

    def __str__(self) -> str:
        return self.message

    def derive(self, errors: Sequence[LogClusterError]) -> RecordsLost:  # type: ignore[override]
        """Create a `RecordsLost` for some of the causes. Python calls this for `split` and `except*`.

        Args:
            errors: The causes that the new group contains.
        """
        return RecordsLost(self.message, errors)

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self.message, list(self.exceptions)), {"outcomes": list(self.outcomes) or ()}

"""The formats of one producer, consumer or queue, and the conversion of keys and values with them. No I/O."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from logcluster.client.error_text import describe_error
from logcluster.client.misuse import misuse
from logcluster.client.records import ConsumerRecord, place_of
from logcluster.client.sending.arguments import check_topic, checked_bytes
from logcluster.codecs.annotations import handler_types
from logcluster.codecs.plain import BytesCodec
from logcluster.codecs.protocols import Codec, CodecContext, LookupNeeded, TopicCodec
from logcluster.codecs.resolution import Format, format_of
from logcluster.model.errors import InvalidConfig, InvalidRecord, InvalidRequest, UndecodableRecord
from logcluster.record.columns import make_many

_EXITS: Final = (KeyboardInterrupt, SystemExit)
"""All other exceptions of a codec concern its input. A codec never awaits, so it cannot be cancelled."""
_OBJECTS_PER_RECORD: Final = 8
"""An estimate for a decoded record. Collections in the middle of a batch would promote its objects to the oldest
generation, and so cause full collections."""


class Failure(NamedTuple):
    """Why a key or value cannot be decoded."""

    field: FieldCodec
    cause: BaseException

    def error(self, record: ConsumerRecord, *, hint: str | None = None) -> UndecodableRecord:
        """The error for the application, given the record with its original bytes."""
        error = UndecodableRecord(
            f"{place_of([record])}: the {self.field.name} cannot be decoded as {self.field.type_name}: "
            f"{describe_error(self.cause)}",
            hint=hint,
            topic=record.topic,
            partition=record.partition,
            offset=record.offset,
            field=self.field.name,
        )
        error.key, error.value, error.__cause__ = record.key, record.value, self.cause
        return error


class Decoded(NamedTuple):
    """The keys and values of a prefix of some records."""

    keys: Sequence[Any]
    values: Sequence[Any]
    failures: dict[int, Failure]
    """By index. The key and value at that index are meaningless."""
    needed: LookupNeeded | None
    """What the record after the prefix needs."""


class FieldCodec:
    """Converts the keys or the values of one topic."""

    def __init__(self, given: Format, context: CodecContext) -> None:
        self.name = "key" if context.is_key else "value"
        self.type_name = given.name
        self._is_raw = given.is_raw
        self._allows_none = given.allows_none
        self._codec: Codec[Any] = given.codec.bind(context) if isinstance(given.codec, TopicCodec) else given.codec

    def encode(self, item: object) -> bytes | None:
        """Return the bytes of a key or value.

        Raises:
            InvalidRecord: it has the wrong type, or the codec refuses it.
            LookupNeeded: the codec cannot encode it yet.
        """
        if item is None:
            if self._allows_none:
                return None
            raise InvalidRecord(
                f"the value must be {self.type_name}, not None",
                hint="to send tombstones, add `| None` to the producer's `value_type`; with a codec, write "
                "`Annotated[T | None, codec]`",
            )
        if self._is_raw:
            return checked_bytes(f"the {self.name} of a record", item, option=f"{self.name}_type")
        try:
            data: object = self._codec.encode(item)
        except (LookupNeeded, *_EXITS):
            raise
        except BaseException as error:
            raise InvalidRecord(
                f"the {self.name} cannot be encoded as {self.type_name}: {describe_error(error)}",
                hint=f"pass a {self.name} that matches the producer's `{self.name}_type`",
            ) from error
        if not isinstance(data, bytes | bytearray | memoryview):
            raise InvalidRecord(
                f"the codec {self.type_name} returned {type(data).__name__} instead of bytes", hint="correct the codec"
            )
        return bytes(data)

    def decode_all(
        self, column: Sequence[bytes | None], failures: dict[int, Failure], *, stops: bool
    ) -> tuple[Sequence[Any], LookupNeeded | None]:
        """Decode until a lookup is needed or, if `stops`, including the first failure. Adds to `failures`."""
        if self._is_raw:
            return column, None
        decode = self._codec.decode
        items: list[Any] = []
        for data in column:
            try:
                items.append(self._none() if data is None else decode(data))
            except LookupNeeded as needed:
                return items, needed
            except _EXITS:
                raise
            except BaseException as error:  # noqa: BLE001 - reported as the failure of the record
                failures.setdefault(len(items), Failure(self, error))
                items.append(None)
                if stops:
                    break
        return items, None

    def _none(self) -> Any:
        if not self._allows_none:
            raise ValueError("the record is a tombstone; to accept tombstones, add `| None` to `value_type`")
        return None


class TopicFormats(NamedTuple):
    """The codecs for one topic."""

    key: FieldCodec
    value: FieldCodec

    def decode(self, keys: Sequence[bytes | None], values: Sequence[bytes | None], *, stops: bool) -> Decoded:
        """Decode records until a lookup is needed or, if `stops`, including the first that fails."""
        return make_many(_OBJECTS_PER_RECORD * len(values), lambda: self._decode(keys, values, stops=stops))

    def _decode(self, keys: Sequence[bytes | None], values: Sequence[bytes | None], *, stops: bool) -> Decoded:
        failures: dict[int, Failure] = {}
        decoded_keys, needed = self.key.decode_all(keys, failures, stops=stops)
        decoded_values, value_needed = self.value.decode_all(values[: len(decoded_keys)], failures, stops=stops)
        count = len(decoded_values)
        if count < len(decoded_keys):
            failures = {index: failure for index, failure in failures.items() if index < count}
            return Decoded(decoded_keys[:count], decoded_values, failures, value_needed)
        return Decoded(decoded_keys, decoded_values, failures, needed)


class Formats:
    """The `key_type` and `value_type` of one producer, consumer or queue."""

    def __init__(self, client: object, *, key: Format, value: Format) -> None:
        self._client = client
        self._key = key
        self._value = value
        self._topics: dict[str, TopicFormats] = {}
        self.is_thread_safe = key.is_thread_safe and value.is_thread_safe

    def of(self, topic: str) -> TopicFormats:
        """The codecs for a topic.

        Raises:
            Exception: a codec cannot be used with this topic or client.
        """
        check_topic(topic)
        found = self._topics.get(topic)
        if found is None:
            found = self._topics[topic] = TopicFormats(
                FieldCodec(self._key, CodecContext(client=self._client, topic=topic, is_key=True)),
                FieldCodec(self._value, CodecContext(client=self._client, topic=topic, is_key=False)),
            )
        return found


def formats_of(client: object, *, key_type: object, value_type: object, is_writer: bool = False) -> Formats | None:
    """The formats for these options; None if keys and values are plain bytes.

    Raises:
        InvalidConfig: a type is not supported.
    """
    key, value = format_of(key_type, is_key=True, is_writer=is_writer), format_of(value_type, is_writer=is_writer)
    return None if key.is_raw and value.is_raw else Formats(client, key=key, value=value)


def check_untyped_handler(handler: Any, *, call: str) -> None:
    """Refuse a handler that expects decoded records from a reader of bytes; it would fail on every record."""
    try:
        value_type, key_type = handler_types(handler)
        key, value = format_of(key_type, is_key=True), format_of(value_type)
    except InvalidConfig:
        return  # the annotation is unknown here, and annotations were never required to be right
    for option, expected in (("value_type", value), ("key_type", key)):
        if not isinstance(expected.codec, BytesCodec) and expected.name not in {"Any", "object"}:
            raise misuse(
                InvalidRequest(
                    f"the handler is annotated to receive {expected.name}, but the records are not decoded",
                    hint=f"pass `{option}={expected.name}` to `{call}`",
                )
            )

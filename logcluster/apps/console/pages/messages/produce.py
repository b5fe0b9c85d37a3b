"""The form with which a user writes one record."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, cast

from starlette.responses import Response

from logcluster.apps.console.context import Context
from logcluster.apps.console.failures import Failure, status_of
from logcluster.apps.console.fields import Fields, InvalidInput
from logcluster.apps.console.formats import size, span
from logcluster.apps.console.pages.messages.record import require_record
from logcluster.apps.console.records.drafts import Encoding, read_bytes, read_headers, write_bytes, write_headers
from logcluster.apps.console.routing import Routes
from logcluster.client.records import ConsumerRecord, RecordAck
from logcluster.model.errors import LogClusterError
from logcluster.model.limits import MIB, SCHEDULE_AHEAD_MS_MAX
from logcluster.model.rights import AclOperation, ResourceType
from logcluster.model.units import parse_duration_ms

COPY_SIZE_BYTES_MAX: Final = MIB
"""A larger record may exceed the size limit of a form once the browser has encoded it."""
DELIVERY_TIMEOUT_MS: Final = 15_000

routes = Routes()


@routes.get("/topics/{topic}/produce")
async def produce_form(ctx: Context, topic: str) -> Response:
    fields = Fields([("partition", ctx.query.text("partition"))])
    if (offset := ctx.query.integer("offset")) is not None:
        fields = fields_of(await require_record(ctx, topic, ctx.query.required_integer("partition"), offset))
    return await _form(ctx, topic, fields, None)


@routes.post("/topics/{topic}/produce")
async def produce(ctx: Context, topic: str) -> Response:
    outcome = await ctx.attempt(_send(ctx, topic))
    if outcome.value is None:
        return await _form(ctx, topic, ctx.form, outcome.error)
    ack = outcome.value
    if ack.schedule_id:
        notice = f"The record will be delivered to partition {ack.partition} in {span(_delay_ms(ctx.form))}."
        return ctx.redirect(ctx.url("topics", topic, "schedules"), notice=notice)
    notice = f"The record was written to partition {ack.partition} at offset {ack.offset}."
    if not await ctx.may(AclOperation.READ, ResourceType.TOPIC, topic):
        return ctx.redirect(ctx.url("topics", topic, "produce"), notice=notice)
    return ctx.redirect(ctx.url("topics", topic, ack.partition, ack.offset), notice=notice)


async def _form(ctx: Context, topic: str, fields: Fields, error: Failure | None) -> Response:
    facts = await ctx.attempt(ctx.client.admin.describe_topic(topic))
    if error is None and facts.error is not None:
        raise facts.error
    return ctx.render(
        "messages/produce.html",
        status=200 if error is None else status_of(error),
        topic=topic,
        fields=fields,
        error=error,
        is_unknown=isinstance(error, LogClusterError) and not error.definite,
        partition_count=None if facts.value is None else len(facts.value.partitions),
        may_write=ctx.is_read_only or await ctx.may(AclOperation.WRITE, ResourceType.TOPIC, topic),
    )


def fields_of(record: ConsumerRecord) -> Fields:
    """The fields from which the form makes the same record again.

    Raises:
        InvalidInput: The record is too large for a form.
    """
    parts = [record.key, record.value, *(part for name, value in record.headers for part in (name.encode(), value))]
    if (size_bytes := sum(len(part or b"") for part in parts)) > COPY_SIZE_BYTES_MAX:
        raise InvalidInput(
            f"the record has {size(size_bytes)}, and the form can copy at most {size(COPY_SIZE_BYTES_MAX)}",
            hint="download the record, and send it with `logcluster produce`",
        )
    key, key_format = write_bytes(record.key or b"", is_multiline=False)
    value, value_format = write_bytes(record.value or b"", is_multiline=True)
    headers, headers_format = write_headers(record.headers)
    fields = {
        "key": key,
        "key_format": "empty" if record.key == b"" else key_format,
        "value": value,
        "value_format": value_format,
        "tombstone": "1" if record.value is None else "",
        "headers": headers,
        "headers_format": headers_format,
        # The original's client may hash keys differently, and the copy belongs with the other records of its key.
        "partition": str(record.partition),
    }
    return Fields(list(fields.items()))


def _read[Value](form: Fields, name: str, read: Callable[[str, Encoding], Value]) -> Value:
    encoding = cast("Encoding", form.choice(f"{name}_format", ["text", "crlf", "base64"]))
    try:
        return read(form.raw(name), encoding)
    except ValueError as error:
        raise InvalidInput(f"the {name} cannot be read", hint=str(error), field=name) from None


def _key(form: Fields) -> bytes | None:
    if form.text("key_format") != "empty":
        return _read(form, "key", read_bytes) or None
    if form.raw("key"):
        raise InvalidInput("the key is not empty", hint="clear it, or choose the format Text", field="key")
    return b""


def _delay_ms(form: Fields) -> int | None:
    if not (text := form.text("delay")):
        return None
    try:
        delay_ms = parse_duration_ms(text)
    except ValueError as error:
        raise InvalidInput(str(error), field="delay") from None
    if delay_ms > SCHEDULE_AHEAD_MS_MAX:
        raise InvalidInput("the delay must be at most a year", field="delay")
    return delay_ms or None


async def _send(ctx: Context, topic: str) -> RecordAck:
    form = ctx.form
    key, headers, delay_ms = _key(form), _read(form, "headers", read_headers), _delay_ms(form)
    value = None if form.flag("tombstone") else _read(form, "value", read_bytes)
    facts = await ctx.client.admin.describe_topic(topic)
    partition = form.integer("partition", high=len(facts.partitions) - 1)
    async with ctx.client.producer(delivery_timeout_ms=DELIVERY_TIMEOUT_MS) as producer:
        return await producer.send(topic, value, key, headers, partition, delay_ms=delay_ms)

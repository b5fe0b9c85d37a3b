"""OpenTelemetry tracing: a span for each record sent and each record processed, linked through record headers.

This is the only module that knows OpenTelemetry and its messaging conventions, which are not stable yet. It is loaded
only for `traces=True` and by `logcluster.tracing`.

Invariants: tracing changes no outcome. A record is sent unchanged except for at most two additional headers. A header
without a valid context is ignored. Checking a result on behalf of a span does not claim the record.

Sources: W3C Trace Context; OpenTelemetry's semantic conventions for messaging, 1.44, and those for Kafka.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import lru_cache, partial
from typing import Any, Final

from logcluster.client.error_text import safe_text
from logcluster.client.futures import RecordFuture
from logcluster.client.records import ConsumerRecord, Headers, header_pairs
from logcluster.model.errors import LogClusterError
from logcluster.model.limits import HEADERS_PER_RECORD_MAX

try:
    from opentelemetry import trace
    from opentelemetry.context import Context, get_current
    from opentelemetry.trace import Link, Span, SpanContext, SpanKind, StatusCode, Tracer, TracerProvider
    from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator
except ImportError as error:
    raise ImportError(
        f"tracing requires OpenTelemetry, which cannot be imported ({error}): pip install 'logcluster[traces]'"
    ) from error

logger = logging.getLogger("logcluster.client")

SYSTEM: Final = "messaging.system"
OPERATION_NAME: Final = "messaging.operation.name"
OPERATION_TYPE: Final = "messaging.operation.type"
DESTINATION: Final = "messaging.destination.name"
PARTITION: Final = "messaging.destination.partition.id"
OFFSET: Final = "messaging.logcluster.offset"
GROUP: Final = "messaging.consumer.group.name"
RECORD_COUNT: Final = "messaging.batch.message_count"
ERROR_TYPE: Final = "error.type"
TRACEPARENT: Final = "traceparent"
TRACESTATE: Final = "tracestate"

_PROPAGATOR = TraceContextTextMapPropagator()
"""Not the one that the process is configured for: records are kept, and baggage would be kept with them."""
Attributes = dict[str, str | int]


# Consuming.


def context_of(record: ConsumerRecord[Any, Any]) -> Context:
    """Return the trace context of the span that sent a record.

    Args:
        record: A record or a delivery.

    Returns:
        The context from the record's headers. It is empty if the headers contain no valid context.
    """
    return _extract(_carried(record.headers), Context())


@contextmanager
def processing(
    records: ConsumerRecord[Any, Any] | Sequence[ConsumerRecord[Any, Any]], *, group: str | None = None
) -> Iterator[Span]:
    """Create a span named `process TOPIC` around the processing of a record or a batch. Use it in a `with` statement.

    The span of a single record continues the record's trace, and links to the enclosing span if there is one. The span
    of a batch belongs to the enclosing trace, or starts a new one, and links to each distinct span that sent its
    records. An empty batch creates no span. An exception or cancellation that leaves the block marks the span as
    failed.

    Args:
        records: One record, or a sequence of records.
        group: The consumer group, which is added as a span attribute.

    Yields:
        The span, to which the application can add attributes.
    """
    if isinstance(records, ConsumerRecord):
        span = _begin_processing_one(records, group)
    elif records:
        span = _begin_processing_batch(records, group)
    else:
        # Stands for the span around, so that its end here ends nothing.
        span = trace.NonRecordingSpan(trace.get_current_span().get_span_context())
    try:
        with trace.use_span(span, record_exception=False, set_status_on_exception=False):
            yield span
    except BaseException as error:
        with suppress(Exception):  # it calls the exception's `__str__`
            span.record_exception(error)
        _mark_failed(span, error)
        raise
    finally:
        span.end()


def traced[Record: ConsumerRecord](
    handler: Callable[[Record], Awaitable[object]], *, group: str
) -> Callable[[Record], Awaitable[object]]:
    """The handler, with a span around each record."""

    async def handle(record: Record) -> None:
        with processing(record, group=group):
            await handler(record)

    return handle


def _begin_processing_one(record: ConsumerRecord[Any, Any], group: str | None) -> Span:
    around = get_current()
    parent = _extract(_carried(record.headers), around)
    links = []
    span_around = trace.get_current_span(around)
    if trace.get_current_span(parent) is not span_around and (context := span_around.get_span_context()).is_valid:
        links.append(Link(context))
    attributes = _attributes("process", record.topic, str(record.partition))
    attributes[OFFSET] = record.offset
    if group is not None:
        attributes[GROUP] = group
    name = f"process {record.topic}"
    return _tracer().start_span(name, parent, kind=SpanKind.CONSUMER, attributes=attributes, links=links)


def _begin_processing_batch(records: Sequence[Any], group: str | None) -> Span:
    topics = {record.topic for record in records}
    partitions = {(record.topic, record.partition) for record in records}
    topic = topics.pop() if len(topics) == 1 else None
    attributes = _attributes("process", topic, str(records[0].partition) if len(partitions) == 1 else None)
    attributes[RECORD_COUNT] = len(records)
    if group is not None:
        attributes[GROUP] = group
    return _tracer().start_span(
        "process" if topic is None else f"process {topic}",
        kind=SpanKind.CONSUMER,
        attributes=attributes,
        links=_links(record.headers for record in records),
    )


# Producing.


def begin_sending(
    topic: str, headers: Headers | Mapping[str, bytes | None] | None, partition: int | None
) -> tuple[Span, Headers]:
    """Begin a span; returns it with the headers of its records."""
    given: Headers = ()
    names: Collection[str] = ()
    links: list[Link] = []
    if headers:
        given = header_pairs(headers)
        try:
            names = {name for name, _ in given}
            links = _links([given])
        except TypeError, ValueError:
            names = {TRACEPARENT}  # these are no headers: left as they are for the builder to refuse
    attributes = _attributes("send", topic, None if partition is None else str(partition))
    # By the conventions a span is a producer when its records carry it, and else a mere client.
    kind = SpanKind.CLIENT if TRACEPARENT in names else SpanKind.PRODUCER
    span = _tracer().start_span(f"send {topic}", kind=kind, attributes=attributes, links=links)
    if TRACEPARENT in names or not span.get_span_context().is_valid:
        return span, given
    carrier: dict[str, str] = {}
    _PROPAGATOR.inject(carrier, trace.set_span_in_context(span, Context()))
    added = [(name, text.encode()) for name, text in carrier.items() if name not in names]
    if len(given) + len(added) > HEADERS_PER_RECORD_MAX:  # the record would be refused on our account
        return span, given
    return span, [*given, *added]


def end_with_outcome(span: Span, future: RecordFuture) -> None:
    """End the span when the record has its outcome; one that records nothing needs no end."""
    if span.is_recording():
        future.add_done_callback(partial(_end, span))


def _end(span: Span, future: RecordFuture) -> None:
    """The record has its outcome, which is not asked for: it stays for whoever sent the record."""
    batch = future._leaf()
    try:
        if batch.partition >= 0:
            span.set_attribute(PARTITION, str(batch.partition))
        if batch.error is not None:
            _mark_failed(span, batch.error)
        elif batch.base_offset >= 0:
            span.set_attribute(OFFSET, batch.base_offset + future._index)
        span.end()
    except Exception:  # the user's span processors run here
        logger.exception("a span could not be ended")


def end_failed(span: Span, error: BaseException) -> None:
    """Nothing was taken, or not everything was written."""
    _mark_failed(span, error)
    span.end()


# What both have in common.


def _tracer() -> Tracer:
    """Of the provider that the process has now; one that is set later is found, too."""
    return _tracer_of(trace.get_tracer_provider())


@lru_cache(maxsize=1)
def _tracer_of(provider: TracerProvider) -> Tracer:
    from logcluster import __version__

    return provider.get_tracer("logcluster", __version__)


def _attributes(operation: str, topic: str | None, partition: str | None) -> Attributes:
    attributes: Attributes = {SYSTEM: "logcluster", OPERATION_NAME: operation, OPERATION_TYPE: operation}
    if topic is not None:
        attributes[DESTINATION] = topic
    if partition is not None:
        attributes[PARTITION] = partition
    return attributes


def _carried(headers: Headers) -> dict[str, str]:
    """The headers that carry a context, as text; of several of one name the first."""
    found: dict[str, str] = {}
    for name, value in headers:
        if name in {TRACEPARENT, TRACESTATE} and value is not None and name not in found:
            found[name] = value.decode("ascii", "replace")
    return found


def _extract(carried: dict[str, str], around: Context) -> Context:
    """`around` with the span that sent the record in it; unchanged when there is none."""
    return _PROPAGATOR.extract(carried, around) if carried else around


def _links(many_headers: Iterable[Headers]) -> list[Link]:
    """Links to the spans that these records carry, each once."""
    carried = {tuple(found.items()): found for headers in many_headers if (found := _carried(headers))}
    contexts: dict[tuple[int, int], SpanContext] = {}
    for found in carried.values():
        context = trace.get_current_span(_extract(found, Context())).get_span_context()
        if context.is_valid:
            contexts.setdefault((context.trace_id, context.span_id), context)
    return [Link(context) for context in contexts.values()]


def _mark_failed(span: Span, error: BaseException) -> None:
    span.set_attribute(ERROR_TYPE, _type_name(error))
    span.set_status(StatusCode.ERROR, error.message if isinstance(error, LogClusterError) else safe_text(error))


def _type_name(error: BaseException) -> str:
    """Errors of the tree, and Python's own, by their names alone; others with their modules."""
    kind = type(error)
    is_well_known = isinstance(error, LogClusterError) or kind.__module__ == "builtins"
    return kind.__qualname__ if is_well_known else f"{kind.__module__}.{kind.__qualname__}"

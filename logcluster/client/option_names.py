"""Maps the option names of Kafka's clients to this client's, for error messages.

A Kafka option name is rejected with a message that names the equivalent. Accepting it would mean documenting, typing
and supporting two names forever. One error reports all unknown options of a call.
"""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from functools import wraps
from typing import Final, ParamSpec, TypeVar, cast

from logcluster.model.errors import InvalidRequest

Parameters = ParamSpec("Parameters")
Result = TypeVar("Result")

_CONNECT: Final = "logcluster.connect"
_PRODUCER: Final = "client.producer"
_CONSUMER: Final = "client.consumer"
_QUEUE: Final = "client.queue"
_CREATE_TOPIC: Final = "admin.create_topic"
_CREATE_PARTITIONS: Final = "admin.create_partitions"

_RENAMED: Final[dict[str, dict[str, str]]] = {
    _CONNECT: {
        "client_rack": "rack",
        "metadata_max_age_ms": "metadata_age_ms_max",
        "socket_connection_setup_timeout_ms": "connect_timeout_ms",
        "topic_metadata_refresh_interval_ms": "metadata_age_ms_max",
    },
    _PRODUCER: {
        "batch_size": "batch_size_bytes",
        "buffer_memory": "buffer_size_bytes",
        "compression_codec": "compression",
        "compression_type": "compression",
        "enable_idempotence": "idempotent",
        "max_batch_size": "batch_size_bytes",
        "max_in_flight_requests_per_connection": "max_in_flight",
        "message_timeout_ms": "delivery_timeout_ms",
        "queue_buffering_max_ms": "linger_ms",
        "request_required_acks": "acks",
    },
    _CONSUMER: {
        "client_rack": "rack",
        "fetch_max_wait_ms": "max_wait_ms",
        "fetch_wait_max_ms": "max_wait_ms",
        "group_id": "group",
        "group_instance_id": "instance_id",
        "isolation_level": "isolation",
        "max_partition_fetch_bytes": "partition_size_bytes_max",
        "max_poll_interval_ms": "processing_timeout_ms",
        "partition_assignment_strategy": "assignor",
    },
    _QUEUE: {
        "group_id": "group",
        "max_poll_interval_ms": "processing_timeout_ms",
    },
    _CREATE_TOPIC: {
        "configs": "config",
        "num_partitions": "partitions",
        "replica_assignment": "assignments",
        "replica_assignments": "assignments",
        "topic_configs": "config",
    },
    _CREATE_PARTITIONS: {
        "new_assignments": "assignments",
        "new_total_count": "partitions",
        "total_count": "partitions",
    },
}
"""By call, what is only called otherwise."""
_OURS: Final[dict[str, Collection[str]]] = {}
"""By call, its options."""

_TLS: Final = "is replaced by `tls`: `logcluster.connect(..., tls=True)`, or `tls=logcluster.Tls(...)` with files"
_SASL: Final = "is replaced by `user` and `password`, or by `token`: `logcluster.connect(..., user=..., password=...)`"
_NOT_NEEDED: Final = "is not needed: omit it"
_TYPE: Final = "is replaced by `{0}_type`, which takes a type or a codec, for example `{0}_type=str`"

_OTHERWISE: Final[dict[str, str]] = {
    "api_version": _NOT_NEEDED,
    "auto_offset_reset": (
        "is replaced by `start`, for partitions without a committed offset, and `on_out_of_range`, for offsets that "
        "are no longer in the log"
    ),
    "bootstrap_servers": 'is replaced by positional arguments: `logcluster.connect("host:7070", ...)`',
    "client_id": _NOT_NEEDED,
    "consumer_timeout_ms": "is replaced by an argument of `read`: `consumer.read(..., timeout_ms=...)`",
    "enable_auto_commit": "is on by default; with `auto_commit_interval_ms=None`, only `consumer.commit()` commits",
    "fetch_max_bytes": "is replaced by `buffer_size_bytes`, which limits all prefetched data",
    "fetch_min_bytes": _NOT_NEEDED,
    "heartbeat_interval_ms": "is set by the coordinator: omit it",
    "key_deserializer": _TYPE.format("key"),
    "key_serializer": _TYPE.format("key"),
    "loop": _NOT_NEEDED,
    "max_block_ms": "has no equivalent: `send` waits up to `delivery_timeout_ms` for space; `send_nowait` never waits",
    "max_poll_records": "is replaced by an argument of `read`: `consumer.read(max_records)`",
    "max_request_size": "is replaced by the topic setting `max.message.bytes`",
    "retries": "has no equivalent: records are retried until `delivery_timeout_ms` expires",
    "retry_backoff_ms": _NOT_NEEDED,
    "security_protocol": _TLS,
    "value_deserializer": _TYPE.format("value"),
    "value_serializer": _TYPE.format("value"),
}


class UnknownOption(InvalidRequest, TypeError):
    """A call received an unknown option. It is also a `TypeError`, as for any Python function."""


def explains_options(
    call: str, *, more: Collection[str] = ()
) -> Callable[[Callable[Parameters, Result]], Callable[Parameters, Result]]:
    """Let a function say what to write instead of options that it does not have.

    Args:
        call: how users write it.
        more: options that it takes as `**`.
    """

    def explained(function: Callable[Parameters, Result]) -> Callable[Parameters, Result]:
        code = function.__code__
        known = {*code.co_varnames[: code.co_argcount + code.co_kwonlyargcount], *more} - {"self"}
        if not call.startswith("admin."):
            _OURS[call] = known

        @wraps(function)
        def checked(*args: Parameters.args, **options: Parameters.kwargs) -> Result:
            for argument in args:
                if isinstance(argument, Mapping):  # as for confluent-kafka
                    raise unknown_options(call, argument, known)
            if not options.keys() <= known:
                raise unknown_options(call, [name for name in options if name not in known], known)
            return function(*args, **options)

        if not inspect.iscoroutinefunction(function):
            return checked

        @wraps(function)
        async def awaited(*args: Parameters.args, **options: Parameters.kwargs) -> object:
            return await cast("Awaitable[object]", checked(*args, **options))

        return cast("Callable[Parameters, Result]", awaited)

    return explained


def unknown_options(call: str, names: Iterable[str], known: Collection[str]) -> UnknownOption:
    """One error about all of them."""
    sentences = [f"`{name}` {_explain(call, name.replace('.', '_'), known)}" for name in names]
    return UnknownOption(f"{call}(): " + "; ".join(sentences), hint="")


def _explain(call: str, name: str, known: Collection[str]) -> str:
    if name in known:
        return f"must be passed as a keyword argument: `{name}=...`"
    if name in _RENAMED[call]:
        return f"is called `{_RENAMED[call][name]}` here"
    for other, renamed in _RENAMED.items():
        if name in renamed:
            return f"is called `{renamed[name]}` here, and belongs to `{other}(...)`"
    for other, options in _OURS.items():
        if name in options:
            return f"belongs to `{other}(...)`"
    if name in _OTHERWISE:
        return _OTHERWISE[name]
    if name.startswith("ssl_"):
        return _TLS
    if name.startswith("sasl_"):
        return _SASL
    import difflib

    near = difflib.get_close_matches(name, known, n=1)
    return (
        f"is unknown: did you mean `{near[0]}`?" if near else f"is unknown; the options are {', '.join(sorted(known))}"
    )

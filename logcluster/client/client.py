"""`connect` and the `Client` that it returns, which creates producers, consumers and queues.

Invariant: closing the client flushes and closes its open producers, then cancels its calls and closes its connections.
"""

# A call of `consumer` without group options matches the overloads with them too, and the first match wins.
# mypy: disable-error-code="overload-overlap"

from __future__ import annotations

import asyncio
import os
import random
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, Any, Literal, NoReturn, Self, Unpack, overload

from typing_extensions import TypeForm

from logcluster.client.admin.cluster import Admin
from logcluster.client.admin.dead_letter_topics import ensure_dead_letter_topic
from logcluster.client.carriers import check_grpc_usable, real_sources
from logcluster.client.connections import Carrier, ChannelSource, Connections
from logcluster.client.consumer import Consumer
from logcluster.client.context import ClientOptions, Context, Standby
from logcluster.client.dead_letters import DeadLetters
from logcluster.client.fetching.options import FetchOptions
from logcluster.client.fetching.selection import ReadRange, Selection
from logcluster.client.fetching.subscription import Subscription
from logcluster.client.fetching.topic_reader import TopicReader
from logcluster.client.group.consumer import GroupConsumer
from logcluster.client.group.dead_letters import PRODUCER_OPTIONS, DeadLetterProducer
from logcluster.client.group.options import ConsumerGroupOptions, group_options as read_group_options
from logcluster.client.metadata import Metadata, answer_from_wire
from logcluster.client.metadata_cache import MetadataCache
from logcluster.client.misuse import RequiresAsyncWith, misuse
from logcluster.client.offsets import Isolation, isolation_to_wire
from logcluster.client.open_producers import OpenProducers
from logcluster.client.open_readers import close_readers, raise_unfinished
from logcluster.client.option_checks import (
    check_close_timeout,
    check_rack,
    check_range,
    check_traces,
    check_transactional,
)
from logcluster.client.option_names import explains_options
from logcluster.client.producer import Acks, Producer
from logcluster.client.profiles.arguments import destination_of
from logcluster.client.profiles.resolver import name_profile
from logcluster.client.queue.options import Ordered, queue_options
from logcluster.client.queue.queue import Queue
from logcluster.client.queue.receipts import Leases
from logcluster.client.records import Key, PartitionKey, Point, Points, RecordsLost, Value
from logcluster.client.retry import RetryPolicy
from logcluster.client.sending.accumulator import AccumulatorOptions
from logcluster.client.sending.partitioner import checked_partitioner
from logcluster.client.transactions.check_back import CheckBack, Decide
from logcluster.client.transactions.prepared import PreparedTransaction
from logcluster.client.typed.formats import Formats, formats_of
from logcluster.client.typed.producer_classes import create_producer
from logcluster.codecs.protocols import TypeOrCodec
from logcluster.model.errors import InvalidConfig, InvalidRequest, InvalidRequiredAcks, LogClusterError
from logcluster.model.ids import Endpoint
from logcluster.model.limits import BATCH_SIZE_BYTES_MAX, FETCH_SIZE_BYTES_MAX, IN_FLIGHT_BATCHES_PER_PARTITION_MAX
from logcluster.model.tls import Tls
from logcluster.record.compression import Compression
from logcluster.rpc.credentials import Credentials
from logcluster.rpc.tls import diagnose
from logcluster.runtime.background_loop import ThreadedLoop
from logcluster.runtime.clock import Clock, SystemClock
from logcluster.runtime.entropy import SystemEntropy
from logcluster.runtime.scope import TaskScope
from logcluster.runtime.turn_end import TurnEnd
from logcluster.wire.gen.logcluster.v1 import data_pb2

RACK_VARIABLE = "LOGCLUSTER_RACK"
FETCH_SIZE_BYTES = 16 * 1024 * 1024
"""The size limit of one fetch from a broker, over all partitions."""
WAIT_MS_DEFAULT: dict[Carrier, int] = {"lane": 60_000, "grpc": 500}
"""How long a fetch waits at a broker. Over gRPC, a silent broker is noticed only when the fetch times out."""
_ACKS: dict[object, int] = {
    "all": data_pb2.ACKS_ALL,
    -1: data_pb2.ACKS_ALL,
    "leader": data_pb2.ACKS_LEADER,
    1: data_pb2.ACKS_LEADER,
    "none": data_pb2.ACKS_NONE,
    0: data_pb2.ACKS_NONE,
}


@explains_options("logcluster.connect")
def connect(  # noqa: PLR0913 - what a client can be told
    *bootstrap: str | Iterable[str],
    transport: Literal["lane", "grpc"] = "lane",
    connect_timeout_ms: int = 2_000,
    request_timeout_ms: int = 30_000,
    topic_wait_ms: int = 3_000,
    metadata_age_ms_max: int = 30_000,
    tls: Tls | bool | None = None,
    user: str | None = None,
    password: str | Callable[[], str] | None = None,
    password_file: str | Path | None = None,
    token: str | None = None,
    token_file: str | Path | None = None,
    traces: bool = False,
    rack: str | None = None,
    profile: str | None = None,
    registry_url: str | None = None,
) -> Client:
    """Create a client for a cluster. The client connects when its block is entered.

    Without an address, the address, credentials, TLS and schema registry that the arguments omit come from the
    `LOGCLUSTER_*` variables, and then from the profile, as for the command line. With an address, only the arguments
    count.

    Args:
        *bootstrap: The gRPC addresses of one or more brokers, as `HOST:PORT`. Each argument is an address, a
            comma-separated string or a list. One reachable broker is enough. Defaults to `LOGCLUSTER_BOOTSTRAP`, the
            profile's addresses, or `127.0.0.1:7070`.
        transport: `"lane"` is the fastest. Use `"grpc"` on networks that allow only HTTP/2. gRPC cannot be used under
            gevent, or in a process that was forked while a gRPC client was open.
        connect_timeout_ms: How long to wait for the first connection to a broker, in milliseconds.
        request_timeout_ms: The timeout of admin calls and lookups in milliseconds, including retries.
        topic_wait_ms: How long to wait for an unknown topic to appear, in milliseconds.
        metadata_age_ms_max: How often consumers refresh the metadata to find new partitions, in milliseconds.
        tls: `True` enables TLS and trusts the system's certificate authorities. A `Tls` object names certificate files.
            Host names are always verified. `False` disables TLS. By default, it is off unless a variable or the profile
            enables it; their files also apply with `True`.
        user: The user name, for a cluster that has users. Requires `password` or `password_file`.
        password: The password. The client authenticates with SCRAM, so the password itself is never sent. A
            function is called for each new connection, on an event loop, so it should return quickly.
        password_file: A file whose first line is the password. It is read for each new connection, so the password can
            be rotated.
        token: An OIDC bearer token, instead of a user name and password.
        token_file: A file that contains the token. It is read for each new connection, and again before the token
            expires.
        traces: Create OpenTelemetry spans for sending and processing, and propagate the trace context in record
            headers. Requires `pip install 'logcluster[traces]'`.
        rack: The rack or zone of this client. Consumers read from an in-sync replica on a broker with the same
            `node.rack`, if there is one. Defaults to the environment variable `LOGCLUSTER_RACK`. Without a rack, or
            with `""`, consumers read from leaders. Producers and queues always use leaders.
        profile: The name of a profile from `logcluster profile create`. Defaults to `LOGCLUSTER_PROFILE`, or the
            current profile.
        registry_url: The URL of the schema registry, which receives the client's credentials. Without an address, it
            defaults to `LOGCLUSTER_REGISTRY_URL`, the profile's URL or, for the default address,
            `http://127.0.0.1:7077`. With `""`, the client has no registry.

    Returns:
        A client that is not connected yet.

    Raises:
        InvalidConfig: An address, the transport, `tls` or `rack` is invalid, the credential options conflict, a
            variable or the profiles file is invalid, or `traces` is set and OpenTelemetry is not installed.
        NotFound: The profile does not exist.
    """
    login = {"user": user, "password": password, "password_file": password_file}
    login |= {"token": token, "token_file": token_file}
    found = destination_of(
        bootstrap, profile=profile, registry_url=registry_url, tls=tls, login=login, environment=os.environ
    )
    if transport not in {"lane", "grpc"}:
        raise InvalidConfig(f"transport must be 'lane' or 'grpc', not {transport!r}")
    rack = os.environ.get(RACK_VARIABLE, "") if rack is None else rack
    check_rack(rack)
    options = ClientOptions(
        connect_timeout_ms=connect_timeout_ms,
        request_timeout_ms=request_timeout_ms,
        topic_wait_ms=topic_wait_ms,
        metadata_age_ms_max=metadata_age_ms_max,
        traces=traces,
        rack=rack,
        follows_brokers=True,
        checks_group_topics=True,
        names_process=True,
    )
    return Client(
        found.endpoints,
        transport=transport,
        options=options,
        tls=found.tls,
        identity=found.identity,
        registry_url=found.registry_url,
        profile=found.profile,
    )


class Client:
    """A connection to a cluster. Create it with `connect`.

    ```python
    async with logcluster.connect("broker-0:7070", "broker-1:7070") as client:
        ...
    ```

    Entering the block connects to the cluster, and leaving it calls `close`. Open one client per process, and share it
    among all producers, consumers and queues. A forked child process must open its own client.
    """

    def __init__(  # noqa: PLR0913 - what `connect` resolves, and what the simulator replaces
        self,
        bootstrap: Sequence[Endpoint],
        *,
        transport: Literal["lane", "grpc"] = "lane",
        options: ClientOptions | None = None,
        tls: Tls | None = None,
        identity: Credentials | None = None,
        sources: dict[Carrier, ChannelSource] | None = None,
        clock: Clock | None = None,
        generator: random.Random | None = None,
        standby: Standby | None = None,
        registry_url: str | None = None,
        profile: str | None = None,
    ) -> None:
        """Applications call `connect` instead. The remaining arguments let the simulator replace the environment.

        `sources` are the channels for each transport, which the client closes; `tls` and `identity` apply only to the
        default channels. `standby` runs heartbeats while the event loop is blocked, by default in a thread.
        """
        given: object = bootstrap
        if isinstance(given, str):
            raise InvalidConfig(
                "a Client cannot be constructed from an address string", hint=f"use `logcluster.connect({given!r})`"
            )
        self._bootstrap = tuple(bootstrap)
        self._transport: Carrier = transport
        self._options = options or ClientOptions()
        if self._options.traces:
            check_traces()
        self._tls = tls
        self._identity = identity
        self._registry_url = registry_url
        self._profile = profile
        self._sources = sources
        self._clock = clock or SystemClock()
        self._generator = generator
        self._standby = standby or (
            Standby(loop=ThreadedLoop, connect=self._connect_again) if sources is None else None
        )
        self._scope: TaskScope | None = None
        self._context: Context | None = None
        self._admin: Admin | None = None
        self._dead_letters: DeadLetters | None = None

    if not TYPE_CHECKING:
        __enter__ = RequiresAsyncWith()

    async def __aenter__(self) -> Self:
        """Connect to the cluster.

        Raises:
            BrokerNotAvailable: No broker is reachable at any bootstrap address.
            AuthenticationFailed: The user name, password or token is wrong.
            ClusterAuthorizationFailed: The cluster requires authentication, and no credentials were given.
            TlsHandshakeFailed: Only one side uses TLS, or a certificate was rejected.
            InvalidConfig: A TLS file cannot be used.
        """
        if self._context is not None:
            self._context.origin.check()
            raise misuse(
                InvalidRequest(
                    "the client is already open", hint="share the open client; any number of tasks can use it"
                )
            )
        if self._transport == "grpc":
            check_grpc_usable()
        clock = self._clock
        # Drawn here and not before: processes forked from one that made the client must not draw the same.
        generator = self._generator or SystemEntropy().stream("client")
        cache, policy, turn_end = MetadataCache(), RetryPolicy(), TurnEnd()
        timeout_ms = self._options.connect_timeout_ms
        sources = self._sources
        if sources is None:
            sources = real_sources(
                clock=clock, connect_timeout_ms=timeout_ms, tls=self._tls, identity=self._identity, turn_end=turn_end
            )
        connections = Connections(
            self._bootstrap,
            transport=self._transport,
            sources=sources,
            cache=cache,
            clock=clock,
            generator=generator,
            policy=policy,
            connect_timeout_ms=timeout_ms,
            # Who brings channels of their own has no sockets to ask.
            diagnose=partial(diagnose, tls=self._tls) if self._sources is None else None,
        )
        try:
            cache.apply(answer_from_wire(await connections.connect()))
        except BaseException as error:
            await connections.close()
            if isinstance(error, LogClusterError):
                name_profile(error, self._profile)
            raise
        self._scope, self._closing = TaskScope("client"), asyncio.Lock()
        metadata = Metadata(
            connections, cache, clock=clock, scope=self._scope, topic_wait_ms=self._options.topic_wait_ms
        )
        if self._options.follows_brokers:
            self._scope.spawn(metadata.follow_brokers(), name="brokers")
        self._context = Context(
            connections=connections,
            metadata=metadata,
            clock=clock,
            generator=generator,
            policy=policy,
            options=self._options,
            turn_end=turn_end,
            standby=self._standby,
            producers=OpenProducers(connections.origin, watches_exit=self._sources is None),
        )
        self._admin = Admin(self._context)
        self._dead_letters = None
        return self

    @asynccontextmanager
    async def _connect_again(self) -> AsyncIterator[Context]:
        """Another client like this one, for another event loop."""
        known = () if self._context is None else tuple(self._context.cache.brokers.values())
        addresses = dict.fromkeys((*self._bootstrap, *(broker.grpc_endpoint for broker in known if broker.host)))
        async with Client(
            tuple(addresses),
            transport=self._transport,
            options=self._options,
            tls=self._tls,
            identity=self._identity,
        ) as client:
            yield client._open()

    async def __aexit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await self._close(error)

    async def close(self, *, timeout_ms: int | None = None) -> None:
        """Flush and close all open producers, then disconnect. An open transaction is aborted.

        Does nothing if the client is already closed, or in a forked child process.

        Args:
            timeout_ms: The deadline in milliseconds. With it, open queues and group consumers are closed first, and
                handlers that are still running at the deadline are cancelled. The last acknowledgements may take two
                seconds more. For the records of producers, see `Producer.close`.

        Raises:
            RecordsLost: Records whose results were never checked could not be written.
            RequestTimedOut: Handlers were cancelled, or acknowledgements are unconfirmed. It names their groups.
        """
        check_close_timeout(timeout_ms)
        await self._close(None, timeout_ms)

    async def _close(self, error: BaseException | None, timeout_ms: int | None = None) -> None:
        context = self._context
        if context is None or context.origin.is_inherited:
            return
        context.origin.check()
        # Closing a reader ends the application's loop, which then leaves the client's block and closes it too.
        async with self._closing:
            if self._context is not context:
                return
            unfinished: list[LogClusterError] = []
            if timeout_ms is not None:
                deadline_ms = self._clock.monotonic_ms() + timeout_ms
                context.producers.close_within(timeout_ms)
                try:
                    unfinished += await close_readers(context.outputs.readers, timeout_ms)
                except BaseException as interruption:
                    context.producers.close_within(0)
                    await self._disconnect(context, interruption)
                    raise
                # Handlers may have opened further producers.
                context.producers.close_within(max(0, deadline_ms - self._clock.monotonic_ms()))
            try:
                await self._disconnect(context, error)
            except RecordsLost as lost:
                unfinished.insert(0, lost)
            raise_unfinished(unfinished)

    async def _disconnect(self, context: Context, error: BaseException | None) -> None:
        scope, self._context, self._admin = self._scope, None, None
        try:
            await context.producers.close(error)
        finally:
            if scope is not None:
                await scope.close()
            await context.connections.close()

    @property
    def admin(self) -> Admin:
        """The admin client, for topics, groups, queues, brokers, users and ACLs."""
        if self._admin is None:
            self._refuse()
        return self._admin

    @property
    def dead_letters(self) -> DeadLetters:
        """The interface to list, read, redrive and purge dead letters."""
        context = self._open()
        if self._dead_letters is None:
            self._dead_letters = DeadLetters(
                context, admin=lambda: self.admin, consumer=self.consumer, producer=self.producer
            )
        return self._dead_letters

    @property
    def cluster_id(self) -> str | None:
        """The id of the cluster, as reported by the brokers."""
        if self._context is None:
            self._refuse()
        return self._context.cache.cluster_id

    @property
    def registry_url(self) -> str | None:
        """The URL of the schema registry, or `None` if the client knows of none."""
        return self._registry_url

    # Each second overload is for type expressions such as `Order | None`, which mypy does not recognize in a union.
    @overload
    def producer(
        self,
        *,
        acks: Acks = "all",
        linger_ms: int = 2,
        batch_size_bytes: int = 512 * 1024,
        compression: str | None = None,
        partitioner: str | None = None,
        buffer_size_bytes: int = 64 * 1024 * 1024,
        delivery_timeout_ms: int = 120_000,
        idempotent: bool | None = None,
        max_in_flight: int = 5,
        transactional_id: str | None = None,
        transaction_timeout_ms: int = 60_000,
        value_type: TypeOrCodec[Value] | None = None,
        key_type: TypeOrCodec[Key] | None = None,
    ) -> Producer[Value, Key]: ...

    @overload
    def producer(
        self,
        *,
        acks: Acks = "all",
        linger_ms: int = 2,
        batch_size_bytes: int = 512 * 1024,
        compression: str | None = None,
        partitioner: str | None = None,
        buffer_size_bytes: int = 64 * 1024 * 1024,
        delivery_timeout_ms: int = 120_000,
        idempotent: bool | None = None,
        max_in_flight: int = 5,
        transactional_id: str | None = None,
        transaction_timeout_ms: int = 60_000,
        value_type: TypeForm[Value],
        key_type: TypeOrCodec[Key] | None = None,
    ) -> Producer[Value, Key]: ...

    @explains_options("client.producer")
    def producer(  # noqa: PLR0913 - the options of a producer
        self,
        *,
        acks: Acks = "all",
        linger_ms: int = 2,
        batch_size_bytes: int = 512 * 1024,
        compression: str | None = None,
        partitioner: str | None = None,
        buffer_size_bytes: int = 64 * 1024 * 1024,
        delivery_timeout_ms: int = 120_000,
        idempotent: bool | None = None,
        max_in_flight: int = 5,
        transactional_id: str | None = None,
        transaction_timeout_ms: int = 60_000,
        value_type: object = None,
        key_type: object = None,
    ) -> Producer[Any, Any]:
        """Create a producer. It must be opened with `async with` before it can send.

        Args:
            acks: When a record is acknowledged: `"all"` when all in-sync replicas have it, `1` when the leader has it,
                `0` without waiting for the broker. `-1`, `"leader"` and `"none"` are the respective aliases.
            linger_ms: How long a batch may wait for more records while earlier batches are in flight, in milliseconds
                (up to 60,000). A record is sent immediately if nothing is in flight.
            batch_size_bytes: The maximum size of a batch before compression. A larger record gets its own batch. The
                topic's `max.message.bytes` limits the size that is sent.
            compression: `"zstd"`, `"lz4"`, `"snappy"`, `"gzip"` or `"none"`. Defaults to the topic's
                `compression.type`. Without one, only a batch above the topic's size limit is compressed, with gzip.
                Small batches are never compressed.
            partitioner: How keys map to partitions: `"murmur2"` as in Kafka's Java client, `"crc32"` as in librdkafka,
                or `"fnv1a"` as in sarama. Defaults to the topic's `partitioner`, or else murmur2.
            buffer_size_bytes: The maximum total size of unacknowledged records. When the buffer is full, `send` and
                `send_many` wait, and `send_nowait` raises `BufferFull`.
            delivery_timeout_ms: How long the producer tries to deliver a record, in milliseconds and including retries
                (up to 24 hours).
            idempotent: Prevent retries from writing duplicates. Requires `acks="all"`, and is then on by default.
            max_in_flight: The maximum number of unacknowledged batches per partition, from 1 to 5. It is always 1 with
                `transport="grpc"`.
            transactional_id: Makes the producer transactional; see `Producer.transaction`. The id must be unique among
                running producers and stay the same across restarts. Opening the producer fences the previous producer
                with this id and aborts its open transaction.
            transaction_timeout_ms: How long a transaction may stay open before the cluster aborts it, in milliseconds.
            value_type: The type of values: `str`, a JSON type such as `dict`, a dataclass, a msgspec Struct, a pydantic
                model, or a codec. `Order | None` also allows tombstones. Defaults to bytes.
            key_type: The type of keys, in the same forms. A key may always be `None`. Defaults to bytes.

        Raises:
            InvalidConfig: An argument is out of range, two arguments conflict, or a type is not supported.
            InvalidRequiredAcks: `acks` is invalid.
            UnsupportedCompression: `compression` is unknown.
        """
        context = self._open()
        if acks not in _ACKS or isinstance(acks, bool):
            raise InvalidRequiredAcks(f"acks must be 'all', 1 or 0, not {acks!r}")
        acks_number = _ACKS[acks]
        is_idempotent = acks_number == data_pb2.ACKS_ALL if idempotent is None else idempotent
        if is_idempotent and acks_number != data_pb2.ACKS_ALL:
            raise InvalidConfig("an idempotent producer requires acks='all'", hint="omit `idempotent`")
        if transactional_id is not None:
            check_transactional(transactional_id, acks=acks_number, is_idempotent=is_idempotent)
        check_range("max_in_flight", max_in_flight, 1, IN_FLIGHT_BATCHES_PER_PARTITION_MAX)
        check_range("linger_ms", linger_ms, 0, 60_000)
        check_range("batch_size_bytes", batch_size_bytes, 1, BATCH_SIZE_BYTES_MAX)
        check_range("buffer_size_bytes", buffer_size_bytes, 1, 1 << 40)
        check_range("delivery_timeout_ms", delivery_timeout_ms, 1, 24 * 60 * 60 * 1000)
        check_range("transaction_timeout_ms", transaction_timeout_ms, 1, 24 * 60 * 60 * 1000)
        options = AccumulatorOptions(
            batch_size_bytes=batch_size_bytes,
            buffer_size_bytes=buffer_size_bytes,
            linger_ms=linger_ms,
            delivery_timeout_ms=delivery_timeout_ms,
            # Calls on one HTTP/2 connection may overtake one another; on a lane they do not.
            max_in_flight=max_in_flight if self._transport == "lane" else 1,
            compression=None if compression is None else Compression.from_config_name(compression),
            partitioner=None if partitioner is None else checked_partitioner(partitioner),
            is_idempotent=is_idempotent,
            transactional_id=transactional_id,
        )
        formats = formats_of(self, key_type=key_type, value_type=value_type, is_writer=True)
        return create_producer(
            options, context=context, acks=acks_number, transaction_timeout_ms=transaction_timeout_ms, formats=formats
        )

    @overload
    def consumer(
        self,
        *topics: str,
        start: Points | None = None,
        until: Points | None = None,
        partitions: Sequence[PartitionKey] | None = None,
        max_records: int | None = None,
        isolation: Isolation = "read_committed",
        with_expired: bool = False,
        on_out_of_range: Literal["earliest", "latest", "error"] = "error",
        max_wait_ms: int | None = None,
        partition_size_bytes_max: int = 2 * 1024 * 1024,
        buffer_size_bytes: int = 64 * 1024 * 1024,
        rack: str | None = None,
        value_type: TypeOrCodec[Value] | None = None,
        key_type: TypeOrCodec[Key] | None = None,
    ) -> Consumer[Value, Key]: ...

    @overload
    def consumer(
        self,
        *topics: str,
        start: Points | None = None,
        until: Points | None = None,
        partitions: Sequence[PartitionKey] | None = None,
        max_records: int | None = None,
        isolation: Isolation = "read_committed",
        with_expired: bool = False,
        on_out_of_range: Literal["earliest", "latest", "error"] = "error",
        max_wait_ms: int | None = None,
        partition_size_bytes_max: int = 2 * 1024 * 1024,
        buffer_size_bytes: int = 64 * 1024 * 1024,
        rack: str | None = None,
        value_type: TypeForm[Value],
        key_type: TypeOrCodec[Key] | None = None,
    ) -> Consumer[Value, Key]: ...

    @overload
    def consumer(
        self,
        *topics: str,
        start: Point | None = None,
        max_records: int | None = None,
        isolation: Isolation = "read_committed",
        with_expired: bool = False,
        on_out_of_range: Literal["earliest", "latest", "error"] = "error",
        max_wait_ms: int | None = None,
        partition_size_bytes_max: int = 2 * 1024 * 1024,
        buffer_size_bytes: int = 64 * 1024 * 1024,
        rack: str | None = None,
        value_type: TypeOrCodec[Value] | None = None,
        key_type: TypeOrCodec[Key] | None = None,
        **group_options: Unpack[ConsumerGroupOptions],
    ) -> GroupConsumer[Value, Key]: ...

    @overload
    def consumer(
        self,
        *topics: str,
        start: Point | None = None,
        max_records: int | None = None,
        isolation: Isolation = "read_committed",
        with_expired: bool = False,
        on_out_of_range: Literal["earliest", "latest", "error"] = "error",
        max_wait_ms: int | None = None,
        partition_size_bytes_max: int = 2 * 1024 * 1024,
        buffer_size_bytes: int = 64 * 1024 * 1024,
        rack: str | None = None,
        value_type: TypeForm[Value],
        key_type: TypeOrCodec[Key] | None = None,
        **group_options: Unpack[ConsumerGroupOptions],
    ) -> GroupConsumer[Value, Key]: ...

    @explains_options("client.consumer", more=ConsumerGroupOptions.__annotations__)
    def consumer(  # noqa: PLR0913 - the options of a consumer
        self,
        *topics: str,
        start: Points | None = None,
        until: Points | None = None,
        partitions: Sequence[PartitionKey] | None = None,
        max_records: int | None = None,
        isolation: Isolation = "read_committed",
        with_expired: bool = False,
        on_out_of_range: Literal["earliest", "latest", "error"] = "error",
        max_wait_ms: int | None = None,
        partition_size_bytes_max: int = 2 * 1024 * 1024,
        buffer_size_bytes: int = 64 * 1024 * 1024,
        rack: str | None = None,
        value_type: object = None,
        key_type: object = None,
        **group_options: Unpack[ConsumerGroupOptions],
    ) -> Consumer[Any, Any]:
        """Create a consumer. Open it with `async with`, and read with `async for`.

        Args:
            *topics: The topics to read. At least one is required, unless a group consumer has a `pattern`. A group
                consumer logs a warning for a topic that does not exist, and waits until it is created.
            start: Where to start: `"earliest"`, `"latest"`, an offset, a `datetime` or a `Timestamp`. Defaults to
                `"latest"`. A mapping from partition to position also selects the partitions to read. In a group,
                `start` applies to partitions without a committed offset, defaults to `"earliest"` and cannot be a
                mapping.
            until: Where to stop, exclusive, in the same forms as `start`. `"end"` is the end of the log at the time the
                consumer is opened. If a transaction stays open for two more seconds, its partition ends before it, and
                a warning is logged. By default, the consumer waits for new records. Not allowed in a group.
            partitions: The partitions to read, as numbers or `(topic, number)` pairs. Defaults to all partitions,
                including those added later. Not allowed in a group.
            max_records: Stop after this many records. By default, there is no limit.
            isolation: `"read_committed"` hides the records of open and aborted transactions. `"read_uncommitted"`
                returns all records.
            with_expired: Also return records whose time to live has expired.
            on_out_of_range: What to do when the position is no longer in the log, or the topic was deleted and
                recreated: `"error"` raises, and `"earliest"` or `"latest"` continues from there. With `until`, a
                recreated topic is always an error.
            max_wait_ms: How long a broker holds a fetch that finds no records, in milliseconds. The broker responds as
                soon as records arrive. Defaults to 60,000, which is the maximum, or 500 with `transport="grpc"`.
            partition_size_bytes_max: The maximum number of bytes to fetch from one partition per request.
            buffer_size_bytes: The maximum number of bytes to prefetch, over all partitions.
            rack: Read from an in-sync replica in this rack, if there is one. Defaults to the `rack` of `connect`.
                With `""`, the consumer reads from leaders.
            value_type: The type to decode values as; see `producer`. A record that does not match raises
                `UndecodableRecord`, and is never skipped automatically. Defaults to bytes.
            key_type: The type of keys, in the same forms. A key may always be `None`. Defaults to bytes.
            **group_options: `group="billing"` makes the consumer a member of that group. `ConsumerGroupOptions`
                describes the other options.

        Returns:
            A `GroupConsumer` if `group` is given, otherwise a `Consumer`.

        Raises:
            InvalidRequest: No topic is given, or an argument is invalid.
            InvalidConfig: A size or time limit is out of range, or a type is not supported.
        """
        context = self._open()
        check_rack(rack)
        if rack is None:
            rack = group_options.get("rack_id", self._options.rack)
        options = self._fetch_options(
            isolation,
            with_expired,
            on_out_of_range,
            max_wait_ms,
            partition_size_bytes_max,
            buffer_size_bytes,
            rack=rack,
        )
        formats = formats_of(self, key_type=key_type, value_type=value_type)
        if group_options:
            group_options.setdefault("rack_id", rack)
            return self._group_consumer(
                topics,
                group_options,
                start="earliest" if start is None else start,
                is_ranged=until is not None or partitions is not None,
                max_records=max_records,
                options=options,
                formats=formats,
            )
        if not topics or not all(isinstance(topic, str) for topic in topics):
            raise InvalidRequest(
                "at least one topic is required, and each topic must be a string",
                hint='for example: client.consumer("orders", "payments")',
            )
        if max_records is not None:
            check_range("max_records", max_records, 0, 1 << 62)
        read_range = ReadRange(
            topics=tuple(dict.fromkeys(topics)),
            start="latest" if start is None else start,
            until=until,
            partitions=tuple(partitions) if partitions is not None else None,
        )

        def select(subscription: Subscription, *_: object) -> Selection:
            return Selection(read_range, subscription, context=context, isolation=isolation)

        return Consumer(select, context=context, options=options, max_records=max_records, formats=formats)

    def _group_consumer(
        self,
        topics: tuple[str, ...],
        given: ConsumerGroupOptions,
        *,
        start: Points,
        is_ranged: bool,
        max_records: int | None,
        options: FetchOptions,
        formats: Formats | None,
    ) -> GroupConsumer[Any, Any]:
        if is_ranged:
            raise InvalidRequest(
                "`until` and `partitions` cannot be used with `group`, because the group assigns the partitions"
            )
        group_options = read_group_options(topics, given, start=start, process=self._open().process_name)
        context, group = self._open(), group_options.member.group
        return GroupConsumer(
            group_options,
            context=context,
            fetch_options=options,
            max_records=max_records,
            formats=formats,
            create_dead_letter_producer=partial(
                DeadLetterProducer,
                group,
                clock=context.clock,
                ensure_topic=partial(ensure_dead_letter_topic, self.admin, group),
                create_producer=lambda: Producer(PRODUCER_OPTIONS, context=context, acks=data_pb2.ACKS_ALL),
            ),
        )

    def _fetch_options(
        self,
        isolation: Isolation,
        with_expired: bool,
        on_out_of_range: Literal["earliest", "latest", "error"],
        max_wait_ms: int | None,
        partition_size_bytes_max: int,
        buffer_size_bytes: int,
        *,
        rack: str,
    ) -> FetchOptions:
        """Check and gather what consumers with and without a group have in common."""
        if on_out_of_range not in {"earliest", "latest", "error"}:
            raise InvalidRequest(f"on_out_of_range must be 'earliest', 'latest' or 'error', not {on_out_of_range!r}")
        if max_wait_ms is None:
            max_wait_ms = WAIT_MS_DEFAULT[self._transport]
        check_range("max_wait_ms", max_wait_ms, 0, 60_000)
        check_range("partition_size_bytes_max", partition_size_bytes_max, 1, FETCH_SIZE_BYTES_MAX)
        isolation_to_wire(isolation)
        return FetchOptions(
            max_wait_ms=max_wait_ms,
            min_bytes=1,
            fetch_size_bytes_max=FETCH_SIZE_BYTES,
            partition_size_bytes_max=partition_size_bytes_max,
            buffer_size_bytes=buffer_size_bytes,
            isolation=isolation,
            with_expired=with_expired,
            on_out_of_range=on_out_of_range,
            rack=rack,
            grace_ms=1_000,
        )

    def reader(self, topic: str) -> TopicReader:
        """Create a reader for random access to a topic. To process a topic's records in order, use `consumer`.

        Args:
            topic: The topic name.
        """
        return TopicReader(topic, context=self._open())

    def resume(self, token: str) -> PreparedTransaction:
        """Return the prepared transaction with this token, so that it can be committed or aborted.

        Args:
            token: The token that `Transaction.prepare` returned, in this process or another one.

        Raises:
            InvalidRequest: The token is malformed.
        """
        return PreparedTransaction(token, context=self._open())

    def check_back(self, name: str, decide: Decide) -> CheckBack:
        """Create a listener that resolves undecided prepared transactions. Open it with `async with`.

        Args:
            name: The name that was passed to `Transaction.prepare`.
            decide: A function that takes a token and returns `True` to commit, `False` to abort, or `None` to be called
                again later. `False` must be final. A coroutine function runs on the event loop, and a plain function
                runs in a thread.

        Raises:
            InvalidRequest: `name` is empty, or `decide` is not callable.
        """
        return CheckBack(name, decide, context=self._open())

    @overload
    def queue(
        self,
        topic: str = "",
        *topics: str,
        group: str = "",
        ordered: Ordered | None = None,
        prefetch: int | None = None,
        processing_timeout_ms: int | None = None,
        value_type: TypeOrCodec[Value] | None = None,
        key_type: TypeOrCodec[Key] | None = None,
    ) -> Queue[Value, Key]: ...

    @overload
    def queue(
        self,
        topic: str = "",
        *topics: str,
        group: str = "",
        ordered: Ordered | None = None,
        prefetch: int | None = None,
        processing_timeout_ms: int | None = None,
        value_type: TypeForm[Value],
        key_type: TypeOrCodec[Key] | None = None,
    ) -> Queue[Value, Key]: ...

    @explains_options("client.queue")
    def queue(
        self,
        topic: str = "",
        *topics: str,
        group: str = "",
        ordered: Ordered | None = None,
        prefetch: int | None = None,
        processing_timeout_ms: int | None = None,
        value_type: object = None,
        key_type: object = None,
    ) -> Queue[Any, Any]:
        """Create a queue worker. Open it with `async with`, and read with `async for`.

        Args:
            topic: The topic to read. Required.
            *topics: Additional topics to read.
            group: The name of the group whose workers share the records. Required.
            ordered: With `"key"`, a record is delivered only after all earlier records with the same key are finished.
                A record that waits for a retry is not finished.
                All workers of a group must use the same value. By default, there is no ordering.
            prefetch: The maximum number of records to buffer in this worker, up to 10,000; each broker may send at
                least one. By default, the number adapts to the processing speed, and prefetched records that wait
                longer than one second are returned to the queue, which does not count as a failure. A record with a
                higher priority does not overtake prefetched records; with 1, it waits for at most one per broker.
            processing_timeout_ms: How long the application may hold a record, in milliseconds, before its delivery
                fails. By default, there is no limit, and locks are renewed as long as the process runs.
            value_type: The type to decode values as; see `producer`. A record that does not match is rejected without
                being delivered, and by default becomes a dead letter. Defaults to bytes.
            key_type: The type of keys, in the same forms. A key may always be `None`. Defaults to bytes.

        Raises:
            InvalidRequest: The topic or group is missing, or an argument is out of range.
            InvalidConfig: A type is not supported.
        """
        context = self._open()
        options = queue_options(
            (topic, *topics),
            group=group,
            ordered=ordered,
            prefetch=prefetch,
            processing_timeout_ms=processing_timeout_ms,
            max_wait_ms=WAIT_MS_DEFAULT[self._transport],
            fetch_size_bytes_max=FETCH_SIZE_BYTES,
        )
        formats = formats_of(self, key_type=key_type, value_type=value_type)
        return Queue(options, context=context, formats=formats)

    @overload
    def leases(
        self,
        topic: str,
        *,
        group: str,
        value_type: TypeOrCodec[Value] | None = None,
        key_type: TypeOrCodec[Key] | None = None,
    ) -> Leases[Value, Key]: ...

    @overload
    def leases(
        self, topic: str, *, group: str, value_type: TypeForm[Value], key_type: TypeOrCodec[Key] | None = None
    ) -> Leases[Value, Key]: ...

    @explains_options("client.leases")
    def leases(self, topic: str, *, group: str, value_type: object = None, key_type: object = None) -> Leases[Any, Any]:
        """Create a reader of a queue that uses visibility timeouts and receipts. It does not need to be opened.

        Args:
            topic: The topic to read.
            group: The name of the group whose readers and workers share the records.
            value_type: The type to decode values as; see `producer`. Defaults to bytes.
            key_type: The type of keys, in the same forms. A key may always be `None`. Defaults to bytes.

        Raises:
            InvalidRequest: The topic or group is missing.
            InvalidConfig: A type is not supported.
        """
        context = self._open()
        return Leases(topic, group, context=context, formats=formats_of(self, key_type=key_type, value_type=value_type))

    def _open(self) -> Context:
        if self._context is None:
            self._refuse()
        self._context.origin.check()
        return self._context

    @staticmethod
    def _refuse() -> NoReturn:
        raise misuse(
            InvalidRequest("the client is not open", hint="use `async with logcluster.connect(...) as client`")
        )

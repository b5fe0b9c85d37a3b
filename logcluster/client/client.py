"""`connect` and what it returns: one object for admin calls, producers and consumers.

Invariant: leaving the client's block flushes and closes its open producers, then ends its calls and connections.
"""

from __future__ import annotations

import random
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import Literal, NoReturn, Self, Unpack, overload

from logcluster.client.admin.cluster import Admin
from logcluster.client.admin.dead_letter_topics import ensure_dead_letter_topic
from logcluster.client.carriers import check_grpc_usable, real_sources
from logcluster.client.connections import Carrier, ChannelSource, Connections
from logcluster.client.consumer import Consumer
from logcluster.client.context import ClientOptions, Context, Standby
from logcluster.client.dead_letters import DeadLetters
from logcluster.client.fetching.fetcher import FetchOptions
from logcluster.client.fetching.selection import ReadRange, Selection
from logcluster.client.fetching.subscription import Subscription
from logcluster.client.group.consumer import GroupConsumer
from logcluster.client.group.dead_letters import PRODUCER_OPTIONS, DeadLetterProducer
from logcluster.client.group.options import ConsumerGroupOptions, group_options as read_group_options
from logcluster.client.metadata import Metadata, answer_from_wire
from logcluster.client.metadata_cache import MetadataCache
from logcluster.client.misuse import misuse
from logcluster.client.offsets import Isolation, isolation_to_wire
from logcluster.client.open_producers import OpenProducers
from logcluster.client.option_checks import addresses_of, check_range, check_traces, check_transactional
from logcluster.client.option_names import explains_options
from logcluster.client.producer import Acks, Producer
from logcluster.client.queue.options import Ordered, queue_options
from logcluster.client.queue.queue import Queue
from logcluster.client.records import PartitionKey, Point, Points
from logcluster.client.retry import RetryPolicy
from logcluster.client.sending.accumulator import AccumulatorOptions
from logcluster.client.transactions.check_back import CheckBack, Decide
from logcluster.client.transactions.prepared import PreparedTransaction
from logcluster.client.transactions.producer import TransactionalProducer
from logcluster.client.transactions.transaction import Transaction
from logcluster.model.errors import InvalidConfig, InvalidRequest, InvalidRequiredAcks
from logcluster.model.ids import Endpoint
from logcluster.model.limits import BATCH_SIZE_BYTES_MAX, FETCH_SIZE_BYTES_MAX, IN_FLIGHT_BATCHES_PER_PARTITION_MAX
from logcluster.model.tls import Tls
from logcluster.record.compression import Compression
from logcluster.rpc.credentials import Credentials, credentials_of
from logcluster.rpc.tls import diagnose
from logcluster.runtime.background_loop import ThreadedLoop
from logcluster.runtime.clock import Clock, SystemClock
from logcluster.runtime.entropy import SystemEntropy
from logcluster.runtime.scope import TaskScope
from logcluster.wire.gen.logcluster.v1 import data_pb2

DEFAULT_PORT = 7070
FETCH_SIZE_BYTES = 16 * 1024 * 1024
"""Asked of a broker at a time, over all partitions."""
WAIT_MS_DEFAULT: dict[Carrier, int] = {"lane": 60_000, "grpc": 500}
"""How long a fetch waits at a broker. Over gRPC one that fell silent would not be noticed until its end."""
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
    transport: Carrier = "lane",
    connect_timeout_ms: int = 2_000,
    request_timeout_ms: int = 30_000,
    topic_wait_ms: int = 3_000,
    metadata_age_ms_max: int = 30_000,
    tls: Tls | bool = False,
    user: str | None = None,
    password: str | None = None,
    password_file: str | Path | None = None,
    token: str | None = None,
    token_file: str | Path | None = None,
    traces: bool = False,
) -> Client:
    """Make a client of the cluster that is reachable at these addresses; it connects when its block is entered.

    Args:
        bootstrap: gRPC addresses of some brokers, `host:port`; several may stand in a list, or in one text with commas.
            By default 127.0.0.1:7070.
        transport: "lane" for speed, "grpc" where only HTTP/2 passes.
        connect_timeout_ms: how long to look for a first broker.
        request_timeout_ms: for admin calls and look-ups, retries included.
        topic_wait_ms: how long a topic that nobody knows (yet) is waited for.
        metadata_age_ms_max: how often a consumer looks for new partitions.
        tls: True trusts the authorities that this system trusts; a `Tls` names files. Host names are always verified.
        user: who this is to the cluster, with its `password`, which is never sent; only where a cluster has users.
        password_file: a file whose first line is the password; read for each new connection, so that it may change.
        token: an OIDC bearer token, in place of user and password.
        token_file: a file with the token; read for each new connection, and before the token expires.
        traces: make OpenTelemetry spans of what is sent and processed, and let records carry their context; see
            docs/tracing.md. Needs `pip install 'logcluster[traces]'`.

    Raises:
        InvalidConfig: an address or the transport is malformed, `user`, `password` and `token` do not fit together, or
            traces are wanted and OpenTelemetry is missing.
    """
    try:
        endpoints = [Endpoint.parse(text) for text in addresses_of(bootstrap)] or [Endpoint("127.0.0.1", DEFAULT_PORT)]
    except ValueError as error:
        raise InvalidConfig(str(error), hint="write addresses as HOST:PORT, for example 127.0.0.1:7070") from None
    if transport not in {"lane", "grpc"}:
        raise InvalidConfig(f"transport must be 'lane' or 'grpc', not {transport!r}")
    options = ClientOptions(
        connect_timeout_ms=connect_timeout_ms,
        request_timeout_ms=request_timeout_ms,
        topic_wait_ms=topic_wait_ms,
        metadata_age_ms_max=metadata_age_ms_max,
        traces=traces,
    )
    files = Tls() if tls is True else tls or None
    identity = credentials_of(
        user=user, password=password, password_file=password_file, token=token, token_file=token_file
    )
    return Client(endpoints, transport=transport, options=options, tls=files, identity=identity)


class Client:
    """A connection to a cluster; `async with`. Made by `connect`.

    Args:
        sources: channels by carrier; by default real ones. Closed with the client.
        tls: for real channels; None: plain text.
        identity: with what real channels prove who this is; see `rpc.credentials`.
        clock, generator: by default the system's.
        standby: for members of groups; by default a thread, where channels are real.

    Raises:
        InvalidConfig: `bootstrap` is a text, or the options want traces and OpenTelemetry is missing.
    """

    def __init__(
        self,
        bootstrap: Sequence[Endpoint],
        *,
        transport: Carrier = "lane",
        options: ClientOptions | None = None,
        tls: Tls | None = None,
        identity: Credentials | None = None,
        sources: dict[Carrier, ChannelSource] | None = None,
        clock: Clock | None = None,
        generator: random.Random | None = None,
        standby: Standby | None = None,
    ) -> None:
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
        self._sources = sources
        self._clock = clock or SystemClock()
        self._generator = generator
        self._standby = standby or (
            Standby(loop=ThreadedLoop, connect=self._connect_again) if sources is None else None
        )
        self._scope: TaskScope | None = None
        self._context: Context | None = None
        self._admin: Admin | None = None

    async def __aenter__(self) -> Self:
        """Connect.

        Raises:
            BrokerNotAvailable: nobody answers at any address.
            AuthenticationFailed: user and password, or the token, are not right.
            ClusterAuthorizationFailed: the cluster has users, and none is given.
            TlsHandshakeFailed: one side has TLS and the other has not, or a certificate was refused.
            InvalidConfig: a file that TLS needs cannot be used.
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
        sources = self._sources
        if sources is None:
            sources = real_sources(
                clock=clock,
                connect_timeout_ms=self._options.connect_timeout_ms,
                tls=self._tls,
                identity=self._identity,
            )
        cache = MetadataCache()
        policy = RetryPolicy()
        connections = Connections(
            self._bootstrap,
            transport=self._transport,
            sources=sources,
            cache=cache,
            clock=clock,
            generator=generator,
            policy=policy,
            connect_timeout_ms=self._options.connect_timeout_ms,
            # Who brings channels of their own has no sockets to ask.
            diagnose=partial(diagnose, tls=self._tls) if self._sources is None else None,
        )
        try:
            cache.apply(answer_from_wire(await connections.connect()))
        except BaseException:
            await connections.close()
            raise
        self._scope = TaskScope("client")
        metadata = Metadata(
            connections, cache, clock=clock, scope=self._scope, topic_wait_ms=self._options.topic_wait_ms
        )
        self._context = Context(
            connections=connections,
            metadata=metadata,
            clock=clock,
            generator=generator,
            policy=policy,
            options=self._options,
            standby=self._standby,
            producers=OpenProducers(connections.origin, watches_exit=self._sources is None),
        )
        self._admin = Admin(self._context)
        return self

    @asynccontextmanager
    async def _connect_again(self) -> AsyncIterator[Context]:
        """Another client like this one, for another event loop."""
        known = () if self._context is None else tuple(self._context.cache.brokers.values())
        addresses = dict.fromkeys((*self._bootstrap, *(broker.grpc_endpoint for broker in known)))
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

    async def close(self) -> None:
        """Flush and close open producers, then disconnect. Does nothing if called again, or in a forked child.

        Raises:
            RecordsLost: records that were never awaited were not written.
        """
        await self._close(None)

    async def _close(self, error: BaseException | None) -> None:
        if self._context is not None:
            if self._context.origin.is_inherited:
                return
            self._context.origin.check()
        context, self._context, self._admin = self._context, None, None
        if context is None:
            return
        scope = self._scope
        try:
            await context.producers.close(error)
        finally:
            if scope is not None:
                await scope.close()
            await context.connections.close()

    @property
    def admin(self) -> Admin:
        """Topics, brokers and configuration."""
        if self._admin is None:
            self._refuse()
        return self._admin

    @property
    def dead_letters(self) -> DeadLetters:
        """What groups could not process: list, read, send back, purge."""
        return DeadLetters(self, self._open())

    @property
    def cluster_id(self) -> str | None:
        """The cluster's id as the brokers say it."""
        if self._context is None:
            self._refuse()
        return self._context.cache.cluster_id

    @explains_options("client.producer")
    def producer(
        self,
        *,
        acks: Acks = "all",
        linger_ms: int = 2,
        batch_size_bytes: int = 512 * 1024,
        compression: str = "zstd",
        buffer_size_bytes: int = 64 * 1024 * 1024,
        delivery_timeout_ms: int = 120_000,
        idempotent: bool | None = None,
        max_in_flight: int = IN_FLIGHT_BATCHES_PER_PARTITION_MAX,
        transactional_id: str | None = None,
        transaction_timeout_ms: int = 60_000,
    ) -> Producer:
        """Make a producer; `async with`.

        Args:
            acks: "all" in-sync replicas, 1 for the leader alone, 0 for nobody.
            linger_ms: how long a batch may wait for more records while earlier ones are in flight; a record with
                nothing before it never waits.
            batch_size_bytes: of a batch before compression; a larger record gets a batch of its own. The topic's
                `max.message.bytes` bounds what is sent.
            compression: "zstd", "lz4", "snappy", "gzip" or "none"; small batches go as they are.
            buffer_size_bytes: of all records without an outcome.
            delivery_timeout_ms: from taking a record to giving it up, retries included.
            idempotent: retries never write twice; by default with `acks="all"`, and only possible then.
            max_in_flight: batches on their way per partition, 1 to 5.
            transactional_id: a name that this producer and its successors share, each one's own among those that run
                at the same time. The producer then sends in transactions, see `Producer.transaction`; entering its
                block ends whoever had the name before.
            transaction_timeout_ms: the cluster aborts a transaction that is open for longer.

        Raises:
            InvalidConfig, InvalidRequiredAcks, UnsupportedCompression: an argument is out of range.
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
            compression=Compression.from_config_name(compression),
            is_idempotent=is_idempotent,
            transactional_id=transactional_id,
        )
        kind, transaction_kind = self._producer_kinds()
        if transactional_id is None:
            return kind(options, context=context, acks=acks_number)
        return TransactionalProducer(options, context=context, timeout_ms=transaction_timeout_ms, kind=transaction_kind)

    def _producer_kinds(self) -> tuple[type[Producer], type[Transaction]]:
        if not self._options.traces:
            return Producer, Transaction
        from logcluster.client.tracing import TracedProducer, TracedTransaction

        return TracedProducer, TracedTransaction

    @overload
    def consumer(  # a call without options of a group matches both, and means this one
        self,
        *topics: str,
        start: Points | None = None,
        until: Points | None = None,
        partitions: Sequence[PartitionKey] | None = None,
        max_records: int | None = None,
        isolation: Isolation = "read_uncommitted",
        with_expired: bool = False,
        on_out_of_range: Literal["earliest", "latest", "error"] = "error",
        max_wait_ms: int | None = None,
        partition_size_bytes_max: int = 2 * 1024 * 1024,
        buffer_size_bytes: int = 64 * 1024 * 1024,
    ) -> Consumer: ...

    @overload
    def consumer(
        self,
        *topics: str,
        start: Point | None = None,
        max_records: int | None = None,
        isolation: Isolation = "read_uncommitted",
        with_expired: bool = False,
        on_out_of_range: Literal["earliest", "latest", "error"] = "error",
        max_wait_ms: int | None = None,
        partition_size_bytes_max: int = 2 * 1024 * 1024,
        buffer_size_bytes: int = 64 * 1024 * 1024,
        **group_options: Unpack[ConsumerGroupOptions],
    ) -> GroupConsumer: ...

    @explains_options("client.consumer", more=ConsumerGroupOptions.__annotations__)
    def consumer(
        self,
        *topics: str,
        start: Points | None = None,
        until: Points | None = None,
        partitions: Sequence[PartitionKey] | None = None,
        max_records: int | None = None,
        isolation: Isolation = "read_uncommitted",
        with_expired: bool = False,
        on_out_of_range: Literal["earliest", "latest", "error"] = "error",
        max_wait_ms: int | None = None,
        partition_size_bytes_max: int = 2 * 1024 * 1024,
        buffer_size_bytes: int = 64 * 1024 * 1024,
        **group_options: Unpack[ConsumerGroupOptions],
    ) -> Consumer:
        """Make a consumer of one or more topics; `async with`, then `async for`.

        Args:
            start: "earliest", "latest" (the default), an offset, a datetime or `Timestamp`; or a mapping from partition
                to these, which then also says which partitions are read.
            until: the same, exclusive: iteration ends there. "end" is the end of the log when the block is entered.
            partitions: numbers, or pairs of topic and number; by default all, also those added later.
            max_records: iteration ends after so many.
            isolation: "read_committed" leaves out records of open and aborted transactions.
            with_expired: read also records whose time to live is over.
            on_out_of_range: what to do when the position is no longer in the log, or when the topic was deleted and
                created again: raise, or go on at one end of the log. With `until` the latter is always an error.
            max_wait_ms: how long a broker holds a fetch that finds nothing, at most. By default as long as it is heard,
                up to a minute; over gRPC, which does not tell, half a second.
            partition_size_bytes_max: asked of a partition at a time.
            buffer_size_bytes: fetched ahead of the user, in all.
            group_options: `group="billing"` makes a member of that group; see `ConsumerGroupOptions`. `start` is then
                where to begin where nothing is committed, "earliest" by default; `until` and `partitions` cannot be
                given.

        Raises:
            InvalidRequest: no topic is named, or an argument is out of range.
        """
        context = self._open()
        if group_options:
            return self._group_consumer(
                topics,
                group_options,
                start="earliest" if start is None else start,
                is_ranged=until is not None or partitions is not None,
                max_records=max_records,
                options=self._fetch_options(
                    isolation, with_expired, on_out_of_range, max_wait_ms, partition_size_bytes_max, buffer_size_bytes
                ),
            )
        if not topics or not all(isinstance(topic, str) for topic in topics):
            raise InvalidRequest(
                "at least one topic is required, and each topic must be a string",
                hint='for example: client.consumer("orders", "payments")',
            )
        if max_records is not None:
            check_range("max_records", max_records, 0, 1 << 62)
        options = self._fetch_options(
            isolation, with_expired, on_out_of_range, max_wait_ms, partition_size_bytes_max, buffer_size_bytes
        )
        read_range = ReadRange(
            topics=tuple(dict.fromkeys(topics)),
            start="latest" if start is None else start,
            until=until,
            partitions=tuple(partitions) if partitions is not None else None,
        )

        def select(subscription: Subscription, *_: object) -> Selection:
            return Selection(read_range, subscription, context=context, isolation=isolation)

        return Consumer(select, context=context, options=options, max_records=max_records)

    def _group_consumer(
        self,
        topics: tuple[str, ...],
        given: ConsumerGroupOptions,
        *,
        start: Points,
        is_ranged: bool,
        max_records: int | None,
        options: FetchOptions,
    ) -> GroupConsumer:
        if is_ranged:
            raise InvalidRequest(
                "`until` and `partitions` cannot be used with `group`, because the group assigns the partitions"
            )
        group_options = read_group_options(topics, given, start=start)
        context, group = self._open(), group_options.member.group
        return GroupConsumer(
            group_options,
            context=context,
            fetch_options=options,
            max_records=max_records,
            create_dead_letter_producer=partial(
                DeadLetterProducer,
                group,
                clock=context.clock,
                ensure_topic=partial(ensure_dead_letter_topic, self.admin, group),
                create_producer=partial(Producer, PRODUCER_OPTIONS, context=context, acks=data_pb2.ACKS_ALL),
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
            rack="",
            grace_ms=1_000,
        )

    def resume(self, token: str) -> PreparedTransaction:
        """The prepared transaction with this token, to be committed or aborted.

        Args:
            token: as `Transaction.prepare` gave it, to this process or another one.

        Raises:
            InvalidRequest: this is no token.
        """
        return PreparedTransaction(token, context=self._open())

    def check_back(self, name: str, decide: Decide) -> CheckBack:
        """Answer when the cluster asks what has become of transactions prepared under a name; `async with`.

        Args:
            decide: given a token, says whether it is to be committed (True) or aborted (False), which is then done;
                None: nobody knows yet, ask again. A coroutine function, or a function, which runs in a thread.
        """
        return CheckBack(name, decide, context=self._open())

    @explains_options("client.queue")
    def queue(
        self,
        topic: str = "",
        *topics: str,
        group: str = "",
        ordered: Ordered | None = None,
        prefetch: int | None = None,
        processing_timeout_ms: int | None = None,
    ) -> Queue:
        """Make a worker of a queue, whose records are settled one by one; `async with`, then `async for`.

        Args:
            group: the workers that share the records; has to be named.
            ordered: "key": a record comes when all earlier ones with its key are settled. All workers want the same.
            prefetch: how many records may wait in this program, at least one from each broker. By default few while the
                application is slow, so that other workers have them, and more as it gets quicker.
            processing_timeout_ms: a record that the application has for so long is released, as failed; None: never.

        Raises:
            InvalidRequest: no topic or no group is named, or an argument is out of range.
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
        return Queue(options, context=context)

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

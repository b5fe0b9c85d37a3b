"""The blocking `Client`, written by `scripts/generate-sync`; never edited."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any, Literal, Unpack, cast, overload

from logcluster.client.client import Client as _Client, connect as _connect
from logcluster.client.connections import Carrier
from logcluster.client.group.options import ConsumerGroupOptions
from logcluster.client.offsets import Isolation
from logcluster.client.option_names import explains_options
from logcluster.client.producer import Acks
from logcluster.client.queue.options import Ordered
from logcluster.client.records import PartitionKey, Point, Points
from logcluster.client.transactions.check_back import Decide
from logcluster.model.limits import IN_FLIGHT_BATCHES_PER_PARTITION_MAX
from logcluster.model.tls import Tls
from logcluster.sync.admin import BlockingAdmin
from logcluster.sync.blocking import BlockingContext
from logcluster.sync.check_back import BlockingCheckBack
from logcluster.sync.consumer import BlockingConsumer
from logcluster.sync.dead_letters import BlockingDeadLetters
from logcluster.sync.group_consumer import BlockingGroupConsumer
from logcluster.sync.prepared_transaction import BlockingPreparedTransaction
from logcluster.sync.producer import BlockingProducer
from logcluster.sync.queue import BlockingQueue


@explains_options("logcluster.connect")
def connect(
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
) -> BlockingClient:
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
    return BlockingClient(
        _connect(
            *bootstrap,
            transport=transport,
            connect_timeout_ms=connect_timeout_ms,
            request_timeout_ms=request_timeout_ms,
            topic_wait_ms=topic_wait_ms,
            metadata_age_ms_max=metadata_age_ms_max,
            tls=tls,
            user=user,
            password=password,
            password_file=password_file,
            token=token,
            token_file=token_file,
            traces=traces,
        )
    )


class BlockingClient(BlockingContext, of=_Client):
    """A connection to a cluster; `with`. Made by `connect`."""

    _target: _Client

    def close(self) -> None:
        """Flush and close open producers, then disconnect. Does nothing if called again, or in a forked child.

        Raises:
            RecordsLost: records that were never awaited were not written.
        """
        self._wait(self._target.close())

    @property
    def admin(self) -> BlockingAdmin:
        """Topics, brokers and configuration."""
        return BlockingAdmin(self._usable_target.admin)

    @property
    def dead_letters(self) -> BlockingDeadLetters:
        """What groups could not process: list, read, send back, purge."""
        return BlockingDeadLetters(self._usable_target.dead_letters)

    @property
    def cluster_id(self) -> str | None:
        """The cluster's id as the brokers say it."""
        return self._target.cluster_id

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
    ) -> BlockingProducer:
        """Make a producer; `with`.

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
        return BlockingProducer(
            self._call(
                lambda: self._target.producer(
                    acks=acks,
                    linger_ms=linger_ms,
                    batch_size_bytes=batch_size_bytes,
                    compression=compression,
                    buffer_size_bytes=buffer_size_bytes,
                    delivery_timeout_ms=delivery_timeout_ms,
                    idempotent=idempotent,
                    max_in_flight=max_in_flight,
                    transactional_id=transactional_id,
                    transaction_timeout_ms=transaction_timeout_ms,
                )
            )
        )

    @overload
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
    ) -> BlockingConsumer: ...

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
    ) -> BlockingGroupConsumer: ...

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
    ) -> BlockingConsumer:
        """Make a consumer of one or more topics; `with`, then `for`.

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
        return BlockingConsumer(
            self._call(
                lambda: cast(Any, self._target).consumer(
                    *topics,
                    start=start,
                    until=until,
                    partitions=partitions,
                    max_records=max_records,
                    isolation=isolation,
                    with_expired=with_expired,
                    on_out_of_range=on_out_of_range,
                    max_wait_ms=max_wait_ms,
                    partition_size_bytes_max=partition_size_bytes_max,
                    buffer_size_bytes=buffer_size_bytes,
                    **group_options,
                )
            )
        )

    def resume(self, token: str) -> BlockingPreparedTransaction:
        """The prepared transaction with this token, to be committed or aborted.

        Args:
            token: as `Transaction.prepare` gave it, to this process or another one.

        Raises:
            InvalidRequest: this is no token.
        """
        return BlockingPreparedTransaction(self._call(lambda: self._target.resume(token)))

    def check_back(self, name: str, decide: Decide) -> BlockingCheckBack:
        """Answer when the cluster asks what has become of transactions prepared under a name; `with`.

        Args:
            decide: given a token, says whether it is to be committed (True) or aborted (False), which is then done;
                None: nobody knows yet, ask again. A coroutine function, or a function, which runs in a thread.
        """
        return BlockingCheckBack(self._call(lambda: self._target.check_back(name, decide)))

    @explains_options("client.queue")
    def queue(
        self,
        topic: str = "",
        *topics: str,
        group: str = "",
        ordered: Ordered | None = None,
        prefetch: int | None = None,
        processing_timeout_ms: int | None = None,
    ) -> BlockingQueue:
        """Make a worker of a queue, whose records are settled one by one; `with`, then `for`.

        Args:
            group: the workers that share the records; has to be named.
            ordered: "key": a record comes when all earlier ones with its key are settled. All workers want the same.
            prefetch: how many records may wait in this program, at least one from each broker. By default few while the
                application is slow, so that other workers have them, and more as it gets quicker.
            processing_timeout_ms: a record that the application has for so long is released, as failed; None: never.

        Raises:
            InvalidRequest: no topic or no group is named, or an argument is out of range.
        """
        return BlockingQueue(
            self._call(
                lambda: self._target.queue(
                    topic,
                    *topics,
                    group=group,
                    ordered=ordered,
                    prefetch=prefetch,
                    processing_timeout_ms=processing_timeout_ms,
                )
            )
        )

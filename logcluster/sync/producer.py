"""The blocking `Producer` and `Transaction`, written by `scripts/generate-sync`; never edited."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from logcluster.client.futures import SentRecords
from logcluster.client.producer import Producer as _Producer
from logcluster.client.records import Headers, PartitionKey, RecordAck
from logcluster.client.transactions.transaction import Transaction as _Transaction
from logcluster.model.transactions import Outcome
from logcluster.sync.blocking import BlockingContext, BlockingFuture, behind
from logcluster.sync.group_consumer import BlockingGroupConsumer
from logcluster.sync.queue import BlockingDelivery


class BlockingProducer(BlockingContext, of=_Producer):
    """Writes records; made by `Client.producer`, used with `with`.

    Leaving the block flushes. If records that nobody awaited were lost, it raises `RecordsLost`.
    """

    _target: _Producer

    def close(self) -> None:
        """Flush and stop, as leaving the block does; calling again does nothing.

        Raises:
            RecordsLost: records that nobody awaited were not written.
        """
        self._wait(self._target.close())

    @property
    def buffered_size_bytes(self) -> int:
        """What is held in records without an outcome."""
        return self._target.buffered_size_bytes

    def transaction(
        self, consumer: BlockingGroupConsumer | None = None, *, prepare: bool = False
    ) -> BlockingTransaction:
        """Make the next transaction of a producer with a `transactional_id`; `with`.

        Its records, and offsets committed with it, count together or not at all. Leaving the block commits; an
        exception aborts, and is passed on. One is open at a time.

        Args:
            consumer: a member of a group, whose offsets belong to transactions from now on: what it has delivered is
                committed with this one, and after an abort it comes again.
            prepare: the transaction will end with `prepare()`. Its records stay in the client until then, and their
                acknowledgements have offset -1.

        Raises:
            InvalidTransactionState: the producer has no `transactional_id`.
            ProducerFenced: another producer has begun to use it.
        """
        return BlockingTransaction(self._call(lambda: self._target.transaction(behind(consumer), prepare=prepare)))

    def send(
        self,
        topic: str,
        value: bytes | None,
        key: bytes | None = None,
        headers: Headers | Mapping[str, bytes | None] | None = None,
        partition: int | None = None,
        timestamp_ms: int | None = None,
        *,
        deliver_at_ms: int | None = None,
        delay_ms: int | None = None,
        ttl_ms: int | None = None,
    ) -> RecordAck:
        """Write one record and wait for its acknowledgement; waits for space when the buffer is full.

        Args: see `send_nowait`.

        Returns:
            Where it was written; for a record that comes later a `ScheduleAck`, with an id to cancel it by.

        Raises:
            LogClusterError: it was not written; with `definite` false, that is not certain.
            BufferFull: there was no space within `delivery_timeout_ms`.
        Ctrl-C: the record was not taken, or is still written.
        """
        return self._wait(
            self._target.send(
                topic,
                value,
                key,
                headers,
                partition,
                timestamp_ms,
                deliver_at_ms=deliver_at_ms,
                delay_ms=delay_ms,
                ttl_ms=ttl_ms,
            )
        )

    def send_nowait(
        self,
        topic: str,
        value: bytes | None,
        key: bytes | None = None,
        headers: Headers | Mapping[str, bytes | None] | None = None,
        partition: int | None = None,
        timestamp_ms: int | None = None,
        *,
        deliver_at_ms: int | None = None,
        delay_ms: int | None = None,
        ttl_ms: int | None = None,
    ) -> BlockingFuture:
        """Take one record; the returned future, asked now, later or never, gives its acknowledgement.

        Args:
            value: None writes a tombstone.
            key: decides the partition, as in Kafka; None lets the producer choose.
            headers: pairs of name and value, in order.
            timestamp_ms: since 1970; by default now.
            deliver_at_ms: since 1970, up to a year ahead; until then the cluster keeps the record beside the topic.
            delay_ms: the same, from now on.
            ttl_ms: consumers and queues leave the record out when it is older.

        Raises:
            BufferFull: `buffer_size_bytes` are waiting for acknowledgement.
            RequestError: this is no record, or the partition does not exist.
        """
        return BlockingFuture(
            self._call(
                lambda: self._target.send_nowait(
                    topic,
                    value,
                    key,
                    headers,
                    partition,
                    timestamp_ms,
                    deliver_at_ms=deliver_at_ms,
                    delay_ms=delay_ms,
                    ttl_ms=ttl_ms,
                )
            )
        )

    def cancel(self, schedule_id: str) -> None:
        """Let a record not come that was sent with `deliver_at_ms` or `delay_ms`, by this producer or another one.

        Args:
            schedule_id: its acknowledgement has it. Cancelling again does nothing.

        Raises:
            ScheduleNotFound: it has come, or is on its way.
            InvalidRequest: this is no such id.
            LogClusterError: it was not cancelled; with `definite` false, that is not certain.
        Ctrl-C: it may be cancelled.
        """
        self._wait(self._target.cancel(schedule_id))

    def send_many(
        self,
        topic: str,
        records: Iterable[bytes | tuple[bytes | None, bytes | None]],
        *,
        partition: int | None = None,
        headers: Headers | Mapping[str, bytes | None] = (),
    ) -> SentRecords:
        """Write many records, values or pairs of key and value, and wait for all; waits when the buffer is full.

        Args:
            headers: of every one of them.

        Raises:
            RecordsLost: some were not written; says how many, where and why, and `outcomes` which ones.
            RequestError: one is no record; those before it are still written.
            LogClusterError: the topic could not be found; nothing was written.
        Ctrl-C: the records taken so far are still written.
        """
        return self._wait(self._target.send_many(topic, records, partition=partition, headers=headers))

    def flush(self) -> None:
        """Wait until every record taken so far has its outcome; failures are left to whoever awaits the records.

        Ctrl-C: the records are still written.
        """
        self._wait(self._target.flush())


class BlockingTransaction(BlockingProducer, of=_Transaction):
    """Records, offsets and finished work that count together or not at all; made by `Producer.transaction`.

    Used with `with`. Sends as any producer does. An acknowledgement says where a record is; it counts once the
    block is left without an exception. Records without one when a transaction is aborted raise `TransactionAborted`.
    """

    _target: _Transaction

    @property
    def outcome(self) -> Outcome | None:
        """How it ended; None while it is open, or nobody knows."""
        return self._target.outcome

    def send_many(
        self,
        topic: str,
        records: Iterable[bytes | tuple[bytes | None, bytes | None]],
        *,
        partition: int | None = None,
        headers: Headers | Mapping[str, bytes | None] = (),
    ) -> SentRecords:
        """As `Producer.send_many`; a commit meanwhile waits for it, so that the records stay together."""
        return self._wait(self._target.send_many(topic, records, partition=partition, headers=headers))

    def commit_offsets(
        self, consumer: BlockingGroupConsumer, offsets: Mapping[PartitionKey, int] | None = None, *, metadata: str = ""
    ) -> None:
        """Commit offsets of a group with this transaction; from now on the consumer commits nothing by itself.

        Args:
            offsets: the next offset to read, by partition; None: everything that was delivered, the current record
                included.
            metadata: a text to be kept with each offset.

        Raises:
            TransactionAborted: partitions are not this consumer's any more, or the group could not be asked; nothing of
                the transaction will count.
            InvalidTransactionState: it is not open, or the records in hand are of one that was aborted.
            InvalidRequest: the consumer is in no group, or a partition that is not assigned is named.
        Ctrl-C: nothing of the transaction will count.
        """
        self._wait(self._target.commit_offsets(behind(consumer), offsets, metadata=metadata))

    def ack(self, deliveries: BlockingDelivery | Sequence[BlockingDelivery]) -> None:
        """Accept records of a queue with this transaction: one delivery, or many.

        They are finished when it is committed. If it is aborted, they come again; that is a failure only if an
        exception aborts it inside a delivery's block or a handler. Meanwhile no other worker gets them, and no lock
        runs out. A commit waits for this.

        Raises:
            InvalidRecordState: one was not this worker's any more, and is finished, or somebody else has it; nothing of
                the transaction will count.
            TransactionAborted: the queue could not be asked, or the transaction took too long; nothing of it counts.
            InvalidTransactionState: it is not open.
            InvalidRequest: the queue is closed, or in another cluster.
        Ctrl-C: nothing of the transaction will count.
        """
        self._wait(self._target.ack(behind(deliveries)))

    def commit(self) -> None:
        """Commit now, and not when the block is left. After an error with `definite` false, calling again asks again.

        Raises:
            TransactionAborted: nothing of it counts, because a record was lost, or it took too long; says which and
                why. Run it again.
            RecordsLost: nothing of it counts, and running it again does not help: a record is too large, for example.
            ProducerFenced: another producer uses the transactional id; nothing of it counts.
            InvalidTransactionState: it was aborted before.
            LogClusterError: nothing of it counts; with `definite` false, nobody knows yet.
        Ctrl-C: aborts, or leaves the outcome unknown.
        """
        self._wait(self._target.commit())

    def prepare(self, name: str | None = None) -> str:
        """Store the records durably outside their topics, and end the transaction.

        Begin the transaction with `producer.transaction(prepare=True)`, so that nothing is written to a topic first.
        `client.resume(token)` commits or aborts, now or later, in this process or another one. Until then the cluster
        asks the clients that have registered with `client.check_back(name, ...)` what has become of it.

        Args:
            name: by default the transactional id.

        Returns:
            The token, a text to be kept with what the decision depends on.

        Raises:
            InvalidTransactionState: it has offsets of a consumer, records of a queue, or more than 960 KiB of records.
            TransactionAborted, ProducerFenced: as `commit`.
            LogClusterError: nothing of it counts. With `definite` false, the cluster may ask about it.
        Ctrl-C: aborts; the cluster may ask about it.
        """
        return self._wait(self._target.prepare(name))

    def abort(self) -> None:
        """Abort: nothing of it counts. Calling again does nothing.

        Raises:
            InvalidTransactionState: it was committed, or nobody knows.
            ProducerFenced: another producer uses the transactional id, and has aborted it.
        Ctrl-C: it is aborted all the same, later.
        """
        self._wait(self._target.abort())

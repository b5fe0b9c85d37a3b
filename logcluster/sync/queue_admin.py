"""The blocking `QueueAdmin`, written by `scripts/generate-sync`; never edited."""

from __future__ import annotations

import builtins
from collections.abc import Mapping

from logcluster.client.admin.queue_descriptions import Decision, QueuedRecord, QueueFacts, QueueListing
from logcluster.client.admin.queues import QueueAdmin as _QueueAdmin
from logcluster.client.records import ConsumerRecord
from logcluster.model.queues import QueueStall
from logcluster.sync.blocking import Blocking


class BlockingQueueAdmin(Blocking, of=_QueueAdmin):
    """Queues: list, describe, peek, decide, delete."""

    _target: _QueueAdmin

    def list(self) -> builtins.list[QueueListing]:
        """All queues, by group and topic.

        A partition whose state moves to another broker at this moment may be missing.

        Raises:
            LogClusterError: some broker did not answer within the client's request timeout.
        """
        return self._wait(self._target.list())

    def stalls(self) -> builtins.list[QueueStall]:
        """Partitions in which a queue has made no progress for some seconds, and why; of all groups.

        Raises:
            LogClusterError: some broker did not answer within the client's request timeout.
        """
        return self._wait(self._target.stalls())

    def describe(self, group: str) -> QueueFacts:
        """How much there is to do in each partition, and who does it.

        Partitions that could not be asked are in `failures`.

        Raises:
            QueueNotFound: no worker of the group has taken records of any topic.
            GroupAuthorizationFailed, TopicAuthorizationFailed: the caller may describe none of it.
            LogClusterError: some broker did not answer within the client's request timeout.
        """
        return self._wait(self._target.describe(group))

    def peek(
        self, group: str, topic: str, *, partition: int | None = None, from_offset: int = 0, limit: int = 10
    ) -> builtins.list[QueuedRecord]:
        """Unfinished records with what happened to them, without taking them.

        Args:
            partition: only this one; by default one after the other.
            from_offset: leave out what is before, in each partition.
            limit: so many at most.

        Raises:
            QueueNotFound: no worker of the group has taken records of the topic, or of that partition.
            UnknownTopicOrPartition: there is no such topic or partition.
        """
        return self._wait(self._target.peek(group, topic, partition=partition, from_offset=from_offset, limit=limit))

    def decide(self, group: str, topic: str, partition: int, *offsets: int, decision: Decision) -> None:
        """Say what becomes of unfinished records that no worker has; a partition that they block goes on.

        Args:
            decision: "retry": deliver them at once; "dead-letter": copy them there; "drop": they are finished.

        Raises:
            InvalidRecordState: some of them are finished, with a worker, or being copied; the others are decided.
            QueueNotFound: no worker of the group has taken records of the partition.
        Ctrl-C: it may be decided.
        """
        self._wait(self._target.decide(group, topic, partition, *offsets, decision=decision))

    def requeue(self, group: str, topic: str, partition: int, copies: Mapping[int, ConsumerRecord]) -> dict[int, str]:
        """Let a group's queue deliver finished records again; `dead_letters.redrive(only_group=True)` calls this.

        Args:
            copies: by offset, a record with the key and value that the one in the log must have; at most 1,000.

        Returns:
            The offsets that were refused, each with the reason.

        Raises:
            QueueNotFound: no worker of the group has taken records of the partition.
        Ctrl-C: they may be requeued.
        """
        return self._wait(self._target.requeue(group, topic, partition, copies))

    def delete(self, group: str, *topics: str) -> None:
        """Forget how far a group's queues are; they then begin at `queue.auto.offset.reset`.

        Args:
            topics: by default all.

        Raises:
            QueueNotFound: there is nothing to forget.
            NonEmptyGroup: there are workers. Some of it may be forgotten.
        Ctrl-C: some of it may be forgotten.
        """
        self._wait(self._target.delete(group, *topics))

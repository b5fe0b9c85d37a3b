"""Feeds the jobs of one worker process from a queue or a consumer group, until the process is to end."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import replace
from types import FrameType
from typing import Any, Final

from logcluster.apps.worker.jobs import JobHook, Jobs, JobStarved
from logcluster.apps.worker.options import WorkerOptions
from logcluster.apps.worker.permissions import check_dead_letter_permissions
from logcluster.apps.worker.quorum import QUORUM_CHECK_MS, QuorumWatch
from logcluster.apps.worker.running_records import RunningRecords
from logcluster.apps.worker.status import ProcessStatus
from logcluster.client.client import Client
from logcluster.client.group.consumer import GroupConsumer
from logcluster.client.group.failures import ErrorAction, FailedRecord
from logcluster.client.queue.delivery import RETURN
from logcluster.client.queue.queue import Queue
from logcluster.client.records import ConsumerRecord
from logcluster.codecs import handler_types
from logcluster.model.errors import UndecodableRecord
from logcluster.model.ids import TopicPartition
from logcluster.model.rights import AclOperation
from logcluster.runtime.scope import TaskScope
from logcluster.worker import TimeLimitExceeded

CHECK_MS: Final = 100
PROBLEM_LENGTH_MAX: Final = 500


class Consuming:
    """The work of one process, on an open client. Create it on the client's event loop.

    Args:
        report: called once the group is joined, then several times a second, and at the end.
        running: where a group member notes the records that it is processing.
    """

    def __init__(
        self,
        client: Client,
        function: Callable[[Any], object],
        options: WorkerOptions,
        *,
        report: Callable[[ProcessStatus], None],
        running: RunningRecords,
        hooks: Sequence[JobHook] = (),
    ) -> None:
        self.is_stopped_by_job = False
        self._undecodable_count = 0
        self._client = client
        types = dict(zip(("value_type", "key_type"), handler_types(function), strict=True))
        self._options = options
        self._report = report
        self._running = running
        self._scope = TaskScope("worker", on_fault=lambda _name, _error: None)
        # Never closed, because a stuck coroutine would be waited for.
        self.jobs = Jobs(function, options, scope=TaskScope("jobs"), retire=self.retire, hooks=hooks)
        self._source: Queue[Any, Any] | GroupConsumer[Any, Any] = (
            client.queue(*options.topics, group=options.group, ordered=options.ordered, **types)
            if options.is_queue
            else client.consumer(*options.topics, group=options.group, **types)
        )
        self._policy_limit_ms: Callable[[], int | None] = lambda: None
        if isinstance(self._source, Queue):
            self._policy_limit_ms = self._source._hand_over_time_limit(has_own=options.time_limit_ms is not None)
        self._quorum = QuorumWatch(client.admin.describe_cluster)
        self._retiring = ""
        self._left_count = options.jobs_max
        self._unfinished: set[tuple[TopicPartition, int]] = set()
        self._aborted: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._loop = asyncio.get_running_loop()

    @property
    def is_replaced(self) -> bool:
        """Whether the process is ending to make room for a new one."""
        return self._retiring in {"max_jobs", "time_limit"}

    async def run(self) -> None:
        """Process jobs until `retire` or `abort`.

        Raises:
            LogClusterError: a topic does not exist, access is denied, or records cannot be read.
            Exception: a usage error in a job, or its failure with `on_error="stop"`.
        """
        context = self._client._open()
        for topic in self._options.topics:  # a consumer group would wait for a missing topic
            await context.metadata.topic(topic, needs=AclOperation.READ)
        if not self._options.is_queue and self._options.on_error == "dead-letter":
            await check_dead_letter_permissions(self._client.admin, self._options.group)
        async with self._source, self._scope:
            await self._wait_for_membership()
            if self._retiring:
                return
            self._report(self._status())
            processing = self._scope.spawn(self._process(), name="process")
            self._scope.spawn(self._watch_quorum(), name="quorum")
            try:
                while not processing.done() and not self._aborted.done():
                    self.jobs.follow_policy(self._policy_limit_ms())
                    waited: set[asyncio.Future[None]] = {processing, self._aborted}
                    await asyncio.wait(waited, timeout=CHECK_MS / 1000, return_when=asyncio.FIRST_COMPLETED)
                    self.jobs.check()
                    self._report(self._status())
                if processing.done():
                    processing.result()
            finally:
                self.jobs.close()
                self._report(replace(self._status(), is_closing=True))

    async def _wait_for_membership(self) -> None:
        """A consumer joins in the background, and a process that the group refuses must not count as started."""
        while isinstance(self._source, GroupConsumer) and self._source.member_epoch <= 0 and not self._retiring:
            if (error := self._source.last_error) is not None and error.definite and not error.retriable:
                raise error
            await self._client._open().clock.sleep_ms(CHECK_MS // 5)

    async def _watch_quorum(self) -> None:
        while True:
            await self._client._open().clock.sleep_ms(QUORUM_CHECK_MS)
            await self._quorum.check(sum(self.jobs.counts.outcomes.values()))

    async def _process(self) -> None:
        handle = self.jobs.handle if self._options.jobs_max is None else self._handle_counted
        if isinstance(self._source, Queue):
            queue = self._source

            async def handle_or_return(delivery: Any) -> object:
                try:
                    return await handle(delivery)
                except JobStarved:
                    await queue.ended(delivery, RETURN)
                    return None

            is_limited = self._options.time_limit_ms is not None
            await queue.process(handle_or_return if is_limited else handle, concurrency=self._options.concurrency)
            return

        async def handle_noted(record: ConsumerRecord[Any, Any]) -> object:
            entry = self._running.add(record.topic, record.partition, record.offset)
            try:
                return await handle(record)
            finally:
                self._running.remove(entry)

        await self._source.process(handle_noted, concurrency=self._options.concurrency, on_error=self._decide)

    async def _handle_counted(self, record: ConsumerRecord[Any, Any]) -> object:
        """Enforce `jobs_max`. A group member first completes the counted records, whose attempts only it remembers."""
        if self._left_count and _position(record) not in self._unfinished:
            self._left_count -= 1
            if not self._options.is_queue:
                self._unfinished.add(_position(record))
            self._retire_if_used_up()
        result = await self.jobs.handle(record)
        self._unfinished.discard(_position(record))
        self._retire_if_used_up()
        return result

    def _retire_if_used_up(self) -> None:
        if self._left_count != 0 or self._retiring:
            return
        if isinstance(self._source, GroupConsumer):
            assigned = set(self._source.assignment)
            self._unfinished = {position for position in self._unfinished if position[0] in assigned}
        if not self._unfinished:
            self.retire("max_jobs")

    def _decide(self, failed: FailedRecord) -> ErrorAction:
        if isinstance(failed.error, JobStarved):
            return "retry"  # by the next process, because this one is retiring
        # Attempts are counted in memory, so a record that ends its process would otherwise be retried for ever.
        is_last = self._retiring == "time_limit" and isinstance(failed.error, TimeLimitExceeded)
        if isinstance(failed.error, UndecodableRecord):
            self._undecodable_count += 1
        elif not is_last and failed.attempts < self._options.attempts_max:
            return "retry"
        if self._options.on_error != "retry":
            self._unfinished.discard(_position(failed.record))
            self._retire_if_used_up()
        self.is_stopped_by_job |= self._options.on_error == "stop"
        return self._options.on_error

    def retire(self, reason: str) -> None:
        """Take no more jobs, and let `run` return when the running ones have finished."""
        if self._retiring != "time_limit":
            self._retiring = reason
        self._source.stop()

    def abort(self, frame: FrameType | None) -> None:
        """From a signal handler: cancel the running jobs, whose records go back without a failure."""
        self.jobs.abort()
        self._loop.call_soon_threadsafe(self._abort)
        self.jobs.interrupt(frame)

    def _abort(self) -> None:
        self.retire("signal")
        if not self._aborted.done():
            self._aborted.set_result(None)

    def _status(self) -> ProcessStatus:
        in_queue = self._source.undecodable_count if isinstance(self._source, Queue) else 0
        self.jobs.counts.outcomes["undecodable"] = self._undecodable_count + in_queue
        return ProcessStatus(
            counts=self.jobs.counts,
            running_count=len(self.jobs.running),
            oldest_job_s=self.jobs.oldest_job_s,
            problem=self._problem(),
            retiring=self._retiring,
        )

    def _problem(self) -> str:
        if (error := self._source.last_error) is not None:
            return error.message[:PROBLEM_LENGTH_MAX]
        is_outside = isinstance(self._source, GroupConsumer) and self._source.member_epoch <= 0
        return "it is not a member of the consumer group" if is_outside else self._quorum.problem


def _position(record: ConsumerRecord[Any, Any]) -> tuple[TopicPartition, int]:
    return TopicPartition(record.topic, record.partition), record.offset

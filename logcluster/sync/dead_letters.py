"""The blocking `DeadLetters`, written by `scripts/generate-sync`; never edited."""

from __future__ import annotations

import builtins
from collections.abc import Iterator

from logcluster.client.dead_letters import (
    DeadLetter,
    DeadLetterListing,
    DeadLetterReceipt,
    DeadLetters as _DeadLetters,
    OnProgress,
    Where,
)
from logcluster.sync.blocking import Blocking


class BlockingDeadLetters(Blocking, of=_DeadLetters):
    """List, read, send back and purge what groups could not process."""

    _target: _DeadLetters

    def groups(self) -> builtins.list[DeadLetterListing]:
        """Who has dead letters, and how many; all of them are read for that.

        Looks into topics called `dlq.…`, and into those that the settings of queues name.

        Raises:
            TopicAuthorizationFailed: the caller may see a queue, but not its dead letters.
            LogClusterError: some broker did not answer within the client's request timeout.
        """
        return self._wait(self._target.groups())

    def read(self, group: str, *, where: Where | None = None, topic: str | None = None) -> Iterator[DeadLetter]:
        """The undecided letters of a group, partition by partition in the order in which they were made.

        Args:
            where: only letters with this `reason`, `topic` (where they come from) or `key`, or with this in their
                `error`; all that is given must hold.
            topic: of the dead letters; by default the one that the group's settings name.

        Raises:
            InvalidRequest: `where` has other names.
            LogClusterError: the letters cannot be read.
        """
        return self._iterate(lambda: self._target.read(group, where=where, topic=topic))

    def redrive(
        self,
        group: str,
        *,
        where: Where | None = None,
        topic: str | None = None,
        only_group: bool = False,
        to: str | None = None,
        rate: float | None = None,
        dry_run: bool = False,
        on_progress: OnProgress | None = None,
    ) -> DeadLetterReceipt:
        """Send undecided letters back to the partitions that they come from, each once.

        They go without their history, with a header `dlq.redrive-count`, and every group that reads the topic gets
        them; `dry_run` names these groups. A letter only returns to a topic that its group reads, or that `where`
        names. Letters that are made meanwhile stay. Called again after it was interrupted, it goes on.

        Args:
            where, topic: as `read`.
            only_group: write no copy; the group's queue delivers the original record again, if it is still in the
                log. After an interruption, the last 500 records at most may be delivered twice.
            to: write the records to this existing topic instead, for example one that only this group reads.
            rate: letters a second, at most.
            dry_run: only count them.
            on_progress: told what has been done after each transaction.

        Raises:
            ProducerFenced: somebody else has begun to settle letters of this topic; what was done until then stays.
            LogClusterError: as `Transaction.commit`; what was done before stays.
        Ctrl-C: the last transaction may be committed.
        """
        return self._wait(
            self._target.redrive(
                group,
                where=where,
                topic=topic,
                only_group=only_group,
                to=to,
                rate=rate,
                dry_run=dry_run,
                on_progress=on_progress,
            )
        )

    def purge(
        self,
        group: str,
        *,
        where: Where | None = None,
        topic: str | None = None,
        dry_run: bool = False,
        on_progress: OnProgress | None = None,
    ) -> DeadLetterReceipt:
        """Give undecided letters up: nobody sees them again.

        Settled letters at the beginning of a partition are also deleted from it; other records never are.

        Args and Raises: as `redrive`.
        Ctrl-C: the last transaction may be committed.
        """
        return self._wait(self._target.purge(group, where=where, topic=topic, dry_run=dry_run, on_progress=on_progress))

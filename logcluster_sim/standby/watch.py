"""Checks who wrote each batch and whether it is a true copy, in the event in which it is committed.

A copy may lack what its source has deleted or compacted. A forced promotion may add markers of its own.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from logcluster.core.metadata.image import EMPTY, TopicImage
from logcluster.record.header import read_header
from logcluster_sim.invariants.history import PartitionHistory
from logcluster_sim.standby.book import TABLE, Book
from logcluster_sim.standby.logs import Batch, CommittedLog
from logcluster_sim.standby.site import Role, Site, is_user_topic

Report = Callable[[str, str], None]
"""Called with the name of a rule and the details."""


class Watch:
    """Implements `world.Observer` for a pair of clusters. It must be created before they run.

    Attributes:
        is_forced: whether the current promotion is a forced one.
    """

    def __init__(self, first: Site, second: Site, book: Book, report: Report) -> None:
        self._pairs = ((first, second), (second, first))
        self._book = book
        self._report = report
        self._images = {first: EMPTY, second: EMPTY}
        self._compared: dict[tuple[CommittedLog, CommittedLog], int] = {}
        """The offset up to which a log is known to be a prefix of another."""
        self.is_forced = False
        for site, other in self._pairs:
            site.invariants.listen(partial(self._on_commit, site, other))

    def after_event(self, process: object) -> None:
        """Check every change of a primary's topics."""
        for site, other in self._pairs:
            before, image = self._images[site], site.invariants.image
            if image is before:
                continue
            self._images[site] = image
            if site.role is not Role.PRIMARY or not self._book.terms:
                continue
            if (closed := site.closed_topics()) and (other.role is not Role.PROMOTING or self.is_forced):
                self._report("standby-topic-changed", f"the primary {site.name} has read-only topics: {closed}")
            for topic in before.topics.values():
                if is_user_topic(topic.name) and (change := self._change(topic, image.topics.get(topic.topic_id))):
                    self._report("standby-topic-changed", f"topic {topic.name} of the primary {site.name} was {change}")

    def _change(self, before: TopicImage, after: TopicImage | None) -> str:
        """Name a change of a topic that the current administrator has not requested."""
        if after is None:
            return "" if before.name in self._book.deleted else "deleted"
        # Applications may move during a forced promotion, while the old primary's administrator is still at work.
        is_overlapping = self.is_forced and any(site.role is Role.PROMOTING for site in self._images)
        terms = self._book.terms[-2 if is_overlapping else -1 :]
        requested = {before.config.get("retention.ms"), *(value for term in terms for value in term.retentions)}
        return "" if after.config.get("retention.ms") in requested else "reconfigured"

    def on_node_running(self, node: object) -> None:
        """Nothing to check."""

    def on_node_down(self, node: object, *, power_loss: bool) -> None:
        """Nothing to check."""

    def at_checkpoint(self) -> None:
        """Nothing to check."""

    def _on_commit(self, site: Site, other: Site, history: PartitionHistory, data: bytes) -> None:
        topic = history.name.rpartition("-")[0]
        if not is_user_topic(topic):
            return
        log = site.logs.setdefault(history.key, CommittedLog(topic, history.key.partition))
        batch = Batch(read_header(data), data)
        log.add(batch)
        # A topic that was created again has several logs, and a follower may still be copying an old one.
        sources = [one for one in other.logs.values() if (one.topic, one.partition) == (topic, log.partition)]
        where = f"{log} on {site.name}, offset {batch.header.base_offset}"
        is_open = site.role is Role.PRIMARY or (site.role is Role.PROMOTING and topic not in site.closed_topics())
        if _is_from_client(batch, sources):
            if not is_open and site.role is not Role.DEPOSED:
                self._report("standby-written", f"{where}: the batch is not from the primary")
        elif is_open:
            if topic not in self._book.deleted:
                self._report("standby-follower-wrote-late", f"{where}: the topic was already promoted")
        elif not (self.is_forced and site.role is Role.PROMOTING and batch.header.is_control):
            differences = [self._difference(log, source) for source in sources]
            if all(differences):
                self._report("standby-log-differs", f"{where}: {differences[-1] if sources else 'it has no source'}")

    def _difference(self, log: CommittedLog, source: CommittedLog) -> str | None:
        """Say why `log` is not a prefix of `source`; None if it is."""
        if log.end_offset > source.end_offset:
            return f"the log ends at {log.end_offset}, and its source at {source.end_offset}"
        start_offset = max(self._compared.get((log, source), 0), self._book.trimmed[log.topic])
        compare = _compacted_difference if log.topic == TABLE else _exact_difference
        difference = compare(log, source, start_offset)
        if difference is None:
            self._compared[log, source] = log.end_offset
        return difference


def _is_from_client(batch: Batch, sources: list[CommittedLog]) -> bool:
    header = batch.header
    if header.producer_id >= 0:
        return not batch.is_restored
    originals = (source.batches.get(header.base_offset) for source in sources)
    return batch.has_data and not any(one is not None and batch.is_copy_of(one) for one in originals)


def _exact_difference(log: CommittedLog, source: CommittedLog, start_offset: int) -> str | None:
    for offset in range(start_offset, log.end_offset):
        copy, original = log.batches.get(offset), source.batches.get(offset)
        if copy is not original and (copy is None or original is None or not copy.is_copy_of(original)):
            return f"at offset {offset} it has {copy and copy.header}, and its source {original and original.header}"
    return None


def _compacted_difference(log: CommittedLog, source: CommittedLog, start_offset: int) -> str | None:
    """Compare records: either log may lack those that were aborted or replaced when it was copied."""
    copied, original = (
        {record for batch in one.between(start_offset, log.end_offset) for record in batch.records()}
        for one in (log, source)
    )
    if copied == original:
        return None
    if invented := {record for record in copied - original if _is_own(source, record[0])}:
        return f"its source lacks {min(invented)}"
    latest = {record[1]: record for batch in source.outcomes()[0] for record in batch.records()}
    missing = (original - copied) & set(latest.values())
    return f"it lacks the latest value {min(missing)}" if missing else None


def _is_own(log: CommittedLog, offset: int) -> bool:
    """Whether this part of a log was written by clients, so that the record of it is complete."""
    return any(
        not batch.is_restored and batch.header.producer_id >= 0 and base_offset <= offset < batch.header.next_offset
        for base_offset, batch in log.batches.items()
    )

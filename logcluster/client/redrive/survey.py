"""Counts the dead letters of a topic by group, and can continue where it stopped. Performs no I/O."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping

from logcluster.client.records import ConsumerRecord
from logcluster.client.redrive.undecided import OffsetSet
from logcluster.record.dead_letters import read_history, settled_offsets


class Survey:
    """The state of a dead-letter topic, built in log order. A dead letter is undecided until a mark names it.

    Args:
        spans: the offsets that are in the log, by partition.
    """

    def __init__(self, topic_id: bytes, spans: Mapping[int, range]) -> None:
        self._topic_id = topic_id
        self._starts = {partition: span.start for partition, span in spans.items()}
        self.positions = dict(self._starts)
        """The offset of the next record to add, by partition."""
        self.written_counts: Counter[str] = Counter()
        self.settled_counts: Counter[str] = Counter()
        self._undecided: dict[int, dict[str, OffsetSet]] = {partition: {} for partition in spans}

    def describes(self, topic_id: bytes, spans: Mapping[int, range]) -> bool:
        """Whether the log has only grown since the survey began."""
        return (
            topic_id == self._topic_id
            and self._starts == {partition: span.start for partition, span in spans.items()}
            and all(self.positions[partition] <= span.stop for partition, span in spans.items())
        )

    def add(self, record: ConsumerRecord) -> None:
        """Take the next record of a partition. A record that was added before is ignored."""
        if record.offset < self.positions[record.partition]:
            return
        self.positions[record.partition] = record.offset + 1
        by_group = self._undecided[record.partition]
        history = read_history(record.headers)
        if history is not None:
            if history.group not in by_group:
                by_group[history.group] = OffsetSet()
            by_group[history.group].add(record.offset)
            self.written_counts[history.group] += 1
            return
        for offsets in settled_offsets(record.headers, record.value) or ():
            for group, undecided in by_group.items():
                self.settled_counts[group] += undecided.remove(offsets)

    def first_undecided(self) -> Iterator[tuple[int, int]]:
        """The partition and offset of each group's first undecided dead letter in each partition."""
        for partition, by_group in self._undecided.items():
            yield from ((partition, bounds.start) for offsets in by_group.values() if (bounds := offsets.bounds()))

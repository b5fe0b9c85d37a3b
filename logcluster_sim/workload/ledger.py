"""The ledger of a workload: the recorded history, and the known topics and offsets.

The ledger belongs to the driver, because a killed client process runs no more code but its open operations still need
the outcome `info`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from typing import Any

from logcluster.client.records import ConsumerRecord
from logcluster_sim.check.history import EventType, Recorder
from logcluster_sim.check.payload import is_corrupt
from logcluster_sim.findings import Finding, Source
from logcluster_sim.recording.records import SentRecord, verified_value
from logcluster_sim.recording.voice import Operation, Voice
from logcluster_sim.workload.exemptions import is_exempt
from logcluster_sim.workload.options import TopicOptions


@dataclass(slots=True)
class KeyState:
    """A partition as the clients observed it. Offsets are next offsets, so 0 means that nothing was observed."""

    topic: TopicState
    partition: int
    key: str
    committed_next_offset: int = 0
    """Beyond the last record acknowledged with `acks=all` or read by anybody: the log reached this far for certain."""
    acked_next_offset: int = 0
    """Beyond the last record that certainly counts: acknowledged with `acks=all`, and of no open transaction."""
    read_next_offset: int = 0
    trimmed_offset: int = 0
    """Below it records may have been deleted on request."""

    @property
    def has_unread(self) -> bool:
        return self.read_next_offset < self.committed_next_offset


@dataclass(slots=True)
class TopicState:
    """One topic of the run."""

    options: TopicOptions
    keys: list[KeyState] = field(default_factory=list)
    is_created: bool = False
    """Somebody saw it; until then its creation may have failed or is under way."""
    is_deleted: bool = False
    """Its deletion was asked for; whether it is gone does not matter any more."""

    @property
    def name(self) -> str:
        return self.options.name

    @property
    def is_usable(self) -> bool:
        return self.is_created and not self.is_deleted

    def grow(self, partitions: int) -> None:
        """Know of at least so many partitions."""
        for index in range(len(self.keys), partitions):
            self.keys.append(KeyState(topic=self, partition=index, key=f"{self.name}-{index}"))


class Ledger:
    """The state that the clients of one workload share.

    Args:
        now_ms: returns the virtual time in milliseconds, for findings.
    """

    def __init__(self, recorder: Recorder, now_ms: Callable[[], int] = lambda: 0) -> None:
        self.recorder = recorder
        self._now_ms = now_ms
        self.topics: dict[str, TopicState] = {}
        self.sent: dict[str, SentRecord] = {}
        self.findings: list[Finding] = []
        self.topic_findings: list[tuple[str, Finding]] = []
        """Those that are nothing if the topic is excused at the end."""
        self.counts: dict[str, int] = {}
        self.power_loss = False
        self.disk_damage = False
        """Which faults there were; see `exemptions`."""
        self.read_record_count = 0

    def voice(self, client: str) -> Voice:
        """Return a new voice of a client."""
        return Voice(_ClientHistory(self, client))

    def received(self, record: ConsumerRecord) -> str:
        """Note that a record was read. Return its value, or a mark of corruption."""
        self.note_read(record.topic, record.partition, record.offset)
        return verified_value(record, self.sent.get)

    def received_in_group(self, member: str, records: Iterable[ConsumerRecord]) -> None:
        """Note the records of a group member, and report corrupt ones, because its polls are not in the history."""
        for value in filter(is_corrupt, map(self.received, records)):
            self.find("corrupt-read", f"{member} in a group: {value}", "history")

    def count(self, name: str, outcome: str) -> None:
        label = f"{name}.{outcome}"
        self.counts[label] = self.counts.get(label, 0) + 1

    def find(self, name: str, detail: str, source: Source, *, topic: str = "") -> None:
        """Report what no history shows.

        Args:
            topic: it is nothing if this topic turns out to be excused.
        """
        finding = Finding(name, detail, self._now_ms(), source)
        if topic:
            self.topic_findings.append((topic, finding))
        else:
            self.findings.append(finding)

    # Topics.

    def add_topic(self, options: TopicOptions) -> TopicState:
        """A topic that is about to be created."""
        topic = self.topics[options.name] = TopicState(options)
        return topic

    def usable_topics(self) -> list[TopicState]:
        """Those that exist and were not deleted, in order of creation."""
        return [topic for topic in self.topics.values() if topic.is_usable]

    def usable_keys(self) -> Iterator[KeyState]:
        """Their partitions."""
        for topic in self.usable_topics():
            yield from topic.keys

    def promised_topics(self) -> list[TopicState]:
        """Usable ones of which something is still promised: what the final clients look at."""
        excused = self.excused_topics()
        return [topic for topic in self.usable_topics() if topic.name not in excused]

    def excused_topics(self) -> list[str]:
        """Names of those that promise nothing after the faults there were."""
        return [
            topic.name
            for topic in self.topics.values()
            if is_exempt(topic.options, power_loss=self.power_loss, disk_damage=self.disk_damage)
        ]

    def key_state(self, topic: str, partition: int) -> KeyState:
        """A partition that some client met."""
        state = self.topics[topic]
        state.grow(partition + 1)
        return state.keys[partition]

    # Offsets.

    def note_acked(self, topic: str, partition: int, offset: int) -> None:
        """A write with `acks=all` was acknowledged at `offset`."""
        state = self.key_state(topic, partition)
        state.acked_next_offset = max(state.acked_next_offset, offset + 1)
        state.committed_next_offset = max(state.committed_next_offset, offset + 1)

    def note_read(self, topic: str, partition: int, offset: int) -> None:
        """A record at `offset` was read."""
        state = self.key_state(topic, partition)
        self.read_record_count += 1
        if offset >= state.read_next_offset:
            state.read_next_offset = offset + 1
            state.committed_next_offset = max(state.committed_next_offset, offset + 1)


@dataclass(frozen=True, slots=True)
class _ClientHistory:
    """The ledger as the `History` of one client."""

    ledger: Ledger
    client: str

    def new_process(self) -> str:
        return self.ledger.recorder.new_process(self.client)

    def append(
        self, process: str, kind: EventType, f: str, value: Any, error: str | None = None, /, **meta: Any
    ) -> int:
        recorder = self.ledger.recorder
        if kind == "invoke":
            recorder.invoke(process, self.client, f, value, **meta)
        else:
            # The recorder requires an invocation for a mark too.
            invoked = meta.pop("invoked") if "invoked" in meta else self.append(process, "invoke", f, {}, **meta)
            recorder.complete(invoked, kind, value, error, **meta)
        self.ledger.count(f, kind)
        return len(recorder.events) - 1

    def flush(self) -> None:
        """The ledger survives its clients."""

    def internal_error(self, operation: Operation, text: str) -> None:
        self.ledger.find("internal-error", f"{self.client}: {operation.f} {operation.value}: {text}", "crash")

    def received(self, record: ConsumerRecord) -> str:
        return self.ledger.received(record)

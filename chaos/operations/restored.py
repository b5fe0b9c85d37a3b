"""The history that a restored cluster inherits from the cluster that was backed up.

The workloads continue on the restored cluster, and the checker judges both parts as one history. Everything that was
acknowledged before the backup began must be there, and nothing that began after it ended. An operation that overlaps
the backup may go either way, but a transaction only as a whole.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from chaos.workloads.recording import HistoryWriter
from logcluster.client.client import Client
from logcluster_sim.check.build import sends_of, txn_sends
from logcluster_sim.check.history import Event
from logcluster_sim.recording.records import key_of
from logcluster_sim.recording.voice import Voice

_WRITES: Final = frozenset({"send", "txn"})
_PROGRESS: Final = frozenset({"commit", "settle"})
EPOCH_SHIFT: Final = 1_000_000
"""Subtracted from the source's leader epochs. The checker orders deliveries by epoch, and a new cluster starts at 0."""
NOT_RESTORED: Final = "not in the backup"


@dataclass(frozen=True, slots=True)
class Backup:
    """A backup, and the monotonic times at which its command started and ended."""

    location: Path
    began_ns: int
    ended_ns: int


def drained_values(events: Iterable[Event]) -> set[str]:
    """The values that the final read returned."""
    return {
        value
        for event in events
        if event.f == "poll" and event.type == "ok" and event.meta.get("drain")
        for records in event.value.values()
        for _, value, *_ in records
    }


def inherited_history(source: Sequence[Event], backup: Backup, restored: set[str]) -> Iterator[Event]:
    """The events of the source cluster that bind the restored one.

    Of the operations that overlap the backup, a write keeps its outcome if any of its values was restored, and counts
    as failed otherwise. A commit or a settlement loses its outcome, which makes it unknown. Reads are left out.

    Args:
        source: a merged history.
        restored: the values that were read from the restored cluster.
    """
    ended_ns = {event.meta["invoked"]: event.t_ns for event in source if "invoked" in event.meta}
    kept: set[int] = set()
    for event in source:
        if event.type == "invoke":
            is_over_before = ended_ns.get(event.index, backup.began_ns) < backup.began_ns
            if is_over_before or (event.t_ns < backup.ended_ns and event.f in _WRITES | _PROGRESS):
                kept.add(event.index)
                yield event
        elif event.t_ns < backup.began_ns:
            yield _with_earlier_epoch(event)
        elif event.meta.get("invoked") not in kept:
            continue
        elif event.type == "fail":
            yield event
        elif event.f in _WRITES:
            yield _as_restored(event, restored)


def _with_earlier_epoch(event: Event) -> Event:
    epoch = event.meta.get("leader_epoch")
    return event if epoch is None else replace(event, meta=event.meta | {"leader_epoch": epoch - EPOCH_SHIFT})


def _as_restored(completion: Event, restored: set[str]) -> Event:
    sends = sends_of(completion.value) if completion.f == "send" else txn_sends(completion)
    if completion.type == "info" or any(value in restored for _, _, value in sends):
        return completion
    return replace(completion, type="fail", error=NOT_RESTORED)


async def record_offsets(client: Client, history: HistoryWriter, groups: Iterable[str], topics: Iterable[str]) -> None:
    """Write the restored offsets of groups to the history, where the checker compares them with the commits."""
    described = [await client.admin.describe_topic(topic) for topic in topics]
    keys = [key_of(topic.name, facts.partition) for topic in described for facts in topic.partitions]
    voice = Voice(history)
    for group in groups:
        fetch = voice.invoke("fetch_offsets", keys, group=group)
        found = await client.admin.groups.offsets(group)
        voice.ok(fetch, dict.fromkeys(keys) | {key_of(*place): item.offset for place, item in found.items()})

"""Checks consumer groups: committed offsets are durable, each partition has one owner, and no record is skipped.

It reports commit-lost, commit-phantom, spurious-reset, offset-regression, resumed-elsewhere, zombie-commit,
double-ownership and group-gap. Committed offsets are checked as a register (group_register.py), which allows for
concurrent operations and unknown outcomes. A group must receive every record that is known to exist, because a poll
returned it or it was acknowledged with acks=all. Exempt are records of transactions not known to be committed, deleted
records, compacted topics, and records that log_values.py already reports. Sources: Redpanda's and Bufstream's
consistency tests (commits, resets, gaps); KIP-848 and KIP-1251 (which member may commit).
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator

from logcluster_sim.check.entries import Index, KeyIndex
from logcluster_sim.check.group_entries import NEVER, GroupIndex, GroupKey, Span
from logcluster_sim.check.group_register import Impossible, RegisterSweep
from logcluster_sim.check.registry import Check, Findings

REGISTER_RULES = {
    "commit-lost": "An offset fetch returned an offset that an acknowledged commit had replaced.",
    "commit-phantom": "An offset fetch returned an offset that no client had tried to commit.",
    "spurious-reset": (
        "A member used its start policy although a committed offset was in range, so records are repeated or skipped."
    ),
}
ORDER_RULES = {
    "offset-regression": "A member's commit overwrote a higher offset although the group was not rewound.",
    "resumed-elsewhere": "A member started reading at a position other than the committed offset.",
    "zombie-commit": "A commit was accepted from a member that had left or no longer owned the partition.",
    "double-ownership": "A partition had two owners at once, or a member read it after giving it up.",
}
GAP_RULES = {
    "group-gap": "The group advanced past a record that no member received, which violates at-least-once delivery.",
}
_SHOWN = 3


def check_registers(index: Index, findings: Findings) -> None:
    """What was read as committed, and what the groups did at all."""
    if not index.groups:
        return
    metrics = findings.metrics["groups"] = {}
    for group in index.groups.values():
        recovered = 0
        for group_key in group.keys.values():
            sweep = RegisterSweep(group_key.writes, group_key.reads, group.wipes)
            for impossible in sweep.impossible():
                _report_read(group, group_key, impossible, findings)
            recovered += sweep.recovered_count
        metrics[group.name] = {
            "members": len(group.client_of),
            "records_handed": group.record_count,
            "records_redelivered": group.redelivered_count,
            "commits": group.commits,
            "commits_recovered": recovered,
        }


def _report_read(group: GroupIndex, group_key: GroupKey, found: Impossible, findings: Findings) -> None:
    read, floor, source = found.read, found.floor, found.source
    events = list(read.events)
    if floor is None:
        known = "nothing was committed"
    else:
        events += floor.events
        who = floor.member or "a client outside the group"
        known = (
            "the offset was removed"
            if floor.offset is None
            else f"a commit of {floor.offset} by {who} was acknowledged"
        )
    refused = group_key.refused.get(read.offset) if read.offset is not None else None
    if read.is_by_policy:
        name, what = "spurious-reset", f"{read.completion.meta.get('member')} used its start policy, but {known}"
    elif read.offset is None:
        name, what = "commit-lost", f"no committed offset was returned, but {known}"
    elif source is not None:
        events += source.events
        name, what = (
            "commit-lost",
            f"committed offset {read.offset} was returned, but {known} later",
        )
    elif read.offset == 0 and floor is None:
        return  # the coordinator has stored the start of a new or empty partition
    else:
        name, what = (
            "commit-phantom",
            f"committed offset {read.offset} was returned, but no client had tried to commit it; {known}",
        )
        if refused is not None and refused.index < read.completion.index:
            events.append(refused.index)
            what += ", and a commit of that offset had been rejected"
    offsets = [read.offset, floor.offset if floor is not None else None]
    findings.add(name, group_key.key, f"group {group.name}: {what}", events, offsets)


def check_order(index: Index, findings: Findings) -> None:
    """What the order of events alone proves, and starts that passed over records."""
    for group, group_key in _partitions(index):
        for breach in group_key.breaches:
            detail = f"group {group.name}: {breach.detail}"
            findings.add(breach.name, group_key.key, detail, breach.events, breach.offsets)
        for span, passed in _passed_over(index, group_key.key, group_key.start_spans, {}, findings):
            detail = (
                f"group {group.name}: a member started at {span.low} and received {span.end}, but never "
                f"{_listed(passed)}"
            )
            findings.add("resumed-elsewhere", group_key.key, detail, span.events, [passed[0], span.end])


def check_gaps(index: Index, findings: Findings) -> None:
    """Every record that the group is past was handed to a member; no member leaves out what a former owner had."""
    for group, group_key in _partitions(index):
        handed = group_key.handed
        for span, missing in _passed_over(index, group_key.key, group_key.spans, handed, findings):
            past = "delivered" if span.deadline == NEVER else "committed"
            detail = f"group {group.name}: {past} up to {span.end}, but no member received {_listed(missing)}"
            events = [*span.events, *_witness(index.keys[group_key.key], missing[0])]
            findings.add("group-gap", group_key.key, detail, events, [missing[0], span.end])
        for span, passed in _passed_over(index, group_key.key, group_key.step_spans, {}, findings):
            others = [offset for offset in passed if handed.get(offset, NEVER) < span.event.index]
            if others:  # The rest is nobody's, and reported above.
                detail = (
                    f"group {group.name}: a member went from {span.low} to {span.end} and skipped {_listed(others)}"
                )
                findings.add("group-gap", group_key.key, detail, span.events, [others[0], span.end])


def _partitions(index: Index) -> Iterator[tuple[GroupIndex, GroupKey]]:
    for group in index.groups.values():
        for group_key in group.keys.values():
            yield group, group_key


def _passed_over(
    index: Index, key: str, spans: list[Span], handed: dict[int, int], findings: Findings
) -> Iterator[tuple[Span, list[int]]]:
    """Per span the offsets of the records owed in it that were not handed out in time; each is looked at once."""
    key_index = index.keys.get(key)
    if not spans or key_index is None or key_index.topic.partition("@")[0] in findings.options.compacted_topics:
        return
    deletion = index.deleted_topics.get(key_index.topic)
    read_at, records = key_index.read_at, key_index.read_offsets
    unread = [offset for offset in key_index.acked_at if offset not in read_at]
    if unread:
        records = sorted(records + unread)
    done = 0
    for span in sorted(spans, key=lambda span: span.low):
        if deletion is not None and deletion.index < span.event.index:
            continue
        low = max(span.low, done, key_index.deleted_below(span.event.index))
        done = max(done, span.end)
        inside = records[bisect_left(records, low) : bisect_left(records, span.end)]
        late = [offset for offset in inside if handed.get(offset, NEVER) >= span.deadline]
        owed = [offset for offset in late if is_owed(index, key_index, offset)]
        if owed:
            yield span, owed


def is_owed(index: Index, key_index: KeyIndex, offset: int) -> bool:
    """The record exists and is visible for certain, and nothing else is wrong with it."""
    read, acked = key_index.read_at.get(offset), key_index.acked_at.get(offset)
    value = read if read is not None else acked.value if acked is not None else ""
    write = index.writes.get(value)
    if write is None or write.outcome == "fail" or (write.is_transactional and write.outcome != "ok"):
        return False
    is_moved = acked is not None and acked.value != value
    return not is_moved and offset not in key_index.conflicts and value not in key_index.duplicates


def _witness(key_index: KeyIndex, offset: int) -> tuple[int, ...]:
    """An event that shows that there is a record."""
    value = key_index.read_at.get(offset)
    return key_index.acked_at[offset].events if value is None else (key_index.first_reader[value].index,)


def _listed(offsets: list[int]) -> str:
    shown = ", ".join(map(str, offsets[:_SHOWN]))
    return shown if len(offsets) <= _SHOWN else f"{shown} and {len(offsets) - _SHOWN} more"


CHECKS = (
    Check(check_registers, REGISTER_RULES),
    Check(check_order, ORDER_RULES),
    Check(check_gaps, GAP_RULES),
)

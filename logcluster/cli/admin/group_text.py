"""Formats groups, members, lag, events and resets as table rows, JSON and lines of text. Performs no I/O.

JSON rows contain numbers, with units in the field names. Table rows contain formatted text.
"""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Iterable
from datetime import datetime
from typing import TYPE_CHECKING, Final

from logcluster.apps.overview.group_names import member_name, name_in_event, name_of_member, partitions_text
from logcluster.apps.overview.text import span_text
from logcluster.client.admin.lag import LagReport, LagTotal, LagTrend, PartitionLag
from logcluster.model.text import count_text

if TYPE_CHECKING:
    from logcluster.apps.overview.lag_findings import Cause
    from logcluster.client.admin.group_descriptions import (
        GroupEvent,
        GroupFacts,
        GroupListing,
        MemberFacts,
        OffsetChange,
    )

GROUP_COLUMNS: Final = ["group", "state", "members", "group_epoch", "coordinator_id", "kind"]
MEMBER_COLUMNS: Final = ["member", "host", "state", "epoch", "partitions", "pending", "last_heartbeat", "processing"]
OFFSET_COLUMNS: Final = ["topic", "partition", "committed", "end_offset", "lag", "lag_time", "member"]
LAG_COLUMNS: Final = ["topic", "partition", "committed", "end_offset", "lag", "lag_time", "in/s", "out/s", "trend",
                      "catch_up"]  # fmt: skip
CHANGE_COLUMNS: Final = ["topic", "partition", "before", "after", "moved", "note"]


def time_text(time_ms: int) -> str:
    """A point in time, local, to the millisecond."""
    return datetime.fromtimestamp(time_ms / 1000).astimezone().isoformat(sep=" ", timespec="milliseconds")[:23]


def seconds_text(seconds: float | None) -> str:
    """As `span_text`; nothing at all is `0 s`."""
    return "-" if seconds is None else "0 s" if seconds == 0 else span_text(seconds * 1000)


def listing_row(listing: GroupListing) -> dict[str, object]:
    """One group as `group ls` prints it."""
    return {
        "group": listing.group,
        "state": listing.state,
        "members": listing.member_count,
        "group_epoch": listing.group_epoch,
        "coordinator_id": listing.coordinator_id,
        "kind": listing.kind,
        "protocol_type": listing.protocol_type,
    }


def group_json(facts: GroupFacts) -> dict[str, object]:
    """A group with its members; without offsets."""
    return {
        "group": facts.group,
        "state": facts.state,
        "group_epoch": facts.group_epoch,
        "assignment_epoch": facts.assignment_epoch,
        "assignor": facts.assignor,
        "coordinator_id": facts.coordinator_id,
        "kind": facts.kind,
        "protocol_type": facts.protocol_type,
        "hidden_topics": facts.hidden_topic_count,
        "members": [member_json(member) for member in facts.members],
    }


def member_json(member: MemberFacts) -> dict[str, object]:
    """One member, with all that is known."""
    return {
        "name": name_of_member(member),
        "member_id": member.member_id,
        "instance_id": member.instance_id,
        "client_id": member.client_id,
        "process": member.process or None,
        "host": member.client_host,
        "rack": member.rack_id or None,
        "member_epoch": member.member_epoch,
        "state": member.state,
        "topics": list(member.topics),
        "topic_regex": member.topic_regex,
        "assignment": [{"topic": topic, "partition": partition} for topic, partition in member.assignment],
        "target": [{"topic": topic, "partition": partition} for topic, partition in member.target],
        "joined_ms": member.joined_ms,
        "silent_ms": member.silent_ms,
        "connected": member.is_connected,
        "processing_since_ms": member.processing_since_ms,
        "connection_lost": member.is_lost,
        "protocol_metadata": _base64(member.protocol_metadata),
        "protocol_assignment": _base64(member.protocol_assignment),
    }


def _base64(data: bytes) -> str | None:
    return b64encode(data).decode() if data else None


def group_line(facts: GroupFacts) -> str:
    """Summarize a group in one line."""
    epochs = f"epoch {facts.group_epoch}"
    if facts.assignment_epoch != facts.group_epoch:
        epochs += f" (assignment epoch {facts.assignment_epoch})"
    kind = "" if facts.kind == "consumer" else f"   {facts.kind}"
    if facts.protocol_type != "consumer":
        kind += f" ({facts.protocol_type or 'no protocol'})"
    return (
        f"{facts.group}   {facts.state}{kind}   {count_text(len(facts.members), 'member')}   {epochs}   "
        f"{facts.assignor}   coordinator {facts.coordinator_id}"
        + (f"   {_hidden_text(facts.hidden_topic_count)}" if facts.hidden_topic_count else "")
    )


def _hidden_text(count: int) -> str:
    return f"excluding {count_text(count, 'topic')} that you may not describe"


def member_row(member: MemberFacts, *, now_ms: int) -> dict[str, object]:
    """One member as a row of a table."""
    processing = "-"
    if member.processing_since_ms is not None:
        processing = f"for {span_text(max(0, now_ms - member.processing_since_ms))}"
    silent = span_text(member.silent_ms)
    partitions = partitions_text(member.assignment)
    if member.protocol_assignment:
        partitions = f"custom assignment ({len(member.protocol_assignment):,} bytes)"
    return {
        "member": name_of_member(member),
        "host": member.client_host or "-",
        "state": member.state,
        "epoch": member.member_epoch,
        "partitions": partitions,
        "pending": partitions_text(set(member.target) - set(member.assignment)),
        "last_heartbeat": f"{silent}, not connected" if member.is_lost else silent,
        "processing": processing,
    }


def lag_json(lag: PartitionLag, trend: LagTrend | None = None) -> dict[str, object]:
    """One partition's lag; with a trend, also its rates."""
    row: dict[str, object] = {
        "topic": lag.topic,
        "partition": lag.partition,
        "committed": lag.committed,
        "log_start_offset": lag.log_start_offset,
        "end_offset": lag.end_offset,
        "lag_records": lag.records,
        "lag_seconds": lag.seconds,
        "behind_log_start": lag.is_behind_log_start,
        "member_id": lag.member_id,
    }
    return row if trend is None else row | trend_json(trend)


def trend_json(trend: LagTrend) -> dict[str, object]:
    """Rates and direction; `clear_seconds` null with `never_clears` false means that it is not known."""
    return {
        "trend": trend.direction,
        "produced_per_second": trend.produced_per_second,
        "consumed_per_second": trend.consumed_per_second,
        "clear_seconds": trend.clear_seconds,
        "never_clears": trend.is_never,
    }


def total_json(total: LagTotal, trend: LagTrend | None = None) -> dict[str, object]:
    """The lag of the whole group."""
    row: dict[str, object] = {
        "lag_records": total.records,
        "lag_seconds": total.seconds,
        "unknown_partitions": total.unknown_count,
        "hidden_topics": total.hidden_topic_count,
    }
    return row if trend is None else row | trend_json(trend)


def lag_row(lag: PartitionLag, trend: LagTrend | None = None) -> dict[str, object]:
    """One partition's lag as a row of a table."""
    behind = seconds_text(lag.seconds)
    row: dict[str, object] = {
        "topic": lag.topic,
        "partition": lag.partition,
        "committed": lag.committed,
        "end_offset": lag.end_offset,
        "lag": lag.records,
        "lag_time": f"{behind}, records deleted" if lag.is_behind_log_start else behind,
    }
    if trend is not None:
        row |= {
            "in/s": trend.produced_per_second,
            "out/s": trend.consumed_per_second,
            "trend": trend.direction,
            "catch_up": clear_text(trend),
        }
    return row


def owner_names(facts: GroupFacts, lags: Iterable[PartitionLag]) -> list[str | None]:
    """The name of each partition's member, which may have joined after the group was described."""
    names = {member.member_id: name_of_member(member) for member in facts.members}
    return [lag.member_id and (names.get(lag.member_id) or member_name(lag.member_id)) for lag in lags]


def clear_text(trend: LagTrend) -> str:
    """How long until nothing is left: a time, `never`, or `-`."""
    return "never" if trend.is_never else seconds_text(trend.clear_seconds)


def total_line(total: LagTotal, report: LagReport | None = None) -> str:
    """The lag of the whole group in one line."""
    if total.records is None:
        return "lag unknown: no offsets are committed, or no leader responded"
    parts = [f"{count_text(total.records, 'record')} behind"]
    if total.seconds is not None and total.records:
        parts.append(f"oldest unread {seconds_text(total.seconds)} old")
    trend = None if report is None else report.trend
    if trend is not None and trend.produced_per_second is not None and trend.consumed_per_second is not None:
        parts.append(f"{trend.produced_per_second:,.1f}/s in, {trend.consumed_per_second:,.1f}/s out")
    if trend is not None and total.records:
        parts.append(f"{trend.direction}, catches up in {clear_text(trend)}" if not trend.is_never
                     else f"{trend.direction}, never catches up at this rate")  # fmt: skip
    if report is not None and 0 < report.stalled_count < len(report.lags):
        parts.append(f"{count_text(report.stalled_count, 'partition')} stalled")
    if total.hidden_topic_count:
        parts.append(_hidden_text(total.hidden_topic_count))
    if total.unknown_count:
        parts.append(f"{count_text(total.unknown_count, 'partition')} unknown")
    return "; ".join(parts)


def causes_json(causes: Iterable[Cause] | None) -> dict[str, object]:
    """The field with the diagnosis, which is null if it failed."""
    return {"causes": None if causes is None else [_cause_json(cause) for cause in causes]}


def _cause_json(cause: Cause) -> dict[str, object]:
    return {
        "kind": cause.kind,
        "level": cause.level,
        "title": cause.title,
        "evidence": list(cause.evidence),
        "caveats": list(cause.caveats),
        "next_step": cause.step or None,
        "records": [
            {"topic": item.topic, "partition": item.partition, "offset": item.offset} for item in cause.records
        ],
    }


def cause_lines(causes: Iterable[Cause] | None) -> list[str]:
    """The findings that need attention, each after an empty line, with the command that prints its record."""
    lines = []
    for cause in causes or ():
        if cause.level == "ok":
            continue
        lines += ["", f"{cause.level}: {cause.title}", *(f"  {line}" for line in (*cause.evidence, *cause.caveats))]
        for topic, partition, offset in filter(None, (*cause.records[:1], cause.previous)):
            lines.append(f"  record: `logcluster consume {topic} --partition {partition} --from {offset} -n 1`")
        if cause.step:
            lines.append(f"  next: {cause.step}")
    return lines


def event_json(event: GroupEvent) -> dict[str, object]:
    """One event, with all that is known."""
    return {
        "sequence": event.sequence,
        "time_ms": event.time_ms,
        "kind": event.kind,
        "group_epoch": event.group_epoch,
        "reason": event.reason,
        "member_id": event.member_id,
        "instance_id": event.instance_id,
        "process": event.process or None,
        "host": event.client_host,
        "partition_counts": dict(event.partition_counts),
        "moved": event.moved,
    }


def event_line(event: GroupEvent) -> str:
    """Format an event as one line, with its time, kind, member, reason and partition counts."""
    parts = [f"{event.sequence:>5}  {time_text(event.time_ms)}  epoch {event.group_epoch:<4}  {event.kind:<14}"]
    if event.member_id:
        who = name_in_event(event)
        parts.append(f"{who} at {event.client_host}" if event.client_host else who)
    parts.append(event.reason)
    if event.partition_counts:
        counts = ", ".join(f"{member_name(member)} {count}" for member, count in sorted(event.partition_counts.items()))
        parts.append(f"[{counts}; {event.moved} moved]")
    return "  ".join(part for part in parts if part).rstrip()


def change_json(change: OffsetChange) -> dict[str, object]:
    """What a reset does to one partition."""
    return {
        "topic": change.topic,
        "partition": change.partition,
        "before": change.before,
        "after": change.after,
        "clamped": change.is_clamped,
    }


def change_row(change: OffsetChange) -> dict[str, object]:
    """What a reset does to one partition, as a row of a table."""
    moved = None if change.before is None else change.after - change.before
    return {
        "topic": change.topic,
        "partition": change.partition,
        "before": change.before,
        "after": change.after,
        "moved": "-" if moved is None else f"{moved:+,}" if moved else "0",
        "note": "nearest valid offset" if change.is_clamped else "",
    }

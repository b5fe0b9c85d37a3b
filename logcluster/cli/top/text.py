"""Prints a view of `logcluster top` as tables or JSON."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict
from typing import TYPE_CHECKING, Final, NamedTuple

from logcluster.apps.overview.health import problems_of, warnings_of
from logcluster.apps.overview.text import span_text
from logcluster.cli.admin.group_text import clear_text, seconds_text, time_text, total_json
from logcluster.cli.output import print_table
from logcluster.cli.terminal import echo
from logcluster.cli.top.fitting import Row, fit_table, terminal_width, wrapped
from logcluster.model.text import count_text, format_size

if TYPE_CHECKING:
    from logcluster.apps.overview.rows import BrokerRow, GroupRow, QueueRow, TopicRow, View
    from logcluster.client.redrive.values import DeadLetterListing


class Layout(NamedTuple):
    """The columns of a table, and those that a narrow terminal omits, the least important first."""

    columns: str
    optional: str


BROKERS: Final = Layout(
    "id state leaders replicas in out produce/s fetch/s loop_lag loop_max cpu memory disk_free",
    "fetch/s produce/s loop_lag replicas loop_max memory leaders out disk_free",
)
TOPICS: Final = Layout("topic partitions records/s bytes size", "partitions size")
GROUPS: Final = Layout(
    "group state members lag lag_time in/s out/s trend catch_up", "catch_up in/s state out/s lag_time members"
)
QUEUES: Final = Layout(
    "queue protocol state workers depth in/s out/s in_flight delayed oldest",
    "delayed in_flight protocol in/s out/s oldest workers",
)
DEAD_LETTERS: Final = Layout("group dead_letters oldest", "oldest")


def view_json(view: View, *, rows_max: int) -> dict[str, object]:
    """One snapshot as one object; docs/reference/json-output.md lists the fields."""
    problems = problems_of(view)
    return {
        "time_ms": view.time_ms,
        "seconds": view.seconds,
        "healthy": not problems,
        "problems": problems,
        "warnings": warnings_of(view),
        "sees_all": view.sees_all,
        "cluster_id": view.cluster_id,
        "controller_id": view.controller_id,
        "brokers": [asdict(broker) for broker in view.brokers],
        "partitions": asdict(view.partitions),
        "topics": [asdict(topic) for topic in view.topics[:rows_max]],
        "groups": [_group_json(group) for group in view.groups[:rows_max]],
        "groups_error": view.groups_error,
        "queues": [asdict(queue) for queue in view.queues[:rows_max]],
        "queues_error": view.queues_error,
        "dead_letters": None if view.dead_letters is None else [asdict(one) for one in view.dead_letters[:rows_max]],
        "dead_letters_error": view.dead_letters_error,
    }


def failed_json(time_ms: int, reason: str) -> dict[str, object]:
    """A snapshot that failed."""
    return {"time_ms": time_ms, "healthy": False, "problems": [reason]}


def print_view(view: View, *, rows_max: int) -> None:
    """Print the verdict, then brokers, partitions, topics, groups, queues and dead letters."""
    print_verdict(view.time_ms, problems_of(view))
    for warning in warnings_of(view):
        _say(f"warning: {warning}", fg="yellow")
    if not view.sees_all:
        _say("note: partitions, replicas, topics, groups, queues and dead letters cover only what you may see")
    _print_block(BROKERS, [broker_row(broker) for broker in view.brokers], len(view.brokers), "broker")
    for broker in view.brokers:
        if broker.reachable and broker.error is not None:
            _say(f"broker {broker.broker_id}: {broker.error}")
    partitions = view.partitions
    under_min = "-" if partitions.rejecting_writes is None else partitions.rejecting_writes
    unreachable = (
        f"{partitions.leader_unreachable} with an unreachable leader, " if partitions.leader_unreachable else ""
    )
    visible = "" if view.sees_all else " that you may see"
    echo()
    _say(
        f"{count_text(partitions.count, 'partition')}{visible}: {partitions.offline} offline, {unreachable}"
        f"{under_min} under min.insync.replicas, {partitions.under_replicated} under-replicated"
        + (f", {partitions.moving} moving" if partitions.moving else ""),
    )
    _print_block(TOPICS, [topic_row(topic) for topic in view.topics[:rows_max]], len(view.topics), "topic", visible)
    groups = [group_row(group) for group in view.groups[:rows_max]]
    _print_block(GROUPS, groups, len(view.groups), "group", visible if view.groups_error is None else " are known")
    if view.groups_error is not None:
        _say(f"groups are not up to date: {view.groups_error}")
    if view.queues:
        _print_block(QUEUES, [queue_row(queue) for queue in view.queues[:rows_max]], len(view.queues), "queue")
    if view.queues_error is not None:
        _say(f"queues are not up to date: {view.queues_error}")
    if view.dead_letters:
        rows = [dead_letters_row(listing, view.time_ms) for listing in view.dead_letters[:rows_max]]
        _print_block(DEAD_LETTERS, rows, len(view.dead_letters), "group")
    if view.dead_letters_error is not None:
        state = "unknown" if view.dead_letters is None else "not up to date"
        _say(f"dead letters are {state}: {view.dead_letters_error}")


def print_verdict(time_ms: int, problems: Sequence[str]) -> None:
    """Print the time, and `healthy` or one problem in each line."""
    stamp = f"{time_text(time_ms)[:19]}  "
    lines = [line for problem in problems for line in wrapped(problem, terminal_width() - len(stamp))]
    for number, line in enumerate(lines or ["healthy"]):
        echo(" " * len(stamp) if number else stamp, nl=False)
        echo(line, fg="red" if problems else "green", bold=True)


def _say(text: str, *, fg: str | None = None) -> None:
    echo(*wrapped(text, terminal_width()), fg=fg)


def _print_block(layout: Layout, rows: Sequence[Row], total: int, word: str, qualifier: str = "") -> None:
    echo()
    if not rows:
        echo(f"no {word}s{qualifier}")
        return
    print_table(*fit_table(layout.columns.split(), rows, optional=layout.optional.split(), width=terminal_width()))
    if total > len(rows):
        echo(f"and {count_text(total - len(rows), f'more {word}')}")


def broker_row(broker: BrokerRow) -> dict[str, object]:
    """One broker as a row of the table."""
    states = [] if broker.state == "active" and not broker.reachable else [broker.state]
    if broker.is_decommissioning:
        states = [*(state for state in states if state != "active"), "decommissioning"]
    states += ["impaired"] if broker.impairment else []
    states += ["gateway"] if broker.is_gateway else []
    states += [] if broker.reachable else ["unreachable"]
    states += ["restarted"] if broker.restarted else []
    return {
        "id": f"{broker.broker_id}{'*' if broker.is_controller else ''}",
        "state": ", ".join(states),
        "leaders": broker.leaders,
        "replicas": broker.replicas,
        "in": _size_text(broker.in_bytes_per_second, per_second=True),
        "out": _size_text(broker.out_bytes_per_second, per_second=True),
        "produce/s": broker.produce_per_second,
        "fetch/s": broker.fetch_per_second,
        "loop_lag": _lag_text(broker.event_loop_lag_ms),
        "loop_max": _lag_text(broker.event_loop_lag_max_ms),
        "cpu": None if broker.cpu_percent is None else f"{broker.cpu_percent:.0f} %",
        "memory": _size_text(broker.memory_bytes),
        "disk_free": _size_text(broker.disk_free_bytes),
    }


def topic_row(topic: TopicRow) -> dict[str, object]:
    """One topic as a row of the table."""
    return {
        "topic": topic.topic,
        "partitions": topic.partitions,
        "records/s": topic.records_per_second,
        "bytes": _size_text(topic.bytes_per_second, per_second=True),
        "size": _size_text(topic.size_bytes),
    }


def group_row(group: GroupRow) -> dict[str, object]:
    """One group as a row of the table."""
    return {
        "group": group.group,
        "state": group.state,
        "members": group.members,
        "lag": "hidden" if group.is_hidden else _bounded(group.total.records, is_partial=group.is_lower_bound),
        "lag_time": seconds_text(group.total.seconds),
        "in/s": group.trend.produced_per_second,
        "out/s": group.trend.consumed_per_second,
        "trend": group.trend.direction,
        "catch_up": clear_text(group.trend),
    }


def queue_row(queue: QueueRow) -> Row:
    """The queues of one group as a row of the table."""
    return {
        "queue": queue.title,
        "protocol": queue.protocol,
        "state": "paused" if queue.is_paused and not queue.needs_operator else queue.state,
        "workers": "active" if queue.has_receivers and not queue.workers else queue.workers,
        "in/s": queue.in_per_second,
        "out/s": queue.out_per_second,
        "depth": "hidden" if queue.is_hidden else _bounded(queue.depth, is_partial=queue.is_partial),
        "in_flight": queue.in_flight,
        "delayed": queue.delayed,
        "oldest": seconds_text(queue.oldest_seconds),
    }


def dead_letters_row(listing: DeadLetterListing, now_ms: int) -> Row:
    """The dead letters of one group as a row of the table."""
    age_ms = None if listing.oldest_ms is None else max(0, now_ms - listing.oldest_ms)
    return {"group": listing.title, "dead_letters": listing.undecided_count, "oldest": span_text(age_ms)}


def _group_json(group: GroupRow) -> dict[str, object]:
    return {
        "group": group.group,
        "state": group.state,
        "members": group.members,
        "is_hidden": group.is_hidden,
        **total_json(group.total, group.trend),
    }


def _bounded(count: int | None, *, is_partial: bool) -> object:
    return f">= {count}" if is_partial and count is not None else count


def _size_text(size: float | None, *, per_second: bool = False) -> str:
    return "-" if size is None else format_size(size) + ("/s" if per_second else "")


def _lag_text(lag_ms: float | None) -> str:
    return "-" if lag_ms is None else f"{lag_ms:.1f} ms" if lag_ms < 10 else f"{lag_ms:,.0f} ms"

"""The rules for a group that makes progress but is behind: too slow, catching up, or held back by one partition."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Final

from logcluster.apps.overview.lag_evidence import (
    Backlog,
    by_suspicion,
)
from logcluster.apps.overview.lag_findings import WAITING_MS, Case, Cause, duration_text, waiting_text
from logcluster.client.admin.lag import LagReport, LagTrend
from logcluster.model.ids import TopicPartition
from logcluster.model.text import count_text

if TYPE_CHECKING:
    pass

HOT_SHARE: Final = 0.8


def pace(case: Case) -> Iterator[Cause]:
    """Partitions that move, but are behind."""
    items = sorted(case.open, key=lambda item: -item.count)
    if not items:
        return
    count = sum(item.count for item in items)
    age_ms = max((item.progress.lag.seconds * 1000 for item in items if item.progress.lag.seconds), default=None)
    rates = None if case.rates is None else _rates_of(case.rates[0], items)
    if case.rates is None or rates is None:
        if (age_ms or 0) >= WAITING_MS or (not any(item.progress.next_time_ms for item in items) and count >= 1_000):
            yield Cause(
                kind="behind",
                level="notice",
                title=f"Behind by {duration_text(age_ms) if age_ms else count_text(count, 'record')}",
                evidence=(waiting_text(items), *_skew(case, items), "Its rates have not been measured yet."),
                step="Look again in a few seconds to see whether it is catching up, too slow or stuck.",
                records=(by_suspicion(items)[0].place,),
            )
        return
    produced, consumed = rates
    # Both must hold: timestamps may be in the past, and a burst may be large but brief.
    if count / consumed * 1000 < WAITING_MS or (age_ms is not None and age_ms < WAITING_MS):
        return
    speeds = (
        f"In the last {duration_text(case.rates[1])}, producers wrote {_rate(produced)} records a second, "
        f"and the group processed {_rate(consumed)}."
    )
    if consumed > produced * 1.05:
        title = f"Catching up, in about {duration_text(count / (consumed - produced) * 1000)}"
        yield Cause(kind="catching-up", level="notice", title=title, evidence=(waiting_text(items), speeds))
    else:
        yield _hot(case, case.rates[0], items) or Cause(
            kind="slow",
            level="warning",
            title="Slower than the producers" if consumed < produced * 0.95 else "Behind, and not catching up",
            evidence=(speeds, waiting_text(items)),
            step=_scaling_step(case),
        )


def _skew(case: Case, items: Sequence[Backlog]) -> list[str]:
    share = items[0].count / sum(item.count for item in items)
    return (
        [f"{items[0].name} has {share:.0%} of the lag."] if share >= HOT_SHARE and case.progress.partitions[1:] else []
    )


def _trends(report: LagReport) -> dict[TopicPartition, LagTrend]:
    return {TopicPartition(i.topic, i.partition): trend for i, trend in zip(report.lags, report.trends, strict=True)}


def _rates_of(report: LagReport, items: Iterable[Backlog]) -> tuple[float, float] | None:
    """Records written and processed per second by the owners of these partitions; None if none was processed."""
    owners = {item.progress.lag.member_id for item in items}
    chosen = [trend for lag, trend in zip(report.lags, report.trends, strict=True) if lag.member_id in owners]
    consumed = sum(trend.consumed_per_second or 0 for trend in chosen)
    return (sum(trend.produced_per_second or 0 for trend in chosen), consumed) if consumed else None


def _hot(case: Case, report: LagReport, items: Sequence[Backlog]) -> Cause | None:
    top, trends = items[0], _trends(report)
    share = top.count / sum(item.count for item in items)
    own = trends.pop(top.name).produced_per_second or 0
    others = [trend.produced_per_second or 0 for name, trend in trends.items() if name.topic == top.name.topic]
    if share < HOT_SHARE or not others or own <= 2 * max(others):
        return None
    return Cause(
        kind="hot-partition",
        level="warning",
        title=f"{top.name} receives more than one member can process",
        evidence=(
            f"It has {share:.0%} of the lag and receives {_rate(own)} records a second. The busiest other partition of "
            f"the topic receives {_rate(max(others))}.",
            waiting_text([top]),
        ),
        step="More members do not help, because a partition has one reader. Look for a key that dominates its records, "
        "and spread that key or speed up the handler.",
        records=(top.place,),
    )


def _scaling_step(case: Case) -> str:
    members = case.facts.members
    if any(len(member.assignment) > 1 for member in members):
        partitions = sum(len(member.assignment) for member in members)
        return f"Add members: {partitions:,} partitions are read by {len(members):,}. Or speed up the handler."
    return "More members do not help, because each reads only one partition. Speed up the handler, or add partitions."


def _rate(per_second: float) -> str:
    return f"{per_second:,.0f}" if per_second >= 10 else f"{per_second:.2g}"

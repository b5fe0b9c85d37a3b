"""The badges of a group's state and trend, as pairs of text and tone."""

from __future__ import annotations

from typing import TYPE_CHECKING

from logcluster.apps.overview.lag_findings import STUCK_MS, WAITING_MS

if TYPE_CHECKING:
    from logcluster.apps.overview.rows import GroupRow


def state_badge(state: str) -> tuple[str, str]:
    """The state of a group, without the terms of the protocol. A stable group may well be stuck, so it is not green."""
    if state in {"assigning", "reconciling"}:
        return "Rebalancing", "info"
    return {"stable": ("Running", ""), "empty": ("Empty", "")}.get(state, (state, ""))


def is_stuck(row: GroupRow) -> bool:
    """Whether the group has members, but has long made no progress in some or all of its partitions."""
    return trend_badge(row) in (("Stalled", "danger"), ("Partly stalled", "warning"))


def trend_badge(row: GroupRow) -> tuple[str, str]:
    """Where the lag is going. A young lag is normal between two commits, so its direction is not shown."""
    total, direction = row.total, row.trend.direction
    if total.records is None:
        return "Hidden" if row.is_hidden else "Unknown", ""
    if not total.records:
        return ("Partly unknown", "") if total.unknown_count or row.unused_partitions else ("Caught up", "ok")
    if not total.seconds and row.partition_lag_max == 1:  # usually transaction markers; the group's page checks
        return "Nearly caught up", ""
    if total.seconds is None and not row.members and direction in {"stalled", "unknown"}:
        return "Not running", "warning"
    if not total.seconds:  # only transaction markers are left, or the user may not read the records
        return {"shrinking": "Catching up", "growing": "Growing"}.get(direction, "Behind"), ""
    if total.seconds * 1000 < WAITING_MS:
        return "Keeping up", "ok"
    if not row.members and direction in {"stalled", "unknown"}:
        return "Not running", "warning"
    if direction == "stalled":
        return "Stalled", "danger" if total.seconds * 1000 >= STUCK_MS else ""
    if direction == "shrinking":
        return "Catching up", "info"
    if row.stalled_partitions and total.seconds * 1000 >= STUCK_MS:
        return "Partly stalled", "warning"
    return ("Growing", "warning") if direction == "growing" else ("Behind", "")

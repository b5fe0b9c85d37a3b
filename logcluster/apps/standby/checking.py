"""The health check of a standby, for `logcluster doctor` and the console. Pure."""

from __future__ import annotations

from typing import Final

from logcluster.apps.overview.cluster_checks import Check, passed, warned
from logcluster.apps.standby.values import Status
from logcluster.model.text import count_text

CHECK_NAME: Final = "standby"
LAG_MS_MAX: Final = 60_000
"""As in the alert LogClusterStandbyLagging."""
_UNFOLLOWED_STEP: Final = (
    "if this cluster was the primary before a switch, run `logcluster standby follow` with the new one as its source"
)


def check_standby(status: Status, topic_count: int) -> Check:
    """Judge a cluster that has `topic_count` read-only topics."""
    if status.state in {"none", "promoted", "demoted"}:
        return warned(
            CHECK_NAME, "", f"no follower updates {count_text(topic_count, 'read-only topic')}", _UNFOLLOWED_STEP
        )
    if status.problem is not None:
        return warned(CHECK_NAME, "", status.problem.message, status.problem.hint or "see `logcluster standby status`")
    if status.state in {"switching", "promoting"}:
        return passed(CHECK_NAME, "", "a promotion is in progress")
    if status.lag_ms is None:
        step = "wait for it: the standby cannot be promoted before then"
        return warned(CHECK_NAME, "", "the first copy is not complete", step)
    found = f"it is {status.lag_ms / 1000:.1f} s behind cluster {status.source_id}"
    if status.lag_ms > LAG_MS_MAX:
        return warned(CHECK_NAME, "", found, "`logcluster standby status` shows which topics are behind")
    return passed(CHECK_NAME, "", found)

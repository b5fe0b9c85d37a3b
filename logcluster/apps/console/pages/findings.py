"""Turns the health checks into the findings of the overview, each with the page on which to act. Performs no I/O."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, NamedTuple

from logcluster.apps.console.formats import span
from logcluster.apps.console.pages.groups.labels import is_stuck
from logcluster.apps.overview.cluster_checks import NOT_CHECKED, Check, Status, names
from logcluster.apps.overview.health import is_problem, summary
from logcluster.model.text import count_text

if TYPE_CHECKING:
    from logcluster.apps.overview.rows import TopicRow, View

_TITLES: Final = {
    "cluster-reachable": "The cluster is not responding",
    "quorum-leader": "The controller is missing or not responding",
    "voters-on-one-machine": "One machine has a majority of the voters",
    "partitions-offline": "Partitions are offline",
    "partitions-unavailable": "Partitions are unavailable",
    "partitions-under-min-isr": "Partitions have too few in-sync replicas",
    "partitions-under-replicated": "Partitions are under-replicated",
    "partitions-on-one-machine": "Partitions depend on one machine",
    "partition-moves": "Replica moves are stalled",
    "balancing": "A decommission or rebalance is not advancing",
    "transactions": "Transactions are hanging",
    "transactions-undecided": "Prepared transactions await a decision",
    "queues-blocked": "A failed record blocks a queue",
    "queues-stalled": "A queue is stalled",
    "queues-paused": "A queue is paused",
    "queues-unknown": "The state of a queue is unknown",
    "queues-log-pinned": "An unfinished record keeps a queue's log on disk",
    "queues-long-jobs": "A job may be hanging",
    "queues-without-workers": "Jobs are waiting for workers",
    "dead-letters": "Dead letters await a decision",
    "standby": "The standby is not up to date",
    "settings": "A setting is not in effect everywhere",
}
_HANDLED_HERE: Final = ("queues-", "dead-letters", "transactions-undecided")
"""The checks whose next step is taken in the console, so that the commands for it are not shown."""


class Link(NamedTuple):
    """A page, as the segments of its address."""

    label: str
    segments: tuple[object, ...]
    sort: str = ""


@dataclass(frozen=True, slots=True)
class Finding:
    """Something that needs attention."""

    tone: str
    title: str
    detail: str = ""
    next_step: str = ""
    link: Link | None = None


@dataclass(frozen=True, slots=True)
class Health:
    """The verdict, which is `ok` exactly when `top` says `healthy`, and its reasons, the most severe first."""

    tone: str
    label: str
    findings: Sequence[Finding]
    passed_count: int


def health_of(checks: Sequence[Check], view: View) -> Health:
    """Summarize the checks."""
    bad = [check for check in checks if check.status is not Status.OK]
    bad.sort(key=lambda check: (check.status is not Status.FAILED, not is_problem(check), _is_not_of_broker(check)))
    # A broker that is down also fails as a voter, which is the same finding.
    down = {f"node {broker.broker_id}" for broker in view.brokers if not broker.reachable}
    skipped = [check for check in bad if check.found.startswith(NOT_CHECKED)]
    findings: dict[tuple[str, str], Finding] = {}
    for check in bad:
        if check not in skipped and not (check.name == "quorum-voter" and check.subject in down):
            finding = _finding(check, view)
            findings.setdefault((finding.title, finding.detail), finding)
    shown = [*findings.values(), *_stuck_groups(view)]
    if skipped:
        detail = f"{', '.join(check.name for check in skipped)}: {skipped[0].found.removeprefix(NOT_CHECKED)}"
        shown.append(Finding("info", "Some checks could not run", detail))
    if any(check.status is Status.FAILED for check in bad):
        tone, label = "danger", "unhealthy"
    else:
        tone, label = ("warning", "degraded") if any(map(is_problem, bad)) else ("ok", "healthy")
    return Health(tone, label, shown, len(checks) - len(bad))


def _stuck_groups(view: View) -> list[Finding]:
    """A stuck group is a fault of its application, so it leaves the cluster healthy."""
    stuck = [row for row in view.groups if is_stuck(row)]
    if not stuck:
        return []
    oldest = span(max(row.total.seconds or 0 for row in stuck) * 1000)
    detail = f"records have waited up to {oldest} for {names([row.group for row in stuck])}"
    if len(stuck) == 1:
        return [
            Finding("warning", "A consumer group is stuck", detail, "", Link("See why", ("groups", stuck[0].group)))
        ]
    return [Finding("warning", "Consumer groups are stuck", detail, "", Link("View groups", ("groups",)))]


def _is_not_of_broker(check: Check) -> bool:
    return not check.name.startswith("broker-")


def _finding(check: Check, view: View) -> Finding:
    tone = "danger" if check.status is Status.FAILED else "warning"
    step = "" if check.name.startswith(_HANDLED_HERE) else check.next_step
    if check.name not in _TITLES:
        title = summary(check, view)
        return Finding(tone, title[0].upper() + title[1:], "", step, _link(check, view))
    if check.name == "dead-letters":
        return Finding(tone, _TITLES[check.name], _dead_letters_text(view), "", _link(check, view))
    detail = f"{check.subject}: {check.found}" if check.subject else check.found
    return Finding(tone, _TITLES[check.name], detail, step, _link(check, view))


def _dead_letters_text(view: View) -> str:
    listings = view.dead_letters or ()
    groups = list(dict.fromkeys(listing.title for listing in listings))
    oldest_ms = min((listing.oldest_ms for listing in listings if listing.oldest_ms is not None), default=None)
    age = "" if oldest_ms is None else f", the oldest {span(view.time_ms - oldest_ms)} ago"
    return (
        f"{count_text(sum(listing.undecided_count for listing in listings), 'record')} failed in {names(groups)}{age}"
    )


def _is_affected(topic: TopicRow, check_name: str) -> bool:
    if check_name == "partitions-unavailable":
        return bool(topic.leader_unreachable_partitions)
    return bool(topic.offline_partitions or (check_name != "partitions-offline" and topic.under_replicated_partitions))


def _link(check: Check, view: View) -> Link | None:
    name = check.name
    if name == "cluster-reachable":
        return None
    if name.startswith("broker-"):
        return Link(f"View {check.subject}", ("brokers", check.subject.removeprefix("broker ")))
    if name == "standby":
        return Link("View standby", (name,))
    if name.startswith("transactions"):
        return Link("View transactions", ("transactions",))
    if name == "dead-letters":
        groups = [listing.group for listing in view.dead_letters or ()]
        return Link("Review dead letters", ("queues", *groups, name) if len(groups) == 1 else (name,))
    if name.startswith("queues-"):
        affected = (
            [check.subject]
            if check.subject
            else [
                queue.group
                for queue in view.queues
                if {
                    "queues-blocked": queue.blocked_partitions,
                    "queues-stalled": queue.stalled_partitions,
                    "queues-paused": queue.is_paused,
                    "queues-unknown": queue.state == "unknown",
                }.get(name, queue.depth and not queue.workers and not queue.has_receivers)
            ]
        )
        return Link("View queue", ("queues", *affected)) if len(affected) == 1 else Link("View queues", ("queues",))
    if name.startswith("partitions-"):
        affected = [topic.topic for topic in view.topics if _is_affected(topic, name)]
        if len(affected) == 1 and name != "partitions-on-one-machine":
            return Link("View topic", ("topics", *affected))
        return Link("View topics", ("topics",), sort="state")
    return Link("View brokers", ("brokers",))

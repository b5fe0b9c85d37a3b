"""Assesses a sampled cluster with the checks of `logcluster doctor`, for `top` and the console. Performs no I/O."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Final

from logcluster.apps.overview import backlog_checks, cluster_checks
from logcluster.apps.overview.balance_checks import balance
from logcluster.apps.overview.cluster_checks import NOT_CHECKED, Check, Status, failed, passed, warned
from logcluster.apps.overview.coordinators import qualify_partial
from logcluster.apps.overview.refresh import is_denial
from logcluster.apps.overview.scraped_metrics import NODE_OPEN, TIERING_PROBLEMS
from logcluster.apps.overview.settings_checks import node_settings
from logcluster.model.text import count_text, format_size, list_text

if TYPE_CHECKING:
    from logcluster.apps.overview.rows import BrokerRow, PartitionCounts, View
    from logcluster.apps.overview.snapshot import BrokerSnapshot, Snapshot
    from logcluster.apps.overview.steps import Steps

DISK_FREE_SHARE_MIN: Final = 0.1
LOOP_LAG_MS_MAX: Final = 500.0
"""Both as in the alerts of deploy/prometheus/rules.yaml."""
_NO_CONTROLLER: Final = "no active controller"
UNHEALTHY_WARNINGS: Final = frozenset(
    {"broker-state", "broker-disk", "broker-event-loop", "broker-tiering", "partitions-under-replicated"}
)
"""The warnings that make `top` report the cluster as unhealthy, as every failure does."""
_CHECK_OF_FIELD: Final = {
    "moves": "partition-moves",
    "queues": "queues",
    "dead_letters": "dead-letters",
    "transactions": "transactions",
    "prepared": "transactions-undecided",
    "settings": "settings",
}
_START_VOTERS: Final = (
    "start a majority of the voters in quorum.voters, and check that they can reach each other's lane port"
)


def assess(
    before: Snapshot, now: Snapshot, brokers: Sequence[BrokerRow], partitions: PartitionCounts
) -> Steps[tuple[Check, ...]]:
    """Run every check for which the snapshot has the facts. Checks that need a missing permission are left out."""
    facts = [broker.facts for _, broker in sorted(now.brokers.items())]
    checks = _quorum(before, now) + cluster_checks.broker_states(facts)
    for broker in brokers:
        is_full = now.brokers[broker.broker_id].facts.is_disk_full
        checks += [*_reachability(broker), *broker_resources(broker, is_known_full=is_full)]
        checks += _tiering(now.brokers[broker.broker_id])
    checks += _anonymous_access(now)
    offline, short, behind = cluster_checks.partitions(now.topics.values(), now.min_in_sync)
    if short.status is Status.OK and partitions.under_min_in_sync:
        # The leaders have counted them before the settings of their topics were read.
        of_total = f" of {partitions.count}" if now.rights.sees_all else ", including hidden ones,"
        found = f"{partitions.under_min_in_sync}{of_total} reject writes with acks=all"
        short = failed(short.name, "", found, cluster_checks.START_OUT_OF_SYNC)
    if partitions.leader_unreachable:
        checks.append(cluster_checks.unreachable_leaders(now.topics.values(), now.unreachable_ids, partitions.count))
    checks += [offline, short, behind]
    if partitions.count > 1_000:
        yield
    checks.append(cluster_checks.machines(facts, now.topics.values()))
    if now.moves:
        checks.append(cluster_checks.moves(now.moves))
    if now.balance is not None and not now.balance.is_idle:
        checks.append(balance(now.balance))
    return (*checks, *qualify_partial(_backlog(now), now.topics.values()), *_unanswered(now))


def _quorum(before: Snapshot, now: Snapshot) -> list[Check]:
    if now.quorum is not None:
        # Without an earlier sample, a voter that is one entry behind cannot be told from one that is stuck.
        earlier = before.quorum if now.at_ms - before.at_ms >= cluster_checks.RECHECK_MS else None
        facts = [broker.facts for broker in now.brokers.values()]
        return [*cluster_checks.quorum(earlier, now.quorum, {}), cluster_checks.voters_apart(now.quorum, facts)]
    error = now.errors.get("quorum")
    if now.controller_id is None:
        return [failed("quorum-leader", "", _NO_CONTROLLER, _START_VOTERS)]
    if error is not None and not is_denial(error):
        return [failed("quorum-leader", "", f"no leader responded: {error.message}", _START_VOTERS)]
    return [passed("quorum-leader", "", f"node {now.controller_id}")]


def _reachability(broker: BrokerRow) -> list[Check]:
    if broker.reachable:
        return []
    step = f"start broker {broker.broker_id} if it is down; otherwise run `logcluster doctor` to test its addresses"
    return [failed("broker-reachable", f"broker {broker.broker_id}", "not responding", step)]


def _tiering(broker: BrokerSnapshot) -> list[Check]:
    """The metrics show only that there is a problem. `doctor` asks the broker for the details."""
    if broker.metrics is None or not broker.metrics.total(TIERING_PROBLEMS):
        return []
    subject, step = f"broker {broker.facts.broker_id}", "`logcluster doctor` shows the cause"
    return [warned("broker-tiering", subject, "has a problem with the object store", step)]


def _anonymous_access(now: Snapshot) -> list[Check]:
    ids = [str(key) for key, one in sorted(now.brokers.items()) if one.metrics and one.metrics.total(NODE_OPEN)]
    if not ids:
        return []
    found = f"other machines can use the cluster without credentials, at {list_text('broker', ids)}"
    return [warned("anonymous-access", "", found, "`logcluster doctor` shows what they may do, and how to close it")]


def broker_resources(broker: BrokerRow, *, is_known_full: bool) -> list[Check]:
    """Report the faults that a broker's metrics show: of its disk, its logs and its event loop.

    Args:
        is_known_full: Whether the metadata says that the disk is full, which `broker-state` reports.
    """
    subject, checks = f"broker {broker.broker_id}", []
    if broker.log_directory_failed:
        step = "check the kernel log (dmesg), repair or replace the disk, and restart the broker"
        checks.append(failed("broker-disk", subject, "its log directory has failed", step))
    if broker.replicas_failed:
        found = f"the log of {count_text(broker.replicas_failed, 'replica')} is damaged"
        step = f"`logcluster broker describe {broker.broker_id}` lists the replicas; the broker's log has the cause"
        checks.append(failed("broker-logs", subject, found, step))
    if broker.replicas_refusing:
        found = f"has committed records that the leader lacks, in {count_text(broker.replicas_refusing, 'partition')}"
        step = "find `truncation_refused` in the broker's log, and see the runbook LogClusterReplicaRefusesLeader"
        checks.append(failed("broker-logs", subject, found, step))
    free, size = broker.disk_free_bytes, broker.disk_size_bytes
    step = "delete topics, reduce retention.ms, or enlarge the disk"
    if is_known_full and broker.state == "active":
        pass
    elif broker.log_directory_full:
        checks.append(failed("broker-disk", subject, "its disk is full", step))
    elif free is not None and size and free / size < DISK_FREE_SHARE_MIN:
        checks.append(warned("broker-disk", subject, f"only {format_size(free)} free on its disk", step))
    if broker.event_loop_lag_max_ms is not None and broker.event_loop_lag_max_ms > LOOP_LAG_MS_MAX:
        found = f"its event loop stalled for over {LOOP_LAG_MS_MAX:.0f} ms"
        step = "check that the broker has a core of its own and that its machine does not swap"
        checks.append(warned("broker-event-loop", subject, found, step))
    return checks


def _backlog(now: Snapshot) -> list[Check]:
    checks = []
    if now.transactions is not None:
        checks.append(cluster_checks.transactions(now.transactions))
    if now.prepared is not None:
        checks += backlog_checks.undecided(now.prepared, now.time_ms)
    if now.queues or now.queues_error is None:
        known = (one.facts for one in now.queues if one.facts is not None)
        checks += backlog_checks.queues(
            backlog_checks.without_dead_letter_queues(known, now.dead_letters or ()), now.time_ms
        )
    if now.dead_letters is not None and (
        now.dead_letters_error is None or any(one.undecided_count for one in now.dead_letters)
    ):
        checks += backlog_checks.dead_letters(now.dead_letters, now.time_ms)
    if now.settings is not None:
        checks += node_settings((now.settings, frozenset(now.brokers)), now.time_ms)
    return checks


def _unanswered(now: Snapshot) -> list[Check]:
    return [
        cluster_checks.not_checked(_CHECK_OF_FIELD[field], error.message)
        for field, error in now.errors.items()
        if field in _CHECK_OF_FIELD and not is_denial(error)
    ]


def not_responding(reason: str) -> Check:
    """Return the check that replaces all others while no broker describes the cluster."""
    step = "start the brokers, or run `logcluster doctor` to find out why they cannot be reached"
    return failed("cluster-reachable", "", f"the cluster is not responding: {reason}", step)


def worst(checks: Iterable[Check]) -> Status:
    """Return the most severe status."""
    found = {check.status for check in checks}
    return next((status for status in (Status.FAILED, Status.WARNING) if status in found), Status.OK)


def is_problem(check: Check) -> bool:
    """Return whether a check makes the cluster unhealthy. Other warnings concern applications or planned work."""
    return check.status is Status.FAILED or (check.status is Status.WARNING and check.name in UNHEALTHY_WARNINGS)


def problems_of(view: View) -> list[str]:
    """Describe in a few words each check that makes the cluster unhealthy."""
    return list(dict.fromkeys(summary(check, view) for check in view.checks if is_problem(check)))


def warnings_of(view: View) -> list[str]:
    """Describe the warnings that leave the cluster healthy."""
    return [summary(check, view) for check in view.checks if check.status is Status.WARNING and not is_problem(check)]


def summary(check: Check, view: View) -> str:
    """Describe a failure or a warning in a few words."""
    counts = view.partitions
    if check.name in {"broker-state", "broker-reachable"}:
        broker = next(one for one in view.brokers if check.subject == f"broker {one.broker_id}")
        states = [] if broker.state == "active" else [f"is {broker.state}"]
        states += [] if broker.reachable else ["is not responding"]
        states += [f"is impaired: {broker.impairment}"] if broker.impairment else []
        return f"{check.subject} {' and '.join(states)}" if states else f"{check.subject}: its disk is full"
    if check.name == "partitions-offline":
        return f"{count_text(counts.offline, 'partition')} offline"
    if check.name == "partitions-unavailable":
        return f"{count_text(counts.leader_unreachable, 'partition')} with an unreachable leader"
    if check.name == "partitions-under-min-isr" and counts.rejecting_writes:
        return f"{count_text(counts.rejecting_writes, 'partition')} under min.insync.replicas"
    if check.name == "partitions-under-replicated":
        return f"{count_text(counts.under_replicated, 'partition')} under-replicated"
    if check.subject:
        return f"{check.subject}: {check.found}"
    is_clear = check.name.startswith(("queues-", "dead-letters", "anonymous-")) or check.found == _NO_CONTROLLER
    return check.found if is_clear and not check.found.startswith(NOT_CHECKED) else f"{check.name}: {check.found}"

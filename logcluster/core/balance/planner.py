"""Plans the moves for all goals, in one order of precedence. Pure and deterministic.

1. Moves in progress are left alone.
2. Replicas leave decommissioning brokers.
3. Replicas leave dead brokers.
4. Internal topics regain their configured factor, and replicas that share a rack or a machine are separated.
5. Replicas leave nearly full disks.
6. Replicas are evened out per topic, then in total, then by bytes; then preferred leaders are evened out.

No goal undoes an earlier one, and every change strictly improves its own goal. The goals run until none finds a
change, so planning again after the moves yields nothing, unless the moves have freed disk space that was lacking.
"""

from __future__ import annotations

from collections.abc import Iterable

from logcluster.core.balance import disks, replica_counts, safety
from logcluster.core.balance.layout import LOOK_COST, Layout
from logcluster.core.balance.leaders import LeaderSpreader
from logcluster.core.balance.plan import (
    Blocked,
    BrokerState,
    Goal,
    Plan,
    PlanBroker,
    PlannedMove,
    PlanOptions,
    PlanTopic,
)
from logcluster.model.balance import BrokerLoad
from logcluster.model.ids import TopicId
from logcluster.model.steps import STEP_COST_MAX, Steps, group_steps


def plan_moves(brokers: Iterable[PlanBroker], topics: Iterable[PlanTopic], options: PlanOptions) -> Steps[Plan]:
    """Plan in steps of a few milliseconds. `topics` is read lazily, in the first steps."""
    return group_steps(_plan(Layout(brokers), topics, options), work_max=STEP_COST_MAX // 2)


def _plan(layout: Layout, topics: Iterable[PlanTopic], options: PlanOptions) -> Steps[Plan]:
    yield from layout.load(topics)
    before = layout.loads()
    blocked = yield from safety.evacuate(layout, BrokerState.DECOMMISSIONING, Goal.DECOMMISSION)
    blocked += yield from safety.evacuate(layout, BrokerState.DEAD, Goal.REPLACE_DEAD)
    if options.full_disk_percent:
        disks.reserve_margin(layout, options.full_disk_percent)
    if options.rebalance:
        yield from safety.restore_factors(layout)
    shares = disks.Shares(layout)
    changes = -1
    while changes != layout.changes:
        changes = layout.changes
        if options.rebalance:
            yield from safety.diversify(layout)
        if options.full_disk_percent:
            yield from disks.relieve(layout, options.full_disk_percent)
        if options.rebalance:
            reach = yield from layout.reach()  # if a move outdates it, the loop runs again
            yield from replica_counts.spread_topics(layout, shares, reach)
            yield from replica_counts.spread_totals(layout, shares, reach)
            yield from disks.spread_bytes(layout, shares)
    if options.rebalance:
        yield from LeaderSpreader(layout).run()
    return (yield from _collect(layout, before, blocked))


def _collect(layout: Layout, before: list[BrokerLoad], blocked: list[Blocked]) -> Steps[Plan]:
    lowered: dict[TopicId, None] = {}
    by_goal: dict[Goal, list[PlannedMove]] = {goal: [] for goal in Goal}
    bytes_to_move = reorder_count = 0
    for partition, goal in layout.goals.items():
        original, target = layout.originals[partition], layout.replicas[partition]
        if target != original:
            topic_id, size_bytes = layout.topic_ids[layout.topic_of[partition]], layout.sizes[partition]
            by_goal[goal].append(
                PlannedMove(
                    topic_id,
                    layout.indexes[partition],
                    layout.ids_of(original),
                    layout.ids_of(target),
                    goal,
                    size_bytes,
                )
            )
            bytes_to_move += size_bytes * len(set(target).difference(original))
            reorder_count += set(target) == set(original)
            if len(target) < len(original):
                lowered[topic_id] = None
        yield 3 * LOOK_COST
    moves = [move for moves in by_goal.values() for move in moves]
    return Plan(
        moves=moves,
        blocked=blocked,
        before=before,
        after=layout.loads(),
        bytes_to_move=bytes_to_move,
        reorder_count=reorder_count,
        lowered_topic_ids=list(lowered),
    )

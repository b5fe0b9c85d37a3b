"""Evens out the preferred leaders by reordering replicas, which copies nothing: first per topic, then in total."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator

from logcluster.core.balance.layout import LOOK_COST, MOVE_COST, Layout
from logcluster.core.balance.plan import Goal
from logcluster.core.balance.tally import Tally, members
from logcluster.model.steps import Steps


class LeaderSpreader:
    """Changes only the order of replicas. Run it after all goals that move replicas."""

    def __init__(self, layout: Layout) -> None:
        self._layout = layout
        self._able = sum(1 << broker for broker in members(layout.online) if layout.brokers[broker].may_lead)
        self._tallies: list[Tally] = []
        self._led: list[dict[int, None]] = [{} for _ in layout.brokers]
        """By broker: the partitions that it leads and may hand over."""

    def run(self) -> Steps[None]:
        """Reorder replicas until no change is an improvement."""
        layout = self._layout
        for topic in range(len(layout.topic_ids)):
            partitions = self._partitions_of(topic)
            self._tallies.append(Tally(layout.replicas[partition][0] for partition in partitions))
            for partition in partitions:
                leader = layout.replicas[partition][0]
                if layout.is_settled[partition] and self._able >> leader & 1:
                    self._led[leader][partition] = None
            yield LOOK_COST + len(partitions)
        changes = -1
        while self._able and changes != layout.changes:
            changes = layout.changes
            yield from self._spread_topics()
            yield from self._spread_totals()

    def _partitions_of(self, topic: int) -> range:
        return range(self._layout.topic_starts[topic], self._layout.topic_starts[topic + 1])

    def _spread_topics(self) -> Steps[None]:
        layout = self._layout
        for topic, tally in enumerate(self._tallies):
            yield LOOK_COST
            if tally.highest <= 1 or tally.highest_of(self._able) - tally.lowest_of(self._able) <= 1:
                continue
            for partition in self._partitions_of(topic):
                leader = layout.replicas[partition][0]
                if partition in self._led[leader]:
                    emptier = self._able & tally.below(tally.count(leader) - 1)
                    successors = [broker for broker in layout.replicas[partition] if emptier >> broker & 1]
                    if successors:
                        self._prefer(partition, min(successors, key=layout.leader_counts.__getitem__))
                        yield MOVE_COST
                yield LOOK_COST

    def _spread_totals(self) -> Steps[None]:
        counts = self._layout.leader_counts
        able = list(members(self._able))
        for source in sorted(able, key=lambda broker: -counts[broker]):
            if counts[source] - min(counts[broker] for broker in able) <= 1:
                continue
            for partition in list(self._led[source]):
                successor = min(self._successors(partition), key=counts.__getitem__, default=source)
                yield 2 * LOOK_COST
                if counts[source] - counts[successor] > 1:
                    self._prefer(partition, successor)
                    yield MOVE_COST
        stuck: set[int] = set()
        while sources := [broker for broker in able if broker not in stuck]:
            source = max(sources, key=counts.__getitem__)
            if counts[source] - min(counts[broker] for broker in sources) <= 1:
                return
            yield from self._pass_along(source, stuck)

    def _pass_along(self, source: int, stuck: set[int]) -> Steps[None]:
        """Pass one leadership along a chain to a broker with at least two fewer, or add all reached to `stuck`."""
        counts = self._layout.leader_counts
        reached: dict[int, tuple[int, int] | None] = {source: None}
        queue = deque([source])
        while queue:
            broker = queue.popleft()
            for partition in self._led[broker]:
                yield 2 * LOOK_COST
                if all(one in reached or one in stuck for one in self._layout.replicas[partition]):
                    continue
                for successor in self._successors(partition):
                    if successor in reached or successor in stuck:
                        continue
                    reached[successor] = (broker, partition)
                    queue.append(successor)
                    if counts[source] - counts[successor] > 1:
                        self._follow_chain(reached, successor)
                        return
        stuck.update(reached)

    def _follow_chain(self, reached: dict[int, tuple[int, int] | None], broker: int) -> None:
        while (link := reached[broker]) is not None:
            self._prefer(link[1], broker)
            broker = link[0]

    def _successors(self, partition: int) -> Iterator[int]:
        """Return the followers that can become the preferred leader without making the topic less even."""
        replicas, tally = self._layout.replicas[partition], self._tallies[self._layout.topic_of[partition]]
        emptier = self._able & tally.below(tally.count(replicas[0]))
        return (broker for broker in replicas if emptier >> broker & 1)

    def _prefer(self, partition: int, successor: int) -> None:
        layout = self._layout
        replicas = layout.replicas[partition]
        del self._led[replicas[0]][partition]
        self._led[successor][partition] = None
        tally = self._tallies[layout.topic_of[partition]]
        tally.decrement(replicas[0])
        tally.increment(successor)
        layout.assign(partition, (successor, *(broker for broker in replicas if broker != successor)), Goal.BALANCE)

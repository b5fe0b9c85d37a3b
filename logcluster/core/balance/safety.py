"""The goals that protect data: emptying brokers that leave, and keeping replicas in different racks and machines."""

from __future__ import annotations

from collections.abc import Iterable

from logcluster.core.balance.layout import LOOK_COST, MOVE_COST, Layout
from logcluster.core.balance.plan import Blocked, BrokerState, Goal
from logcluster.model.balance import BlockCause
from logcluster.model.steps import Steps


def evacuate(layout: Layout, state: BrokerState, goal: Goal) -> Steps[list[Blocked]]:
    """Move all replicas off the brokers in `state`, largest first, and return those that cannot move."""
    blocked: list[Blocked] = []
    surplus: list[tuple[int, int]] = []
    lacks_brokers = False
    for source, broker in enumerate(layout.brokers):
        if broker.state is not state:
            continue
        for partition in layout.by_size[source][::-1]:
            cause = None if layout.is_moving[partition] else _replace(layout, partition, source, goal)
            is_elastic = goal is Goal.DECOMMISSION and layout.elastic_factors[layout.topic_of[partition]]
            if cause is BlockCause.TOO_FEW_BROKERS and is_elastic and layout.staying:
                surplus.append((partition, source))
            elif cause is not None:
                lacks_brokers = lacks_brokers or cause is BlockCause.TOO_FEW_BROKERS
                blocked.append(_blocked(layout, partition, source, cause))
            yield MOVE_COST
    # Internal topics keep their replicas as long as the broker cannot leave anyway.
    for partition, source in () if lacks_brokers else surplus:
        if layout.has_leader[partition]:
            layout.remove_replica(partition, source, goal)
        else:
            blocked.append(_blocked(layout, partition, source, BlockCause.ONLY_REPLICA_OFFLINE))
        yield MOVE_COST
    return blocked


def _blocked(layout: Layout, partition: int, source: int, cause: BlockCause) -> Blocked:
    topic_id = layout.topic_ids[layout.topic_of[partition]]
    return Blocked(topic_id, layout.indexes[partition], layout.brokers[source].broker_id, cause)


def restore_factors(layout: Layout) -> Steps[None]:
    """Raise the replication factor of internal topics to the configured one, as far as there are brokers."""
    for topic, factor in enumerate(layout.elastic_factors):
        for partition in range(layout.topic_starts[topic], layout.topic_starts[topic + 1]) if factor else ():
            while layout.is_settled[partition] and len(replicas := layout.replicas[partition]) < factor:
                free = layout.online & ~sum(1 << broker for broker in replicas)
                destination = layout.choose(partition, _most_diverse(layout, free, list(replicas)))
                if destination is None:
                    break
                layout.add_replica(partition, destination, Goal.DIVERSITY)
                yield MOVE_COST
        yield 1


def _replace(layout: Layout, partition: int, source: int, goal: Goal) -> BlockCause | None:
    replicas = layout.replicas[partition]
    free = layout.staying & ~sum(1 << broker for broker in replicas)
    if not free:
        return BlockCause.TOO_FEW_BROKERS
    if not layout.has_leader[partition]:
        return BlockCause.ONLY_REPLICA_OFFLINE
    # Offline and full brokers count here: a temporary condition must not cost a partition a rack permanently.
    best = _most_diverse(layout, free, [broker for broker in replicas if layout.staying >> broker & 1])
    destination = layout.choose(partition, best & layout.online)
    if destination is not None:
        layout.move(partition, source, destination, goal)
        return None
    if not free & layout.online:
        return BlockCause.BROKERS_OFFLINE
    return BlockCause.NO_ROOM if layout.choose(partition, free & layout.online) is None else BlockCause.RACK_RULE


def _most_diverse(layout: Layout, candidates: int, others: list[int]) -> int:
    """Narrow the candidates to unused racks, and then to unused machines, where there are any."""
    for domains in (layout.same_rack, layout.same_machine):
        candidates = candidates & ~_union(domains, others) or candidates
    return candidates


def _union(domains: list[int], brokers: Iterable[int]) -> int:
    union = 0
    for broker in brokers:
        union |= domains[broker]
    return union


def diversify(layout: Layout) -> Steps[None]:
    """Move a replica that shares its rack or machine with another one to an unused rack or machine."""
    for domains in (layout.same_rack, layout.same_machine):
        if len(set(domains)) in (1, len(domains)):
            continue
        for partition, replicas in enumerate(layout.replicas):
            yield LOOK_COST
            if len({domains[broker] for broker in replicas}) == len(replicas):
                continue
            unused = layout.online & ~_union(domains, replicas)
            if not unused:
                continue
            crowded = [one for one in replicas if sum(domains[one] == domains[other] for other in replicas) > 1]
            for source in sorted(crowded, key=lambda broker: -len(layout.hosted[broker])):
                destination = layout.choose(partition, unused & layout.destinations(partition, source))
                if destination is not None:
                    layout.move(partition, source, destination, Goal.DIVERSITY)
                    break
            yield MOVE_COST

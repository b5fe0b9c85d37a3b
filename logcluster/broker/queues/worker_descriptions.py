"""Describes the workers of a group's queues to operators, whether they have sessions or leases."""

from __future__ import annotations

from typing import Final, NamedTuple

from logcluster.broker.queues.host import LocalQueues
from logcluster.core.queues.queue_partition import QueuePartitionState
from logcluster.model.queues import LongDelivery, QueueOrder

LONG_DELIVERY_MS: Final = 15 * 60 * 1000


class DescribedSession(NamedTuple):
    """A worker, and the records that it holds on this broker."""

    session_id: str
    client_id: str
    host: str
    in_flight_count: int
    order: QueueOrder


def describe_workers(queues: LocalQueues, group: str) -> list[DescribedSession]:
    """The workers that have a session here, hold leases here, or have been reported to this broker."""
    awake = queues.awake(group)
    order: QueueOrder = awake.order if awake else "key" if queues.policy_of(group).is_ordered else "none"
    found = {
        one.worker_id: DescribedSession(one.worker_id, one.process, one.host, 0, order)
        for one in queues.reported_workers.current()
        if one.group == group
    }
    if awake is None:
        return list(found.values())
    cores = [queue.core for queue in awake.queues.values() if queue.core is not None]
    for core in cores:
        for (worker_id, process, _), count in core.leases.counts_by_holder().items():
            known = found.get(worker_id) or DescribedSession(worker_id, process, "", 0, order)
            found[worker_id] = known._replace(in_flight_count=known.in_flight_count + count)
    for session_id, session in awake.sessions.by_id.items():
        count = sum(core.held_count(session_id) for core in cores)
        found[session_id] = DescribedSession(session_id, session.caller.client_id, session.caller.address, count, order)
    return list(found.values())


def find_long_delivery(queues: LocalQueues, group: str, core: QueuePartitionState) -> LongDelivery | None:
    """The longest delivery that may never end. AMQP consumers and leases other than a worker's have own limits."""
    if core.policy.time_limit_ms or (awake := queues.awake(group)) is None:
        return None
    now_ms = queues.environment.clock.monotonic_ms()
    for offset, held_ms, session_id in core.time_limits.held_longer(LONG_DELIVERY_MS, now_ms):
        if session_id is None:
            worker_id, process, has_time_limit = core.leases.holder_of(offset) or ("", "", False)
            if core.leases.is_of_worker(offset) and not has_time_limit:
                return LongDelivery(offset, held_ms, worker_id, process)
        elif session_id != core.relayed.session_id:
            session = awake.sessions.by_id.get(session_id)
            if session is not None and not session.has_time_limit:
                return LongDelivery(offset, held_ms, session_id, session.caller.client_id)
    return None

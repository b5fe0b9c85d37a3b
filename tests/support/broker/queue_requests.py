"""The queue requests of a `QueueBroker` in a cluster without users and quotas."""

from __future__ import annotations

from typing import Any

from logcluster.broker.requests.access import Access
from logcluster.broker.requests.queues import QueueRequests
from logcluster.broker.requests.quotas import Quotas
from logcluster.broker.requests.typed_records import Unpacker
from logcluster.runtime.clock import SystemClock
from support.broker.queue_broker import QueueBroker


def queue_requests(broker: QueueBroker) -> QueueRequests:
    unused: Any = None
    return QueueRequests(
        broker.queues,
        kept=unused,
        locate_states=unused,
        unpacker=Unpacker(disk=broker.disk, turns=broker.turns),
        access=Access(),
        quotas=Quotas(clock=SystemClock()),
    )

"""What the parts of the catalog use of their node."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any, Final

from logcluster.broker.metadata.loader import MetadataLoader
from logcluster.broker.metadata.pauses import PauseDetector
from logcluster.broker.requests.pools import Pools
from logcluster.core.metadata.registrations import BrokerRegistration
from logcluster.model.routing.entries import NamedQueue
from logcluster.runtime.clock import Clock
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.runtime.scope import FaultHandler

ENTRY_COST: Final = 30
"""The cost of decoding and indexing one entry, in the units of `LoopBudget`."""
RETRY_PAUSE_MS: Final = 100


@dataclass(frozen=True, slots=True, kw_only=True)
class CatalogEnvironment:
    """The services of a node."""

    broker_id: int
    metadata: MetadataLoader
    pools: Pools
    replicas_per_user_max: Callable[[], int]
    clock: Clock
    turns: LoopBudget
    on_fault: FaultHandler
    may_be_fenced: Callable[[], bool]
    """Whether the controller has fenced this broker, or may have done so without its knowledge."""
    session_timeout_ms: int
    """See `broker.session_timeout_ms`."""
    pauses: PauseDetector
    failure_grace_ms: int
    """See `queues.failure_grace_ms`."""
    refuses_connections: Callable[[BrokerRegistration], Awaitable[bool]]
    """Whether a broker's address refuses connections, because its process has exited or a firewall rejects them."""
    change_metadata: Callable[[Any], Awaitable[Any]]
    """Sends an admin request to the controller on the cluster's behalf, and returns its result."""
    author_has_read: Callable[[str, str], bool]
    """See `Access.author_has_read`."""
    count_letters: Callable[[NamedQueue], Awaitable[int]]
    """Asks the leader of a queue how many dead letters it has not passed on yet."""

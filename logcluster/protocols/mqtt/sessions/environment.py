"""The services of the broker that its MQTT parts use."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final

from logcluster.broker.forwarding import Forwarder
from logcluster.broker.metadata.controller_client import Channels, ControllerClient
from logcluster.broker.metadata.loader import MetadataLoader
from logcluster.broker.metadata.pauses import PauseDetector
from logcluster.broker.peers import Peers, RetryPolicy
from logcluster.broker.requests.pools import Pools
from logcluster.config.sections import MqttSection
from logcluster.core.metadata.registrations import BrokerRegistration
from logcluster.model.errors import CoordinatorNotAvailable
from logcluster.runtime.clock import Clock
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.runtime.scope import FaultHandler
from logcluster.runtime.turn_end import TurnEnd

RETRY_PAUSE_MS: Final = 200
REQUEST_TIMEOUT_MS: Final = 30_000
RETRY_POLICY: Final = RetryPolicy(backoff_ms=50, attempt_timeout_ms=1_000)


@dataclass(frozen=True, slots=True, kw_only=True)
class MqttEnvironment:
    """`settings` returns the current values."""

    broker_id: int
    incarnation_id: bytes
    settings: Callable[[], MqttSection]
    failure_grace_ms: int
    pauses: PauseDetector
    metadata: MetadataLoader
    controller: ControllerClient
    channels: Channels
    peers: Peers
    forwarder: Forwarder
    take_producer_id: Callable[[], Awaitable[int]]
    pools: Pools
    may_publish_will: Callable[[str, str, bytes], bool]
    is_deleted: Callable[[str], bool]
    clock: Clock
    turns: LoopBudget
    turn_end: TurnEnd
    on_fault: FaultHandler | None

    async def locate(self, topic: str, shard: int) -> BrokerRegistration:
        """Return the leader of a shard, for `Peers.call`.

        Raises:
            CoordinatorNotAvailable: it has none.
        """
        leader = self.metadata.image.leader_broker(topic, shard)
        if leader is None:
            raise CoordinatorNotAvailable(f"partition {topic}-{shard} has no leader")
        return leader

    def shard_count(self, topic: str) -> int:
        """Return the partition count of a topic, or 0 if it does not exist."""
        found = self.metadata.image.topic_by_name(topic)
        return 0 if found is None else len(found.partitions)

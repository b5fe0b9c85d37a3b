"""Repairs the replicas in which a scrub found damage, and verifies local logs for other brokers' repairs.

The repair itself is that of any damaged replica (`replication.damaged`). It starts only when
`core.replication.scrub_repair` allows it; until then, the log stays in service.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

import grpc

from logcluster.broker.metadata.controller_client import Channels
from logcluster.broker.replication.replica_manager import ReplicaManager
from logcluster.broker.scrub.reader import ScrubReader
from logcluster.core.replication.scrub_repair import RepairObstacle, isr_obstacle, peer_obstacle
from logcluster.model.ids import Endpoint, TopicId, TopicIdPartition
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.scope import TaskScope
from logcluster.storage.log import PartitionLog
from logcluster.storage.scrub.log_scrub import LogScrub
from logcluster.wire.gen.logcluster.internal.v1 import scrub_pb2, scrub_pb2_grpc

log = get_logger("scrub")

POLL_MS: Final = 2_000
REQUEST_TIMEOUT_MS: Final = 2_000
RESULT_RETENTION_MS: Final = 60_000
"""A verification for another broker ends this long after that broker's last request."""
REREAD_INTERVAL_MS: Final = 300_000
"""Unrepaired damage is read again this often, because read errors can be transient."""


@dataclass(slots=True)
class _Verification:
    asked_ms: int
    is_intact: bool = False
    is_urgent: bool = False


class Repairs:
    """One task for each damaged log, and one for each log that another broker asks about.

    Attributes:
        damaged: the scrub that stopped at the damage, for each log that is not repaired yet.
        found_count, repaired_count: totals since the broker started.
    """

    def __init__(self, replicas: ReplicaManager, reader: ScrubReader, channels: Channels, scope: TaskScope) -> None:
        self.damaged: dict[PartitionLog, LogScrub] = {}
        self.found_count = self.repaired_count = 0
        self._replicas = replicas
        self._reader = reader
        self._channels = channels
        self._clock = replicas.clock
        self._scope = scope
        self._verifications: dict[PartitionLog, _Verification] = {}

    def report(self, scrub: LogScrub) -> None:
        """Take the result of a scrub that has stopped."""
        stored, damage = scrub.log, scrub.damage
        # ablation scrub: True
        if damage is None or stored in self.damaged:
            return
        self.damaged[stored] = scrub
        self.found_count += 1
        self._verifications.pop(stored, None)
        log.error(
            "scrub_found_damage",
            partition=str(stored.topic_partition),
            offset=damage.offset,
            error=damage.error().message,
        )
        self._scope.spawn(self._repair(scrub), name="repair")

    def verify(self, topic_id: TopicId, partition: int, *, is_urgent: bool = False) -> bool | None:
        """Return whether a log is intact, or None while it is being verified.

        Args:
            is_urgent: see `ScrubReader.advance`.

        Raises:
            UnknownTopicId, NotLeaderOrFollower: the partition is not hosted here.
        """
        stored = self._replicas.partition_by_id(topic_id, partition).log
        if stored in self.damaged or stored.failure is not None:
            return False
        verification = self._verifications.get(stored)
        if verification is None:
            verification = self._verifications[stored] = _Verification(0)
            self._scope.spawn(self._verify(stored, verification), name="verify")
        verification.asked_ms = self._clock.monotonic_ms()
        verification.is_urgent |= is_urgent
        return verification.is_intact or None

    async def _verify(self, stored: PartitionLog, verification: _Verification) -> None:
        def is_wanted() -> bool:
            return self._clock.monotonic_ms() - verification.asked_ms < RESULT_RETENTION_MS

        scrub = self._reader.begin(stored)
        while await self._reader.advance(scrub, is_urgent=verification.is_urgent):
            if not is_wanted():
                break
        else:
            verification.is_intact = scrub.damage is None and stored.failure is None
        self.report(scrub)
        while verification.is_intact and is_wanted():
            await self._clock.sleep_ms(POLL_MS)
        if self._verifications.get(stored) is verification:
            del self._verifications[stored]

    async def _repair(self, scrub: LogScrub) -> None:
        stored, name = scrub.log, str(scrub.log.topic_partition)
        logged: set[RepairObstacle] = set()
        read_ms = self._clock.monotonic_ms()
        while scrub.damage is not None and self._is_hosted(stored):
            intact = {} if self._local_obstacle(stored) else await self.ask_peers(stored.topic_id_partition)
            if not self._is_hosted(stored):
                break
            # ablation scrub-verifies-peers: self._local_obstacle(stored)
            obstacle = self._local_obstacle(stored) or self._peer_obstacle(stored, intact)
            if obstacle is None and scrub.is_in_place:
                self.repaired_count += 1
                stored.fail(scrub.damage.error())
                break
            if obstacle not in (None, RepairObstacle.VERIFYING, *logged):
                assert obstacle is not None
                logged.add(obstacle)
                log.warning("scrub_repair_deferred", partition=name, reason=obstacle.value)
            await self._clock.sleep_ms(POLL_MS)
            if not scrub.is_in_place or self._clock.monotonic_ms() - read_ms >= REREAD_INTERVAL_MS:
                await self._reader.finish(scrub)
                read_ms = self._clock.monotonic_ms()
        if scrub.damage is None:
            log.info("scrub_damage_gone", partition=name)
        del self.damaged[stored]

    def _is_hosted(self, stored: PartitionLog) -> bool:
        partition = self._replicas.hosted.by_id.get(stored.topic_id_partition)
        is_known = self._replicas.image.partition(stored.topic_id, stored.topic_partition.partition) is not None
        return is_known and partition is not None and partition.log is stored and stored.failure is None

    def _local_obstacle(self, stored: PartitionLog) -> RepairObstacle | None:
        replicas, key = self._replicas, stored.topic_id_partition
        registration = replicas.image.partition(key.topic_id, key.partition)
        assert registration is not None
        min_in_sync = replicas.hosted.by_id[key].replica.config.min_insync_replicas
        obstacle = isr_obstacle(registration, replicas.broker_id, min_in_sync=min_in_sync)
        space = replicas.log_manager.space
        # The damaged log is kept beside the new one.
        if obstacle is None and space.free_bytes - 2 * space.reserve_bytes < stored.size_bytes:
            return RepairObstacle.NO_SPACE
        return obstacle

    def _peer_obstacle(self, stored: PartitionLog, intact: dict[int, bool | None]) -> RepairObstacle | None:
        registration = self._replicas.image.partition(stored.topic_id, stored.topic_partition.partition)
        assert registration is not None
        return peer_obstacle(registration, self._replicas.broker_id, intact)

    async def ask_peers(self, key: TopicIdPartition, *, is_urgent: bool = False) -> dict[int, bool | None]:
        """Return the responses of the other in-sync replicas to `verify`."""
        image = self._replicas.image
        registration = image.partition(key.topic_id, key.partition)
        assert registration is not None
        request = scrub_pb2.VerifyReplicaRequest(topic_id=key.topic_id, partition=key.partition, urgent=is_urgent)
        intact: dict[int, bool | None] = {}
        for broker_id in registration.in_sync_replicas:
            broker = image.brokers.get(broker_id)
            if broker is None or broker_id == self._replicas.broker_id:
                continue
            stub: scrub_pb2_grpc.ScrubServiceAsyncStub = scrub_pb2_grpc.ScrubServiceStub(
                self._channels.channel(Endpoint(broker.host, broker.lane_port))
            )
            try:
                response = await stub.VerifyReplica(request, timeout=REQUEST_TIMEOUT_MS / 1000)
            except grpc.aio.AioRpcError:
                continue
            intact[broker_id] = response.intact if response.HasField("intact") else None
        return intact

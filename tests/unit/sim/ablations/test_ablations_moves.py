"""The ablations of moves take their safeguards away."""

from __future__ import annotations

from logcluster.core.controller import partitions, reassignments
from logcluster.core.controller.partitions import LiveBrokers, PartitionRules
from logcluster.core.metadata.registrations import PartitionRegistration
from logcluster.core.metadata.topic_config import TopicConfig
from logcluster.model.errors import InvalidReplicaAssignment
from logcluster.model.moves import PartitionMove
from tests.support.broker.moving_host import host_with_replica
from tests.support.sim.ablations_support import TOPIC_ID, proves, proves_async

MOVE = PartitionMove(original=(1, 2), target=(3, 4))
LIVE = LiveBrokers(active=frozenset({1, 2, 3, 4}), draining=frozenset())
RULES = PartitionRules.of(TopicConfig.from_overrides({"min.insync.replicas": "2"}), trust_synced_logs=True)


def test_a_move_waits_for_its_target() -> None:
    proves("move-waits-for-target", lambda: not partitions.can_complete_move(MOVE, (1, 2, 3), LIVE, RULES))


def test_a_cancellation_keeps_enough_replicas_in_sync() -> None:
    partition = PartitionRegistration(TOPIC_ID, 0, MOVE.replicas, (1, 3), (), (), 1, 0, 0, False, MOVE)

    def is_kept() -> bool:
        try:
            reassignments.cancel_move(partition, live=LIVE, rules=RULES)
        except InvalidReplicaAssignment:
            return True
        return False

    proves("cancel-keeps-isr", is_kept)


async def test_replayed_metadata_from_before_the_move_deletes_nothing() -> None:
    async def is_kept() -> bool:
        host = await host_with_replica()
        await host.crash()
        await host.start()
        await host.settle()
        end_offset = host.end_offset
        await host.crash()
        return end_offset == 10

    await proves_async("removal-after-registration", is_kept)


async def test_a_removal_during_downtime_deletes_the_log() -> None:
    async def is_kept() -> bool:
        host = await host_with_replica()
        await host.crash()
        host.remove()
        await host.start()
        await host.settle()
        await host.crash()
        return host.directories == []

    await proves_async("missed-removal", is_kept)


async def test_a_new_log_does_not_inherit_the_checkpoint_of_the_deleted_one() -> None:
    async def is_kept() -> bool:
        host = await host_with_replica()
        host.remove()
        await host.crash()  # the directory is renamed, and the checkpoint still describes it
        host.add()
        await host.start()
        await host.settle()
        host.copy(1)
        await host.crash()
        await host.start()
        end_offset = host.end_offset
        await host.crash()
        return end_offset == 1

    await proves_async("checkpoint-before-move-back", is_kept)

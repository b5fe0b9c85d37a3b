"""The part of a node's wiring that is about consumer groups; see `node`."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from logcluster.broker.coordinators.groups.classic import ClassicMembers
from logcluster.broker.coordinators.groups.end_offsets import EndOffsets
from logcluster.broker.coordinators.groups.forwarder import GroupForwarder
from logcluster.broker.coordinators.groups.host import LocalGroupHost
from logcluster.broker.coordinators.groups.share_members import LocalShareMembers
from logcluster.broker.coordinators.groups.topics import CurrentTopics
from logcluster.broker.coordinators.internal_topic import InternalTopic, InternalTopicSettings
from logcluster.broker.coordinators.runtime import CoordinatorRuntime
from logcluster.broker.coordinators.store import StateStore
from logcluster.broker.metadata.controller_client import Channels, ControllerClient
from logcluster.broker.metadata.loader import MetadataLoader
from logcluster.broker.replication.replica_manager import ReplicaManager
from logcluster.config import NodeConfig
from logcluster.config.sections import GroupsSection
from logcluster.core.coordinators.groups.coordinator import GROUP_TOPIC, GroupCoordinator
from logcluster.core.coordinators.groups.requests import GroupSettings
from logcluster.core.coordinators.groups.share_groups import ShareGroups
from logcluster.model.errors import StorageFailure
from logcluster.model.transactions import AddToTransaction
from logcluster.observability import logs
from logcluster.runtime.clock import Clock
from logcluster.runtime.disk import DiskExecutor
from logcluster.runtime.scope import FaultHandler, TaskScope
from logcluster.storage.filesystem import Filesystem
from logcluster.storage.kv_store import KeyValueStore
from logcluster.storage.shard_store import ShardStore, begin_anew_after_boot
from logcluster.wire.group_records import GroupRecordCodec

log = logs.get_logger("node")


class NodeGroups:
    """Builds what serves groups on one broker; `start` it once, `close` it once.

    Args:
        store: that of the broker's coordinators, of every kind.
        random_id: gives 16 bytes that no other call returns.

    Attributes:
        host: groups that read partitions.
        forwarder: for members that leave or commit where their group is not any more.
        share_members: those of groups that take records from queues, as Kafka's consumers say it.
    """

    def __init__(  # noqa: PLR0913 - everything that groups have around them
        self,
        config: NodeConfig,
        *,
        store: StateStore,
        replicas: ReplicaManager,
        controller: ControllerClient,
        loader: MetadataLoader,
        channels: Channels,
        clock: Clock,
        disk: DiskExecutor,
        on_fault: FaultHandler,
        random_id: Callable[[], bytes],
        add_to_transaction: AddToTransaction | None = None,
    ) -> None:
        section = config.groups
        topics = CurrentTopics(lambda: loader.image)
        coordinator = GroupCoordinator(group_settings(section), topics)
        self.runtime = CoordinatorRuntime(
            coordinator,
            codec=GroupRecordCodec(),
            store=store,
            replicas=replicas,
            broker_id=config.node.id,
            clock=clock,
            disk=disk,
            on_fault=on_fault,
        )
        self.host = LocalGroupHost(
            coordinator,
            self.runtime,
            topic=InternalTopic(
                GROUP_TOPIC,
                InternalTopicSettings(
                    partitions=section.partitions,
                    replication_factor=section.replication_factor,
                    voters=len(config.voter_endpoints()),
                ),
                controller=controller,
                metadata=loader,
            ),
            topics=topics,
            end_offsets=EndOffsets(replicas, channels, lambda: loader.image),
            classic=ClassicMembers(coordinator, self.runtime, image=lambda: loader.image, random_id=random_id),
            clock=clock,
            add_to_transaction=add_to_transaction,
            sweep_interval_ms=section.offsets_retention_check_interval_ms,
        )
        self.forwarder = GroupForwarder(self.host, channels, broker_id=config.node.id, clock=clock)
        self.share_members = LocalShareMembers(
            ShareGroups(session_timeout_ms=section.session_timeout_ms, members_max=section.members_max),
            self.runtime,
            topics=topics,
            clock=clock,
            heartbeat_interval_ms=section.heartbeat_interval_ms,
        )
        self._scope = TaskScope("groups", on_fault=on_fault)

    def start(self) -> None:
        """Begin with the shards that are hosted here."""
        self.runtime.start()
        self._scope.spawn(self.host.run_sweeps(), name="sweeps")

    async def close(self) -> None:
        """End every shard."""
        await self._scope.close()
        await self.runtime.close()


def build_state_store(
    config: NodeConfig,
    *,
    filesystem: Filesystem,
    open_store: Callable[[str], KeyValueStore],
    loader: MetadataLoader,
    disk: DiskExecutor,
    on_fault: FaultHandler,
) -> StateStore:
    """The store of the broker's coordinators, of every kind; close it after them."""
    built = StateStore(
        ShardStore(_open_derived_store(f"{config.data.dir}/coordinators", filesystem, open_store)),
        broker_id=config.node.id,
        disk=disk,
        cache_keys_max=config.groups.cache_keys_max,
        on_fault=on_fault,
    )
    loader.subscribe(built)
    return built


def _open_derived_store(path: str, filesystem: Filesystem, open_store: Callable[[str], KeyValueStore]) -> KeyValueStore:
    """Open what can be read again from the logs; one that is damaged, or may lack something, is begun anew."""
    try:
        store = open_store(path)
    except StorageFailure as error:
        log.warning("coordinator_store_begun_anew", error=error.message)
        with suppress(OSError):
            filesystem.remove_tree(path)
        store = open_store(path)
    if begin_anew_after_boot(store, filesystem.boot_id()):
        log.info("coordinator_store_of_earlier_boot", path=path)
    return store


def group_settings(section: GroupsSection) -> GroupSettings:
    """The coordinator's settings out of the configuration."""
    return GroupSettings(
        session_timeout_ms=section.session_timeout_ms,
        session_timeout_ms_min=section.session_timeout_min_ms,
        session_timeout_ms_max=section.session_timeout_max_ms,
        heartbeat_interval_ms=section.heartbeat_interval_ms,
        rebalance_timeout_ms=section.rebalance_timeout_ms,
        disconnect_grace_ms=section.disconnect_grace_ms,
        members_max=section.members_max,
        offset_metadata_bytes_max=section.offset_metadata_bytes_max,
        offsets_retention_ms=section.offsets_retention_ms,
        initial_rebalance_delay_ms=section.initial_rebalance_delay_ms,
    )

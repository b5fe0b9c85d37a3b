"""What a node is given from outside: its configuration, and the adapters that the simulator replaces."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from logcluster.config.live import LiveSettings
from logcluster.config.node import NodeConfig
from logcluster.objects.store import ObjectStore
from logcluster.rpc.lane.network import LaneNetwork
from logcluster.runtime.clock import Clock
from logcluster.runtime.disk import DiskExecutor
from logcluster.runtime.entropy import Entropy
from logcluster.runtime.open_files import OpenFiles
from logcluster.runtime.processor import Processor
from logcluster.runtime.scope import FaultHandler
from logcluster.storage.file_cache import FileCache
from logcluster.storage.kv_store import KeyValueStore


@dataclass(frozen=True, slots=True, kw_only=True)
class Environment:
    """The arguments of `Node` with defaults applied. Components use `NodeContext` instead."""

    config: NodeConfig
    settings: LiveSettings
    clock: Clock
    machine_clock: Clock
    entropy: Entropy
    disk: DiskExecutor
    processor: Processor
    open_files: OpenFiles
    filesystem: FileCache
    open_store: Callable[[str], KeyValueStore]
    open_object_store: Callable[[], ObjectStore] | None
    """Replaces the store that `tiering.url` names."""
    network: LaneNetwork | None
    incarnation_id: bytes
    feature_level_max: int
    changes_per_entry_max: int
    on_fault: FaultHandler

"""Gets a node past damage to its identity or its voter's store, which the rest of the cluster makes up for.

Nothing is changed until another voter reports an active controller. Without one, the damaged files may be the best
copy of the metadata, or the fault may be common to all nodes and pass.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from itertools import count
from typing import Final

from logcluster.broker.metadata.probes import probe_all
from logcluster.model.errors import CorruptLog, StorageFailure
from logcluster.model.ids import Endpoint
from logcluster.model.probes import probe
from logcluster.node.environment import Environment
from logcluster.rpc.channels import ChannelPool
from logcluster.runtime import logs
from logcluster.storage.damaged_files import is_damage, rename_damaged
from logcluster.storage.log_health import storage_failure
from logcluster.wire.gen.logcluster.internal.v1 import controller_pb2

RETRY_MS: Final = 1_000
ATTEMPTS_PER_WARNING: Final = 30
_WAIT_HINT: Final = (
    "start the other voters, and this node repairs itself; if a majority of them is damaged or lost, see "
    '"A majority of voters has lost its disks" in docs/recovery.md'
)

log = logs.get_logger("node")


async def open_or_replace[Opened](
    open_files: Callable[[], Opened], names: Sequence[str], *, environment: Environment, channels: ChannelPool
) -> Opened:
    """Call `open_files`. If it finds damage, wait for an active controller, set `names` aside, and call it again.

    Raises:
        StorageFailure, CorruptLog: the failure is not damage, or there is no other voter.
    """
    config = environment.config
    others = config.other_voters().values()
    for attempt in count():
        try:
            return open_files()
        except (StorageFailure, CorruptLog) as error:
            if not others or not is_damage(error):
                raise
            problem = error.message
        if await _has_controller(channels, others, config.cluster.id):
            break
        if attempt % ATTEMPTS_PER_WARNING == 0:
            log.warning("damaged_node_waits", error=problem, hint=_WAIT_HINT)
        await environment.clock.sleep_ms(RETRY_MS)
    try:
        kept = rename_damaged(environment.filesystem, config.data.dir, names)
    except OSError as error:
        raise storage_failure(error, config.data.dir) from error
    probe("storage.start.damaged_files_set_aside")
    log.warning("damaged_files_set_aside", error=problem, names=kept)
    return open_files()


async def _has_controller(channels: ChannelPool, voters: Iterable[Endpoint], cluster_id: str) -> bool:
    responses = await probe_all(channels, voters, controller_pb2.ProbeRequest(cluster_id=cluster_id))
    return any(one.HasField("controller_id") and one.controller_id == one.node_id for one in responses)

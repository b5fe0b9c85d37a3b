"""The marker file that keeps a decommissioned node from starting again."""

from __future__ import annotations

from contextlib import suppress

from logcluster.model.balance import DECOMMISSIONED_FILE, REUSE_HINT
from logcluster.model.errors import InvalidConfig, StorageFailure
from logcluster.node.environment import Environment
from logcluster.runtime import logs
from logcluster.storage.checkpoints import write_whole
from logcluster.storage.filesystem import join

log = logs.get_logger("node")


def mark_decommissioned(environment: Environment) -> None:
    """Log why the node stops, and leave the marker."""
    config = environment.config
    log.warning("node_decommissioned", hint=REUSE_HINT)
    text = f"Broker {config.node.id} was decommissioned; {REUSE_HINT}.\n"
    with suppress(OSError, StorageFailure):  # The controller refuses the node without the marker, too.
        write_whole(environment.filesystem, config.data.dir, DECOMMISSIONED_FILE, text.encode())


def check_not_decommissioned(environment: Environment) -> None:
    """Raise `InvalidConfig` if the marker exists. The node may no longer know any controller that would tell it."""
    config = environment.config
    if environment.filesystem.exists(join(config.data.dir, DECOMMISSIONED_FILE)):
        raise InvalidConfig(
            f"broker {config.node.id} was decommissioned, and cannot rejoin the cluster with {config.data.dir}",
            hint=f"{REUSE_HINT}; in Kubernetes, delete the pod, and its init container moves the old files aside",
        )

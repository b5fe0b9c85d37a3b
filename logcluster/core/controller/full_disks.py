"""Decides which requests may write to the metadata log while a voter's disk is nearly out of space.

The rest of the disk is kept for what runs the cluster or frees space: elections, moves, deletions and shorter
retention. Changes of passwords and blocked certificates also pass, because they cannot wait.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import Final

from logcluster.core.controller.requests import (
    AlterGroupConfig,
    AlterSettings,
    AlterTopicConfig,
    CreatePartitions,
    CreateTopics,
    Request,
)
from logcluster.core.controller.rights_requests import AddAccessKey, AlterQuotas, CreateAcls, CreateUser, ImportRights
from logcluster.core.metadata.image import MetadataImage
from logcluster.core.metadata.topic_config import TopicConfig
from logcluster.model.disk_space_level import RESERVE_LIMIT, change_refused, disk_full
from logcluster.model.internal_topics import is_internal

_RETENTION_FIELDS: Final = (
    "delete_retention_ms",
    "local_retention_bytes",
    "local_retention_ms",
    "min_compaction_lag_ms",
    "retention_bytes",
    "retention_ms",
)


def check_metadata_room(request: Request, image: MetadataImage, critical_voters: Callable[[], Sequence[int]]) -> None:
    """Refuse a valid request that would add to the metadata, if some voters have no room for it.

    Raises:
        Overloaded: see `change_refused`.
    """
    if _adds_metadata(request, image) and (voter_ids := critical_voters()):
        raise change_refused(disk_full(voter_ids))


def _adds_metadata(request: Request, image: MetadataImage) -> bool:
    match request:
        case CreateTopics():
            return not all(is_internal(topic.name) for topic in request.topics)
        case AlterTopicConfig():  # the catalog refuses additions itself, and its deletions wait for its other work
            return request.catalog_epoch is None and not _frees_space(request, image)
        case AlterGroupConfig():
            drops_expired = request.set_values.items() <= {("queue.expired.action", "drop")}
            return request.catalog_epoch is None and not drops_expired
        case AlterSettings():
            return not request.set_values.keys() <= {RESERVE_LIMIT}
        case CreatePartitions() | CreateUser() | CreateAcls() | AlterQuotas() | ImportRights() | AddAccessKey():
            return True
        case _:
            return False


def _frees_space(request: AlterTopicConfig, image: MetadataImage) -> bool:
    """Whether the topic keeps less afterwards in some respect, and more in none."""
    topic = image.topic_by_name(request.topic)
    if topic is None:
        return False
    kept = {key: value for key, value in topic.config.items() if key not in request.unset_keys}
    before, after = _limits(topic.settings), _limits(TopicConfig.of_topic(topic.name, {**kept, **request.set_values}))
    return after != before and all(new <= old for new, old in zip(after, before, strict=True))


def _limits(config: TopicConfig) -> list[float]:
    """The lower each of these is, the less the topic keeps on the brokers' disks."""
    limits = (getattr(config, name) for name in _RETENTION_FIELDS)
    switches = (config.has_delete_policy, config.is_compacted, config.remote_storage_enable)
    return [*(math.inf if limit is None else limit for limit in limits), *(not is_on for is_on in switches)]

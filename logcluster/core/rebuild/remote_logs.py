"""Reconciles the remote logs of stale metadata with the object store.

A leader deletes every object that its remote log does not list, and the manifest that stale metadata names is usually
gone. So each partition adopts the manifest that was found in the store, before any broker starts. That manifest may
never have been committed. This is harmless, because only committed records are uploaded.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

from logcluster.core.metadata.image import MetadataImage, TopicImage
from logcluster.core.metadata.records import ConfigRecord, MetadataRecord, RemoteLogRecord
from logcluster.core.metadata.tiering_settings import may_have_objects
from logcluster.core.tiering.names import partition_folder
from logcluster.model.errors import RemoteDataDamaged
from logcluster.model.ids import TopicIdPartition
from logcluster.model.tiering.remote_log import NO_REMOTE_LOG, RemoteLog

_KEEP_EVERYTHING: Final = {"cleanup.policy": "delete", "retention.bytes": "-1", "retention.ms": "-1"}


class StoredLog(NamedTuple):
    """What a partition's folder in the store holds.

    Attributes:
        remote_log: describes the best manifest; None if there is no readable one.
        missing_count: the objects that this manifest lists, but that are absent or unreadable.
        problem: why the folder's manifests cannot be read; empty if one can, or if there is none.
    """

    remote_log: RemoteLog | None = None
    missing_count: int = 0
    problem: str = ""


class RemoteLogChange(NamedTuple):
    """The remote log of a partition after the rebuild."""

    topic: str
    partition: int
    remote_log: RemoteLog
    missing_count: int


@dataclass(slots=True)
class RemoteLogsPlan:
    """The records that bring the remote logs in line with the store.

    Attributes:
        adopted: the partitions that have a manifest in the store.
        emptied: the partitions that have one only according to the metadata.
        uncompacted: topics that are compacted according to the metadata, but were tiered later.
    """

    records: list[MetadataRecord] = field(default_factory=list)
    adopted: list[RemoteLogChange] = field(default_factory=list)
    emptied: list[RemoteLogChange] = field(default_factory=list)
    uncompacted: list[str] = field(default_factory=list)


def uses_store(image: MetadataImage) -> bool:
    """Whether any topic has, or may by now have, objects in the store."""
    return any(may_have_objects(topic) for topic in image.topics.values())


def lists_objects(image: MetadataImage) -> bool:
    return any(remote_log.manifest for topic in image.topics.values() for remote_log in topic.remote_logs.values())


def plan_remote_logs(image: MetadataImage, stored: Mapping[TopicIdPartition, StoredLog]) -> RemoteLogsPlan:
    """Plan every partition of `image`, which already has the topics that the rebuild adds.

    Raises:
        RemoteDataDamaged: a partition's objects would be deleted, because its manifest is unreadable or missing.
    """
    plan = RemoteLogsPlan()
    for topic in image.topics.values():
        adopted_count = len(plan.adopted)
        for index in topic.partitions:
            _plan_partition(plan, image, topic, index, stored.get(TopicIdPartition(topic.topic_id, index)))
        if len(plan.adopted) > adopted_count and topic.settings.is_compacted:
            plan.records += [ConfigRecord(topic=topic.name, key=key, value=to) for key, to in _KEEP_EVERYTHING.items()]
            plan.uncompacted.append(topic.name)
    return plan


def _plan_partition(
    plan: RemoteLogsPlan, image: MetadataImage, topic: TopicImage, index: int, stored: StoredLog | None
) -> None:
    key = TopicIdPartition(topic.topic_id, index)
    known = image.remote_log(key)
    if stored is not None and stored.remote_log is not None:
        found = stored.remote_log
        after = replace(
            found,
            start_offset=max(found.start_offset, known.start_offset),
            revision=max(found.revision, known.revision),
        )
        plan.adopted.append(RemoteLogChange(topic.name, index, after, stored.missing_count))
    elif stored is not None and (stored.problem or known.manifest):
        raise RemoteDataDamaged(
            f"partition {index} of topic {topic.name!r} has objects in the store, but no usable manifest: "
            f"{stored.problem or 'it is missing'}",
            hint=f"restore the manifest, or give up these records by moving {partition_folder(image.cluster_id, key)} "
            "out of the store",
        )
    elif known.manifest:
        # The end offset goes back, so that records which the brokers still have stay readable and are uploaded again.
        after = replace(NO_REMOTE_LOG, start_offset=known.start_offset, revision=known.revision + 1)
        plan.emptied.append(RemoteLogChange(topic.name, index, after, 0))
    else:
        return
    plan.records.append(RemoteLogRecord(topic_id=topic.topic_id, partition=index, remote_log=after))

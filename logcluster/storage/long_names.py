"""Partition directories whose topic name does not fit in a file name beside the partition number and the topic ID.

The directory's name is abbreviated, and an empty file in it is named after the whole topic. That file is durable
before the first segment is created, and has no contents that could be damaged.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import closing
from dataclasses import replace
from typing import Final

from logcluster.model.ids import TopicPartition
from logcluster.storage.checkpoints import ABBREVIATION_MARK, PartitionMetadata
from logcluster.storage.filesystem import Filesystem, join

NAME_SUFFIX: Final = ".topic"


def is_abbreviated(metadata: PartitionMetadata) -> bool:
    """Whether this came from a directory's name that has only a part of the topic's."""
    return ABBREVIATION_MARK in metadata.topic_partition.topic


def note_topic_name(filesystem: Filesystem, directory: str, metadata: PartitionMetadata) -> None:
    """Store the topic's name in a new directory, if the directory's own name is abbreviated."""
    if ABBREVIATION_MARK in metadata.directory_name:
        path = join(directory, metadata.topic_partition.topic + NAME_SUFFIX)
        with closing(filesystem.open(path, create=True)) as file:
            file.sync()
        filesystem.sync_dir(directory)


def with_topic_name(metadata: PartitionMetadata, file_names: Iterable[str]) -> PartitionMetadata:
    """Complete an abbreviated name from the directory's files. It stays abbreviated if they do not have it."""
    for name in file_names:
        if name.endswith(NAME_SUFFIX):
            partition = TopicPartition(name.removesuffix(NAME_SUFFIX), metadata.topic_partition.partition)
            return replace(metadata, topic_partition=partition)
    return metadata


def read_identity(filesystem: Filesystem, log_directory: str, name: str) -> PartitionMetadata | None:
    """Identify an entry of a log directory. None if it is no partition's, or if its creation was interrupted."""
    metadata = PartitionMetadata.from_directory_name(name)
    if metadata is None or not is_abbreviated(metadata):
        return metadata
    file_names = filesystem.list(join(log_directory, name))
    return with_topic_name(metadata, file_names) if file_names else None

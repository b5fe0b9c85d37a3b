"""The first entry that this version writes: it founds a cluster at its feature level, or migrates older metadata.

The entry does not wait for absent nodes, unlike a later rise of the level. A node that returns with an older release
cannot read it, and is refused.
"""

from __future__ import annotations

from collections.abc import Iterator

from logcluster.core.metadata.feature_levels import FEATURE_LEVEL_FIRST, FEATURE_LEVEL_MIN
from logcluster.core.metadata.image import MetadataImage
from logcluster.core.metadata.records import ConfigRecord, FeatureLevelRecord
from logcluster.core.metadata.topic_config import safe_internal_settings, settings_of_internal_topics
from logcluster.model.internal_topics import is_internal


def first_records(
    image: MetadataImage, *, new_cluster_level: int
) -> tuple[FeatureLevelRecord, *tuple[ConfigRecord, ...]]:
    """Return the records that bring an image from below `FEATURE_LEVEL_MIN` to a level that this version runs at."""
    level = FEATURE_LEVEL_MIN if image.cluster_id else new_cluster_level
    return (FeatureLevelRecord(feature_level=level), *_internal_topic_settings(image))


def _internal_topic_settings(image: MetadataImage) -> Iterator[ConfigRecord]:
    """Release 0.1.0 did not compact internal topics, and 0.2.0 accepted unsafe settings for them."""
    missing = settings_of_internal_topics() if image.feature_level == FEATURE_LEVEL_FIRST else {}
    for name in sorted(filter(is_internal, image.topic_ids)):
        stored = image.topics[image.topic_ids[name]].config
        for key, value in (safe_internal_settings(stored) | missing).items():
            if stored.get(key) != value:
                yield ConfigRecord(topic=name, key=key, value=value)

"""The entry that founds a cluster, or migrates the metadata of a release before 0.14.0."""

from __future__ import annotations

import pytest

from logcluster.core.metadata.feature_levels import FEATURE_LEVEL_MAX, FEATURE_LEVEL_MIN
from logcluster.core.metadata.image import EMPTY
from logcluster.core.metadata.migration import first_records
from logcluster.core.metadata.records import (
    ClusterRecord,
    ConfigRecord,
    FeatureLevelRecord,
    PartitionRecord,
    TopicRecord,
)
from logcluster.model.ids import TopicId

KEPT_FOREVER = {"retention.ms": "-1"}
COMPACTED = {**KEPT_FOREVER, "cleanup.policy": "compact", "delete.retention.ms": "3600000"}


def migrated(level, config):
    records = [ClusterRecord(cluster_id="c"), *([FeatureLevelRecord(feature_level=level)] if level > 1 else [])]
    for name in ("__timers", "__mine"):
        topic_id = TopicId(name.encode().ljust(16))
        records += [
            TopicRecord(name=name, topic_id=topic_id),
            PartitionRecord(topic_id=topic_id, partition=0, replicas=(0,), in_sync_replicas=(0,), leader_id=0),
            *(ConfigRecord(topic=name, key=key, value=value) for key, value in config.items()),
        ]
    image, _ = EMPTY.apply(records, offset=1, term=1)
    return image.apply(first_records(image, new_cluster_level=FEATURE_LEVEL_MAX), offset=2, term=2)[0]


def test_a_new_cluster_is_founded_at_the_given_level():
    assert first_records(EMPTY, new_cluster_level=9) == (FeatureLevelRecord(feature_level=9),)


@pytest.mark.parametrize(
    ("level", "stored", "expected"),
    [
        (1, KEPT_FOREVER, COMPACTED),
        (2, {**COMPACTED, "retention.ms": "1000", "cleanup.policy": "delete"}, COMPACTED),
        (3, {**COMPACTED, "delete.retention.ms": "86400000"}, {**COMPACTED, "delete.retention.ms": "86400000"}),
    ],
    ids=["compaction is added", "unsafe values are replaced", "a safe value stays"],
)
def test_only_the_settings_of_internal_topics_change(level, stored, expected):
    image = migrated(level, stored)
    assert image.feature_level == FEATURE_LEVEL_MIN
    assert image.topic_by_name("__timers").config == expected
    assert image.topic_by_name("__mine").config == stored

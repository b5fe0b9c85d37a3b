"""Feature levels: what is written at which, and what a program makes of a level or a setting it does not know."""

from __future__ import annotations

from dataclasses import replace

import pytest

from logcluster.core.metadata.feature_levels import FEATURE_LEVEL_MAX
from logcluster.core.metadata.image import EMPTY
from logcluster.core.metadata.records import (
    ClusterRecord,
    FeatureLevelRecord,
    TopicRecord,
)
from logcluster.core.metadata.topic_config import TopicConfig, validate_overrides
from logcluster.model.errors import CoordinatorNotAvailable, InvalidConfig, UnsupportedVersion
from logcluster.model.ids import TopicId
from logcluster.model.invariants import InvariantViolation
from logcluster.wire.gen.logcluster.internal.v1 import records_pb2
from logcluster.wire.records import decode_batch, decode_snapshot, encode_batch, encode_snapshot

RAISED = FeatureLevelRecord(feature_level=2)
BASE = (ClusterRecord(cluster_id="c"), TopicRecord(name="t", topic_id=TopicId(b"t" * 16)))


def test_the_level_is_part_of_the_image_and_of_its_snapshot() -> None:
    image, _ = EMPTY.apply(BASE, offset=1, term=1)
    raised, _ = image.apply([RAISED], offset=2, term=1)
    assert (image.feature_level, raised.feature_level) == (1, 2)
    assert decode_snapshot(encode_snapshot(raised), offset=2, term=1) == raised
    assert decode_batch(encode_batch([RAISED], feature_level=2)) == (RAISED,)


@pytest.mark.parametrize("feature_level", [1, 2])
def test_the_level_never_goes_back(feature_level: int) -> None:
    raised, _ = EMPTY.apply([RAISED], offset=1, term=1)
    with pytest.raises(InvariantViolation, match="only rises"):
        raised.apply([FeatureLevelRecord(feature_level=feature_level)], offset=2, term=1)


def test_metadata_of_a_level_that_this_program_does_not_know_is_refused() -> None:
    newer = records_pb2.MetadataBatch(version=FEATURE_LEVEL_MAX + 1).SerializeToString()
    with pytest.raises(UnsupportedVersion, match=f"too old .* at level {FEATURE_LEVEL_MAX + 1}") as caught:
        decode_batch(newer)
    assert "upgrade this node to the version" in caught.value.hint


@pytest.mark.parametrize(
    ("message", "decode"),
    [
        (records_pb2.MetadataBatch, decode_batch),
        (records_pb2.MetadataSnapshot, lambda payload: decode_snapshot(payload, offset=5, term=1)),
    ],
)
def test_a_raise_to_an_unknown_level_is_refused_whatever_version_its_entry_states(message, decode):
    raised = records_pb2.MetadataRecord(feature_level={"feature_level": FEATURE_LEVEL_MAX + 1})
    with pytest.raises(UnsupportedVersion, match=f"too old .* at level {FEATURE_LEVEL_MAX + 1}"):
        decode(message(version=1, records=[raised]).SerializeToString())


@pytest.mark.parametrize(
    ("text", "is_compacted", "is_deleted"),
    [
        ("delete", False, True),
        ("compact", True, False),
        ("compact,delete", True, True),
        ("delete, compact", True, True),
    ],
)
def test_cleanup_policies_read_as_in_kafka(text: str, is_compacted: bool, is_deleted: bool) -> None:
    config = TopicConfig.from_overrides({"cleanup.policy": text})
    assert (config.is_compacted, config.has_delete_policy) == (is_compacted, is_deleted)


@pytest.mark.parametrize("text", ["", "compress", "compact;delete", "compact,"])
def test_another_cleanup_policy_is_refused(text: str) -> None:
    with pytest.raises(InvalidConfig, match="must be delete, compact, or compact,delete"):
        validate_overrides({"cleanup.policy": text})


def test_a_committed_setting_of_another_version_changes_nothing() -> None:
    assert TopicConfig.from_overrides({"of.tomorrow": "1", "retention.ms": "5"}) == TopicConfig.from_overrides(
        {"retention.ms": "5"}
    )
    with pytest.raises(InvalidConfig, match=r"unknown topic setting 'of\.tomorrow'"):
        validate_overrides({"of.tomorrow": "1"})


def test_a_service_that_some_nodes_do_not_know_is_refused_for_certain() -> None:
    known = replace(EMPTY, offset=1, feature_level=2)
    known.check_feature_level(2, "queues")
    with pytest.raises(UnsupportedVersion, match="queues require feature level 3, but the cluster is at level 2"):
        known.check_feature_level(3, "queues")


def test_a_broker_that_does_not_know_the_cluster_yet_refuses_nothing_for_good() -> None:
    with pytest.raises(CoordinatorNotAvailable) as caught:
        EMPTY.check_feature_level(2, "queues")
    assert caught.value.retriable

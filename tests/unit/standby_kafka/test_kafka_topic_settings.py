"""Which settings of a Kafka topic its copy gets."""

from __future__ import annotations

import pytest

from logcluster.apps.standby.kafka.settings import translate_settings


@pytest.mark.parametrize(
    ("name", "text", "is_set", "overrides", "left_out"),
    [
        ("retention.ms", "-1", False, {"retention.ms": "-1"}, []),
        ("retention.ms", "604800000", False, {}, []),
        ("retention.bytes", "-2", True, {"retention.bytes": "-1"}, []),
        ("min.insync.replicas", "1", False, {}, []),
        ("min.insync.replicas", "1", True, {"min.insync.replicas": "1"}, []),
        ("compression.type", "uncompressed", True, {"compression.type": "none"}, []),
        ("cleanup.policy", "", True, {"retention.bytes": "-1", "retention.ms": "-1"}, []),
        ("preallocate", "false", False, {}, []),
        ("remote.storage.enable", "true", True, {}, ["remote.storage.enable=true"]),
        ("leader.replication.throttled.replicas", "0:1", True, {}, ["leader.replication.throttled.replicas=0:1"]),
        ("segment.bytes", "1000", True, {}, ["segment.bytes=1000"]),
        (
            "max.message.bytes",
            "9000000",
            False,
            {"max.message.bytes": "8388608"},
            ["max.message.bytes=9000000 (lowered to 8388608)"],
        ),
    ],
)
def test_a_kafka_setting_is_copied_or_reported(name, text, is_set, overrides, left_out):
    assert translate_settings({name: text}, {name} if is_set else ()) == (overrides, left_out)

"""What the controller makes of the cluster's feature level."""

from __future__ import annotations

from dataclasses import replace

import pytest
from support.core.controller_bench import Bench

from logcluster.core.controller.requests import AlterTopicConfig
from logcluster.core.metadata import topic_config
from logcluster.core.metadata.records import ConfigRecord, FeatureLevelRecord
from logcluster.core.metadata.topic_config import CONFIG_KEYS
from logcluster.model.errors import InvalidConfig


@pytest.fixture(autouse=True)
def _newer_setting(monkeypatch):
    """A setting that came with level 2."""
    key = replace(CONFIG_KEYS["segment.ms"], feature_level=2)
    monkeypatch.setitem(topic_config.STORED_KEYS, key.name, key)


def test_a_new_topic_has_no_limit_on_timestamps():
    bench = Bench(3)
    bench.do_records([FeatureLevelRecord(feature_level=2)])
    bench.topic()
    assert bench.image.topic_by_name("t").config == {}


def test_a_newer_setting_waits_for_its_level():
    request = AlterTopicConfig(topic="t", set_values={"segment.ms": "7"})
    bench = Bench(3)
    bench.topic()
    with pytest.raises(InvalidConfig, match=r"segment\.ms requires feature level 2"):
        bench.do(request)
    bench.do_records([FeatureLevelRecord(feature_level=2)])
    bench.do(request)
    assert bench.image.topic_by_name("t").config == {"segment.ms": "7"}


def test_a_setting_of_another_version_can_be_taken_back():
    bench = Bench(3)
    bench.topic()
    bench.do_records([ConfigRecord(topic="t", key="of.tomorrow", value="1")])
    bench.controller.check()
    bench.do(AlterTopicConfig(topic="t", set_values={}, unset_keys=("of.tomorrow",)))
    assert bench.image.topic_by_name("t").config == {}

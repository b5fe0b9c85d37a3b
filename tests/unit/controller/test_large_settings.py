"""Settings that have only been parsed do not stay in memory."""

import sys

import pytest

from logcluster.core.metadata import config_keys
from logcluster.core.metadata.group_config import queue_policy
from logcluster.core.metadata.throttled_replicas import LEADER_REPLICAS_KEY, is_listed, replica_list
from logcluster.core.metadata.topic_config import TopicConfig


@pytest.mark.parametrize(
    ("parse", "key"), [(TopicConfig.from_overrides, LEADER_REPLICAS_KEY), (queue_policy, "queue.retry.delays.ms")]
)
def test_caches_release_large_values(monkeypatch, parse, key):
    monkeypatch.setattr(config_keys, "_CACHED_TEXT_MAX", 2_000)
    values = [" " * size for size in range(1_000, 1_004)]
    first = values[0]
    references = sys.getrefcount(first)
    for value in values:
        assert parse({key: value}) is parse({key: value})
    assert sys.getrefcount(first) == references


def test_replica_lists_are_validated():
    assert is_listed(replica_list(", 0:1 ,,2:3\n"), 2, 3)
    for text in ("0", "0:1 2:3", "0:1,*", "0:1:2", "0:12345678901", "x,0:1"):
        with pytest.raises(ValueError, match="must be"):
            replica_list(text)

"""Which batches of a producer wait for a refused one."""

import pytest

from logcluster.core.replication import refused_sequences
from logcluster.core.replication.refused_sequences import REFUSAL_MEMORY_MS, RefusedSequences
from logcluster.model.errors import Overloaded, QueueFull
from logcluster.model.ids import TopicId, TopicIdPartition

PARTITION = TopicIdPartition(TopicId(b"t" * 16), 0)
KEY = PARTITION, 7, 0


@pytest.fixture
def refused():
    refused = RefusedSequences()
    refused.record(KEY, 5, Overloaded("too many producers"), 0)
    return refused


def test_only_later_sequences_of_the_same_epoch_get_the_error_until_it_expires(refused):
    error = refused.error_for(KEY, 6, REFUSAL_MEMORY_MS - 1)
    assert isinstance(error, Overloaded) and "too many producers" in error.message
    assert refused.error_for(KEY, 5, 0) is None
    assert refused.error_for((PARTITION, 7, 1), 6, 0) is None
    assert refused.error_for(KEY, 6, REFUSAL_MEMORY_MS) is None


@pytest.mark.parametrize("error", [Overloaded(), QueueFull()])
def test_the_refusal_of_a_later_batch_does_not_replace_the_first(refused, error):
    refused.record(KEY, 6, error, 0)
    assert refused.error_for(KEY, 6, 0) is not None


@pytest.mark.parametrize("outcome", [None, QueueFull()])
def test_a_retry_that_is_admitted_or_fails_permanently_releases_the_later_batches(refused, outcome):
    refused.record(KEY, 5, outcome, 0)
    assert refused.error_for(KEY, 6, 0) is None


def test_the_oldest_refusal_is_forgotten(refused, monkeypatch):
    monkeypatch.setattr(refused_sequences, "REFUSALS_MAX", 1)
    refused.record((PARTITION, 8, 0), 0, Overloaded(), 0)
    assert refused.error_for(KEY, 6, 0) is None
    assert refused.error_for((PARTITION, 8, 0), 1, 0) is not None

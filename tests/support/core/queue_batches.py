"""Batches for tests of the queue core."""

from logcluster.model.ids import TopicId
from logcluster.model.queues import DeadLetterBatch


def batch(offsets, sequence=0):
    return DeadLetterBatch(
        producer_id=5,
        producer_epoch=0,
        base_sequence=sequence,
        topic="dlq.g",
        topic_id=TopicId(b"d" * 16),
        partition=0,
        offsets=offsets,
    )

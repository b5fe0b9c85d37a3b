"""Only the batches that can be in flight behind a passing refusal are told to try again."""

from logcluster.api.kafka import sequence_gaps
from logcluster.api.kafka.sequence_gaps import SequenceGaps
from logcluster.model.errors import MessageTooLarge, NotEnoughReplicas, NotLeaderOrFollower, OutOfOrderSequenceNumber

GAP, RETRY = OutOfOrderSequenceNumber.code, NotEnoughReplicas.code


def test_four_batches_of_the_same_partition_are_retried() -> None:
    gaps = SequenceGaps()
    assert gaps.code_for("a", NotLeaderOrFollower.code) == NotLeaderOrFollower.code
    gaps.code_for("b", MessageTooLarge.code)
    assert [gaps.code_for(partition, GAP) for partition in "baaaaa"] == [GAP, *[RETRY] * 4, GAP]


def test_the_oldest_refusal_is_forgotten(monkeypatch) -> None:
    monkeypatch.setattr(sequence_gaps, "PARTITIONS_MAX", 2)
    gaps = SequenceGaps()
    for partition in "abac":
        gaps.code_for(partition, RETRY)
    assert [gaps.code_for(partition, GAP) for partition in "abc"] == [RETRY, GAP, RETRY]

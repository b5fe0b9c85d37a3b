"""Only the batches that can be in flight behind a passing refusal are told to try again."""

from logcluster.broker.requests.produce_call import IncomingBatch
from logcluster.model.errors import MessageTooLarge, NotEnoughReplicas, NotLeaderOrFollower, OutOfOrderSequenceNumber
from logcluster.protocols.kafka import sequence_gaps
from logcluster.protocols.kafka.sequence_gaps import SequenceGaps
from logcluster.record.builder import build_batch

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


def test_a_batch_continues_only_its_predecessor_among_the_latest_partitions(monkeypatch):
    def continues(sequence, partition="a", epoch=0):
        batch = build_batch([(0, None, b"v", ())] * 2, producer_id=7, producer_epoch=epoch, base_sequence=sequence)
        gaps.note_batches([incoming := IncomingBatch(partition, 0, b"", batch)])
        return incoming.previous is not None

    monkeypatch.setattr(sequence_gaps, "PARTITIONS_MAX", 2)
    gaps = SequenceGaps()
    assert [continues(sequence) for sequence in (2**31 - 2, 0, 2, 0, 2)] == [False, True, True, False, True]
    assert not continues(4, partition="b")
    assert not continues(4, epoch=1)
    assert not continues(4), "it is forgotten"
    gaps.note_batches([short := IncomingBatch("a", 0, b"", b"short")])
    assert short.attempt is None

"""What the transaction coordinator keeps of refused batches."""

from __future__ import annotations

from functools import reduce

from logcluster.core.coordinators.transactions.coordinator import TransactionCoordinator
from logcluster.core.coordinators.transactions.records import IdRecord
from logcluster.core.coordinators.transactions.refusals import BATCHES_MAX, BATCHES_PER_PARTITION_MAX, merge_refusals
from logcluster.core.coordinators.transactions.requests import InitTransactions, TransactionSettings
from logcluster.model.limits import MESSAGE_SIZE_BYTES_DEFAULT, SEQUENCE_MAX, TOPIC_NAME_LENGTH_MAX
from logcluster.model.transactions import FINAL_REFUSAL, RefusalReport, Refusals, RefusedBatch, TransactionIdentity
from logcluster.wire.transaction_records import TransactionRecordCodec

TRANSACTION = TransactionIdentity("bank", 7, 0)


def refused(sequence: int, count: int, partition: int = 0, topic: str = "t") -> RefusedBatch:
    return RefusedBatch(topic, b"", partition, sequence & SEQUENCE_MAX, count, 1_000)


def merged(*batches: RefusedBatch) -> Refusals:
    return reduce(merge_refusals, (Refusals((batch,)) for batch in batches))


def test_the_first_part_of_a_split_batch_adds_nothing():
    assert merged(refused(0, 8), refused(0, 4), refused(0, 8)) == merged(refused(0, 8))


def test_many_batches_of_a_partition_extend_the_first_across_the_end_of_the_sequences():
    first = SEQUENCE_MAX - 50
    batches = merged(*(refused(first + 10 * number, 10) for number in range(100))).batches
    assert len(batches) == BATCHES_PER_PARTITION_MAX
    assert batches[0] == refused(first, 1_000)


def test_a_batch_before_all_others_is_kept():
    later = [refused(10 * number, 10) for number in range(1, 10)]
    assert refused(0, 10) in merged(*later, refused(0, 10)).batches


def test_a_final_refusal_stays_and_too_many_batches_become_one():
    most = Refusals(tuple(refused(0, 2, partition) for partition in range(BATCHES_MAX)))
    assert merge_refusals(None, most) == most
    assert merge_refusals(most, merged(refused(0, 2, BATCHES_MAX))) == FINAL_REFUSAL
    assert merge_refusals(FINAL_REFUSAL, most) == FINAL_REFUSAL


def note(report: RefusalReport) -> tuple:
    coordinator = TransactionCoordinator(TransactionSettings())
    entity = coordinator.new_entity("bank")
    for record in coordinator.init(entity, InitTransactions("bank", 0, "one", principal="User:ann"), 7, 0, 0).records:
        entity.replay(record)
    return coordinator.note_refusals(entity, report, 0, 0).records


def test_the_largest_record_fits_into_the_log_and_is_read_back():
    name = "t" * TOPIC_NAME_LENGTH_MAX
    most = Refusals(tuple(refused(SEQUENCE_MAX, SEQUENCE_MAX, -1 - index, name) for index in range(BATCHES_MAX)))
    (record,) = note(RefusalReport(TRANSACTION, most))
    assert isinstance(record, IdRecord)
    key, value = TransactionRecordCodec().encode(record)
    assert len(value) < MESSAGE_SIZE_BYTES_DEFAULT * 3 // 4
    assert TransactionRecordCodec().decode(key, value) == record


def test_a_user_without_the_right_to_the_id_affects_only_its_own_transaction():
    assert note(RefusalReport(TRANSACTION, FINAL_REFUSAL, unauthorized_principal="User:ann"))
    assert not note(RefusalReport(TRANSACTION, FINAL_REFUSAL, unauthorized_principal="User:bob"))


def test_a_batch_of_another_epoch_or_of_no_announced_transaction_affects_none():
    assert not note(RefusalReport(TRANSACTION._replace(producer_epoch=1), FINAL_REFUSAL))
    assert not note(RefusalReport(TRANSACTION, FINAL_REFUSAL, is_announced=True))

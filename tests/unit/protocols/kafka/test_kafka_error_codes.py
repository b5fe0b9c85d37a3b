"""No version of a producer's or consumer's API returns a code that its clients do not expect.

The expectations come from the response handlers of Java 2.8 to 4.2, librdkafka, kafka-python and aiokafka.
`56@6` stands for code 56 from version 6.
"""

from functools import partial

import pytest
from kafka_messages import ask

from logcluster.model.errors import ERRORS_BY_CODE, DiskFull, LimitExceeded
from logcluster.protocols.kafka import coordinators, errors as codes, positions
from logcluster.protocols.kafka.codec.fetch import FETCH
from logcluster.protocols.kafka.codec.metadata import METADATA
from logcluster.protocols.kafka.codec.produce import PRODUCE
from logcluster.protocols.kafka.groups import classic, consumer, offsets
from logcluster.protocols.kafka.transactions import offsets as txn_offsets, producers

REPORTED_EVERYWHERE = "-1 31 35 42 58"


class Failing:
    """A request layer in which every call raises `error`."""

    error = None

    def __getattr__(self, name):
        raise self.error


FAILING = Failing()
SERVED = tuple(
    served
    for handlers in (
        positions.PositionRequests(FAILING),
        coordinators.CoordinatorRequests(FAILING, groups=FAILING, transactions=FAILING, queues=FAILING),
        classic.ClassicGroupRequests(FAILING),
        consumer.ConsumerGroupRequests(FAILING, new_member_id=str),
        offsets.GroupOffsetRequests(FAILING),
        producers.KafkaTransactionRequests(FAILING, ids=FAILING, new_instance_id=str),
        txn_offsets.TransactionalOffsetRequests(FAILING),
    )
    for served in handlers.served()
)


def first_code(message):
    values = {name: getattr(message, name) for name in getattr(message, "fields", ())}
    nested = (first_code(item) for value in values.values() if isinstance(value, list) for item in value)
    return values.get("error_code") or values.get("partition_error_code") or next(filter(None, nested), 0)


async def respond(api, fields, error, version):
    FAILING.error = error
    return first_code(await ask(api, SERVED, version, **fields))


def handled(api, retried, reported, **fields):
    return pytest.param(api.api, partial(respond, api, fields), retried, reported, id=api.api.name)


def mapped(api, code_of, retried, reported):
    async def code(error, version):
        return code_of(error, version)

    return pytest.param(api, code, retried, reported, id=api.name)


def with_partition(api, prefix, retried, reported):
    topic = getattr(api.request, f"{prefix}Topic")
    return handled(api, retried, reported, topics=[topic(partitions=[getattr(topic, f"{prefix}Partition")()])])


CASES = (
    mapped(METADATA, codes.METADATA_CODES, "3 5 100@10", "17 29"),
    # Limits and quotas fail a record with 44 on purpose; the producer remains usable.
    mapped(
        PRODUCE, codes.produce_error_code, "3 5 6 7 19 20 44 56@4 100@13", "2 10 17 21 29 32 45 47 48 49 53 59 76 87"
    ),
    mapped(FETCH, codes.FETCH_CODES, "3 6 56@6 74@9 75@9 78@11 100@13", "1 2 17 29"),
    with_partition(positions.LIST_OFFSETS, "ListOffsets", "3 5 6 56@3 74@4 75@4 78@5", "2 17 29"),
    with_partition(positions.OFFSET_FOR_LEADER_EPOCH, "OffsetForLeader", "3 5 6 56 74 75", "2 17 29"),
    handled(coordinators.FIND_COORDINATOR, "15", "24 30 53", coordinator_keys=["g"]),
    handled(classic.JOIN_GROUP, "14 16", "23 24 25 26 27 30 79@4 81 82"),
    handled(classic.SYNC_GROUP, "16", "22 23 24 25 27 30 82"),
    handled(classic.HEARTBEAT, "0 16", "22 23 24 25 27 30 82"),
    handled(classic.LEAVE_GROUP, "14 16", "22 23 24 25 27 30 82"),
    handled(consumer.CONSUMER_GROUP_HEARTBEAT, "14 15 16", "17 23 24 25 29 30 69 81 82 110 111 112 128"),
    with_partition(offsets.OFFSET_COMMIT, "OffsetCommitRequest", "3 14 16 100@10", "12 17 22 24 25 27 29 30 82 113@9"),
    handled(
        offsets.OFFSET_FETCH,
        "14 16 88@7 100@10",
        "24 25@9 29 30 113@9",
        topics=[offsets.OFFSET_FETCH.request.OffsetFetchRequestTopic(partition_indexes=[0])],
        groups=[offsets.OFFSET_FETCH.request.OffsetFetchRequestGroup()],
    ),
    handled(producers.INIT_PRODUCER_ID, "14", "", transactional_id=None),
    handled(producers.INIT_PRODUCER_ID, "14 15 16 51", "47 48 49 50 53 90@4 120@5", transactional_id="t"),
    handled(
        producers.ADD_PARTITIONS,
        "3 14 15 16 51",
        "17 29 47 48 49 53 90@2",
        v3_and_below_topics=[producers.ADD_PARTITIONS.request.AddPartitionsToTxnTopic(partitions=[0])],
    ),
    handled(producers.ADD_OFFSETS, "14 15 16 51", "24 30 47 48 49 53 90@2 120@4"),
    with_partition(
        txn_offsets.TXN_OFFSET_COMMIT,
        "TxnOffsetCommitRequest",
        "3 14 15 16",
        "12 17 22 24 25 29 30 47 48 49 53 82 120@4",
    ),
    handled(producers.END_TXN, "14 15 16 51", "47 48 49 53 90@2 120@4"),
)


def known(text, version):
    return {
        int(code) for code, _, since in (word.partition("@") for word in text.split()) if version >= int(since or 0)
    }


@pytest.mark.parametrize(("api", "code_of", "retried", "reported"), CASES)
async def test_every_error_has_a_known_code_and_temporary_ones_are_retried(api, code_of, retried, reported):
    for version in filter(api.serves, range(api.version_max + 1)):
        temporary, final = known(retried, version), known(f"{reported} {REPORTED_EVERYWHERE}", version)
        final |= temporary & {codes.POLICY_VIOLATION}
        for kind in ERRORS_BY_CODE.values():
            expected = temporary if kind.retriable or kind in (DiskFull, LimitExceeded) else final
            assert await code_of(kind(member_id="m"), version) in expected, (kind, version)

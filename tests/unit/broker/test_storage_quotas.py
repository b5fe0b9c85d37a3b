"""Storage quotas at a broker: what it leads is summed up some partitions at a time, and full prefixes take nothing."""

from types import SimpleNamespace

import pytest

from logcluster.broker.requests.storage_quotas import PARTITIONS_PER_HEARTBEAT, WAITING_PER_HEARTBEAT, StorageQuotas
from logcluster.core.coordinators.transactions.prepared import TOPIC_SIZES_MAX, _summarised
from logcluster.core.metadata.image import EMPTY
from logcluster.core.metadata.records import QuotaRecord
from logcluster.core.rights.storage import TopicPrefixes
from logcluster.model.errors import StorageQuotaExceeded
from logcluster.model.rights import STORAGE_BYTES, QuotaKey
from logcluster.model.tiering.remote_log import NO_REMOTE_LOG, RemoteLog
from logcluster.storage.segment_set import SegmentSet


def partition(topic, size_bytes, *, is_led=True, remote=NO_REMOTE_LOG):
    log = SimpleNamespace(size_bytes=size_bytes, log_start_offset=0, files=SimpleNamespace(segments=SegmentSet()))
    replica = SimpleNamespace(log=log, remote=remote, start_offset=0)
    return SimpleNamespace(topic=topic, leadership=object() if is_led else None, replica=replica)


def quotas_of(*prefixes, partitions=()):
    quotas = StorageQuotas(lambda: partitions)
    records = [QuotaRecord(key=QuotaKey(topic_prefix=prefix), name=STORAGE_BYTES, value=100) for prefix in prefixes]
    quotas.on_metadata(*EMPTY.apply(records, offset=1, term=1))
    return quotas


def test_a_topic_counts_for_every_prefix_of_its_name():
    partitions = [
        partition("logs-a", 1),
        partition("logs-a", 10, is_led=False),
        partition("logs-b", 100),
        partition("log", 1_000),
        partition("orders", 10_000),
        partition("__consumer_offsets", 100_000),
    ]
    quotas = quotas_of("", "logs-", "logs-a", "none", partitions=partitions)
    assert quotas.measure() == {"": 11_101, "logs-": 101, "logs-a": 1}


def test_records_in_the_object_store_count_toward_the_quota():
    tiered = partition("logs", 0, remote=RemoteLog(end_offset=5, size_bytes=70))
    assert quotas_of("logs", partitions=[tiered]).measure() == {"logs": 70}


def test_without_quotas_nothing_is_looked_at():
    def look():
        raise AssertionError

    quotas = StorageQuotas(look)
    quotas.on_metadata(*EMPTY.apply([], offset=1, term=1))
    assert quotas.measure() == {}


def test_many_partitions_are_looked_at_in_pieces():
    looks = []

    class Log:
        @property
        def size_bytes(self):
            looks.append(1)
            return 1

    count = 2 * PARTITIONS_PER_HEARTBEAT + 1
    partitions = [partition("t", 0)] * count
    partitions[0].replica.log = Log()
    quotas = quotas_of("t", partitions=partitions)
    for _ in range(2):
        assert quotas.measure() == {}
    assert len(looks) == 2 * PARTITIONS_PER_HEARTBEAT
    assert quotas.measure() == {"t": count}
    assert quotas.measure() == {"t": count}, "the last sum, until there is another one"


def test_only_topics_of_a_full_prefix_are_refused():
    quotas = quotas_of("logs-", "logs-a")
    assert not quotas.has_exhausted_prefixes
    quotas.set_exhausted(["logs-a"])
    assert quotas.has_exhausted_prefixes
    for topic in ("logs-b", "orders", "logs-"):
        quotas.check(topic)
    with pytest.raises(StorageQuotaExceeded, match="'logs-a'") as refusal:
        quotas.check("logs-ab")
    assert refusal.value.facts == {"topic": "logs-ab", "topic_prefix": "logs-a", "size_bytes_max": 100}
    assert refusal.value.retriable
    assert refusal.value.definite
    quotas.set_exhausted([])
    assert not quotas.has_exhausted_prefixes


def test_prefixes_are_found_by_their_lengths():
    prefixes = TopicPrefixes(["a", "ab", "abcd", "b", ""])
    assert list(prefixes.of("abc")) == ["", "a", "ab"]
    assert list(TopicPrefixes(["abc"]).of("ab")) == []


def test_waiting_records_are_summed_up_in_pieces():
    quotas = quotas_of("", "logs-")
    quotas.waiting = (lambda: [("logs-a", 1)] * WAITING_PER_HEARTBEAT, lambda: [("orders", 5)])
    assert quotas.measure_waiting() == {}
    for _ in range(3):
        assert quotas.measure_waiting() == {"": WAITING_PER_HEARTBEAT + 5, "logs-": WAITING_PER_HEARTBEAT}


def test_records_that_have_waited_may_use_reserved_room_only():
    quotas = quotas_of("logs-", "logs-a")
    quotas.set_exhausted(["logs-a"], ["logs-"])
    quotas.check("logs-b", has_waited=True)
    for topic, has_waited in (("logs-b", False), ("logs-a", True)):
        with pytest.raises(StorageQuotaExceeded):
            quotas.check(topic, has_waited=has_waited)


def test_a_prepared_transaction_with_many_topics_counts_whole_for_their_prefix():
    sizes = _summarised((f"logs-{number}", 10) for number in range(1_000))
    assert len(sizes) == TOPIC_SIZES_MAX + 1
    quotas = quotas_of("logs-")
    quotas.waiting = (lambda: sizes,)
    assert quotas.measure_waiting() == {"logs-": 10_000}

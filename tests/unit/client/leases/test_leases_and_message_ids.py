"""The client and the lease service together, above leaders that are a script."""

from __future__ import annotations

import asyncio
import pickle
from types import SimpleNamespace
from typing import Any

import pytest
from support.client.fake_cluster import FakeCluster, lost
from support.client.trace_reading import Spans
from support.client.transaction_cluster import TransactionCluster
from support.client.typed import Registry

from logcluster.broker.leases.ports import LeasedRecord, StoredOnce
from logcluster.broker.requests.access import Operation
from logcluster.broker.requests.leases import LeaseRequests
from logcluster.client.records import RecordsLost
from logcluster.client.sending.partitioner import key_hash
from logcluster.model import errors
from logcluster.model.caller import NOBODY
from logcluster.model.header_names import MESSAGE_ID_HEADER
from logcluster.model.limits import LEASE_MS_MAX
from logcluster.protocols.grpc.lease_service import LeaseServicer
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.wire.gen.logcluster.v1 import leases_pb2 as pb

CONTEXT: Any = SimpleNamespace(caller=NOBODY, time_remaining=lambda: 5.0)


class Leaders:
    """The `Leases` port. The outcome for a receipt is its text."""

    def __init__(self) -> None:
        self.values: list[bytes] = []
        self.receives: list[dict[str, Any]] = []
        self.changes: list[tuple[str, int]] = []
        self.stored: dict[int, dict[bytes, Any]] = {}
        self.appends: list[int] = []

    async def receive(self, queue: Any, **options: Any) -> list[LeasedRecord]:
        self.receives.append(options)
        return [
            LeasedRecord(2, offset, 10, None, value, [("h", None)], f"r{offset}", 3, 20, 30)
            for offset, value in enumerate(self.values)
        ]

    async def delete(self, queue: Any, receipts: list[str], *, late: str) -> list[str]:
        return [receipt or "invalid" for receipt in receipts]

    async def change(self, queue: Any, changes: list[tuple[str, int]]) -> list[str]:
        self.changes += changes
        return [receipt for receipt, _ in changes]

    async def release(self, queue: Any, receipts: list[str]) -> None:
        self.released = receipts

    async def append_once(
        self, topic: str, topic_id: bytes, partition: int, messages: list[Any], user: str
    ) -> list[StoredOnce]:
        self.appends.append(len(messages))
        if any(message.value == b"bad" for message in messages):
            raise errors.InvalidRecord("it is bad")
        log, results = self.stored.setdefault(partition, {}), []
        for message in messages:
            (message_id,) = (value for name, value in message.headers if name == MESSAGE_ID_HEADER)
            is_duplicate = message_id in log
            log.setdefault(message_id, message)
            results.append(StoredOnce(list(log).index(message_id), 77, is_duplicate))
        return results


class Policy:
    """ACLs and quotas: notes what it is told, and raises what `refusals` has for a check."""

    def __init__(self) -> None:
        self.refusals: dict[object, errors.LogClusterError] = {}
        self.counted: list[tuple[str, int]] = []

    def _ask(self, check: object) -> None:
        if check in self.refusals:
            raise self.refusals[check]

    def check(self, *arguments: Any) -> None:
        self._ask(arguments[1] if len(arguments) > 1 else "storage")

    def author_of(self, caller: Any) -> str:
        return ""

    def header_filter(self, caller: Any, topic: str) -> None:
        return None

    def browsing(self, caller: Any) -> None:
        self._ask("browsing")

    def producing(self, caller: Any) -> None:
        self._ask("producing")

    def fetched(self, caller: Any, size_bytes: int) -> None:
        self.counted.append(("fetched", size_bytes))

    def produced(self, caller: Any, size_bytes: int) -> int:
        return size_bytes

    async def hold(self, wait_ms: int, time_remaining_s: float) -> None:
        self.counted.append(("held", wait_ms))


class Cluster(FakeCluster):
    def __init__(self) -> None:
        super().__init__()
        self.add_topic("jobs", 3)
        self.leaders: Any = Leaders()
        self.policy: Any = Policy()
        topics = {"jobs": SimpleNamespace(name="jobs", topic_id=b"id", partitions=range(3))}
        image: Any = SimpleNamespace(topic_by_name=topics.get)
        requests = LeaseRequests(
            self.leaders, None, None, image=lambda: image, access=self.policy, quotas=self.policy, storage=self.policy
        )
        self.service = LeaseServicer(requests, turns=LoopBudget())
        for method in ("ReceiveLeases", "DeleteLeases", "ChangeLeases", "AppendOnce"):
            serve = getattr(self.service, method)
            setattr(self, f"_{method}", lambda _, request, serve=serve: serve(request, CONTEXT))

    def lose_one_response(self, method: str) -> None:
        remaining = [method]

        async def after(broker_id: int, called: str, request: Any) -> None:
            if called in remaining:
                remaining.clear()
                raise lost()

        self.after = after


@pytest.fixture
def cluster() -> Cluster:
    return Cluster()


async def test_a_leased_record_has_its_receipt_and_a_retry_repeats_the_attempt_id(cluster: Cluster) -> None:
    cluster.leaders.values = [b"abc"]
    cluster.lose_one_response("ReceiveLeases")
    async with cluster.client() as client:
        leases = client.leases("jobs", group="g")
        (record,) = await leases.receive(5, visibility_timeout_ms=LEASE_MS_MAX, wait_ms=60_000)
        await leases.receive()
    assert record == ("jobs", 2, 0, 10, None, b"abc", [("h", None)])
    copy = pickle.loads(pickle.dumps(record))
    assert (copy.receipt, copy.delivery_count, copy.first_delivered_ms, copy.visible_at_ms) == ("r0", 3, 20, 30)
    first, retry, later = cluster.leaders.receives
    assert first == retry
    assert later["attempt_id"] not in {"", first["attempt_id"]}
    assert (first["count_max"], first["lease_ms"]) == (5, LEASE_MS_MAX)
    assert first["wait_ms"] == 4_500, "the wait ends before the deadline of the call"
    assert cluster.policy.counted[0] == ("fetched", 3)


async def test_leased_records_are_decoded_and_an_undecodable_one_is_omitted(cluster: Cluster, caplog: Any) -> None:
    cluster.leaders.values = [b"a:12", b"nonsense", b"b:3"]
    async with cluster.client() as client:
        records = await client.leases("jobs", group="g", value_type=Registry()).receive(3)
    assert [(record.value, record.receipt) for record in records] == [([1, 2], "r0"), ([3], "r2")]
    assert "offset 1" in caplog.text


async def test_each_outcome_of_a_receipt_has_its_error(cluster: Cluster) -> None:
    none, expired, invalid = type(None), errors.LeaseExpired, errors.InvalidReceipt
    async with cluster.client() as client:
        leases = client.leases("jobs", group="g")
        deleted = await leases.delete_many(["done", "finished", "expired", "invalid", "\ud800"])
        assert list(map(type, deleted)) == [none, none, expired, invalid, invalid]
        changed = await leases.change_visibility_many(["done", "finished", "expired", "too-long"], 7)
        assert list(map(type, changed)) == [none, expired, expired, errors.InvalidRequest]
        with pytest.raises(invalid):
            await leases.delete("invalid")
        with pytest.raises(expired):
            await leases.change_visibility("expired", 0)
    assert cluster.leaders.changes[0] == ("done", 7)


async def test_leases_refuse_bad_arguments_and_a_missing_topic(cluster: Cluster) -> None:
    async with cluster.client(topic_wait_ms=0) as client:
        leases: Any = client.leases("jobs", group="g")
        for call in (
            leases.receive(0),
            leases.receive(wait_ms=0.5),
            leases.receive(visibility_timeout_ms=1 << 40),
            leases.delete(None),
            leases.delete_many("receipt"),
        ):
            with pytest.raises(errors.InvalidRequest):
                await call
        with pytest.raises(errors.InvalidRequest, match="group"):
            client.leases("jobs", group="")
        with pytest.raises(errors.UnknownTopicOrPartition):
            await client.leases("absent", group="g").receive()
    assert [method for _, method in cluster.calls].count("ReceiveLeases") == 1
    with pytest.raises(errors.InvalidRequest, match="closed"):
        await leases.receive()


async def test_records_are_released_if_the_reader_lost_its_rights_while_it_waited(cluster: Cluster) -> None:
    receive = cluster.leaders.receive

    async def revoke_and_receive(queue: Any, **options: Any) -> Any:
        cluster.policy.refusals[Operation.READ_TOPIC] = errors.TopicAuthorizationFailed()
        return await receive(queue, **options)

    cluster.leaders.values, cluster.leaders.receive = [b"secret"], revoke_and_receive
    with pytest.raises(errors.TopicAuthorizationFailed):
        await cluster.service.ReceiveLeases(pb.ReceiveLeasesRequest(group="g", topic="jobs", max_records=1), CONTEXT)
    assert cluster.leaders.released == ["r0"]


RECEIVE = {"group": "g", "topic": "jobs", "max_records": 1}
RECORD: Any = {"message_id": "a", "record": {"value": b"v"}}
APPEND = {"topic": "jobs", "records": [RECORD]}
MANY_HEADERS = {"message_id": "a", "record": {"value": b"v", "headers": [{"key": "h"}] * 1_000}}


@pytest.mark.parametrize(
    ("method", "fields", "refused_by", "error"),
    [
        ("ReceiveLeases", RECEIVE | {"max_records": 1_001}, None, errors.InvalidRequest),
        ("ReceiveLeases", RECEIVE | {"lease_ms": -1}, None, errors.InvalidRequest),
        ("ReceiveLeases", RECEIVE | {"max_wait_ms": 60_001}, None, errors.InvalidRequest),
        ("ReceiveLeases", RECEIVE | {"attempt_id": "a" * 129}, None, errors.InvalidRequest),
        ("ReceiveLeases", RECEIVE | {"group": ""}, None, errors.InvalidGroupId),
        ("ReceiveLeases", RECEIVE, "browsing", errors.Overloaded),
        ("DeleteLeases", {"group": "g", "topic": "jobs", "receipts": ["r"] * 1_001}, None, errors.InvalidRequest),
        ("ChangeLeases", {"group": "g", "topic": "jobs", "lease_ms": LEASE_MS_MAX + 1}, None, errors.InvalidRequest),
        ("AppendOnce", APPEND | {"partition": 3}, None, errors.UnknownTopicOrPartition),
        ("AppendOnce", APPEND | {"records": [RECORD] * 1_001}, None, errors.InvalidRequest),
        ("AppendOnce", APPEND | {"records": [MANY_HEADERS] * 17}, None, errors.InvalidRequest),
        ("AppendOnce", APPEND | {"records": [RECORD | {"message_id": ""}]}, None, errors.InvalidRequest),
        ("AppendOnce", APPEND | {"records": [{"message_id": "a"}]}, None, errors.InvalidRecord),
        ("AppendOnce", APPEND, "producing", errors.Overloaded),
        ("AppendOnce", APPEND, "storage", errors.StorageQuotaExceeded),
    ],
)
async def test_the_lease_service_refuses_before_it_asks_a_leader(
    cluster: Cluster, method: str, fields: dict[str, Any], refused_by: str | None, error: Any
) -> None:
    cluster.policy.refusals[refused_by] = error()
    with pytest.raises(error):
        await getattr(cluster.service, method)(getattr(pb, f"{method}Request")(**fields), CONTEXT)
    assert vars(cluster.leaders) == vars(Leaders())


async def test_a_message_id_chooses_its_partition_and_finds_the_original(cluster: Cluster) -> None:
    async with cluster.client() as client:
        for is_duplicate in (False, True):
            async with client.producer() as producer:
                acks = [await producer.send("jobs", b"v", message_id=f"m{number}") for number in range(9)]
                keyed = await producer.send("jobs", b"v", b"key", {MESSAGE_ID_HEADER: b"old"}, message_id="new")
            assert [ack.partition for ack in acks] == [key_hash(b"m%d" % number) % 3 for number in range(9)]
            assert {ack.is_duplicate for ack in (*acks, keyed)} == {is_duplicate}
            partition = key_hash(b"key") % 3
            assert keyed == ("jobs", partition, list(cluster.leaders.stored[partition]).index(b"new"), 77)
    assert pickle.loads(pickle.dumps(keyed)).is_duplicate
    assert cluster.policy.counted[0][0] == "held"


async def test_records_with_ids_share_requests_keep_their_order_and_are_flushed(cluster: Cluster) -> None:
    cluster.lose_one_response("AppendOnce")
    async with cluster.client() as client, client.producer() as producer:
        futures = [producer.send_nowait("jobs", b"v", b"key", message_id=str(number)) for number in range(1_200)]
        assert producer.buffered_size_bytes > 0
        await producer.flush()
        assert [future.result().offset for future in futures] == list(range(1_200))
        assert producer.buffered_size_bytes == 0
    assert cluster.leaders.appends == [1_000, 1_000, 200]


async def test_a_refused_record_with_an_id_fails_alone_and_is_reported_on_close(cluster: Cluster) -> None:
    async with cluster.client() as client:
        producer = await client.producer().__aenter__()
        for value in (b"a", b"bad", b"c"):
            producer.send_nowait("jobs", value, partition=1, message_id=value.decode())
        with pytest.raises(RecordsLost, match="1 record was not written"):
            await producer.close()
    assert list(cluster.leaders.stored[1]) == [b"a", b"c"]


async def test_a_typed_and_traced_record_keeps_its_message_id(cluster: Cluster, spans: Spans) -> None:
    async with cluster.client(traces=True) as client, client.producer(value_type=Registry()) as producer:
        waiting = [producer.send_nowait("jobs", [1], partition=0, message_id="a", ttl_ms=5) for _ in range(2)]
        acks = [*await asyncio.gather(*waiting), await producer.send("jobs", [1], partition=0, message_id="a")]
    assert [ack.is_duplicate for ack in acks] == [False, True, True]
    stored = cluster.leaders.stored[0][b"a"]
    assert stored.value == b"w:1"
    assert [name for name, _ in stored.headers] == ["traceparent", "logcluster.expires_at_ms", MESSAGE_ID_HEADER]
    assert len(spans()) == 3


@pytest.mark.parametrize(
    "options",
    [
        {"message_id": ""},
        {"message_id": b"bytes"},
        {"message_id": "ä" * 257},
        {"message_id": "\ud800"},
        {"delay_ms": 5},
        {"timestamp_ms": 5},
        {"value": None},
    ],
    ids=lambda options: ascii(options)[:30],
)
async def test_send_refuses_what_a_message_id_excludes(cluster: Cluster, options: dict[str, Any]) -> None:
    async with cluster.client() as client, client.producer() as producer:
        with pytest.raises(errors.RequestError, match="message_id"):
            producer.send_nowait("jobs", **{"value": b"v", "message_id": "a"} | options)


async def test_a_transaction_refuses_a_message_id() -> None:
    cluster = TransactionCluster()
    cluster.add_topic("t")
    async with cluster.client() as client, client.producer(transactional_id="a") as producer:
        with pytest.raises(errors.InvalidTransactionState, match="message_id"):
            async with producer.transaction() as transaction:
                await transaction.send("t", b"v", message_id="a")

"""Transactions of a producer: what counts, who is told what, and what the next transaction begins with."""

from __future__ import annotations

import asyncio
import gc
import random
import weakref
from typing import Any

import grpc
import pytest
from support.client.fake_cluster import lost, rpc_error
from support.client.transactions import OwnError, make, transactional

from logcluster.client.records import RecordsLost
from logcluster.client.transactions.transaction import Transaction
from logcluster.model import errors
from logcluster.record.batch import read_header


async def test_what_a_block_sends_counts_when_it_is_left() -> None:
    cluster = make(3)
    async with cluster.client() as client, transactional(client) as producer:
        for number in range(3):
            async with producer.transaction() as txn:
                ack = await txn.send("t", b"%d" % number, partition=0)
                assert ack == ("t", 0, number, ack.timestamp_ms)
                txn.send_nowait("t", b"%d" % number, partition=1)
                await txn.send_many("t", [b"%d" % number], partition=2)
                assert cluster.committed("t")[0] == [b"%d" % earlier for earlier in range(number)]
                assert txn.outcome is None
            assert txn.outcome == "commit"
    assert cluster.committed("t") == [[b"0", b"1", b"2"]] * 3


async def test_a_commit_that_waits_for_records_notices_that_their_topic_is_deleted() -> None:
    cluster = make()
    async with cluster.client() as client, transactional(client) as producer:
        async with producer.transaction() as txn:
            await txn.send("t", b"first")
        del cluster.topics["t"]
        cluster.metadata_offset += 1
        with pytest.raises(RecordsLost, match="topic 't' was deleted"):
            async with asyncio.timeout(5), producer.transaction() as txn:
                txn.send_nowait("t", b"second")


async def test_each_transaction_has_an_epoch_of_its_own_and_begins_at_sequence_0() -> None:
    cluster = make()
    async with cluster.client() as client, transactional(client) as producer:
        for _ in range(3):
            async with producer.transaction() as txn:
                await txn.send("t", b"a")
                await txn.send("t", b"b")
    headers = [read_header(batch) for batch in cluster.topics["t"][0].batches]
    assert all(header.is_transactional for header in headers)
    assert [(header.producer_epoch, header.base_sequence) for header in headers] == [
        (0, 0),
        (0, 1),
        (1, 0),
        (1, 1),
        (2, 0),
        (2, 1),
    ]


@pytest.mark.parametrize("error_type", [OwnError, KeyboardInterrupt, asyncio.CancelledError])
async def test_an_exception_aborts_and_is_passed_on(error_type: type[BaseException]) -> None:
    cluster = make()
    async with cluster.client() as client, transactional(client) as producer:
        with pytest.raises(error_type):
            async with producer.transaction() as txn:
                await txn.send("t", b"no")
                raise error_type
        assert txn.outcome == "abort"
        async with producer.transaction() as txn:
            await txn.send("t", b"yes")
    assert cluster.committed("t") == [[b"yes"]]


async def test_a_transaction_that_takes_too_long_for_its_caller_is_aborted() -> None:
    cluster = make()
    async with cluster.client() as client, transactional(client) as producer:
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.05), producer.transaction() as txn:
                await txn.send("t", b"no")
                await asyncio.Event().wait()
        async with producer.transaction() as txn:
            await txn.send("t", b"yes")
    assert cluster.committed("t") == [[b"yes"]]


async def test_nothing_sent_costs_no_call() -> None:
    cluster = make()
    async with cluster.client() as client, transactional(client) as producer:
        async with producer.transaction():
            pass
        with pytest.raises(OwnError):
            async with producer.transaction():
                raise OwnError
        async with producer.transaction() as txn:
            await txn.send("t", b"v")
    assert cluster.count("EndTransaction") == 1
    assert cluster.count("InitTransactions") == 1
    assert cluster.committed("t") == [[b"v"]]


async def test_explicit_ends() -> None:
    cluster = make()
    async with cluster.client() as client, transactional(client) as producer:
        async with producer.transaction() as txn:
            await txn.send("t", b"a")
            await txn.commit()
            await txn.commit()
            assert cluster.committed("t") == [[b"a"]]
            with pytest.raises(errors.InvalidTransactionState, match="was committed"):
                await txn.abort()
        async with producer.transaction() as txn:
            await txn.send("t", b"b")
            await txn.abort()
            await txn.abort()
            with pytest.raises(errors.InvalidTransactionState, match="was aborted"):
                await txn.commit()
    assert cluster.committed("t") == [[b"a"]]


# -- lost answers --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("when", ["before", "after"])
@pytest.mark.parametrize("method", ["InitTransactions", "Produce", "EndTransaction", "FindTransactionCoordinators"])
async def test_a_lost_answer_changes_nothing(method: str, when: str) -> None:
    cluster = make()
    remaining = {method: 2}

    async def cut(broker_id: int, called: str, request: Any) -> None:
        if remaining.get(called):
            remaining[called] -= 1
            raise lost()

    setattr(cluster, when, cut)
    async with cluster.client() as client, transactional(client) as producer:
        for number in range(3):
            async with producer.transaction() as txn:
                await txn.send("t", b"%d" % number)
    assert remaining == {method: 0}
    assert cluster.committed("t") == [[b"0", b"1", b"2"]]


async def test_a_coordinator_that_moved_is_found() -> None:
    cluster = make()
    async with cluster.client() as client, transactional(client) as producer:
        for number in range(4):
            async with producer.transaction() as txn:
                await txn.send("t", b"%d" % number)
                cluster.coordinator_id = number % 3
    assert cluster.committed("t") == [[b"0", b"1", b"2", b"3"]]


@pytest.mark.parametrize("was_carried_out", [True, False])
async def test_an_unknown_outcome_is_said_and_settled_by_the_next_transaction(was_carried_out: bool) -> None:
    cluster = make()

    async def cut(broker_id: int, method: str, request: Any) -> None:
        if method == "EndTransaction":
            raise lost()

    async with cluster.client(request_timeout_ms=100) as client, transactional(client) as producer:
        setattr(cluster, "after" if was_carried_out else "before", cut)
        with pytest.raises(errors.RequestTimedOut, match="not yet known") as caught:
            async with producer.transaction() as first:
                await first.send("t", b"a")
        assert not caught.value.definite
        assert first.outcome is None
        with pytest.raises(errors.LogClusterError):  # still nobody answers
            async with producer.transaction():
                pass
        cluster.before = cluster.after = type(cluster)().before
        async with producer.transaction() as second:
            assert first.outcome == "commit"
            await second.send("t", b"b")
    assert cluster.committed("t") == [[b"a", b"b"]]


async def test_a_commit_that_never_reached_the_coordinator_aborts() -> None:
    cluster = make()
    async with cluster.client(request_timeout_ms=100) as client, transactional(client) as producer:
        with pytest.raises(errors.TransactionAborted) as caught:
            async with producer.transaction() as txn:
                await txn.send("t", b"no")
                cluster.kill(cluster.coordinator_id)
        assert caught.value.definite
        assert txn.outcome == "abort"
        cluster.start(cluster.coordinator_id)
        async with producer.transaction() as txn:
            await txn.send("t", b"yes")
    assert cluster.committed("t") == [[b"yes"]]


async def test_an_unknown_outcome_can_be_asked_for() -> None:
    cluster = make()

    async def cut(broker_id: int, method: str, request: Any) -> None:
        if method == "EndTransaction":
            raise lost()

    async with cluster.client(request_timeout_ms=100) as client, transactional(client) as producer:
        txn = await producer.transaction().__aenter__()
        await txn.send("t", b"a")
        cluster.after = cut
        with pytest.raises(errors.RequestTimedOut):
            await txn.commit()
        with pytest.raises(errors.InvalidTransactionState, match="not yet known"):
            await txn.abort()
        with pytest.raises(errors.InvalidTransactionState, match="not yet known"):
            txn.send_nowait("t", b"b")
        cluster.after = cluster.before
        await txn.commit()
        assert txn.outcome == "commit"
    assert cluster.committed("t") == [[b"a"]]


async def test_a_cancelled_commit_is_settled_by_the_next_transaction() -> None:
    cluster = make()
    async with cluster.client() as client, transactional(client) as producer:
        entered = asyncio.Event()

        async def hang(broker_id: int, method: str, request: Any) -> None:
            if method == "EndTransaction":
                entered.set()
                await asyncio.Event().wait()

        async def work() -> None:
            async with producer.transaction() as txn:
                await txn.send("t", b"a")

        cluster.after = hang
        task = asyncio.create_task(work())
        await entered.wait()
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        cluster.after = cluster.before
        async with producer.transaction() as txn:
            await txn.send("t", b"b")
    assert cluster.committed("t") == [[b"a", b"b"]]


async def test_an_abort_that_nobody_answers_is_left_to_the_next_transaction() -> None:
    cluster = make()

    async def cut(broker_id: int, method: str, request: Any) -> None:
        if method == "EndTransaction":
            raise lost()

    async with cluster.client(request_timeout_ms=100) as client, transactional(client) as producer:
        cluster.before = cut
        async with producer.transaction() as txn:
            await txn.send("t", b"no")
            await txn.abort()
        cluster.before = cluster.after
        async with producer.transaction() as txn:
            await txn.send("t", b"yes")
    assert cluster.resumed_count == 1
    assert cluster.committed("t") == [[b"yes"]]


# -- what spoils a transaction -------------------------------------------------------------------------------------


async def test_a_lost_record_aborts_and_is_named() -> None:
    cluster = make(2)

    async def refuse(broker_id: int, method: str, request: Any) -> None:
        if method == "Produce" and any(item.partition == 1 for item in request.partitions):
            raise errors.MessageTooLarge("a record of 9 bytes")

    cluster.before = refuse
    async with cluster.client() as client, transactional(client) as producer:
        with pytest.raises(RecordsLost, match=r"1 record was not written to t-1: a record of 9 bytes"):
            async with producer.transaction() as txn:
                await txn.send("t", b"no", partition=0)
                txn.send_nowait("t", b"no", partition=1)
        assert txn.outcome == "abort"
        async with producer.transaction() as txn:
            await txn.send("t", b"yes", partition=0)
    assert cluster.committed("t") == [[b"yes"], []]


async def test_after_a_lost_record_nothing_more_is_sent_and_nobody_waits() -> None:
    cluster = make(2)

    async def refuse(broker_id: int, method: str, request: Any) -> None:
        if method == "Produce" and any(item.partition == 1 for item in request.partitions):
            raise errors.MessageTooLarge("a record of 9 bytes")

    cluster.before = refuse
    async with cluster.client() as client, transactional(client) as producer:
        with pytest.raises(errors.MessageTooLarge):
            async with producer.transaction() as txn:
                lost_record = txn.send_nowait("t", b"no", partition=1)
                with pytest.raises(errors.MessageTooLarge):
                    await lost_record
                produced = cluster.count("Produce")
                with pytest.raises(errors.TransactionAborted, match="failed to write a record of topic 't'") as caught:
                    await txn.send("t", b"no", partition=0)
                assert caught.value.definite
                assert cluster.count("Produce") == produced
                await lost_record
    assert cluster.committed("t") == [[], []]


@pytest.mark.parametrize(
    ("error", "is_again_worth_it"),
    [(errors.MessageTooLarge("too large"), False), (errors.DiskFull("full"), False), (lost(), True)],
)
async def test_the_error_says_whether_running_it_again_may_help(error: Exception, is_again_worth_it: bool) -> None:
    cluster = make(2)

    async def refuse(broker_id: int, method: str, request: Any) -> None:
        if method == "Produce" and any(item.partition == 1 for item in request.partitions):
            raise error

    async def many(txn: Transaction) -> None:
        await txn.send_many("t", [b"no"], partition=1)

    async def later_one(txn: Transaction) -> None:
        await asyncio.wait([asyncio.ensure_future(txn.send("t", b"no", partition=1))])
        await txn.send("t", b"no", partition=0)

    async def unheard(txn: Transaction) -> None:
        txn.send_nowait("t", b"no", partition=1)

    expected = errors.TransactionAborted if is_again_worth_it else RecordsLost
    cluster.before = refuse
    async with cluster.client() as client, transactional(client, delivery_timeout_ms=100) as producer:
        for send in (many, later_one, unheard):
            with pytest.raises(expected) as caught:
                async with producer.transaction() as txn:
                    await send(txn)
            assert caught.value.definite
    assert cluster.committed("t") == [[], []]


async def test_a_topic_that_does_not_exist_aborts() -> None:
    cluster = make()
    async with cluster.client(topic_wait_ms=20) as client, transactional(client) as producer:
        with pytest.raises(RecordsLost, match="nowhere"):
            async with producer.transaction() as txn:
                await txn.send("t", b"no")
                txn.send_nowait("nowhere", b"no")
        assert cluster.committed("t") == [[]]


async def test_a_topic_that_is_created_again_in_between_aborts() -> None:
    cluster = make()
    async with cluster.client() as client, transactional(client) as producer:
        with pytest.raises(errors.UnknownTopicId):
            async with producer.transaction() as txn:
                await txn.send("t", b"no")
                cluster.create_again("t")
                await client._open().metadata.refresh()
                await txn.send("t", b"no")
        async with producer.transaction() as txn:
            await txn.send("t", b"yes")
    assert cluster.committed("t") == [[b"yes"]]


async def test_a_refused_record_is_no_part_of_the_transaction() -> None:
    cluster = make()
    async with cluster.client() as client, transactional(client) as producer, producer.transaction() as txn:
        with pytest.raises(errors.InvalidRecord):
            txn.send_nowait("t", "text")  # type: ignore[arg-type]
        await txn.send("t", b"bytes")
    assert cluster.committed("t") == [[b"bytes"]]


async def test_a_batch_that_is_too_large_is_split_within_the_epoch() -> None:
    cluster = make()
    size_bytes_max = 400

    async def refuse(broker_id: int, method: str, request: Any) -> None:
        for item in request.partitions if method == "Produce" else ():
            if len(item.batch) > size_bytes_max and read_header(item.batch).record_count > 1:
                raise errors.MessageTooLarge(size_bytes_max=size_bytes_max)

    cluster.before = refuse
    values = [b"%d" % number * 20 for number in range(100)]
    async with cluster.client() as client, transactional(client, compression="none") as producer:
        async with producer.transaction() as txn:
            await txn.send_many("t", values)
        async with producer.transaction() as txn:
            await txn.send("t", b"last")
    assert cluster.committed("t") == [[*values, b"last"]]
    epochs = {read_header(batch).producer_epoch for batch in cluster.topics["t"][0].batches}
    assert epochs == {0, 1}


async def test_records_without_an_answer_raise_when_it_is_aborted() -> None:
    cluster = make(2)
    cluster.topics["t"][1].leader_id = None
    async with cluster.client() as client, transactional(client) as producer:
        async with producer.transaction() as txn:
            written = txn.send_nowait("t", b"no", partition=0)
            await written
            waiting = txn.send_nowait("t", b"no", partition=1)
            await txn.abort()
        assert (await written).offset == 0
        with pytest.raises(errors.TransactionAborted, match="was aborted") as caught:
            await waiting
        assert caught.value.definite
        cluster.elect("t", 1, 1)
        async with producer.transaction() as txn:
            await txn.send("t", b"yes", partition=1)
    assert cluster.committed("t") == [[], [b"yes"]]


async def test_a_transaction_that_timed_out_is_told_and_the_next_one_works() -> None:
    cluster = make()
    async with cluster.client() as client, transactional(client) as producer:
        with pytest.raises(errors.TransactionAborted, match="open for longer"):
            async with producer.transaction() as txn:
                await txn.send("t", b"no")
                cluster.time_out()
        with pytest.raises(errors.TransactionAborted, match="open for longer"):
            async with producer.transaction() as txn:
                await txn.send("t", b"no")
                cluster.time_out()
                await txn.send("t", b"no")
        async with producer.transaction() as txn:
            await txn.send("t", b"yes")
    assert cluster.committed("t") == [[b"yes"]]


# -- instances -----------------------------------------------------------------------------------------------------


async def test_an_older_instance_is_told_at_once_and_for_good() -> None:
    cluster = make()
    async with cluster.client() as client, transactional(client) as older:
        with pytest.raises(errors.ProducerFenced):
            async with older.transaction() as open_one:
                await open_one.send("t", b"no")
                async with transactional(client) as newer, newer.transaction() as txn:
                    await txn.send("t", b"yes")
                await open_one.send("t", b"no")
        calls = len(cluster.calls)
        with pytest.raises(errors.ProducerFenced):
            older.transaction()
        with pytest.raises(errors.ProducerFenced):
            older.send_nowait("t", b"no")
        with pytest.raises(errors.ProducerFenced):
            await open_one.send("t", b"no")
        assert len(cluster.calls) == calls
    assert cluster.committed("t") == [[b"yes"]]


async def test_an_older_instance_learns_it_from_its_commit() -> None:
    cluster = make()
    async with cluster.client() as client, transactional(client) as older:
        with pytest.raises(errors.ProducerFenced) as caught:
            async with older.transaction() as txn:
                await txn.send("t", b"no")
                async with transactional(client):
                    pass
        assert caught.value.definite
        with pytest.raises(errors.ProducerFenced):
            older.transaction()
    assert cluster.committed("t") == [[]]


async def test_a_commit_without_an_answer_stays_in_doubt_when_another_instance_has_begun() -> None:
    cluster = make()
    async with cluster.client() as client, transactional(client) as older:

        async def cut(broker_id: int, method: str, request: Any) -> None:
            if method == "EndTransaction":
                cluster.after = cluster.before
                async with transactional(client):
                    pass
                raise lost()

        cluster.after = cut
        with pytest.raises(errors.RequestTimedOut) as caught:
            async with older.transaction() as txn:
                await txn.send("t", b"a")
        assert not caught.value.definite
        with pytest.raises(errors.ProducerFenced):
            older.transaction()
    assert cluster.committed("t") == [[b"a"]]


async def test_a_producer_that_is_entered_again_is_another_instance() -> None:
    cluster = make()
    async with cluster.client() as client:
        producer = transactional(client)
        for number in range(2):
            async with producer, producer.transaction() as txn:
                await txn.send("t", b"%d" % number)
    assert len(set(cluster.ids["t1"].instances)) == 2
    assert cluster.committed("t") == [[b"0", b"1"]]


async def test_leaving_the_producer_aborts_what_is_open() -> None:
    cluster = make()
    async with cluster.client() as client:
        async with transactional(client) as producer:
            txn = await producer.transaction().__aenter__()
            await txn.send("t", b"no")
        assert txn.outcome == "abort"
        with pytest.raises(errors.InvalidTransactionState):
            await txn.commit()
    assert cluster.committed("t") == [[]]
    assert cluster.ids["t1"].participants == set()


@pytest.mark.parametrize("seed", range(8))
async def test_whatever_fails_a_transaction_counts_as_a_whole_or_not_at_all(seed: int) -> None:
    """Answers and requests are lost, coordinators and leaders move, transactions time out, tasks are cancelled."""
    generator = random.Random(seed)
    cluster = make(3)

    async def disturb(broker_id: int, method: str, request: Any) -> None:
        if method == "GetMetadata":
            return
        await asyncio.sleep(generator.choice([0, 0, 0.001, 0.003]))
        if generator.random() < 0.15:
            raise lost()
        if generator.random() < 0.03:
            cluster.coordinator_id = generator.randrange(3)
        if generator.random() < 0.02:
            cluster.elect("t", generator.randrange(3), generator.randrange(3))
        if generator.random() < 0.02 and cluster.ids["t1"].participants:
            cluster.time_out()

    async def send(txn: Transaction, values: list[bytes]) -> None:
        for index, value in enumerate(values):
            future = txn.send_nowait("t", value, partition=index % 3)
            if generator.random() < 0.3:
                await future
        if generator.random() < 0.2:
            raise OwnError

    told: list[tuple[Transaction, list[bytes], bool | None]] = []
    async with cluster.client(request_timeout_ms=200) as client, transactional(client) as producer:
        cluster.before = cluster.after = disturb
        for number in range(25):
            txn = producer.transaction()
            values = [b"%d/%d" % (number, index) for index in range(generator.randrange(1, 6))]
            does_count: bool | None = False
            try:
                async with asyncio.timeout(generator.choice([None, None, None, 0.004])), txn:
                    await send(txn, values)
                does_count = True
            except errors.LogClusterError as error:
                does_count = False if error.definite else None
            except TimeoutError:
                does_count = None
            except OwnError:
                pass
            told.append((txn, values, does_count))
        cluster.before = cluster.after = type(cluster)().before
        async with producer.transaction():
            pass  # settles the last one
    counted = [value for values in cluster.committed("t") for value in values]
    expected = []
    for txn, values, does_count in told:
        assert does_count is None or does_count == (txn.outcome == "commit")
        if txn.outcome == "commit":
            expected += values
    assert sorted(counted, key=str) == sorted(expected, key=str)
    assert 3 < sum(txn.outcome == "commit" for txn, _, _ in told) < 25


# -- several tasks -------------------------------------------------------------------------------------------------


async def test_a_commit_waits_for_a_send_many_of_another_task() -> None:
    cluster = make()
    values = [b"%d" % number for number in range(10_000)]
    async with cluster.client() as client, transactional(client) as producer:
        async with producer.transaction() as txn:
            sending = asyncio.create_task(txn.send_many("t", values))
            await asyncio.sleep(0)
        assert sending.done()
        await sending
    assert cluster.committed("t") == [values]


async def test_what_others_still_send_never_gets_into_the_next_transaction() -> None:
    cluster = make()
    values = [b"no"] * 10_000
    async with cluster.client() as client, transactional(client) as producer:
        async with producer.transaction() as txn:
            sending = asyncio.create_task(txn.send_many("t", values))
            await asyncio.sleep(0)
            await txn.abort()
        async with producer.transaction() as following:
            with pytest.raises(errors.LogClusterError):
                await sending
            with pytest.raises(errors.InvalidTransactionState):
                txn.send_nowait("t", b"no")
            await following.send("t", b"yes")
    assert cluster.committed("t") == [[b"yes"]]


async def test_records_that_wait_for_their_topic_never_get_into_the_next_transaction() -> None:
    cluster = make()
    async with cluster.client() as client, transactional(client) as producer:
        async with producer.transaction() as txn:
            waiting = txn.send_nowait("later", b"no")
            await asyncio.sleep(0.01)
            await txn.abort()
        cluster.add_topic("later")
        async with producer.transaction() as txn:
            await txn.send("later", b"yes")
        with pytest.raises(errors.TransactionAborted):
            await waiting
    assert cluster.topics["later"][0].values() == [b"yes"]


# -- mistakes ------------------------------------------------------------------------------------------------------


async def test_sending_needs_an_open_transaction() -> None:
    cluster = make()
    async with cluster.client() as client, transactional(client) as producer:
        for attempt in (
            lambda: producer.send("t", b"v"),
            lambda: producer.send_many("t", [b"v"]),
            lambda: producer.transaction().send("t", b"v"),
            lambda: producer.transaction().commit(),
        ):
            with pytest.raises(errors.InvalidTransactionState, match="transaction"):
                await attempt()
        with pytest.raises(errors.InvalidTransactionState):
            producer.send_nowait("t", b"v")
        async with producer.transaction() as txn:
            await txn.send("t", b"v")
            with pytest.raises(errors.InvalidTransactionState):
                producer.send_nowait("t", b"v")
            with pytest.raises(errors.InvalidTransactionState, match="another transaction"):
                async with producer.transaction():
                    pass
            with pytest.raises(errors.InvalidTransactionState, match="started"):
                await txn.__aenter__()
            with pytest.raises(errors.InvalidTransactionState):
                txn.transaction()
        with pytest.raises(errors.InvalidTransactionState, match="was committed"):
            async with txn:
                pass
        with pytest.raises(errors.InvalidTransactionState, match="was committed"):
            await txn.send("t", b"v")
    assert cluster.committed("t") == [[b"v"]]


async def test_a_producer_without_a_transactional_id_says_how_to_get_transactions() -> None:
    cluster = make()
    async with cluster.client() as client, client.producer() as producer:
        with pytest.raises(errors.InvalidTransactionState) as caught:
            producer.transaction()
    assert "transactional_id" in caught.value.hint


@pytest.mark.parametrize(
    ("options", "error_type"),
    [
        ({"acks": 1}, errors.InvalidRequiredAcks),
        ({"acks": 0}, errors.InvalidRequiredAcks),
        ({"idempotent": False}, errors.InvalidConfig),
        ({"transactional_id": ""}, errors.InvalidConfig),
        ({"transactional_id": 7}, errors.InvalidConfig),
        ({"transaction_timeout_ms": 0}, errors.InvalidConfig),
    ],
)
async def test_options_that_exclude_transactions(options: dict[str, Any], error_type: type[Exception]) -> None:
    async with make().client() as client:
        with pytest.raises(error_type):
            client.producer(**{"transactional_id": "t1", **options})


async def test_a_closed_producer_has_no_transactions() -> None:
    async with make().client() as client:
        producer = transactional(client)
        with pytest.raises(errors.ShuttingDown):
            producer.transaction()


@pytest.mark.parametrize("is_known", [True, False])
async def test_a_cluster_without_transactions_says_so_at_once(is_known: bool) -> None:
    cluster = make()

    async def refuse(broker_id: int, method: str, request: Any) -> None:
        if method == "FindTransactionCoordinators":
            if is_known:
                raise errors.UnsupportedVersion("this broker does not support transactions")
            raise rpc_error(grpc.StatusCode.UNIMPLEMENTED, "no method FindTransactionCoordinators here")

    cluster.before = refuse
    async with cluster.client(request_timeout_ms=60_000) as client:
        with pytest.raises(errors.UnsupportedVersion):
            async with asyncio.timeout(20), transactional(client):
                pass
    assert cluster.count("FindTransactionCoordinators") == (1 if is_known else 3)


async def test_a_closed_client_commits_nothing() -> None:
    cluster = make()
    async with cluster.client() as client:
        producer = await transactional(client).__aenter__()
        txn = await producer.transaction().__aenter__()
        await txn.send("t", b"no")
    with pytest.raises(errors.InvalidRequest, match="client is closed"):
        await txn.commit()
    assert txn.outcome == "abort"
    assert cluster.committed("t") == [[]]


async def test_a_producer_that_may_not_begin_is_not_open() -> None:
    cluster = make()

    async def refuse(broker_id: int, method: str, request: Any) -> None:
        if method == "InitTransactions":
            raise errors.InvalidTransactionTimeout("a timeout of 60000 ms is impossible")

    cluster.before = refuse
    async with cluster.client() as client:
        producer = transactional(client)
        with pytest.raises(errors.InvalidTransactionTimeout):
            await producer.__aenter__()
        cluster.before = cluster.after
        async with producer, producer.transaction() as txn:
            await txn.send("t", b"v")
    assert cluster.committed("t") == [[b"v"]]


async def test_a_committed_transaction_is_freed_without_the_garbage_collector() -> None:
    async with make().client() as client, transactional(client) as producer:
        gc.disable()
        try:
            async with producer.transaction() as txn:
                txn.send_nowait("t", b"a")
            references = [weakref.ref(part) for part in (txn, txn._accumulator, txn._sender)]
            del txn
            assert [reference() for reference in references] == [None] * 3
        finally:
            gc.enable()

"""The Go, TypeScript and Java libraries pass the same scenarios, through one address with TLS and users.

The Python client checks the results. The scenarios of a file share a cluster and the drivers.
"""

import asyncio
import json
import random
import time
from contextlib import suppress

import pytest
from conformance_scene import (
    FORBIDDEN,
    error_of,
    eventually,
    is_waiting,
    numbers,
    outgoing,
    read,
    scenario,
    send,
    take,
)
from support.cluster.certificate_files import Files

from chaos.foreign.driver import LibraryError, record_of
from logcluster.model import errors

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600), pytest.mark.asyncio(loop_scope="module")]
MIB = 1 << 20


# -- connections and errors


@scenario
async def test_connect_refuses_wrong_credentials(scene):
    error = await error_of(scene.connect(password="not the password"))
    assert (error["name"], error["retriable"]) == ("AuthenticationFailed", False)
    assert "not the password" not in str(error)


@scenario
async def test_connect_fails_without_trusted_tls(scene, tmp_path):
    attempts = scene.connect(ca_file=str(Files(tmp_path).ca_file)), scene.connect(ca_file=None)
    for error in await asyncio.gather(*map(error_of, attempts)):
        assert "tls" in str(error).lower() or "certificate" in str(error)


@scenario
async def test_every_call_has_only_the_rights_of_its_user(scene):
    await scene.create(b"secret")

    async def refusal(opening, using, **options):
        async def use():
            opened = await scene.client.open(opening, **options)
            await (send(opened, outgoing(b"a")) if using == "send" else opened.ask(using))

        return (await error_of(use()))["name"]

    assert await refusal("producer", "send", topic=FORBIDDEN) == "TopicAuthorizationFailed"
    assert await refusal("subscribe", "next", topic=FORBIDDEN) == "TopicAuthorizationFailed"
    for calls in (("subscribe", "next"), ("work", "take")):
        assert await refusal(*calls, topic=FORBIDDEN, group=scene.name) == "TopicAuthorizationFailed"
        assert await refusal(*calls, topic=scene.name, group=FORBIDDEN) == "GroupAuthorizationFailed"


@scenario
async def test_an_unknown_topic_is_not_retried(scene):
    async def produce():
        await send(await scene.producer(), outgoing(b"a"))

    async def work():
        await (await scene.worker()).ask("take")

    calls = produce(), work(), scene.member(), scene.transact([], (scene.name, b"a"))
    for error in await asyncio.gather(*map(error_of, calls)):
        assert error["name"] == "UnknownTopicOrPartition"


@scenario
async def test_closing_the_client_flushes_commits_and_disconnects(scene):
    await scene.create(b"0")
    producer, member = await scene.producer(), await scene.member()
    await read(member, 1)
    await producer.ask("send", records=outgoing(*numbers(1, 500)), wait=False)
    await member.ask("ack")
    await scene.client.ask("close")
    assert (await scene.values(), await scene.committed(), await scene.member_count()) == (numbers(500), 1, 0)
    await error_of(send(producer, outgoing(b"late")))
    await eventually(lambda: scene.balancer.connection_count, 0)


# -- sending


@scenario
async def test_keys_have_the_same_partitions_as_in_python(scene):
    await scene.create(partitions=5)
    keys = [b"", b"\xff\x00", "ключ".encode(), *numbers(30)]
    results = await send(await scene.producer(), [{"key": key, "value": b""} for key in keys])
    stored = {(record.partition, record.offset): record.key for record in await scene.stored()}
    assert [stored[result["partition"], result["offset"]] for result in results] == keys
    async with scene.python.producer() as producer:
        acks = await asyncio.gather(*(producer.send(scene.name, b"", key) for key in keys))
    assert [result["partition"] for result in results] == [ack.partition for ack in acks]


@scenario
async def test_all_fields_survive_and_empty_differs_from_absent(scene):
    await scene.create(partitions=2)
    headers = (("a", b"\x00\xff"), ("é", b""), ("a", None))
    fields = {"partition": 1, "timestamp_ms": int(time.time() * 1000) - 1234}
    fields["headers"] = [{"name": name, "value": value} for name, value in headers]
    pairs = [(b"key", bytes(range(256))), (b"key", None), (b"", b""), (None, b"value")]
    await send(await scene.producer(), [{"key": key, "value": value, **fields} for key, value in pairs])
    reader = await scene.reader()
    for records in (await scene.stored(), [record_of(*await reader.ask("next")) for _ in pairs]):
        assert [(each.offset, (each.key, each.value)) for each in records] == list(enumerate(pairs))
        assert {(each.topic, each.partition, each.timestamp_ms, tuple(each.headers)) for each in records} == {
            (scene.name, 1, fields["timestamp_ms"], headers)
        }


@scenario
async def test_codecs_agree_with_python(scene):
    await scene.create()
    cases = [("string", "é 😀", bytes.decode), ("json", {"id": 7, "items": ["😀", None, 1.5]}, json.loads)]
    for offset, (codec, value, decode) in enumerate(cases):
        await send(await scene.producer(codec=codec), outgoing(value))
        assert decode((await scene.values())[offset]) == value
        reader = await scene.reader(codec=codec, offset=offset)
        assert (await reader.ask("next"))[0]["value"] == value


@scenario
async def test_a_delayed_record_is_not_early_and_its_retry_is_stored_once(scene):
    await scene.create()
    producer, reader = await scene.producer(), await scene.reader()
    await send(producer, [{"value": b"tomorrow", "delay_ms": 86_400_000}])
    started = time.time()
    scene.balancer.drop_responses()
    sending = producer.start("send", records=[{"value": b"soon", "delay_ms": 500}])
    await eventually(scene.count, 1)
    assert time.time() - started > 0.499
    await scene.balancer.cut()
    assert (await sending.result())[0]["offset"] == -1
    await send(producer, [{"value": b"last", "delay_ms": 100}])
    assert await read(reader, 2) == [b"soon", b"last"]


@scenario
async def test_records_may_exceed_the_default_message_size_of_grpc(scene):
    await scene.create(config={"max.message.bytes": str(8 * MIB)})
    values = [b"before", random.Random(1).randbytes(5 * MIB), b"after"]
    await send(await scene.producer(), outgoing(*values))
    is_intact = await read(await scene.reader(), 3) == values
    assert is_intact


@scenario
async def test_a_refused_record_fails_alone_with_a_typed_error(scene):
    await scene.create()
    records = outgoing(b"0", random.Random(1).randbytes(MIB + 1), bytes(8 * MIB + 1), b"nowhere", b"1")
    records[3]["partition"] = 7
    first, *refused, last = await (await scene.producer()).ask("send", records=records)
    assert (first["offset"], last["offset"], await scene.values()) == (0, 1, numbers(2))
    by_broker, by_library, misplaced = (result["error"] for result in refused)
    for error in (by_broker, by_library):
        assert (error["name"], error["code"]) == ("MessageTooLarge", errors.MessageTooLarge.code)
        assert error["definite"] and not error["retriable"]
    assert "max.message.bytes" in by_broker["hint"] and misplaced["definite"]


@scenario
async def test_flush_and_close_report_failures_that_were_not_awaited(scene):
    await scene.create(config={"max.message.bytes": "1000"})
    for ending in ("flush", "close"):
        producer = await scene.producer()
        await producer.ask("send", records=outgoing(random.Random(1).randbytes(2_000)), wait=False)
        assert (await error_of(producer.ask(ending)))["name"] == "MessageTooLarge"


@scenario
async def test_lost_responses_neither_repeat_nor_reorder_records(scene):
    await scene.create(partitions=3)
    producer = await scene.producer()
    records = [
        {"key": b"%d" % (int(value) % 7) if int(value) % 2 else None, "value": value} for value in numbers(12_000)
    ]
    results = await send(producer, records[:1])
    for start, end in ((1, 100), (100, 200), (200, len(records))):  # each broker in turn; the last needs two requests

        async def has_grown(start=start):
            return await scene.count() > start

        scene.balancer.drop_responses()
        sending = producer.start("send", records=records[start:end])
        await eventually(has_grown, True)
        await scene.balancer.cut()
        results += await sending.result()
    stored = await scene.stored()
    assert len(stored) == len(records)
    for record in stored:
        assert results[int(record.value)] == {
            "partition": record.partition,
            "offset": record.offset,
            "duplicate": False,
        }
    for key in numbers(7):
        assert [each.value for each in stored if each.key == key] == [
            each["value"] for each in records if each["key"] == key
        ]


@scenario
async def test_a_timeout_after_a_lost_response_is_indefinite_and_the_producer_continues(scene):
    await scene.create(b"0")
    scene.client = await scene.connect(timeout_ms=2_000)
    producer = await scene.producer()
    await send(producer, outgoing(b"1"))
    scene.balancer.drop_responses()
    scene.balancer.is_down = True
    sending = producer.start("send", records=outgoing(b"2"))
    await eventually(scene.count, 3)
    await scene.balancer.cut()
    assert (await sending.result())[0]["error"]["definite"] is False
    scene.balancer.is_down = False
    await send(producer, outgoing(b"3"))
    assert await scene.values() == numbers(4)


@scenario
async def test_cancelling_one_send_does_not_affect_the_others(scene):
    await scene.create()
    producer = await scene.producer()
    await send(producer, outgoing(b"0"))
    scene.balancer.drop_responses()
    scene.balancer.is_down = True
    cancelled = producer.start("send", records=outgoing(b"1"))
    await eventually(scene.count, 2)
    other = producer.start("send", records=outgoing(b"2"))
    await cancelled.ask("cancel")
    await cancelled.response
    await scene.balancer.cut()
    scene.balancer.is_down = False
    assert await other.result() == [{"partition": 0, "offset": 2, "duplicate": False}]
    assert await scene.values() == numbers(3)


@scenario
async def test_a_silent_connection_is_replaced(scene):
    await scene.create()
    member = await scene.member()
    scene.client = await scene.connect()  # so that each must notice the silence itself
    producer = await scene.producer()
    await send(producer, outgoing(b"0"))
    assert await read(member, 1) == [b"0"]
    scene.balancer.silence()
    _, values = await asyncio.gather(send(producer, outgoing(b"1")), read(member, 1))
    assert (values, await scene.values()) == ([b"1"], numbers(2))
    await member.ask("ack")
    await member.ask("close")
    assert await scene.committed() == 2


# -- subscriptions


@scenario
async def test_a_subscription_starts_at_an_offset_a_time_or_the_end(scene):
    await scene.create(partitions=2)
    past_ms = int(time.time() * 1000) - 60_000
    for number, value in enumerate(numbers(3)):
        await scene.write(value, timestamp_ms=past_ms + 10 * number)
    assert await read(await scene.reader(offset=1, partitions=[0]), 2) == [b"1", b"2"]
    assert await read(await scene.reader(timestamp_ms=past_ms + 11), 1) == [b"2"]
    latest, second = await scene.reader(latest=True), await scene.reader(partitions=[1])
    async with scene.outage():
        await scene.write(b"3", b"4", partitions=2)  # a reconnection must not move the start past these
    assert (sorted(await read(latest, 2)), await read(second, 1)) == ([b"3", b"4"], [b"4"])


@scenario
async def test_records_that_were_deleted_unread_are_skipped_only_on_request(scene):
    await scene.create(*numbers(5))
    member = await scene.member()
    assert await read(member, 2) == numbers(2)
    await member.ask("close")
    await scene.python.admin.delete_records({(scene.name, 0): 3})

    async def read_on():
        await read(await scene.member(), 1)

    error = await error_of(read_on())
    assert (error["name"], error["retriable"]) == ("OffsetOutOfRange", False)
    assert await scene.committed() == 1
    assert await read(await scene.member(skip_deleted=True), 2) == [b"3", b"4"]


@scenario
async def test_only_acknowledged_records_are_committed(scene):
    await scene.create(*numbers(10))
    member = await scene.member()
    assert await read(member, 4) == numbers(4)
    await eventually(scene.committed, 3)
    await member.ask("close")
    assert (await scene.committed(), await scene.member_count()) == (3, 0)

    member = await scene.member()
    assert await read(member, 1) == [b"3"]
    await scene.balancer.cut()
    await member.ask("ack")
    await member.ask("close")
    assert await scene.committed() == 4


@scenario
async def test_batches_stay_within_the_window(scene):
    await scene.create(*numbers(100))
    member, values = await scene.member(max_unacknowledged=10), []
    while len(values) < 100:
        values += (batch := await read(member, 1, batch=True))
        assert len(batch) <= 10
    await member.ask("close")
    assert (values, await scene.committed()) == (numbers(100), 100 - len(batch))


@pytest.mark.parametrize("kind", ["reader", "member"])
@scenario
async def test_reconnections_neither_skip_nor_repeat_records(scene, kind):
    await scene.create(*numbers(120), partitions=3)
    subscription, values = await getattr(scene, kind)(max_unacknowledged=20), []
    for _ in range(4):
        values += await read(subscription, 30)
        await scene.balancer.cut()
    for partition in range(3):
        assert [value for value in values if int(value) % 3 == partition] == numbers(partition, 120, 3)


@scenario
async def test_a_python_member_joins_and_leaves_without_repeats(scene):
    await scene.create(*numbers(100), partitions=2)
    member = await scene.member()
    ours, theirs = await read(member, 10), []

    async def keep_reading():
        while records := await member.ask("next"):
            ours.append(record_of(*records).value)

    async with asyncio.TaskGroup() as tasks:
        async with scene.python.consumer(scene.name, group=scene.name, start="earliest") as other:
            await eventually(scene.member_count, 2)
            assert not await other.read(1, timeout_ms=300), "a partition moved while a record was being processed"
            tasks.create_task(keep_reading())
            await eventually(lambda: len(other.positions()), 1)
            await scene.write(*numbers(100, 200), partitions=2)
            while len(theirs) < 20:
                theirs += [record.value for record in await other.read(10, timeout_ms=200)]
            await other.commit()
        await eventually(scene.committed, 200)
        await member.ask("close")
    assert sorted(ours + theirs, key=int) == numbers(200)


@scenario
async def test_an_undecodable_record_is_reported_and_skipped_only_on_request(scene):
    await scene.create(b"0", b"{not json", b"2")
    member = await scene.member(codec="json")
    assert (await member.ask("next"))[0]["value"] == 0
    error = await error_of(member.ask("next"))
    assert (error["partition"], error["offset"]) == (0, 1)
    await member.ask("close")
    assert await scene.committed() == 1

    member = await scene.member(codec="json")
    await error_of(member.ask("next"))
    await member.ask("ack")
    assert (await member.ask("next"))[0]["value"] == 2


@scenario
async def test_close_leaves_the_group_after_a_cancelled_wait(scene):
    await scene.create(b"0")
    member = await scene.member()
    await read(member, 1)
    waiting = member.start("next")
    await eventually(scene.committed, 1)  # A read that is cancelled before it starts acknowledges nothing.
    assert await is_waiting(waiting)
    await waiting.ask("cancel")
    with suppress(LibraryError):
        assert await waiting.result() is None
    await member.ask("close")
    assert (await scene.committed(), await scene.member_count()) == (1, 0)


# -- queues


@scenario
async def test_a_handler_retries_by_failing_and_acknowledges_by_returning(scene):
    await scene.create(b"job")
    worker = await scene.worker()
    await (await take(worker, b"job")).ask("finish", fail="it broke")
    job = await take(worker, b"job", 2)
    await scene.balancer.cut()
    await job.ask("finish")
    assert await scene.dead_letters() == []


@scenario
async def test_explicit_settlements_win_over_the_result_of_the_handler(scene):
    await scene.create(b"bad")
    worker = await scene.worker()
    job, started = await take(worker, b"bad"), time.time()
    await job.ask("settle", action="retry", delay_ms=500)
    await job.ask("finish")
    job = await take(worker, b"bad", 2)
    assert time.time() - started > 0.499
    await job.ask("settle", action="reject", reason="no such customer")
    await job.ask("finish")
    await scene.write(b"fine")
    job = await take(worker, b"fine")
    await job.ask("settle", action="ack")
    await job.ask("finish", fail="too late")
    (letter,) = await scene.dead_letters()
    assert (letter.offset, letter.reason, letter.error) == (0, "rejected", "no such customer")


@scenario
async def test_leases_are_extended_and_a_handler_learns_of_a_lost_one(scene):
    await scene.create(b"extended")
    worker = await scene.worker(concurrency=3, lease_ms=2_000)
    extended = await take(worker, b"extended")
    await extended.ask("settle", action="extend", delay_ms=600_000)
    await scene.write(b"automatic")
    automatic = await take(worker, b"automatic")
    assert await is_waiting(worker.start("take"), 2.5)
    assert not await automatic.ask("lost")

    await scene.take_over(b"automatic")
    await eventually(lambda: automatic.ask("lost"), True)
    assert not await extended.ask("lost")
    for job in (extended, automatic):
        await job.ask("finish")
    await eventually(scene.depth, 0)


@scenario
async def test_a_worker_leases_only_what_it_can_handle_and_finishes_it_before_closing(scene):
    await scene.create(*numbers(3))
    worker = await scene.worker(concurrency=2)
    jobs = [await worker.open("take") for _ in range(2)]
    await (await take(await scene.worker(), b"2")).ask("finish")
    await eventually(scene.depth, 2)
    closing = worker.start("close")
    assert await is_waiting(closing)
    for job in jobs:
        await job.ask("finish")
    await closing.result()
    assert await scene.depth() == 0


@scenario
async def test_an_ordered_queue_keeps_the_order_of_a_key_through_a_retry(scene):
    await scene.create()
    await scene.write(*numbers(3), key=b"key")
    await scene.python.admin.alter_group_config(scene.name, {"queue.order.by.key": "true"})
    worker = await scene.worker(concurrency=3)
    await (await take(worker, b"0")).ask("finish", fail="it broke")
    for value in numbers(3):
        job = worker.start("take")
        assert record_of(await job.result()).value == value
        await job.ask("finish")


@scenario
async def test_an_undecodable_job_becomes_a_dead_letter(scene):
    await scene.create(b"{not json", b"1")
    job = (await scene.worker(codec="json")).start("take")
    assert (await job.result())["value"] == 1
    await job.ask("finish")
    assert [(letter.offset, letter.reason) for letter in await scene.dead_letters()] == [(0, "rejected")]


# -- transactions


@scenario
async def test_concurrent_transactions_write_to_several_topics(scene):
    await scene.create()
    topics = scene.name, await scene.create_output()
    calls = [scene.transact([], *((topic, value) for topic in topics)) for value in numbers(4)]
    assert await asyncio.gather(*calls) == [True] * 4
    for topic in topics:
        assert sorted(await read(await scene.client.open("subscribe", topic=topic), 4)) == numbers(4)


@scenario
async def test_a_transaction_commits_once_although_its_response_is_lost(scene):
    await scene.create(*numbers(3))
    output, member = await scene.create_output(), await scene.member()
    for number, value in enumerate(numbers(3)):
        assert await read(member, 1) == [value]
        if number == 1:
            scene.balancer.drop_responses()
        committing = asyncio.create_task(scene.transact([member], (output, value)))
        await eventually(scene.committed, number + 1)
        if number == 1:
            await scene.balancer.cut()
        assert await committing
    await error_of(scene.transact([member], (output, b"of an acknowledged input")))
    await eventually(lambda: scene.values(output), numbers(3))


@scenario
async def test_a_failed_transaction_writes_nothing_and_its_record_comes_again(scene):
    await scene.create(*numbers(2))
    output, member = await scene.create_output(), await scene.member()
    await read(member, 1)
    error = await error_of(scene.transact([member], (output, b"aborted"), (FORBIDDEN, b"aborted")))
    assert (error["name"], error["definite"]) == ("TopicAuthorizationFailed", True)
    assert (await read(member, 1), await scene.committed()) == ([b"0"], 0)
    assert await scene.transact([member], (output, b"committed"))
    assert await read(member, 1) == [b"1"]
    await eventually(lambda: scene.values(output), [b"committed"])


@scenario
async def test_a_job_is_finished_only_by_a_transaction_that_commits(scene):
    await scene.create(b"job")
    output, worker = await scene.create_output(), await scene.worker()
    job = await take(worker, b"job")
    await error_of(scene.transact([job], (output, b"aborted"), (output, random.Random(1).randbytes(MIB + 1))))
    await job.ask("finish")
    job = await take(worker, b"job", 2)
    assert await scene.transact([job], (output, b"committed"))
    await job.ask("finish", fail="too late")
    assert await scene.dead_letters() == []
    await eventually(lambda: scene.values(output), [b"committed"])


@scenario
async def test_a_transaction_with_a_lost_input_returns_false(scene):
    await scene.create(b"job")
    output, job = await scene.create_output(), await take(await scene.worker(lease_ms=1_000), b"job")
    await scene.take_over(b"job")
    assert await scene.transact([job], (output, b"aborted")) is False
    await job.ask("finish")
    assert await scene.transact([], (output, b"committed"))
    await eventually(lambda: scene.values(output), [b"committed"])


@scenario
async def test_a_replaced_member_cannot_commit_a_transaction(scene):
    await scene.create(*numbers(2))
    output, member = await scene.create_output(), await scene.member()
    await read(member, 1)
    async with scene.outage(), scene.python.consumer(scene.name, group=scene.name, start="earliest") as other:
        assert (await anext(aiter(other))).value == b"0"
        await other.commit({(scene.name, 0): 1})
    assert await scene.transact([member], (output, b"aborted")) is False
    assert await read(member, 1) == [b"1"]
    assert await scene.transact([member], (output, b"committed"))
    await eventually(lambda: scene.values(output), [b"committed"])

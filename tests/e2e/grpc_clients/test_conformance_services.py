"""What a service needs from each library: safe acknowledgements, concurrency, time limits and rotation of passwords."""

import asyncio
from contextlib import asynccontextmanager
from functools import partial

import pytest
from conformance_scene import (
    FORBIDDEN,
    LIBRARY_LANGUAGES,
    PASSWORD,
    TOO_LARGE,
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

from chaos.foreign.driver import record_of
from logcluster import Acl, AclOperation, ResourceType

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600), pytest.mark.asyncio(loop_scope="module")]


@pytest.fixture(params=[*LIBRARY_LANGUAGES, "python"])
def language(request):
    return request.param


@asynccontextmanager
async def stopped(brokers, broker_id):
    await brokers.stop(broker_id)
    try:
        yield
    finally:
        await brokers.start(broker_id)


async def start_tasks(processing, count):
    """Return the next handlers that start, by the value of their record."""
    tasks = [await processing.open("take") for _ in range(count)]
    return {record_of(await task.result()).value: task for task in tasks}


async def write_keyed(scene, *values):
    """Write values to partition 0. The first byte of each is its key."""
    async with scene.python.producer() as producer:
        for value in values:
            producer.send_nowait(scene.name, value, key=value[:1], partition=0)


# -- an acknowledgement waits for the outputs


@scenario
async def test_a_record_is_not_committed_while_its_output_is_pending(scene, brokers):
    await scene.create(*numbers(3))
    output, last = f"{scene.name}.out", brokers.broker_ids[-1]
    await scene.python.admin.create_topic(output, assignments=[[last]])
    producer = await scene.client.open("producer", topic=output)
    async with stopped(brokers, last):
        member = await scene.member()
        assert await read(member, 2) == numbers(2)
        await producer.ask("send", records=outgoing(b"result"), wait=False)
        assert await read(member, 1) == [b"2"]
        await eventually(scene.committed, 1)
        await asyncio.sleep(0.5)
        assert await scene.committed() == 1
    await eventually(scene.committed, 2)


@pytest.mark.parametrize("flushes", [False, True])
@scenario
async def test_a_record_whose_output_failed_unseen_is_delivered_again(scene, flushes):
    await scene.create(*numbers(2))
    producer, member = await scene.small_output(), await scene.member()
    assert await read(member, 2) == numbers(2)
    await producer.ask("send", records=outgoing(TOO_LARGE), wait=False)
    if flushes:  # the flush could be another caller's
        assert (await error_of(producer.ask("flush")))["name"] == "MessageTooLarge"
    assert (await error_of(member.ask("next")))["name"] == "MessageTooLarge"
    assert await read(member, 1) == [b"1"]
    await member.ask("close")
    assert await scene.committed() == 1


@scenario
async def test_a_failure_that_the_caller_has_taken_is_its_own_to_handle(scene):
    await scene.create(*numbers(2))
    producer, member = await scene.small_output(), await scene.member()
    assert await read(member, 1) == [b"0"]
    assert (await error_of(send(producer, outgoing(TOO_LARGE))))["name"] == "MessageTooLarge"
    assert await read(member, 1) == [b"1"]
    await eventually(scene.committed, 1)


@scenario
async def test_closing_commits_nothing_past_a_failed_output(scene):
    await scene.create(*numbers(2))
    producer, member = await scene.small_output(), await scene.member(manual_ack=True)
    assert await read(member, 1) == [b"0"]
    await producer.ask("send", records=outgoing(TOO_LARGE), wait=False)
    await member.start("ack", partition=0, offset=0).response
    await error_of(scene.client.ask("close"))
    assert await scene.committed() == 0


@scenario
async def test_a_failed_output_counts_against_its_own_job_and_only_repeats_the_others(scene):
    """A handler may send for another one, for example through a shared buffer."""
    await scene.create(b"bad", b"good")
    producer, worker = await scene.small_output(), await scene.worker(concurrency=2)
    await scene.python.admin.alter_group_config(scene.name, {"queue.retry.backoff.ms": 600_000})
    jobs = await start_tasks(worker, 2)
    await producer.ask("send", records=outgoing(TOO_LARGE), wait=False, **{"as": jobs[b"bad"].id})
    for value in (b"good", b"bad"):
        await jobs[value].ask("finish")
    await (await start_tasks(worker, 1))[b"good"].ask("finish")
    await eventually(scene.depth, 1)
    assert await is_waiting(worker.start("take"))


@scenario
async def test_a_failed_output_of_one_task_repeats_the_others_without_an_error(scene):
    await scene.create()
    await write_keyed(scene, b"a", b"b")
    producer, member = await scene.small_output(), await scene.member()
    processing = await member.open("process", concurrency=2)
    tasks = await start_tasks(processing, 2)
    await producer.ask("send", records=outgoing(TOO_LARGE), wait=False, **{"as": tasks[b"b"].id})
    await tasks[b"a"].ask("finish")
    repeated = (await start_tasks(processing, 1))[b"a"]
    assert await scene.committed() == 0
    await repeated.ask("finish")
    await eventually(scene.committed, 1)
    await tasks[b"b"].ask("finish")
    assert (await error_of(processing.ask("take")))["name"] == "MessageTooLarge"


@scenario
async def test_a_failed_output_of_unknown_origin_retries_the_running_job(scene):
    await scene.create(b"job")
    producer, worker = await scene.small_output(), await scene.worker()
    job = await take(worker, b"job")
    await producer.ask("send", records=outgoing(TOO_LARGE), wait=False)
    await job.ask("finish")
    await (await take(worker, b"job", 2)).ask("finish")
    await eventually(scene.depth, 0)


# -- concurrent work in a group


@scenario
async def test_manual_acknowledgements_commit_up_to_the_first_gap(scene):
    await scene.create(*numbers(5))
    member = await scene.member(manual_ack=True)
    assert await read(member, 5) == numbers(5)
    for offset in (3, 0, 2):
        await member.ask("ack", partition=0, offset=offset)
    await eventually(scene.committed, 1)
    await scene.balancer.cut()
    await scene.write(b"5")
    assert await read(member, 1) == [b"5"]
    await member.ask("ack", partition=0, offset=1)
    await eventually(scene.committed, 4)


@scenario
async def test_keys_run_concurrently_and_each_in_order(scene):
    await scene.create()
    await write_keyed(scene, b"a1", b"a2", b"b1", b"c1", b"b2")
    processing = await (await scene.member()).open("process", concurrency=4)
    tasks = await start_tasks(processing, 3)
    assert tasks.keys() == {b"a1", b"b1", b"c1"}
    following = processing.start("take")
    assert await is_waiting(following)
    await tasks[b"b1"].ask("finish")
    assert record_of(await following.result()).value == b"b2"
    for task in (following, tasks[b"c1"]):
        await task.ask("finish")
    await asyncio.sleep(0.3)
    assert await scene.committed() == 0
    await tasks[b"a1"].ask("finish")
    await (await start_tasks(processing, 1))[b"a2"].ask("finish")
    await eventually(scene.committed, 5)


@scenario
async def test_a_stuck_key_stops_no_other_partition(scene):
    await scene.create(partitions=2)
    await write_keyed(scene, *[b"a"] * 200)
    processing = await (await scene.member(max_unacknowledged=20)).open("process", concurrency=2)
    assert (await start_tasks(processing, 1)).keys() == {b"a"}
    async with scene.python.producer() as producer:
        for value in numbers(40):
            producer.send_nowait(scene.name, value, key=b"b", partition=1)
    for value in numbers(40):
        await (await start_tasks(processing, 1))[value].ask("finish")
    await eventually(scene.committed, 40)


@scenario
async def test_a_failure_stops_processing_and_its_record_is_not_committed(scene):
    await scene.create()
    await write_keyed(scene, b"a1", b"a2", b"a3")
    member = await scene.member()
    processing = await member.open("process", concurrency=2)
    await (await start_tasks(processing, 1))[b"a1"].ask("finish")
    await (await start_tasks(processing, 1))[b"a2"].ask("finish", fail="it broke")
    assert "it broke" in (await error_of(processing.ask("take")))["message"]
    await member.start("close").response
    assert await scene.committed() == 1


@scenario
async def test_a_hung_task_is_cancelled_and_retried_before_the_rest_of_its_key(scene):
    await scene.create()
    await write_keyed(scene, b"a1", b"a2")
    processing = await (await scene.member()).open("process", concurrency=2, retry=True, time_limit_ms=1_000)
    hung = (await start_tasks(processing, 1))[b"a1"]
    await eventually(partial(hung.ask, "lost"), True)
    for value in (b"a1", b"a2"):
        await (await start_tasks(processing, 1))[value].ask("finish")
    await eventually(scene.committed, 2)


@scenario
async def test_a_handover_waits_for_running_tasks_and_repeats_nothing(scene):
    await scene.create(*numbers(2), partitions=2)
    processing = await (await scene.member()).open("process", concurrency=2)
    tasks = await start_tasks(processing, 2)
    scene.client = await scene.connect()
    joined = await scene.member()
    reading = joined.start("next")
    assert await is_waiting(reading, 2)
    for task in tasks.values():
        await task.ask("finish")
    await eventually(scene.assignment_sizes, [1, 1])
    await scene.write(*numbers(2, 4), partitions=2)
    values = [record_of(*await reading.result()).value, *await start_tasks(processing, 1)]
    assert sorted(values) == numbers(2, 4)


@pytest.mark.parametrize("language", LIBRARY_LANGUAGES)  # Python's membership does not end with a connection
@scenario
async def test_a_member_reconnects_during_a_record_and_its_transaction_commits(scene):
    await scene.create(*numbers(2))
    output, member = await scene.create_output(), await scene.member()
    assert await read(member, 1) == [b"0"]
    (before,) = await scene.members()
    await scene.balancer.cut()

    async def has_reconnected():
        return [each.member_id != before.member_id for each in await scene.members()] == [True]

    await eventually(has_reconnected, True)
    await asyncio.sleep(1)  # the new stream delivers the record's new cursor
    assert await scene.transact([member], (output, b"result"))
    assert await read(member, 1) == [b"1"]


# -- jobs


@scenario
async def test_a_hung_job_fails_at_its_time_limit_and_frees_its_slot(scene):
    await scene.create(b"job")
    worker = await scene.worker(time_limit_ms=500)
    await scene.python.admin.alter_group_config(scene.name, {"queue.retry.errors": "TimeLimitExceeded=reject"})
    hung = await take(worker, b"job")
    (letter,) = await scene.dead_letters()
    assert letter.error.startswith("TimeLimitExceeded") and await hung.ask("lost")
    await scene.write(b"next")
    await take(worker, b"next")


@scenario
async def test_an_error_reaches_the_rules_and_the_dead_letter_with_its_class(scene):
    await scene.create(b"job")
    await scene.python.admin.alter_group_config(scene.name, {"queue.retry.errors": "BadAddress=reject"})
    await (await take(await scene.worker(), b"job")).ask("finish", fail="no street", **{"raise": True})
    (letter,) = await scene.dead_letters()
    assert letter.delivery_count == 1 and letter.error.startswith("BadAddress") and "no street" in letter.error
    (traceback,) = [each.traceback async for each in scene.python.dead_letters.read(scene.name)]
    assert scene.language == "go" or "driver" in traceback.lower()  # a Go error has no stack


@scenario
async def test_prefetched_jobs_go_to_an_idle_worker_without_a_failure(scene):
    await scene.create(*numbers(200))
    busy = await scene.worker()
    backoff = {"queue.retry.backoff.ms": 600_000}
    await scene.python.admin.alter_group_config(scene.name, backoff)  # so that a failure outlasts the test
    for _ in range(150):
        await (await busy.open("take")).ask("finish")
    await busy.open("take")
    idle = await scene.client.open("work", topic=scene.name, group=scene.name, concurrency=50)
    assert len(await start_tasks(idle, 49)) == 49


@scenario
async def test_closing_ends_at_its_deadline_and_cancels_the_handler(scene):
    await scene.create(b"job")
    job = await take(await scene.worker(), b"job")
    await error_of(scene.client.ask("close", deadline_ms=300))
    await eventually(partial(job.ask, "lost"), True)
    assert await scene.depth() == 1


# -- sending


@scenario
async def test_priority_time_to_live_and_message_id_have_their_effect(scene):
    await scene.create()
    producer = await scene.producer()
    await send(producer, [{"value": b"expired", "ttl_ms": 1}, {"value": b"low"}, {"value": b"high", "priority": 5}])
    first, again = [(await send(producer, [{"value": b"once", "message_id": "m"}]))[0] for _ in range(2)]
    assert (first["offset"], first["duplicate"], again["offset"], again["duplicate"]) == (3, False, 3, True)
    assert await read(await scene.reader(), 3) == [b"low", b"high", b"once"]
    await scene.python.admin.alter_group_config(scene.name, {"queue.priority.max": 9})
    await take(await scene.worker(), b"high")


@scenario
async def test_a_message_id_has_the_same_partition_as_in_python(scene):
    await scene.create(partitions=7)
    async with scene.python.producer() as python:
        for number in range(10):
            await python.send(scene.name, b"", message_id=f"é{number}")
    results = await send(await scene.producer(), [{"value": b"", "message_id": f"é{n}"} for n in range(10)])
    assert all(result["duplicate"] for result in results)


@scenario
async def test_keys_keep_their_order_while_partitions_are_added(scene):
    await scene.create(partitions=2)
    producer = await scene.producer()
    records = [{"key": b"%d" % (int(value) % 20), "value": value} for value in numbers(400)]
    await send(producer, records[:200])
    await scene.python.admin.create_partitions(scene.name, 5)
    results = await send(producer, records[200:])
    async with scene.python.producer() as python:
        expected = [(await python.send(scene.name, b"", key=key)).partition for key in numbers(20)]
    assert [result["partition"] for result in results] == expected * 10
    for key in range(20):
        offsets = [result["offset"] for result in results[key::20]]
        assert offsets == sorted(offsets)
    assert await scene.count() == 420


@scenario
async def test_an_offline_partition_does_not_stall_the_others(scene, brokers):
    first, _, last = brokers.broker_ids
    await scene.python.admin.create_topic(scene.name, assignments=[[first], [last]])
    producer = await scene.producer()
    await send(producer, [{"value": b"0", "partition": 1}])
    async with stopped(brokers, last):
        stuck = producer.start("send", records=[{"value": b"1", "partition": 1}])
        assert await is_waiting(stuck, 1)
        for value in numbers(20):
            await send(producer, [{"value": value, "partition": 0}, {"value": value}])
    assert [(each["partition"], each["offset"]) for each in await stuck.result()] == [(1, 1)]


# -- operations


@scenario
async def test_topics_are_created_and_described_and_lag_is_read(scene):
    create = partial(scene.client.ask, "create_topic", name=scene.name, partitions=2)
    created = await create(config={"retention.ms": "3600000"})
    assert [(each["partition"], len(each["replicas"])) for each in created["partitions"]] == [(0, 3), (1, 3)]
    assert (await error_of(create()))["name"] == "TopicAlreadyExists"
    for topic in (await create(exist_ok=True), await scene.client.ask("describe_topic", name=scene.name)):
        assert topic["config"]["retention.ms"] == "3600000"
    refused = await error_of(scene.client.ask("describe_topic", name=FORBIDDEN))
    assert refused["name"] == "TopicAuthorizationFailed"

    await scene.write(*numbers(10), partitions=2)
    member = await scene.member()
    await read(member, 4)
    await member.ask("close")
    lags = await scene.client.ask("lag", group=scene.name)
    assert ([each["end_offset"] for each in lags], sum(each["lag"] for each in lags)) == ([5, 5], 7)


@scenario
async def test_a_service_follows_its_password_file(scene, tmp_path):
    user, file, admin = scene.name, tmp_path / "password", scene.python.admin
    await scene.create()
    await admin.create_user(user, PASSWORD)
    rights = [(operation, ResourceType.TOPIC) for operation in (AclOperation.READ, AclOperation.WRITE)]
    await admin.create_acls([Acl.allow(f"User:{user}", *right, scene.name) for right in rights])
    file.write_text(f"{PASSWORD}\n")
    scene.client = await scene.connect(user=user, password=None, password_file=str(file))
    producer, reader = await scene.producer(), await scene.reader()
    await send(producer, outgoing(b"0"))
    assert await read(reader, 1) == [b"0"]
    await admin.set_password(user, " the second password ")
    reading = reader.start("next")
    # A connection with the old password lasts for up to a few seconds.
    count = 1
    while not await is_waiting(sending := producer.start("send", records=outgoing(b"%d" % count)), 5):
        assert [each.get("offset") for each in await sending.result()] == [count]
        count += 1
        await asyncio.sleep(0.2)
    assert await scene.count() == count
    file.write_bytes(b" the second password \r\n")
    assert [each.get("offset") for each in await sending.result()] == [count]
    assert [record_of(*await reading.result()).value, *await read(reader, count - 1)] == numbers(1, count + 1)

"""The bodies that queues read, decompress, deliver and copy at one time are bounded, and users take turns."""

import asyncio

import pytest
from support.broker.coordinator_bench import TOPIC_ID, in_virtual_time
from support.broker.queue_broker import TOPIC, QueueBroker

from logcluster.broker.leases.leader import LeaseLeader
from logcluster.broker.queues import bodies, log_reader
from logcluster.broker.queues.inspection import QueueInspector
from logcluster.broker.requests.typed_records import Unpacker
from logcluster.record.compression import Compression
from logcluster.wire.gen.logcluster.internal.v1 import leases_pb2 as pb

BODY = bytes(100_000)


def name(group):
    return pb.LedPartition(topic=TOPIC, topic_id=TOPIC_ID, group=group, user=group[0])


def leader(bench):
    return LeaseLeader(bench.queues, new_key=lambda: bytes(16))


def lease(bench, group, count=1):
    request = pb.StartLeasesRequest(queue=name(group), count_max=count, lease_ms=60_000)
    return asyncio.create_task(leader(bench).start(request, 30_000))


def shrink(bench, share_bytes):
    pool = bench.queues.environment.pools["queue_bodies"]
    pool.bytes_max, pool._has_shares = 2 * share_bytes, lambda: True
    return pool


async def joined(bench):
    await bench.join()
    (queue,) = bench.queues.group("g").queues.values()
    return queue


@in_virtual_time
async def test_leases_wait_at_their_owners_share_and_other_users_do_not():
    async with QueueBroker() as bench:
        pool, groups = shrink(bench, 550_000), [*(f"a{number}" for number in range(8)), "b"]
        for _ in range(2):
            bench.produce(BODY)
        for group in groups:
            await lease(bench, group)
        bench.keeper.gate.clear()
        calls = [lease(bench, group) for group in groups]
        await bench.pass_time()
        assert [pool.held_by(user) // len(BODY) for user in "ab"] == [3, 1]
        calls.pop(3).cancel()
        await bench.pass_time(bodies.WAIT_MS_MAX + 100)
        assert pool.held_by("a") // len(BODY) == 4
        bench.keeper.gate.set()
        await bench.pass_time(100)
        assert [len(call.result().records.receipts) for call in calls] == [1] * 8
        assert not pool.used_bytes and not bench.queues.environment.bodies.waiting.users


@pytest.mark.parametrize("body", [b"small", BODY], ids=["small", "large"])
@pytest.mark.parametrize("kind", ["acquire", "lease", "peek", "lease-peek"])
@in_virtual_time
async def test_only_large_responses_wait_for_memory(kind, body):
    async with QueueBroker() as bench:
        shrink(bench, 1_000)
        bench.produce(body)
        queue = await joined(bench)
        inspector = QueueInspector(bench.queues, Unpacker(disk=bench.disk, turns=bench.turns))
        start = {
            "acquire": bench.take,
            "lease": lambda: lease(bench, "g"),
            "peek": lambda: inspector.peek("g", name("g"), 0, 1, first_bytes_max=2 * len(BODY), timeout_ms=1_000),
            "lease-peek": lambda: leader(bench).peek(pb.PeekVisibleRequest(queue=name("g"), count_max=1), 1_000),
        }[kind]
        async with queue.reader.reserve(10**6, 10**6):
            call = asyncio.ensure_future(start())
            await bench.pass_time(100)
            assert call.done() == (body != BODY)
        await bench.pass_time(100)
        assert call.result()


@in_virtual_time
async def test_dead_letters_wait_for_a_share_of_their_own():
    async with QueueBroker() as bench:
        pool = shrink(bench, 1_000)
        bench.produce(BODY)
        async with (await joined(bench)).reader.reserve(1, 1, is_copy=True):
            await asyncio.wait_for(bench.take(), 0.1)
            await bench.settle("w1", 0, kind="reject")
            await bench.pass_time(100)
            assert not bench.letters.sent
            bench.keeper.gate.clear()
        await bench.pass_time(100)
        assert pool.used_bytes > len(BODY)
        bench.keeper.gate.set()
        await bench.pass_time(100)
        assert [letter.value for letter in bench.letters.read()] == [BODY] and not pool.used_bytes


@in_virtual_time
async def test_a_user_with_much_unread_output_gets_short_responses():
    async with QueueBroker() as bench:
        bench.produce(BODY, BODY, BODY)
        buffers = bench.queues.environment.pools["connection_buffers"]
        buffers.add("a", buffers.share_bytes)
        assert [len((await lease(bench, user, 3)).records.receipts) for user in "ab"] == [1, 3]


@in_virtual_time
async def test_large_batches_are_decompressed_one_at_a_time_and_users_take_turns(monkeypatch):
    monkeypatch.setattr(log_reader, "BATCH_SIZE_BYTES_MAX", 1_000)
    async with QueueBroker() as bench:

        async def run_slowly(work):
            if isinstance(result := work(), log_reader.HeldBatch):
                await bench.pass_time(100)
            return result

        monkeypatch.setattr(bench.disk, "run", run_slowly)
        bench.produce(BODY, compression=Compression.ZSTD)
        calls = {group: lease(bench, group) for group in ("a1", "a2", "a3", "a4", "b")}
        await bench.pass_time(250)
        assert [group[0] for group, call in calls.items() if call.done()] == ["a", "b"]
        assert all([(await call).records.receipts for call in calls.values()])


@in_virtual_time
async def test_a_search_ends_at_its_size_limit_and_no_record_is_taken_for_deleted(monkeypatch):
    monkeypatch.setattr(log_reader, "FOUND_SIZE_BYTES_MAX", 2 * len(BODY))
    async with QueueBroker() as bench:
        for _ in range(5):
            bench.produce(BODY, compression=Compression.ZSTD)
        reader = (await joined(bench)).reader
        portions, gone = await reader.look(list(range(5)))
        assert (len(portions), gone) == (2, [])
        assert len(await reader.scan(0, 5, lambda _: True)) == 2
        reader.window.clear()
        for offsets in ([0, 1], [2, 3], [4]):
            (part,) = await bench.take(wait_ms=100)
            assert list(part.acquired.offsets) == offsets and not reader.is_waiting_for_store


@in_virtual_time
async def test_scattered_records_do_not_keep_their_decompressed_batches(monkeypatch):
    monkeypatch.setattr(log_reader, "WINDOW_SIZE_BYTES_MAX", 1)
    async with QueueBroker() as bench:
        for _ in range(3):
            bench.produce(BODY, BODY, compression=Compression.ZSTD)
        portions, _ = await (await joined(bench)).reader.look([0, 2, 5])
        assert [list(portion.batch.cut.offsets) for portion in portions] == [[0, 1], [2], [5]]

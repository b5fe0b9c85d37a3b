"""Leases, delays, FIFO order and de-duplication in a simulated cluster, through brokers that do not lead the queue."""

from __future__ import annotations

import asyncio
import itertools
import json
from dataclasses import replace
from types import SimpleNamespace
from unittest import mock

import pytest

from logcluster.broker.coordinators.queues.state_client import QueueStates
from logcluster.broker.leases import deduplication, leader
from logcluster.broker.queues import stalls
from logcluster.broker.queues.host import LocalQueues
from logcluster.core.cloud.records import delivered_attributes, details_of
from logcluster.model.cloud.messages import MessageAttribute, NewMessage
from logcluster.model.cloud.queues import Redrive
from logcluster.model.errors import (
    InvalidConfig,
    LeaderNotAvailable,
    Overloaded,
    PreconditionFailed,
    QueueNotFound,
    TopicAuthorizationFailed,
    UnknownTopicId,
)
from logcluster.model.header_names import MESSAGE_ID_HEADER
from logcluster.model.routing.messages import Message
from logcluster.node.components.leases import LeasesComponent
from logcluster.node.components.queues import Queues
from logcluster.protocols.sqs.core.aws.message_attributes import AttributeFilter
from logcluster.protocols.sqs.queues.component import CloudMessaging
from tests.support.sim.cloud_queues import CALLER, CloudCluster


class Scene(CloudCluster):
    """Sends every request to a running broker that does not lead the queue."""

    def other(self, queue):
        running = [number for number, node in self.nodes.items() if node.node is not None]
        return next(number for number in running if number != self.leader_of(queue, running[0]))

    def start(self, method, queue, *arguments, **options):
        node = self.nodes[self.other(queue)]
        messages = node.node.components.require(CloudMessaging).messages
        return node.process.spawn(getattr(messages, method)(CALLER, queue, *arguments, **options), name="test")

    async def send(self, queue, *bodies, **fields):
        return await self.start("send", queue, [NewMessage(body.encode(), **fields) for body in bodies])

    def receive(self, queue, count=10, hidden_s=30, wait_s=0, **options):
        return self.start("receive", queue, count_max=count, visibility_timeout_s=hidden_s, wait_s=wait_s, **options)

    async def bodies(self, queue, **options):
        return [message.body.decode() for message in await self.receive(queue, **options)]

    def delete(self, queue, *messages, late="if-free"):
        return self.start("delete", queue, [message.receipt_handle for message in messages], late=late)

    async def change(self, queue, message, hidden_s):
        return (await self.start("change_visibility", queue, [(message.receipt_handle, hidden_s)]))[0]

    async def fail_over(self, queue):
        witness = self.other(queue)
        old = self.leader_of(queue, witness)
        self.nodes[old].crash()
        await self.wait(lambda: self.leader_of(queue, witness) not in (old, None))

    async def sleep(self, seconds):
        await self.world.sleep_ms(int(seconds * 1000))


def scenario(function):
    def test():
        Scene().run(function)

    return test


@scenario
async def test_a_lease_and_its_receipt_survive_a_failover(scene):
    queue = await scene.create("q")
    sent = await scene.send(queue, "a", "b", "c")
    a, b, c = await scene.receive(queue, hidden_s=6)
    assert [one.message_id for one in sent] == [one.message_id for one in (a, b, c)]
    assert await scene.change(queue, c, 3_600) == "done"
    await scene.fail_over(queue)
    assert await scene.bodies(queue) == []
    assert await scene.start("count", queue) == (0, 3, 0)
    assert await scene.delete(queue, a, a) == ["done", "done"]
    assert await scene.delete(queue, a) == ["finished"]
    (again,) = await scene.receive(queue, wait_s=20)
    assert (again.body, again.receive_count, again.first_received_ms) == (b"b", 2, b.first_received_ms)
    assert again.visible_at_ms - 30_000 >= b.visible_at_ms
    assert await scene.change(queue, b, 1) == "expired"
    assert await scene.delete(queue, b) == ["expired"]
    assert await scene.delete(queue, b, late="always") == ["done"]
    assert await scene.change(queue, c, 43_200) == "too-long"


@scenario
async def test_a_receipt_is_valid_only_unchanged_and_in_its_own_queue(scene):
    first, second = await scene.create("first"), await scene.create("second")
    await scene.send(first, "a", "b")
    await scene.send(second, "a")
    (mine, _), (foreign,) = await scene.receive(first), await scene.receive(second)
    handle = mine.receipt_handle
    forged = ["", "x", handle.upper(), handle[:23] + "1" + handle[24:], "f" * 64, foreign.receipt_handle]
    assert await scene.start("delete", first, forged, late="always") == ["invalid"] * 6
    assert await scene.start("count", first) == (0, 2, 0)


@scenario
async def test_a_replaced_leader_does_not_refuse_the_receipts_of_its_successor(scene):
    queue = await scene.create("q")
    await scene.send(queue, "a")
    await scene.receive(queue, hidden_s=1)
    old = scene.nodes[scene.leader_of(queue)]
    witness = scene.other(queue)
    for node in scene.nodes.values():
        if node is not old:
            scene.world.cut(old.name, node.name)
            scene.world.cut(node.name, old.name)
    await scene.wait(lambda: scene.leader_of(queue, witness) not in (old.node_id, None))
    messages = scene.nodes[witness].node.components.require(CloudMessaging).messages
    (again,) = await scene.on(witness, messages.receive(CALLER, queue, count_max=1, visibility_timeout_s=60, wait_s=9))
    stale = old.node.components.require(CloudMessaging).messages
    change = old.process.spawn(stale.change_visibility(CALLER, queue, [(again.receipt_handle, 90)]), name="test")
    await scene.sleep(1)
    scene.world.heal_all()
    assert await change == ["done"]


@scenario
async def test_a_delayed_message_is_counted_and_waits_across_a_failover(scene):
    queue = await scene.create("q", delay_s=5)
    await scene.send(queue, "late")
    await scene.send(queue, "now", delay_s=0)
    assert await scene.start("count", queue) == (1, 0, 1)
    await scene.fail_over(queue)
    assert await scene.bodies(queue) == ["now"]
    (late,) = await scene.receive(queue, wait_s=20)
    assert 5_000 <= late.first_received_ms - late.sent_ms < 5_500


@scenario
async def test_priorities_order_a_backlog_but_do_not_shorten_a_delay(scene):
    queue = await scene.create("q")
    await scene.send(queue, *["normal"] * 3_000, priority=8)
    await scene.send(queue, "delayed", priority=1, delay_s=60)
    await scene.send(queue, "urgent", priority=2)
    assert [one.body for one in await scene.start("peek", queue, count_max=2)] == [b"urgent", b"normal"]
    assert await scene.bodies(queue) == ["urgent"]
    await scene.fail_over(queue)
    assert await scene.bodies(queue) == ["normal"] * 10


@scenario
async def test_a_message_without_a_priority_ranks_with_the_default(scene):
    queue = await scene.create("q")
    await scene.send(queue, "received before")
    await scene.receive(queue, hidden_s=0)
    await scene.send(queue, *["lowest"] * 600, priority=16)
    await scene.send(queue, "plain")
    await scene.send(queue, "high", priority=7)
    assert await scene.bodies(queue) == ["high"]
    assert await scene.bodies(queue) == ["received before", "plain"]
    await scene.fail_over(queue)
    assert await scene.bodies(queue) == ["lowest"] * 10


@scenario
async def test_operators_empty_a_queue_with_its_leases_but_cannot_shorten_its_retention(scene):
    queue = await scene.create("q.fifo", is_content_deduplicated=True)
    await scene.send(queue, "a", group_id="g")
    await scene.receive(queue, hidden_s=600)
    async with scene.world.connect(scene.world.driver) as client:
        await client.admin.delete_records({(queue.topic, 0): None})
        with pytest.raises(InvalidConfig, match="SetQueueAttributes"):
            await client.admin.alter_topic(queue.topic, {"retention.ms": "1000"})
    await scene.send(queue, "b", group_id="g")
    assert await scene.bodies(queue, wait_s=2) == ["b"]


@scenario
async def test_a_group_is_locked_while_any_of_its_messages_is_in_flight(scene):
    queue = await scene.create("q.fifo", is_content_deduplicated=True)
    await scene.send(queue, "a1", "a2", "a3", group_id="a")
    await scene.send(queue, "b1", group_id="b")
    a1, a2 = await scene.receive(queue, count=2)
    assert (a1.body, a2.body) == (b"a1", b"a2")
    assert await scene.change(queue, a1, 0) == "done"
    assert await scene.bodies(queue) == ["b1"]
    await scene.fail_over(queue)
    assert await scene.bodies(queue) == []
    assert await scene.delete(queue, a2) == ["done"]
    assert await scene.bodies(queue, wait_s=1) == ["a1", "a3"]


@scenario
async def test_a_repeated_attempt_receives_the_same_messages_from_a_new_leader(scene):
    queue = await scene.create("q.fifo", is_content_deduplicated=True)
    await scene.send(queue, "1", "2", group_id="a")
    first = await scene.receive(queue, attempt_id="try")
    await scene.fail_over(queue)
    assert await scene.bodies(queue, attempt_id="other") == []
    assert [one[:3] for one in await scene.receive(queue, attempt_id="try")] == [one[:3] for one in first]


@scenario
async def test_a_duplicate_is_recognized_after_deletion_and_failover(scene):
    queue = await scene.create("q.fifo")
    first, repeated = await scene.send(queue, "a", "b", group_id="g", deduplication_id="id")
    (message,) = await scene.receive(queue)
    assert first == repeated == (message.message_id, message.sequence_number)
    await scene.delete(queue, message)
    await scene.fail_over(queue)
    assert await scene.send(queue, "c", group_id="other", deduplication_id="id") == [first]
    assert await scene.bodies(queue) == []


@scenario
async def test_a_message_id_is_forgotten_when_its_window_ends(scene):
    async with scene.world.connect(scene.world.driver) as client:
        topic = await client.admin.create_topic("t", partitions=1, config={"message.deduplication.ms": "2000"})
    leases = scene.nodes[0].node.components.require(LeasesComponent).leases
    message = Message(None, b"a", [(MESSAGE_ID_HEADER, b"id")])
    results = []
    for _ in range(3):
        results += await scene.on(0, leases.append_once("t", topic.topic_id, 0, [message]))
        await scene.sleep(1.2)
    assert [(one.offset, one.is_duplicate) for one in results] == [(0, False), (0, True), (1, False)]


def test_new_message_ids_are_refused_at_their_limit(monkeypatch):
    monkeypatch.setattr(deduplication, "PARTITION_IDS_MAX", 2)

    async def run(scene):
        queue = await scene.create("q.fifo", is_content_deduplicated=True)
        sent = await scene.send(queue, "a", "b", group_id="g")
        with pytest.raises(Overloaded, match="limit of 2 message IDs"):
            await scene.send(queue, "c", group_id="g")
        assert await scene.send(queue, "b", group_id="g") == sent[1:]

    Scene().run(run)


@scenario
async def test_a_dead_letter_keeps_its_identity(scene):
    letters = await scene.create("letters.fifo")
    queue = await scene.create("q.fifo", redrive=Redrive("letters.fifo", 2))
    attributes = [MessageAttribute("dlq.topic", "Number.int", b"7")]
    (sent,) = await scene.send(queue, "a", group_id="g", deduplication_id="id", attributes=attributes)
    (first,) = await scene.receive(queue, hidden_s=0)
    assert await scene.bodies(queue, hidden_s=1, wait_s=1) == ["a"]
    (letter,) = await scene.receive(letters, wait_s=20)
    assert (letter.message_id, letter.sent_ms, letter.attributes) == (sent.message_id, first.sent_ms, attributes)
    assert (letter.receive_count, letter.source_queue, letter.group_id) == (3, "q.fifo", "g")
    assert await scene.bodies(queue) == []


@scenario
async def test_a_purge_removes_hidden_and_delayed_messages(scene):
    queue = await scene.create("q")
    await scene.send(queue, "hidden", "visible")
    await scene.send(queue, "delayed", delay_s=2)
    (hidden,) = await scene.receive(queue, count=1, hidden_s=2)
    await scene.start("purge", queue)
    await scene.fail_over(queue)
    assert await scene.bodies(queue, wait_s=3) == []
    assert await scene.change(queue, hidden, 5) == "finished"


@scenario
async def test_an_open_transaction_is_reported_and_a_purge_does_not_pretend_to_pass_it(scene):
    queue = await scene.create("q")
    async with scene.world.connect(scene.world.driver) as client, client.producer(transactional_id="t") as producer:
        async with producer.transaction() as transaction:
            await transaction.send(queue.topic, b"uncommitted")
            await scene.send(queue, "behind")
            assert await scene.bodies(queue) == []
            assert not (await client.admin.queues.describe(queue.topic)).stalls
            with pytest.raises(PreconditionFailed, match="open transaction"):
                await scene.start("purge", queue)
            await scene.sleep(stalls.OPEN_TRANSACTION_MS / 1000)
            (stall,) = (await client.admin.queues.describe(queue.topic)).stalls
            assert (stall.reason, stall.is_fault) == ("open-transaction", False)
            purge = scene.start("purge", queue)
            await scene.sleep(0.5)
        await purge
        assert await scene.bodies(queue, wait_s=1) == []
        assert not (await client.admin.queues.describe(queue.topic)).stalls


@scenario
async def test_short_transactions_in_a_row_are_no_stall(scene):
    queue = await scene.create("q")
    async with scene.world.connect(scene.world.driver) as client, client.producer(transactional_id="t") as producer:
        for _ in range(3):
            async with producer.transaction() as transaction:
                await transaction.send(queue.topic, b"uncommitted")
                await scene.bodies(queue)
                await scene.sleep(0.6 * stalls.OPEN_TRANSACTION_MS / 1000)
                assert not (await client.admin.queues.describe(queue.topic)).stalls


@scenario
async def test_waiting_polls_share_one_request_and_a_cancelled_one_takes_nothing(scene):
    queue = await scene.create("q")
    await scene.bodies(queue)
    polls = [scene.receive(queue, count=1, wait_s=20) for _ in range(4)]
    await scene.sleep(0.2)
    host = scene.nodes[scene.leader_of(queue)].node.components.require(Queues).host
    (driver,) = host.awake(queue.topic).queues.values()
    assert len(driver.changed._waiters) == 1
    scene.call(scene.other(queue), polls.pop(0).cancel)
    await scene.send(queue, "a")
    assert [one.body for one in await polls[0]] == [b"a"]
    await scene.fail_over(queue)
    await scene.send(queue, "b")
    (done,), (waiting,) = await asyncio.wait(polls[1:], timeout=3)
    assert [one.body for one in done.result()] == [b"b"]
    await scene.ask("delete", "q", via=scene.other(queue))
    with pytest.raises(QueueNotFound):
        await waiting


@scenario
async def test_a_receive_that_is_cancelled_before_its_response_hides_nothing(scene):
    queue = await scene.create("q")
    await scene.send(queue, "a")
    node = scene.nodes[scene.leader_of(queue)]
    messages = node.node.components.require(CloudMessaging).messages
    call = messages.receive(CALLER, queue, count_max=1, visibility_timeout_s=600, wait_s=0)
    receive = node.process.spawn(call, name="test")
    (driver,) = node.node.components.require(Queues).host.awake(queue.topic).queues.values()
    while not driver.core.leases.count:
        await asyncio.sleep(0.0001)
    node.process.call(receive.cancel)
    (message,) = await scene.receive(queue, wait_s=5)
    assert message.receive_count == 1


def spy_on(monkeypatch, method):
    """Return the list of the requests that reach a method of any leader."""
    requests, original = [], getattr(leader.LeaseLeader, method)

    def record(self, request, timeout_ms):
        requests.append(request)
        return original(self, request, timeout_ms)

    monkeypatch.setattr(leader.LeaseLeader, method, record)
    return requests


def test_concurrent_receives_and_deletions_share_requests_but_not_results(monkeypatch):
    starts, settles = spy_on(monkeypatch, "start"), spy_on(monkeypatch, "settle")

    async def run(scene):
        queue = await scene.create("q")
        await scene.send(queue, *"abcdefg")
        receives = [scene.receive(queue, count=count) for count in (1, 2, 3)]
        (a,), (b, c), rest = await asyncio.gather(*receives)
        assert [one.body for one in (a, b, c, *rest)] == [b"a", b"b", b"c", b"d", b"e", b"f"]
        assert [request.count_max for request in starts] == [6]
        forged = b._replace(receipt_handle=b.receipt_handle[:32] + "0" * 32)
        outcomes = await asyncio.gather(scene.delete(queue, a), scene.delete(queue, forged, c))
        assert (outcomes, len(settles)) == ([["done"], ["invalid", "done"]], 1)

        await scene.send(queue, "h")
        await asyncio.gather(scene.receive(queue, count=1, hidden_s=1), scene.receive(queue, count=1, hidden_s=60))
        assert len(await scene.receive(queue, wait_s=3)) == 1

    Scene().run(run)


@scenario
async def test_concurrent_receives_do_not_divide_a_fifo_group(scene):
    queue = await scene.create("q.fifo", is_content_deduplicated=True)
    await scene.send(queue, "a", "b", group_id="g")
    received = await asyncio.gather(scene.receive(queue, count=1), scene.receive(queue, count=1))
    assert [one.body for some in received for one in some] == [b"a"]


@scenario
async def test_the_share_of_a_cancelled_receive_is_released(scene):
    await scene.create("dead")
    queue = await scene.create("q", redrive=Redrive("dead", 1))
    await scene.send(queue, "a", "b")
    cancelled, kept = (scene.receive(queue, count=1, hidden_s=600) for _ in range(2))
    (driver,) = (
        scene.nodes[scene.leader_of(queue)].node.components.require(Queues).host.awake(queue.topic).queues.values()
    )
    while not driver.core.leases.count:
        await asyncio.sleep(0.0001)
    scene.call(scene.other(queue), cancelled.cancel)
    assert [one.body for one in await kept] == [b"b"]
    assert [(one.body, one.receive_count) for one in await scene.receive(queue, wait_s=5)] == [(b"a", 1)]


@pytest.mark.parametrize("wait_s", [0, 1])
def test_a_receive_is_not_empty_because_another_has_filled_their_response(monkeypatch, wait_s):
    monkeypatch.setattr(leader, "RESPONSE_SIZE_BYTES_MAX", 5_000)

    async def run(scene):
        queue = await scene.create("q")
        await scene.send(queue, "x" * 3_000, "y" * 3_000)
        received = await asyncio.gather(*(scene.receive(queue, wait_s=wait_s) for _ in range(2)))
        assert [len(some) for some in received] == [1, 1]

    Scene().run(run)


def test_records_that_do_not_fit_a_response_are_not_leased(monkeypatch):
    monkeypatch.setattr(leader, "RESPONSE_SIZE_BYTES_MAX", 5_000)

    async def run(scene):
        queue = await scene.create("q")
        await scene.send(queue, "x" * 3_000, "y" * 3_000, *["small"] * 20)
        assert await scene.bodies(queue) == ["x" * 3_000]
        second = (await scene.receive(queue))[0]
        assert (second.body, second.receive_count) == (b"y" * 3_000, 1)

    Scene().run(run)


@scenario
async def test_a_record_of_another_producer_is_a_valid_message(scene):
    queue = await scene.create("q")
    headers = [("text", b"hello"), ("raw", b"\xff"), ("bad name", b"x"), ("sqs.type.text", b"Unknown")]
    headers.append(("dlq.topic", b"made-up"))
    async with scene.world.connect(scene.world.driver) as client, client.producer() as producer:
        await producer.send(queue.topic, b"\x00\xff", key=b"\x01", headers=headers)
        await producer.send(queue.topic, b"")
    binary, empty = await scene.receive(queue, hidden_s=0)
    assert (binary.body, binary.group_id) == (b"AP8=", "AQ==")
    assert binary.sent_ms >= empty.sent_ms - 1_000
    assert binary.attributes == [
        ("text", "Binary", b"hello"),
        ("raw", "Binary", b"\xff"),
        ("logcluster.encoding", "String", b"base64"),
        ("logcluster.headers", "String", b'[["bad name", "x"]]'),
    ]
    assert (empty.body, empty.attributes) == (b" ", [("logcluster.encoding", "String", b"empty")])
    assert [one.message_id for one in await scene.receive(queue, wait_s=1)] == [binary.message_id, empty.message_id]


@scenario
async def test_a_leader_that_has_not_heard_of_a_queue_does_not_make_it_deleted(scene):
    queue = await scene.create("q")
    with mock.patch.object(LocalQueues, "leadership", side_effect=UnknownTopicId), pytest.raises(LeaderNotAvailable):
        await scene.receive(queue)
    assert await scene.receive(queue) == []


def test_headers_that_are_no_attributes_are_listed_in_one():
    headers = [("hop", b"a"), ("a b", b"\xff"), ("hop", b"b"), ("empty", b""), ("none", None), ("AWS.x", b"1")]
    hop, listed = AttributeFilter(["All"]).apply(delivered_attributes(details_of(headers), None))
    assert (hop, listed.name) == (("hop", "String", b"b"), "logcluster.headers")
    assert json.loads(listed.value) == [
        ["a b", {"$bytes": "/w=="}], ["hop", "a"], ["empty", ""], ["none", None], ["AWS.x", "1"],
    ]  # fmt: skip


def test_sqs_returns_only_attributes_that_it_would_accept():
    details = details_of([("AWS.x", b"1"), ("n", b"abc"), ("sqs.type.n", b"Number")])
    assert AttributeFilter(["All"]).apply(details.attributes) == [("n", "String", b"abc")]


@scenario
async def test_a_poll_whose_caller_lost_its_rights_leaves_the_message_to_others(scene):
    queue = await scene.create("q")
    node = scene.nodes[0]
    messages, checks = node.node.components.require(CloudMessaging).messages, itertools.count()

    def check(*_):
        if next(checks) >= 2:
            raise TopicAuthorizationFailed

    revoking = replace(messages, access=SimpleNamespace(check=check))
    poll = revoking.receive(CALLER, queue, count_max=1, visibility_timeout_s=600, wait_s=9)
    waiting = node.process.spawn(poll, name="test")
    await scene.send(queue, "a")
    with pytest.raises(TopicAuthorizationFailed):
        await waiting
    assert await scene.bodies(queue) == ["a"]


@scenario
async def test_a_planned_leader_change_swallows_no_lease(scene):
    queue = await scene.create("q")
    await scene.send(queue, *map(str, range(10)))
    received, write = [], QueueStates.write

    async def write_and_respond_slowly(*arguments, **options):
        await write(*arguments, **options)
        await asyncio.sleep(1)

    async with scene.world.connect(scene.world.driver) as client:
        received += await scene.receive(queue, count=1, hidden_s=600)
        with mock.patch.object(QueueStates, "write", write_and_respond_slowly):
            receiving = scene.receive(queue, count=1, hidden_s=600)
            await scene.sleep(0.1)
            await client.admin.drain_broker(old := scene.leader_of(queue))
            await scene.wait(lambda: scene.leader_of(queue) != old)
            assert not receiving.done()
            received += await receiving
    received += await scene.receive(queue, hidden_s=600)
    assert sorted(int(message.body) for message in received) == [*range(10)]
    assert set(await scene.delete(queue, *received, late="never")) == {"done"}

"""The MNS SDK for Python against three brokers, alone and together with boto3."""

from __future__ import annotations

import hashlib
import itertools
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import boto3
import pytest
from mns.account import AccountMeta
from mns.message_property import MessagePropertyValue
from mns.mns_request import ListQueueRequest, ListQueueResponse
from mns.queue import Message, QueueMeta
from mns.subscription import SubscriptionMeta
from mns.topic import TopicMeta
from support.mns_sdk import WAIT_S, raw, refused
from typer.testing import CliRunner

from logcluster.cli.app import app
from logcluster.testing import InProcessCluster

pytestmark = [pytest.mark.small, pytest.mark.filterwarnings("ignore:Call to deprecated:DeprecationWarning")]
numbers = itertools.count()


@pytest.fixture(scope="module")
def cluster():
    with InProcessCluster(sqs=True) as cluster:
        yield cluster


@pytest.fixture
def queues(cluster, connect):
    """A new queue, as seen through each broker."""
    name = f"queue-{next(numbers)}"
    found = [connect(url).get_queue(name) for url in cluster.sqs_urls]
    found[0].create(QueueMeta(vis_timeout=600))
    for queue in found:
        queue.set_encoding(False)
    return found


@pytest.fixture
def sqs(cluster, monkeypatch):
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    keys = {"aws_access_key_id": "dummy", "aws_secret_access_key": "dummy"}
    with closing(boto3.client("sqs", endpoint_url=cluster.sqs_urls[1], region_name="us-east-1", **keys)) as client:
        yield client


def counts(queue):
    meta = queue.get_attributes()
    return meta.active_messages, meta.inactive_messages, meta.delay_messages


def test_mns_creates_lists_changes_and_deletes_queues(cluster, connect):
    url = cluster.sqs_urls[0]
    assert [raw(url, "PUT", "/queues/listed-a")[0] for _ in range(2)] == [201, 204]
    assert raw(url, "PUT", "/queues/listed-a", b"<Queue><DelaySeconds>1</DelaySeconds></Queue>")[0] == 409
    account = connect(cluster.sqs_urls[2])
    assert account.get_queue("listed-a").get_attributes().maximum_message_size == 65_536
    name = "listed-" + "b" * 113
    queue = account.get_queue(name)
    assert queue.create(QueueMeta(5, 2_048, 1_296_000, 604_800, 30)) == f"{cluster.sqs_urls[2]}/queues/{name}"
    assert raw(url, "PUT", f"/queues/{name}")[0] == 204

    first, marker = account.list_queue("listed-", 1)
    assert first == [f"{cluster.sqs_urls[2]}/queues/listed-a"]
    listed = ListQueueResponse()
    account.mns_client.list_queue(ListQueueRequest("listed-", 1, marker, with_meta=True), listed)
    assert [(meta["QueueName"], meta["DelaySeconds"]) for meta in listed.queuemeta_list] == [(name, "604800")]
    assert listed.next_marker == ""

    queue.set_attributes(QueueMeta(7, 4_096, 60, 0, 1))
    meta = connect(url).get_queue(name).get_attributes()
    assert (meta.visibility_timeout, meta.maximum_message_size, meta.message_retention_period) == (7, 4_096, 60)
    assert (meta.delay_seconds, meta.polling_wait_seconds, meta.queue_name) == (0, 1, name)
    for invalid in (QueueMeta(vis_timeout=43_201), QueueMeta(logging_enabled=True)):
        with refused("InvalidArgument"):
            queue.set_attributes(invalid)
    queue.delete()
    queue.delete()
    with refused("QueueNotExist"):
        queue.send_message(Message("x"))


def test_an_mns_message_is_peeked_received_hidden_and_deleted_through_any_broker(queues):
    text = "<a href='x'>&amp; ]]> 消息\n"
    sent = queues[0].send_message(Message(text))
    assert sent.message_body_md5 == hashlib.md5(text.encode()).hexdigest().upper()
    peeked = queues[1].peek_message_with_str_body()
    assert (peeked.message_body, peeked.dequeue_count, peeked.priority) == (text, 0, 8)
    first = queues[2].receive_message_with_str_body(WAIT_S)
    assert (first.message_id, first.message_body, first.dequeue_count) == (sent.message_id, text, 1)
    assert first.next_visible_time - first.first_dequeue_time == pytest.approx(600_000, abs=60_000)
    assert counts(queues[0]) == (0, 1, 0)
    for look in (queues[0].peek_message, queues[0].receive_message):
        with refused("MessageNotExist"):
            look()
    with refused("ReceiptHandleError"):
        queues[0].delete_message("made-up")
    changed = queues[1].change_message_visibility(first.receipt_handle, 3_600)
    assert int(changed.next_visible_time) > first.next_visible_time
    queues[0].delete_message(changed.receipt_handle)
    queues[1].delete_message(changed.receipt_handle)
    assert counts(queues[2]) == (0, 0, 0)


def test_mns_delays_and_visibility_timeouts_end_in_time(cluster, queues):
    queues[0].batch_send_message([Message("in a week", delay_seconds=604_800), Message("soon", 900), Message("now")])
    (now,) = queues[1].batch_receive_message_with_str_body(16, WAIT_S)
    assert (now.message_body, counts(queues[0])) == ("now", (0, 1, 2))
    cluster.clock.advance(minutes=16)
    with refused("MessageNotExist"):
        queues[2].delete_message(now.receipt_handle)
    with refused("MessageNotExist"):
        queues[2].change_message_visibility(now.receipt_handle, 5)
    later = [queues[0].receive_message_with_str_body(WAIT_S) for _ in range(2)]
    assert {(one.message_body, one.dequeue_count) for one in later} == {("now", 2), ("soon", 1)}
    assert counts(queues[0]) == (0, 2, 1)


def test_an_mns_long_poll_returns_at_the_first_message(queues):
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(queues[1].batch_receive_message_with_str_body, 16, WAIT_S)
        assert counts(queues[0]) == (0, 0, 0)
        queues[2].send_message(Message("wake up"))
        assert [one.message_body for one in waiting.result()] == ["wake up"]


def test_mns_delivers_by_priority_also_what_was_sent_before_the_first_one(queues):
    queues[0].send_message(Message("8"))
    queues[1].batch_send_message([Message(str(priority), priority=priority) for priority in (16, 9, 1, 7)])
    expected = [(str(priority), priority) for priority in (1, 7, 8, 9, 16)]
    assert [(one.message_body, one.priority) for one in queues[0].batch_peek_message_with_str_body(16)] == expected
    received = [queues[2].receive_message_with_str_body(WAIT_S) for _ in expected]
    assert [(one.message_body, one.priority) for one in received] == expected


def test_mns_batches_fail_entry_by_entry(queues):
    with refused("InvalidArgument") as caught:
        queues[0].batch_send_message([Message("a"), Message("x" * 65_537), Message("c", message_group_id="g")])
    assert ["MessageId" in entry for entry in caught.value.sub_errors] == [True, False, True]
    received = queues[1].batch_receive_message_with_str_body(16, WAIT_S)
    assert [one.message_body for one in received] == ["a", "c"]
    with refused("ReceiptHandleError") as caught:
        queues[2].batch_delete_message([received[0].receipt_handle, "<made-up>"])
    assert [entry["ReceiptHandle"] for entry in caught.value.sub_errors] == ["<made-up>"]
    assert counts(queues[0]) == (0, 1, 0)
    queues[2].batch_delete_message([received[1].receipt_handle])
    assert counts(queues[0]) == (0, 0, 0)


def test_messages_and_receipts_cross_between_mns_and_boto3(queues, sqs):
    url = sqs.get_queue_url(QueueName=queues[0].queue_name)["QueueUrl"]
    message = Message("from MNS")
    message.add_user_property("flag", MessagePropertyValue.create_boolean(True))
    message.add_user_property("blob", MessagePropertyValue.create_binary(b"\x00\xff"))
    sent = queues[0].send_message(message)
    (read,) = sqs.receive_message(QueueUrl=url, WaitTimeSeconds=20, MessageAttributeNames=["All"])["Messages"]
    assert (read["MessageId"], read["Body"]) == (sent.message_id, "from MNS")
    assert read["MessageAttributes"] == {
        "flag": {"DataType": "String.Boolean", "StringValue": "true"},
        "blob": {"DataType": "Binary", "BinaryValue": b"\x00\xff"},
    }
    queues[2].delete_message(read["ReceiptHandle"])

    attributes = {"n": {"DataType": "Number.int", "StringValue": "17"}}
    sqs.send_message(QueueUrl=url, MessageBody="from SQS\r\n", MessageAttributes=attributes)
    received = queues[2].receive_message_with_str_body(WAIT_S)
    number = received.get_user_properties()["n"]
    assert (received.message_body, number.data_type, number.string_value) == ("from SQS\r\n", "NUMBER", "17")
    sqs.delete_message(QueueUrl=url, ReceiptHandle=received.receipt_handle)
    assert counts(queues[0]) == (0, 0, 0)


def test_mns_uses_a_fifo_queue_without_dropping_equal_bodies(cluster, connect, sqs):
    sqs.create_queue(QueueName="shared.fifo", Attributes={"FifoQueue": "true"})
    queue = connect(cluster.sqs_urls[0]).get_queue("shared.fifo")
    sent = [queue.send_message(Message("same", message_group_id="g")).message_id for _ in range(2)]
    first = queue.receive_message(WAIT_S)
    with refused("MessageNotExist"):
        queue.receive_message(0)
    queue.delete_message(first.receipt_handle)
    assert [first.message_id, queue.receive_message(WAIT_S).message_id] == sent
    assert (first.message_body, first.message_group_id) == (b"same", "g")


def test_mns_refuses_topics_accounts_and_entities(cluster, connect):
    account = connect(cluster.sqs_urls[0])
    for call in (
        lambda: account.get_topic("news").create(TopicMeta()),
        lambda: account.get_subscription("news", "s").subscribe(SubscriptionMeta("http://127.0.0.1")),
        lambda: account.set_attributes(AccountMeta("bucket")),
        account.list_topic,
        account.get_attributes,
    ):
        with refused("InvalidRequestURL"):
            call()
    status, body = raw(cluster.sqs_urls[0], "PUT", "/queues/q", b'<!DOCTYPE Queue [<!ENTITY a "b">]><Queue>&a;</Queue>')
    assert status == 400
    assert b"<Code>MalformedXML</Code>" in body


def test_an_export_warns_that_it_omits_the_queues(cluster, queues):
    result = CliRunner().invoke(app, ["apply", "--export", "--bootstrap", cluster.bootstrap])
    assert result.exit_code == 0
    assert "omits SQS and MNS queues" in result.stderr

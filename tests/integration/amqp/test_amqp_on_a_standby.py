"""AMQP publications to a cluster with the read-only topics of a standby."""

from __future__ import annotations

import time
from collections.abc import Iterator

import pika
import pytest

from logcluster.sync import connect
from logcluster.testing import InProcessCluster

pytestmark = pytest.mark.filterwarnings("ignore:BlockingConnection is deprecated")
STANDBY = {"standby.source": "east"}


@pytest.fixture
def cluster() -> Iterator[InProcessCluster]:
    with InProcessCluster(amqp=True) as running:
        yield running


def refusal_of(cluster, mode="confirm_delivery", exchange="", **options) -> str:
    """Publish to no queue, and return the text with which the channel is closed, if it is."""
    with pika.BlockingConnection(pika.URLParameters(cluster.amqp_urls[0])) as connection:
        channel = connection.channel()
        if mode:
            getattr(channel, mode)()
        try:
            channel.basic_publish(exchange, "invoices", b"x", **options)
            channel.tx_commit() if mode == "tx_select" else channel.basic_qos()
        except pika.exceptions.ChannelClosedByBroker as closed:
            assert closed.reply_code == 406
            return closed.reply_text
    return ""


def wait_until(condition) -> None:
    deadline_s = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < deadline_s
        time.sleep(0.05)


def test_a_standby_refuses_a_message_without_a_queue_until_it_is_promoted(cluster):
    with connect(cluster.bootstrap) as client:
        assert refusal_of(cluster) == ""
        client.admin.create_topic("orders", partitions=1, config=STANDBY)
        wait_until(lambda: refusal_of(cluster))
        for mode in ("confirm_delivery", "tx_select", None):
            for options in ({}, {"exchange": "amq.topic"}, {"exchange": "shop"}, {"mandatory": True}):
                assert "standby of cluster east" in refusal_of(cluster, mode, **options)
        client.admin.alter_topic("orders", unset=list(STANDBY))
        wait_until(lambda: not refusal_of(cluster))


def test_a_cluster_with_its_own_amqp_queues_refuses_only_while_it_follows_others(cluster):
    with connect(cluster.bootstrap) as client:
        client.admin.create_topic("orders", partitions=1, config=STANDBY)
        wait_until(lambda: refusal_of(cluster))
        with pika.BlockingConnection(pika.URLParameters(cluster.amqp_urls[0])) as connection:
            connection.channel().queue_declare("own", durable=True)
        wait_until(lambda: not refusal_of(cluster))
        client.admin.create_topic("amqp.invoices", partitions=1, config={**STANDBY, "queue.group": "amqp.invoices"})
        wait_until(lambda: refusal_of(cluster))


def test_a_stale_copy_that_a_promotion_has_left_does_not_make_the_cluster_a_standby(cluster):
    with connect(cluster.bootstrap) as client:
        client.admin.create_topic("orders", partitions=1, config=STANDBY)
        wait_until(lambda: refusal_of(cluster))
        client.admin.alter_topic("orders", {"standby.source": "east.stale"})
        wait_until(lambda: not refusal_of(cluster))

"""The clients with which `stored_protocols` writes its state, and with which the tests read it."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from typing import Any, Self

import boto3
import httpx
import pika
from botocore.config import Config
from compatibility.commands import ADMIN
from mns.account import Account
from paho.mqtt.client import Client, MQTTMessage
from paho.mqtt.enums import CallbackAPIVersion, MQTTProtocolVersion
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

import logcluster
from logcluster.testing import SyncCluster
from logcluster.testing.registry import running_registry

DEVICE = {"user": "device", "password": "the\N{NO-BREAK SPACE}password of device"}
"""SASLprep changes this password, so its verifier has two forms."""
PATIENCE_S = 30
SOON_S = 90
"""What lasts this long is still running when the brokers end, and is over when the tests open their data."""
LONG_S = 43_200
"""What lasts this long is still running in the tests."""


def wait_until(is_reached: Callable[[], object]) -> None:
    deadline_s = time.monotonic() + PATIENCE_S
    while not is_reached():
        assert time.monotonic() < deadline_s, f"not reached within {PATIENCE_S} s"
        time.sleep(0.05)


def amqp(cluster: SyncCluster, host: str = "shop", login: dict[str, str] = ADMIN) -> pika.BlockingConnection:
    """A connection to a virtual host."""
    credentials = pika.PlainCredentials(login["user"], login["password"])
    port = cluster.node(0).ports.amqp
    return pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", port, host, credentials, heartbeat=0))


def take(channel: Any, queue: str) -> tuple[Any, Any, bytes]:
    """The method, properties and body of the next AMQP message, which is not acknowledged."""
    deadline_s = time.monotonic() + PATIENCE_S
    while (message := channel.basic_get(queue))[0] is None:
        assert time.monotonic() < deadline_s, f"{queue} stays empty"
        time.sleep(0.02)
    return message


def sqs(cluster: SyncCluster, key: list[str]) -> closing[Any]:
    return closing(
        boto3.client(
            "sqs",
            endpoint_url=cluster.sqs_urls[0],
            region_name="us-east-1",
            aws_access_key_id=key[0],
            aws_secret_access_key=key[1],
            config=Config(proxies={}),
        )
    )


@contextmanager
def mns_queue(cluster: SyncCluster, key: list[str], name: str) -> Iterator[Any]:
    account = Account(cluster.sqs_urls[0], *key, logger=logging.getLogger("mns"))
    try:
        yield account.get_queue(name)
    finally:
        account.mns_client.close_connection()


@contextmanager
def registry(cluster: SyncCluster) -> Iterator[httpx.Client]:
    """Start a schema registry, and yield a client of it."""
    with (
        running_registry(cluster.bootstrap, partial(logcluster.connect, cluster.bootstrap, **ADMIN)) as url,
        httpx.Client(
            base_url=url, auth=(ADMIN["user"], ADMIN["password"]), timeout=PATIENCE_S, trust_env=False
        ) as http,
    ):
        yield http


class Device:
    """An MQTT client without a thread, which acknowledges no QoS 1 message by itself. A name makes it persistent."""

    def __init__(
        self,
        cluster: SyncCluster,
        name: str,
        *,
        version: int = 5,
        login: dict[str, str] = ADMIN,
        will_delay_s: int = 0,
        is_bridge: bool = False,
    ) -> None:
        options: dict[str, Any] = {}
        self.paho = Client(
            CallbackAPIVersion.VERSION2,
            name,
            clean_session=None if version == 5 else not name,
            protocol=MQTTProtocolVersion(version),
            manual_ack=True,
        )
        if version == 5:
            options = {"clean_start": not name, "properties": Properties(PacketTypes.CONNECT)}
            options["properties"].SessionExpiryInterval = 86_400 if name else 0
        if will_delay_s:
            will = Properties(PacketTypes.WILLMESSAGE)
            will.WillDelayInterval = will_delay_s
            self.paho.will_set(f"wills/{name}", "gone", qos=1, retain=True, properties=will)
        if is_bridge:
            self.paho.enable_bridge_mode()
        self.paho.username_pw_set(login["user"], login["password"])
        replies: list[Any] = []
        messages: list[MQTTMessage] = []
        self._replies, self._messages = replies, messages
        self.paho.on_connect = lambda _paho, _data, flags, reason, _rest: replies.append((reason, flags))
        self.paho.on_subscribe = lambda _paho, _data, _id, reasons, _rest: replies.append(reasons[0].value)
        self.paho.on_publish = lambda _paho, _data, _id, reason, _rest: replies.append(reason)
        self.paho.on_message = lambda _paho, _data, message: messages.append(message)
        self.paho.connect("127.0.0.1", cluster.node(0).ports.mqtt, keepalive=600, **options)
        reason, flags = self._reply()
        assert not reason.is_failure, reason
        self.is_session_present = flags.session_present

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.paho.disconnect()

    def _run_until(self, is_reached: Callable[[], object]) -> None:
        deadline_s = time.monotonic() + PATIENCE_S
        while not is_reached():
            assert time.monotonic() < deadline_s, f"received only {[one.payload for one in self._messages]}"
            assert not self.paho.loop(0.1), "the connection is lost"

    def _reply(self) -> Any:
        self._run_until(lambda: self._replies)
        return self._replies.pop(0)

    def subscribe(self, topic_filter: str, qos: int) -> int:
        """Return the granted QoS or the reason code."""
        self.paho.subscribe(topic_filter, qos)
        return self._reply()

    def publish(self, topic: str, payload: str, *, qos: int = 1, retain: bool = False) -> None:
        self.paho.publish(topic, payload, qos=qos, retain=retain)
        assert not self._reply().is_failure

    def take(self, count: int) -> list[MQTTMessage]:
        self._run_until(lambda: len(self._messages) >= count)
        return [self._messages.pop(0) for _ in range(count)]

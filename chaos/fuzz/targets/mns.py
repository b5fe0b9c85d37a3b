"""Requests of the MNS API: their URLs and their XML."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Final
from xml.etree import ElementTree

from chaos.fuzz.target import Target
from logcluster.model.cloud.messages import NewMessage, ReceivedMessage
from logcluster.model.cloud.queues import CloudAttributes
from logcluster.protocols.sqs.core.http import Request
from logcluster.protocols.sqs.core.mns import requests, responses
from logcluster.protocols.sqs.core.mns.errors import MnsError

_MESSAGE: Final = (
    b"<Message><MessageBody>a &amp; <![CDATA[<b>]]>&#xD;</MessageBody><DelaySeconds>0</DelaySeconds>"
    b"<Priority>8</Priority><MessageGroupId>g</MessageGroupId><UserProperties>"
    b"<PropertyValue><Name>n</Name><Value>1.5</Value><Type>NUMBER</Type></PropertyValue>"
    b"<PropertyValue><Name>b</Name><Value>AAE=</Value><Type>BINARY</Type></PropertyValue></UserProperties>"
    b"<SystemProperties><SystemPropertyValue><Name>baggage</Name><Value>v</Value></SystemPropertyValue>"
    b"</SystemProperties></Message>"
)


def read_request(data: bytes) -> None:
    """The first line is the method and the URL, and the rest is the body."""
    line, _, body = data.partition(b"\n")
    method, _, target = line.decode("latin-1").partition(" ")
    path, _, query = target.partition("?")
    try:
        _read_arguments(requests.route_of(Request(method, path, query, {}, body)), body)
    except MnsError as error:
        assert error.status == 400
        ElementTree.fromstring(responses.failure(error, "id", "http://host").body)


def _read_arguments(route: requests.Route, body: bytes) -> None:
    for read in (route.batch_size, route.wait_s, route.receipt_handle, route.visibility_timeout_s):
        with suppress(MnsError):
            read()
    if route.action == "SendMessage":
        messages, _ = requests.read_messages(body, CloudAttributes(is_fifo=route.queue.endswith(".fifo")), "id")
        for message in messages:
            if isinstance(message, NewMessage):
                _check_delivery(message)
    elif route.action == "DeleteMessage":
        requests.read_receipt_handles(body)
    else:
        requests.read_attributes(body)


def _check_delivery(sent: NewMessage) -> None:
    """A receiver reads the body that was sent."""
    message = ReceivedMessage("id", "r", sent.body, sent.attributes, 1, 1, 1, 1, "", 8, 0, None, None, None, None)
    root = ElementTree.fromstring(responses.received([message], is_batch=False).body)
    assert root.findtext("{*}MessageBody") == sent.body.decode()


def _seeds() -> Iterator[bytes]:
    yield b"POST /queues/q/messages\n" + _MESSAGE
    yield b'POST /queues/q.fifo/messages\n<?xml version="1.0"?><Messages xmlns="x">' + 2 * _MESSAGE + b"</Messages>"
    yield b"PUT /queues/q?metaoverride=true\n<Queue><DelaySeconds>5</DelaySeconds><LoggingEnabled/></Queue>"
    yield b"DELETE /queues/q/messages\n<ReceiptHandles><ReceiptHandle>abc</ReceiptHandle></ReceiptHandles>"
    yield b"GET /queues/q/messages?peekonly=true&numOfMessages=16&waitseconds=3\n"
    yield b"PUT /queues/q/messages?ReceiptHandle=a%2Db&VisibilityTimeout=5\n"
    yield b'PUT /queues/q\n<!DOCTYPE Queue [<!ENTITY a "b">]><Queue>&a;</Queue>'


TARGETS: Final = (Target("mns-requests", "URLs and XML of the MNS API", read_request, _seeds),)

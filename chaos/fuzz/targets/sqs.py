"""SQS: the bodies of both protocols, and whole HTTP connections."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any, Final
from xml.etree import ElementTree as ET

from chaos.fuzz.sqs_rig import http_request, read_responses, sqs_rig
from chaos.fuzz.target import CHUNK_SIZES_BYTES, Target, in_loop
from logcluster.protocols.sqs.listener.aws.api import SHAPES

BYTEWISE_BYTES_MAX: Final = 2_048
ARN: Final = "arn:aws:sqs:eu-west-1:0:jobs"
MESSAGE: Final = {
    "MessageBody": "a<b\r\n\N{PILE OF POO}",
    "DelaySeconds": 1,
    "MessageGroupId": "g",
    "MessageAttributes": {
        "n": {"DataType": "Number.int", "StringValue": "-1.5e3"},
        "b": {"DataType": "Binary", "BinaryValue": "AP8="},
    },
    "MessageSystemAttributes": {"AWSTraceHeader": {"DataType": "String", "StringValue": "Root=1"}},
}
_ATTRIBUTES: Final = {
    "DelaySeconds": "5",
    "RedrivePolicy": json.dumps({"deadLetterTargetArn": ARN, "maxReceiveCount": 2}),
    "RedriveAllowPolicy": json.dumps({"redrivePermission": "byQueue", "sourceQueueArns": [ARN]}),
}
_RECEIPTS: Final = [{"Id": "a", "ReceiptHandle": "done"}, {"Id": "b", "ReceiptHandle": "made-up"}]
_QUEUE: Final = {"QueueUrl": "http://broker/0/jobs"}
EXAMPLES: Final[dict[str, dict[str, Any]]] = dict.fromkeys(SHAPES, _QUEUE) | {
    "CancelMessageMoveTask": {"TaskHandle": "h"},
    "ChangeMessageVisibility": {**_QUEUE, "ReceiptHandle": "done", "VisibilityTimeout": 5},
    "ChangeMessageVisibilityBatch": {**_QUEUE, "Entries": [{**one, "VisibilityTimeout": 5} for one in _RECEIPTS]},
    "CreateQueue": {"QueueName": "new", "Attributes": _ATTRIBUTES, "tags": {"a": "b"}},
    "DeleteMessage": {**_QUEUE, "ReceiptHandle": "done"},
    "DeleteMessageBatch": {**_QUEUE, "Entries": _RECEIPTS},
    "GetQueueAttributes": {**_QUEUE, "AttributeNames": ["All"]},
    "GetQueueUrl": {"QueueName": "jobs"},
    "ListMessageMoveTasks": {"SourceArn": ARN, "MaxResults": 2},
    "ListQueues": {"QueueNamePrefix": "j", "MaxResults": 1, "NextToken": "61"},
    "ReceiveMessage": {
        **_QUEUE,
        "AttributeNames": ["All"],
        "MessageAttributeNames": ["n.*", "b"],
        "WaitTimeSeconds": 1,
    },
    "SendMessage": {**_QUEUE, **MESSAGE},
    "SendMessageBatch": {**_QUEUE, "Entries": [{"Id": "a", **MESSAGE}, {"Id": "b", "MessageBody": "\0"}]},
    "SetQueueAttributes": {**_QUEUE, "Attributes": _ATTRIBUTES},
    "StartMessageMoveTask": {"SourceArn": ARN, "DestinationArn": ARN, "MaxNumberOfMessagesPerSecond": 5},
    "TagQueue": {**_QUEUE, "Tags": {"a": "b"}},
    "UntagQueue": {**_QUEUE, "TagKeys": ["team"]},
}
"""A valid request for each action."""
FORMS: Final = (
    b"Action=SendMessageBatch&SendMessageBatchRequestEntry.1.Id=a&SendMessageBatchRequestEntry.1.MessageBody=%C3%BC+%0D"
    b"&SendMessageBatchRequestEntry.1.MessageAttribute.1.Name=b"
    b"&SendMessageBatchRequestEntry.1.MessageAttribute.1.Value.DataType=Binary"
    b"&SendMessageBatchRequestEntry.1.MessageAttribute.1.Value.BinaryValue=AP8%3D",
    b"Action=ReceiveMessage&AttributeName=All&MessageAttributeName.1=.*&MaxNumberOfMessages=10",
    b"Action=CreateQueue&QueueName=a.fifo&Attribute.1.Name=FifoQueue&Attribute.1.Value=true&Tag.Key=a&Tag.Value=%3C",
    b"Action=ChangeMessageVisibility&ReceiptHandle=finished&VisibilityTimeout=3&Version=2012-11-05",
)


def form_request(form: bytes) -> bytes:
    """Return a request of the Query protocol for the queue `jobs`."""
    return b"POST /0/jobs HTTP/1.1\r\nHost: broker\r\nContent-Length: %d\r\n\r\n%s" % (len(form), form)


async def _call(choice: int, body: bytes) -> None:
    actions = list(EXAMPLES)
    is_json = choice < len(actions)
    async with sqs_rig() as rig:
        (response,) = await rig.send(rig.wire(), http_request(actions[choice], body) if is_json else form_request(body))
    assert response.status < 500, response
    (json.loads if is_json else ET.fromstring)(response.body)


def call(data: bytes) -> None:
    """The first byte chooses an action of the JSON protocol, or the Query protocol. The response is well-formed."""
    if data:
        in_loop(_call(data[0], data[1:]))


def call_seeds() -> Iterator[bytes]:
    """Every action in JSON, and some forms."""
    for choice, members in enumerate(EXAMPLES.values()):
        yield bytes((choice,)) + json.dumps(members).encode()
    for form in FORMS:
        yield b"\xff" + form


async def _converse(options: int, data: bytes) -> None:
    async with sqs_rig() as rig:
        if len(data) <= BYTEWISE_BYTES_MAX:
            rig.chunk_bytes = CHUNK_SIZES_BYTES[options % len(CHUNK_SIZES_BYTES)]
        wire = rig.wire()
        wire.put_bytes(data, then_eof=True)
        await rig.settle()
        assert wire.is_closed, "the connection outlives its client"
        assert not list(rig.listener), "the connection keeps its place"
        if b"HEAD" not in data:  # its response has a length but no body
            assert all(response.status < 500 for response in read_responses(bytes(wire.output)))


def converse(data: bytes) -> None:
    """The first byte says how the rest is split. Then the client leaves."""
    if data:
        in_loop(_converse(data[0], data[1:]))


def connection_seeds() -> Iterator[bytes]:
    """Pipelined requests with every kind of framing."""
    chunked = b"POST /0/jobs HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\nExpect: 100-continue\r\n\r\n"
    requests = (
        chunked + b"7;x=y\r\nAction=\r\nA\r\nPurgeQueue\r\n0\r\nTrailer: 1\r\n\r\n",
        http_request("ListQueues", headers="Connection: Upgrade\r\nUpgrade: h2c\r\n"),
        b"GET /queues/jobs HTTP/1.1\r\nHost: [::1]:1\r\nx-mns-version: 2015-06-06\r\n\r\n",
        b"GET http://a/0/jobs?" + FORMS[1] + b" HTTP/1.0\r\nHost: a\r\nConnection: keep-alive\r\n\r\n",
    )
    for first in range(len(requests)):
        yield bytes((2 * first + 1,)) + b"".join(requests[first:] + requests[:first])


TARGETS: Final = (
    Target("sqs-requests", "the body of an SQS request, as JSON or as a form", call, call_seeds),
    Target("sqs-connection", "everything that an SQS client sends on a connection", converse, connection_seeds),
)

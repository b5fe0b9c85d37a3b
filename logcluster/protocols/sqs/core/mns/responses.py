"""Builds the responses of the MNS API."""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from typing import Final, NamedTuple

from logcluster.core.cloud.xml import document, element, parent
from logcluster.model.cloud.messages import ReceivedMessage
from logcluster.model.cloud.queues import CloudQueue
from logcluster.model.queues import LeaseCounts
from logcluster.protocols.sqs.core.http import Response
from logcluster.protocols.sqs.core.mns.errors import MnsError
from logcluster.protocols.sqs.core.mns.properties import write_properties
from logcluster.protocols.sqs.core.mns.requests import ATTRIBUTES

NAMESPACE: Final = "http://mns.aliyuncs.com/doc/v1/"
VERSION: Final = "2015-06-06"
NO_CONTENT: Final = Response(204, (), b"")
_XML: Final = (("Content-Type", "text/xml;charset=utf-8"),)


class Accepted(NamedTuple):
    """A message that has been stored."""

    message_id: str
    body: bytes
    group_id: str | None


def _xml(status: int, root: str, *children: str) -> Response:
    return Response(status, _XML, document(root, NAMESPACE, *children))


def completed(response: Response, request_id: str, action: str) -> Response:
    """Add the headers that every response has."""
    headers = (*response.headers, ("x-mns-request-id", request_id), ("x-mns-version", VERSION))
    return Response(response.status, headers, response.body, action)


def failure(error: MnsError, request_id: str, base_url: str) -> Response:
    """The response to a request that has failed as a whole."""
    fields = {"Code": error.code, "Message": error.message, "RequestId": request_id, "HostId": base_url}
    return _xml(error.status, "Error", *(element(name, text) for name, text in fields.items()))


def queue_url(base_url: str, name: str) -> str:
    """The URL of a queue."""
    return f"{base_url}/queues/{name}"


def created(url: str, *, is_new: bool) -> Response:
    """The response to `CreateQueue`."""
    return Response(201 if is_new else 204, (("Location", url),), b"")


def queue_attributes(queue: CloudQueue, counts: LeaseCounts) -> Response:
    """The response to `GetQueueAttributes`."""
    return _xml(200, "Queue", _attributes(queue, counts))


def queue_list(page: Sequence[tuple[CloudQueue, LeaseCounts | None]], base_url: str, marker: str | None) -> Response:
    """The response to `ListQueue`. A queue with counts is listed with its attributes."""
    queues = [
        parent(
            "Queue",
            element("QueueURL", queue_url(base_url, queue.name)),
            "" if counts is None else _attributes(queue, counts),
        )
        for queue, counts in page
    ]
    return _xml(200, "Queues", *queues, "" if marker is None else element("NextMarker", marker))


def _attributes(queue: CloudQueue, counts: LeaseCounts) -> str:
    fields: dict[str, str | int] = {
        "QueueName": queue.name,
        "CreateTime": queue.created_ms // 1_000,
        "LastModifyTime": queue.modified_ms // 1_000,
        **{name: getattr(queue.attributes, field) for name, (field, _, _) in ATTRIBUTES.items()},
        "ActiveMessages": counts.visible,
        "InactiveMessages": counts.in_flight,
        "DelayMessages": counts.delayed,
        "LoggingEnabled": "False",
    }
    return "".join(element(name, value) for name, value in fields.items())


def sent(message: Accepted) -> Response:
    """The response to `SendMessage`."""
    return _xml(201, "Message", _identity(message.message_id, message.body), _group(message.group_id))


def sent_batch(results: Sequence[Accepted | MnsError]) -> Response:
    """The response to `BatchSendMessage`. If entries have failed, it has the highest of their statuses."""
    status = max((result.status for result in results if isinstance(result, MnsError)), default=201)
    entries = []
    for result in results:
        if isinstance(result, MnsError):
            entries.append(parent("Message", _entry_error(result)))
        else:
            # The Python SDK rejects a partial failure whose entries have any other element.
            group = _group(result.group_id) if status == 201 else ""
            entries.append(parent("Message", _identity(result.message_id, result.body), group))
    return _xml(status, "Messages", *entries)


def received(messages: Sequence[ReceivedMessage], *, is_batch: bool) -> Response:
    """The response to a receive or a peek that has found messages."""
    if is_batch:
        return _xml(200, "Messages", *(parent("Message", _received(message)) for message in messages))
    return _xml(200, "Message", _received(messages[0]))


def _received(message: ReceivedMessage) -> str:
    lease = ""
    if message.receipt_handle:
        lease = element("ReceiptHandle", message.receipt_handle) + element("NextVisibleTime", message.visible_at_ms)
    return "".join(
        (
            _identity(message.message_id, message.body),
            element("MessageBody", message.body.decode()),
            element("EnqueueTime", message.sent_ms),
            # MNS reports the time of sending until a message has been received.
            element("FirstDequeueTime", message.first_received_ms if message.receive_count else message.sent_ms),
            element("DequeueCount", message.receive_count),
            element("Priority", message.priority),
            lease,
            _group(message.group_id),
            write_properties(message.attributes),
        )
    )


def deleted_batch(failures: Sequence[tuple[str, MnsError]]) -> Response:
    """The response to `BatchDeleteMessage`, given the receipt handles that have failed."""
    if not failures:
        return NO_CONTENT
    entries = (parent("Error", _entry_error(error), element("ReceiptHandle", handle)) for handle, error in failures)
    return _xml(404, "Errors", *entries)


def changed_visibility(receipt_handle: str, visible_at_ms: int) -> Response:
    """The response to `ChangeMessageVisibility`."""
    return _xml(
        200, "ChangeVisibility", element("ReceiptHandle", receipt_handle), element("NextVisibleTime", visible_at_ms)
    )


def _identity(message_id: str, body: bytes) -> str:
    digest = hashlib.md5(body, usedforsecurity=False).hexdigest().upper()
    return element("MessageId", message_id) + element("MessageBodyMD5", digest)


def _group(group_id: str | None) -> str:
    return element("MessageGroupId", group_id) if group_id else ""


def _entry_error(error: MnsError) -> str:
    return element("ErrorCode", error.code) + element("ErrorMessage", error.message)

"""Finds the operation of an MNS request, and reads its arguments. Every function raises only `MnsError`."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final, Literal, NamedTuple, TypeAlias
from urllib.parse import unquote

from logcluster.model.cloud.messages import NewMessage
from logcluster.model.cloud.queues import MESSAGE_SIZE_BYTES_MAX, PRIORITY_COUNT, PRIORITY_DEFAULT, CloudAttributes
from logcluster.model.limits import KIB
from logcluster.protocols.sqs.core.http import Request
from logcluster.protocols.sqs.core.mns.documents import Element, integer, parse
from logcluster.protocols.sqs.core.mns.errors import MnsError
from logcluster.protocols.sqs.core.mns.properties import read_properties

BATCH_MAX: Final = 16
DELAY_S_MAX: Final = 604_800
LISTED_MAX: Final = 1_000
MESSAGE_SIZE_BYTES_DEFAULT: Final = 64 * KIB
NAME_LENGTH_MAX: Final = 120
VISIBILITY_TIMEOUT_S_MAX: Final = 43_200
WAIT_S_MAX: Final = 30
ATTRIBUTES: Final = {
    "DelaySeconds": ("delay_s", 0, DELAY_S_MAX),
    "MaximumMessageSize": ("message_size_bytes_max", KIB, MESSAGE_SIZE_BYTES_MAX),
    "MessageRetentionPeriod": ("retention_s", 60, 1_296_000),
    "PollingWaitSeconds": ("wait_s", 0, WAIT_S_MAX),
    "VisibilityTimeout": ("visibility_timeout_s", 1, VISIBILITY_TIMEOUT_S_MAX),
}
"""By element: the field of `CloudAttributes`, and its range."""

Action: TypeAlias = Literal[
    "ListQueue",
    "CreateQueue",
    "SetQueueAttributes",
    "GetQueueAttributes",
    "DeleteQueue",
    "SendMessage",
    "ReceiveMessage",
    "PeekMessage",
    "DeleteMessage",
    "ChangeMessageVisibility",
]
"""A batch operation has the action of its single form."""

_PATH: Final = re.compile(r"/queues(?:/([^/]+)(/messages)?)?/?")
_NEW_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]*")
_NAME: Final = re.compile(r"[A-Za-z0-9_-]+(?:\.fifo)?")
"""Includes the names that only SQS can create."""
_GROUP_ID: Final = re.compile(r"[!-~]{1,128}")
_RECEIPT_HANDLE_LENGTH_MAX: Final = 1_024
_PARAMETERS: Final = frozenset(
    {"metaoverride", "numofmessages", "peekonly", "receipthandle", "visibilitytimeout", "waitseconds"}
)
_QUEUE_ACTIONS: Final[Mapping[str, Action]] = {
    "PUT": "CreateQueue",
    "GET": "GetQueueAttributes",
    "DELETE": "DeleteQueue",
}
_MESSAGE_ACTIONS: Final[Mapping[str, Action]] = {
    "POST": "SendMessage",
    "GET": "ReceiveMessage",
    "DELETE": "DeleteMessage",
    "PUT": "ChangeMessageVisibility",
}


class Route(NamedTuple):
    """What a request asks for. `parameters` has the query by lowercase name, because SDKs differ in case."""

    action: Action
    queue: str
    parameters: Mapping[str, str]

    def number(self, name: str, low: int, high: int) -> int | None:
        """Return a numeric parameter, if it is given."""
        text = self.parameters.get(name.lower())
        return None if text is None else integer(name, text, low, high)

    def batch_size(self) -> int | None:
        """Return how many messages to receive or peek at, or None for the single form."""
        return self.number("numOfMessages", 1, BATCH_MAX)

    def wait_s(self) -> int | None:
        """Return the duration of the long poll, or None for the queue's default."""
        return self.number("waitseconds", 0, WAIT_S_MAX)

    def receipt_handle(self) -> str:
        """Return the required receipt handle."""
        if not (handle := self.parameters.get("receipthandle")):
            raise MnsError("MissingReceiptHandle", "The ReceiptHandle parameter is required.")
        return handle

    def visibility_timeout_s(self) -> int:
        """Return the required visibility timeout."""
        if (timeout_s := self.number("VisibilityTimeout", 1, VISIBILITY_TIMEOUT_S_MAX)) is None:
            raise MnsError("MissingVisibilityTimeout", "The VisibilityTimeout parameter is required.")
        return timeout_s


class Listing(NamedTuple):
    """The arguments of `ListQueue`. The page starts at the name `marker`."""

    prefix: str
    marker: str
    count_max: int
    has_attributes: bool


def route_of(request: Request) -> Route:
    """Find the operation and its queue."""
    found = _PATH.fullmatch(request.path)
    if found is None:
        raise MnsError(
            "InvalidRequestURL", "Only queue operations are supported, not topics, subscriptions or accounts."
        )
    parameters = _parameters(request.query)
    name, method = unquote(found[1] or ""), request.method
    action: Action | None
    if not name:
        action = "ListQueue" if method == "GET" else None
    else:
        action = (_MESSAGE_ACTIONS if found[2] else _QUEUE_ACTIONS).get(method)
    if action is None:
        raise MnsError("InvalidRequestURL", "No operation has this method and URL.")
    if action == "CreateQueue" and _is_true(parameters.get("metaoverride")):
        action = "SetQueueAttributes"
    elif action == "ReceiveMessage" and _is_true(parameters.get("peekonly")):
        action = "PeekMessage"
    if len(name) > NAME_LENGTH_MAX:
        raise MnsError("QueueNameLengthError", f"A queue name must have 1 to {NAME_LENGTH_MAX} characters.")
    if name and not (_NEW_NAME if action == "CreateQueue" else _NAME).fullmatch(name):
        raise MnsError(
            "InvalidQueueName",
            "A queue name must consist of letters, digits, hyphens and underscores, and start with a letter or digit.",
        )
    return Route(action, name, parameters)


def _parameters(query: str) -> dict[str, str]:
    parameters: dict[str, str] = {}
    for item in filter(None, query.split("&")):
        name, _, value = item.partition("=")
        if name.lower() not in _PARAMETERS or name.lower() in parameters:
            raise MnsError("InvalidQueryString", f"The query parameter {name[:64]!r} is unknown or repeated.")
        parameters[name.lower()] = unquote(value)
    return parameters


def _is_true(text: str | None) -> bool:
    return text is not None and text.strip().lower() == "true"


def read_listing(headers: Mapping[str, str]) -> Listing:
    """Read the headers of `ListQueue`."""
    count = headers.get("x-mns-ret-number")
    return Listing(
        prefix=headers.get("x-mns-prefix", ""),
        marker=headers.get("x-mns-marker", ""),
        count_max=integer("x-mns-ret-number", count, 1, LISTED_MAX) if count else LISTED_MAX,
        has_attributes=_is_true(headers.get("x-mns-with-meta")),
    )


def read_attributes(body: bytes) -> dict[str, int]:
    """Return the given attributes of a queue, by their fields in `CloudAttributes`."""
    if not body:
        return {}
    queue = parse(body, "Queue")
    if _is_true(queue.text_of("LoggingEnabled")):
        raise MnsError("InvalidArgument", "LoggingEnabled is not supported.")
    values = {field: queue.integer_of(name, low, high) for name, (field, low, high) in ATTRIBUTES.items()}
    return {field: value for field, value in values.items() if value is not None}


def read_receipt_handles(body: bytes) -> list[str]:
    """Return the handles of `BatchDeleteMessage`."""
    handles = [item.text().strip() for item in _entries(parse(body, "ReceiptHandles"), "ReceiptHandle")]
    if not all(0 < len(handle) <= _RECEIPT_HANDLE_LENGTH_MAX for handle in handles):
        raise MnsError("ReceiptHandleError", "A receipt handle is empty or too long.")
    return handles


def read_messages(body: bytes, queue: CloudAttributes, request_id: str) -> tuple[list[NewMessage | MnsError], bool]:
    """Return each message to send or the reason to refuse it, and whether the request is a batch."""
    root = parse(body, "Message", "Messages")
    is_batch = root.name == "Messages"
    messages: list[NewMessage | MnsError] = []
    for index, item in enumerate(_entries(root, "Message") if is_batch else [root]):
        try:
            message = _message(item, queue)
            messages.append(_for_fifo(message, queue, f"{request_id}-{index}") if queue.is_fifo else message)
        except MnsError as error:
            messages.append(error)
    if sum(_size_bytes(message) for message in messages if isinstance(message, NewMessage)) > MESSAGE_SIZE_BYTES_MAX:
        raise MnsError("InvalidArgument", f"The messages of a batch must not exceed {MESSAGE_SIZE_BYTES_MAX} bytes.")
    return messages, is_batch


def _entries(root: Element, name: str) -> list[Element]:
    entries = root.all(name)
    if not 0 < len(entries) <= BATCH_MAX:
        raise MnsError("InvalidArgument", f"A batch must have 1 to {BATCH_MAX} {name} elements.")
    return entries


def _message(item: Element, queue: CloudAttributes) -> NewMessage:
    group_id = item.text_of("MessageGroupId") or None
    if group_id is not None and not _GROUP_ID.fullmatch(group_id):
        raise MnsError("InvalidArgument", "MessageGroupId must have 1 to 128 printable ASCII characters.")
    message = NewMessage(
        body=(item.text_of("MessageBody") or "").encode(),
        attributes=read_properties(item),
        delay_s=item.integer_of("DelaySeconds", 0, DELAY_S_MAX),
        group_id=group_id,
        priority=item.integer_of("Priority", 1, PRIORITY_COUNT) or PRIORITY_DEFAULT,
    )
    if not message.body or _size_bytes(message) > queue.message_size_bytes_max:
        raise MnsError(
            "InvalidArgument",
            f"MessageBody is required, and must not exceed {queue.message_size_bytes_max} bytes with its properties.",
        )
    return message


def _for_fifo(message: NewMessage, queue: CloudAttributes, unique_id: str) -> NewMessage:
    """Apply the rules of a FIFO queue, which only SQS can create."""
    if message.group_id is None or message.delay_s or message.priority != PRIORITY_DEFAULT:
        raise MnsError("InvalidArgument", "A FIFO queue requires MessageGroupId, and has no DelaySeconds or Priority.")
    # MNS has no de-duplication IDs, and without one, equal bodies would be duplicates.
    return message._replace(delay_s=None, deduplication_id=None if queue.is_content_deduplicated else unique_id)


def _size_bytes(message: NewMessage) -> int:
    return len(message.body) + sum(len(name) + len(kind) + len(value) for name, kind, value in message.attributes)

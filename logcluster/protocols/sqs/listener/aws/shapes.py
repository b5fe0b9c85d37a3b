"""The requests of the SQS API. Each class has the name of its action, and the members of Amazon's service model."""

from __future__ import annotations

import msgspec


class Shape(msgspec.Struct, kw_only=True, rename="pascal", gc=False):
    """Unknown members are ignored, so that newer SDKs work."""


class QueueRequest(Shape, kw_only=True):
    """Without `queue_url`, the request's path names the queue."""

    queue_url: str | None = None


class AttributeValue(Shape, kw_only=True):
    """The value of a message attribute."""

    data_type: str
    string_value: str | None = None
    binary_value: bytes | None = None
    string_list_values: list[str] | None = None
    binary_list_values: list[bytes] | None = None


class Sending(Shape, kw_only=True):
    """The members that a single message and an entry of a batch share."""

    message_body: str
    delay_seconds: int | None = None
    message_attributes: dict[str, AttributeValue] | None = None
    message_system_attributes: dict[str, AttributeValue] | None = None
    message_deduplication_id: str | None = None
    message_group_id: str | None = None


class SendEntry(Sending, kw_only=True):
    """One message of a batch."""

    id: str


class DeleteEntry(Shape, kw_only=True):
    """One deletion of a batch."""

    id: str
    receipt_handle: str


class VisibilityEntry(DeleteEntry, kw_only=True):
    """One change of a batch. Some SDKs omit a timeout of 0."""

    visibility_timeout: int = 0


class SendMessage(Sending, kw_only=True):
    """Sends one message."""

    queue_url: str | None = None


class SendMessageBatch(QueueRequest, kw_only=True):
    """Sends up to ten messages."""

    entries: list[SendEntry] = []


class ReceiveMessage(QueueRequest, kw_only=True):
    """Receives up to ten messages. `attribute_names` is the older name of `message_system_attribute_names`."""

    attribute_names: list[str] | None = None
    message_system_attribute_names: list[str] | None = None
    message_attribute_names: list[str] | None = None
    max_number_of_messages: int | None = None
    visibility_timeout: int | None = None
    wait_time_seconds: int | None = None
    receive_request_attempt_id: str | None = None


class DeleteMessage(QueueRequest, kw_only=True):
    """Deletes one received message."""

    receipt_handle: str


class DeleteMessageBatch(QueueRequest, kw_only=True):
    """Deletes up to ten received messages."""

    entries: list[DeleteEntry] = []


class ChangeMessageVisibility(QueueRequest, kw_only=True):
    """Hides a received message for a time that begins now."""

    receipt_handle: str
    visibility_timeout: int


class ChangeMessageVisibilityBatch(QueueRequest, kw_only=True):
    """Changes up to ten visibility timeouts."""

    entries: list[VisibilityEntry] = []


class PurgeQueue(QueueRequest):
    """Deletes all messages."""


class CreateQueue(Shape, kw_only=True):
    """Creates a queue, or finds one with the same attributes."""

    queue_name: str
    attributes: dict[str, str] | None = None
    tags: dict[str, str] | None = msgspec.field(default=None, name="tags")


class DeleteQueue(QueueRequest):
    """Deletes a queue with its messages."""


class GetQueueUrl(Shape, kw_only=True):
    """Finds a queue by name. Every account has the same queues."""

    queue_name: str
    owner: str | None = msgspec.field(default=None, name="QueueOwnerAWSAccountId")


class ListQueues(Shape, kw_only=True):
    """Lists a page of queues."""

    queue_name_prefix: str | None = None
    next_token: str | None = None
    max_results: int | None = None


class ListDeadLetterSourceQueues(QueueRequest, kw_only=True):
    """Lists a page of the queues whose dead letters go to this one."""

    next_token: str | None = None
    max_results: int | None = None


class GetQueueAttributes(QueueRequest, kw_only=True):
    """Returns settings and counts."""

    attribute_names: list[str] | None = None


class SetQueueAttributes(QueueRequest, kw_only=True):
    """Changes settings."""

    attributes: dict[str, str]


class TagQueue(QueueRequest, kw_only=True):
    """Adds or replaces tags."""

    tags: dict[str, str]


class UntagQueue(QueueRequest, kw_only=True):
    """Removes tags."""

    tag_keys: list[str]


class ListQueueTags(QueueRequest):
    """Returns all tags."""


class AddPermission(QueueRequest):
    """Always refused."""


class RemovePermission(QueueRequest):
    """Always refused."""


class StartMessageMoveTask(Shape, kw_only=True):
    """Starts to move the messages of a dead-letter queue."""

    source_arn: str
    destination_arn: str | None = None
    max_number_of_messages_per_second: int | None = None


class ListMessageMoveTasks(Shape, kw_only=True):
    """Lists the latest tasks of a dead-letter queue."""

    source_arn: str
    max_results: int | None = None


class CancelMessageMoveTask(Shape, kw_only=True):
    """Stops a running task."""

    task_handle: str

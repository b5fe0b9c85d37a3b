"""The SQS operations on queues, their tags and their move tasks."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final

from logcluster.model.cloud.queues import CloudQueue, MoveTask
from logcluster.model.errors import InvalidRequest, PreconditionFailed, QueueNotFound
from logcluster.model.queues import LeaseCounts
from logcluster.protocols.sqs.core.aws import names, queue_attributes as rules
from logcluster.protocols.sqs.core.aws.errors import SqsError, check_range, invalid_value, missing
from logcluster.protocols.sqs.core.aws.messages import Result
from logcluster.protocols.sqs.listener.aws import shapes
from logcluster.protocols.sqs.listener.aws.call import Call

MOVE_RATE_MAX: Final = 500
LISTED_MOVES_MAX: Final = 10


async def create_queue(call: Call, request: shapes.CreateQueue) -> Result:
    """Succeed also if the queue exists with the given attributes."""
    name, attributes, tags = request.queue_name, request.attributes or {}, request.tags or {}
    is_fifo = attributes.get("FifoQueue", "").lower() == "true"
    fields = rules.parse_attributes(attributes, is_fifo=is_fifo)
    names.check_new_name(name, is_fifo=is_fifo)
    rules.check_tags(name, tags)
    try:
        with _naming_attributes():
            await call.definitions.create(call.caller, name, fields, tags)
    except PreconditionFailed as error:
        raise rules.name_exists(error) from None
    return {"QueueUrl": call.site.url(name)}


async def delete_queue(call: Call, request: shapes.DeleteQueue) -> None:
    """The name is free at once."""
    await call.definitions.delete(call.caller, call.name(request.queue_url))


async def get_queue_url(call: Call, request: shapes.GetQueueUrl) -> Result:
    """Return a URL on the host that the request was sent to."""
    queue = await call.definitions.find(call.caller, names.existing_name(request.queue_name))
    return {"QueueUrl": call.site.url(queue.name)}


async def list_queues(call: Call, request: shapes.ListQueues) -> Result:
    """List the queues that the caller may describe."""
    queues = await call.definitions.queues(call.caller, request.queue_name_prefix or "")
    return _present(_page(call, "QueueUrls", queues, request))


async def list_dead_letter_source_queues(call: Call, request: shapes.ListDeadLetterSourceQueues) -> Result:
    """List the sources that the caller may describe."""
    queues = await call.definitions.dead_letter_sources(call.caller, call.name(request.queue_url))
    return _page(call, "queueUrls", queues, request)


async def get_queue_attributes(call: Call, request: shapes.GetQueueAttributes) -> Result:
    """Ask the queue's leader only if a count is wanted."""
    queue, counts = await call.queue(request.queue_url), LeaseCounts(0, 0, 0)
    wanted = rules.wanted_attributes(request.attribute_names or ())
    if any(name in wanted for name in rules.COUNTS):
        counts = await call.messages.count(call.caller, queue)
    attributes = rules.describe(queue, counts, call.site.arn)
    return _present({"Attributes": {name: value for name, value in attributes.items() if name in wanted}})


async def set_queue_attributes(call: Call, request: shapes.SetQueueAttributes) -> None:
    """Return when every broker has the change."""
    queue = await call.queue(request.queue_url)
    fields = rules.parse_attributes(request.attributes, is_fifo=queue.attributes.is_fifo)
    fields.pop("is_fifo", None)  # it is unchanged
    with _naming_attributes():
        await call.definitions.alter(call.caller, queue.name, fields)


async def tag_queue(call: Call, request: shapes.TagQueue) -> None:
    """Add or replace tags."""
    queue = await call.queue(request.queue_url)
    if not request.tags:
        raise missing("Tags")
    rules.check_tags(queue.name, {**queue.tags, **request.tags})
    await call.definitions.tag(call.caller, queue.name, request.tags)


async def untag_queue(call: Call, request: shapes.UntagQueue) -> None:
    """Ignore keys that the queue does not have."""
    queue = await call.queue(request.queue_url)
    rules.check_tag_keys(request.tag_keys)
    await call.definitions.tag(call.caller, queue.name, {key: None for key in request.tag_keys if key in queue.tags})


async def list_queue_tags(call: Call, request: shapes.ListQueueTags) -> Result:
    """Return all tags."""
    return _present({"Tags": dict((await call.queue(request.queue_url)).tags)})


async def change_permission(call: Call, request: shapes.AddPermission | shapes.RemovePermission) -> None:
    """Refuse, because a policy that is accepted but not enforced would mislead."""
    await call.queue(request.queue_url)
    raise SqsError("UnsupportedOperation", "Queue policies are not supported. Grant access with `logcluster acl`.")


async def start_message_move_task(call: Call, request: shapes.StartMessageMoveTask) -> Result:
    """Without a destination, each message returns to the queue that it came from."""
    source, rate_max = _name_in_arn("SourceArn", request.source_arn), request.max_number_of_messages_per_second
    destination = _name_in_arn("DestinationArn", request.destination_arn) if request.destination_arn else None
    check_range("MaxNumberOfMessagesPerSecond", rate_max, 1, MOVE_RATE_MAX)
    with _naming_resources():
        return {"TaskHandle": (await call.definitions.start_move(call.caller, source, destination, rate_max)).handle}


async def list_message_move_tasks(call: Call, request: shapes.ListMessageMoveTasks) -> Result:
    """Return the newest task, or `MaxResults` of them."""
    check_range("MaxResults", request.max_results, 1, LISTED_MOVES_MAX)
    with _naming_resources():
        tasks = await call.definitions.moves(call.caller, _name_in_arn("SourceArn", request.source_arn))
    return {"Results": [_move_result(call, task) for task in tasks[: request.max_results or 1]]}


async def cancel_message_move_task(call: Call, request: shapes.CancelMessageMoveTask) -> Result:
    """The messages that were moved stay at their destination."""
    with _naming_resources():
        task = await call.definitions.cancel_move(call.caller, request.task_handle)
    return {"ApproximateNumberOfMessagesMoved": task.moved_count}


def _present(result: Result) -> Result:
    """SQS omits an empty list or map, and programs test for its key."""
    return {name: value for name, value in result.items() if value}


def _page(
    call: Call,
    member: str,
    queues: Sequence[CloudQueue],
    request: shapes.ListQueues | shapes.ListDeadLetterSourceQueues,
) -> Result:
    shown, token = names.page([queue.name for queue in queues], request.next_token, request.max_results)
    return {member: [call.site.url(name) for name in shown], **_present({"NextToken": token})}


def _name_in_arn(parameter: str, arn: str) -> str:
    if (name := names.name_in_arn(arn)) is None:
        raise invalid_value(parameter, arn, "It is not the ARN of a queue.")
    return name


def _move_result(call: Call, task: MoveTask) -> Result:
    optional = {
        "TaskHandle": task.handle if task.status == "RUNNING" else None,
        "DestinationArn": task.destination and call.site.arn(task.destination),
        "MaxNumberOfMessagesPerSecond": task.rate_max,
        "FailureReason": task.failure_reason,
    }
    return {
        "Status": task.status,
        "SourceArn": call.site.arn(task.source),
        "ApproximateNumberOfMessagesMoved": task.moved_count,
        "ApproximateNumberOfMessagesToMove": task.total_count,
        "StartedTimestamp": task.started_ms,
        **_present(optional),
    }


@contextmanager
def _naming_attributes() -> Iterator[None]:
    """Report a field that the broker refuses by the name of its attribute."""
    try:
        yield
    except InvalidRequest as error:
        raise rules.conflict(error.facts.get("key"), error.message) or error from None


@contextmanager
def _naming_resources() -> Iterator[None]:
    """Report failures with the errors that the operations on move tasks have."""
    try:
        yield
    except QueueNotFound as error:
        raise SqsError("ResourceNotFoundException", error.message) from None
    except PreconditionFailed as error:
        raise SqsError("UnsupportedOperation", error.message) from None

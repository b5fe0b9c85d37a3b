"""The entry point of the SQS API: checks the signature, decodes the request and runs its operation."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Final, TypeAlias

from logcluster.model.abbreviation import abbreviated
from logcluster.model.errors import LogClusterError
from logcluster.protocols.sqs.core.aws.errors import SqsError, listener_error, sqs_error
from logcluster.protocols.sqs.core.aws.messages import Result
from logcluster.protocols.sqs.core.aws.names import Site
from logcluster.protocols.sqs.core.http import Request, Response, SignatureRefused
from logcluster.protocols.sqs.listener.aws import (
    message_operations as on_messages,
    queue_operations as on_queues,
    shapes,
)
from logcluster.protocols.sqs.listener.aws.call import Call
from logcluster.protocols.sqs.listener.aws.codecs import codec_of
from logcluster.protocols.sqs.listener.ports import Origin, Signatures
from logcluster.protocols.sqs.ports import CloudDefinitions, CloudMessages

Operation: TypeAlias = Callable[[Call, Any], Awaitable[Result | None]]

OPERATIONS: Final[dict[type[shapes.Shape], Operation]] = {
    shapes.AddPermission: on_queues.change_permission,
    shapes.CancelMessageMoveTask: on_queues.cancel_message_move_task,
    shapes.ChangeMessageVisibility: on_messages.change_message_visibility,
    shapes.ChangeMessageVisibilityBatch: on_messages.change_message_visibility_batch,
    shapes.CreateQueue: on_queues.create_queue,
    shapes.DeleteMessage: on_messages.delete_message,
    shapes.DeleteMessageBatch: on_messages.delete_message_batch,
    shapes.DeleteQueue: on_queues.delete_queue,
    shapes.GetQueueAttributes: on_queues.get_queue_attributes,
    shapes.GetQueueUrl: on_queues.get_queue_url,
    shapes.ListDeadLetterSourceQueues: on_queues.list_dead_letter_source_queues,
    shapes.ListMessageMoveTasks: on_queues.list_message_move_tasks,
    shapes.ListQueueTags: on_queues.list_queue_tags,
    shapes.ListQueues: on_queues.list_queues,
    shapes.PurgeQueue: on_messages.purge_queue,
    shapes.ReceiveMessage: on_messages.receive_message,
    shapes.RemovePermission: on_queues.change_permission,
    shapes.SendMessage: on_messages.send_message,
    shapes.SendMessageBatch: on_messages.send_message_batch,
    shapes.SetQueueAttributes: on_queues.set_queue_attributes,
    shapes.StartMessageMoveTask: on_queues.start_message_move_task,
    shapes.TagQueue: on_queues.tag_queue,
    shapes.UntagQueue: on_queues.untag_queue,
}
SHAPES: Final = {shape.__name__: shape for shape in OPERATIONS}
"""By action."""


class SqsApi:
    """Serves both protocols of SQS."""

    def __init__(self, definitions: CloudDefinitions, messages: CloudMessages, signatures: Signatures) -> None:
        self._definitions = definitions
        self._messages = messages
        self._signatures = signatures

    async def handle(self, request: Request, origin: Origin, request_id: str) -> Response:
        codec, action = codec_of(request, request_id), ""
        try:
            caller = self._signatures.identify(request, origin.caller, "sqs")  # before a stranger's body is parsed
            if request.method not in {"POST", "GET"}:
                raise listener_error(405, "SQS accepts only POST and GET.")
            shape = _shape_of(codec.action())
            action = shape.__name__
            call = Call(self._definitions, self._messages, caller, Site(request, origin.is_encrypted))
            return codec.success(action, await OPERATIONS[shape](call, codec.decode(shape)))
        except (SqsError, SignatureRefused, LogClusterError) as error:
            return codec.failure(action, sqs_error(error))

    def refuse(self, request: Request, request_id: str, status: int, message: str) -> Response:
        return codec_of(request, request_id).failure("", listener_error(status, message))


def _shape_of(action: str) -> type[shapes.Shape]:
    if not action:
        raise SqsError("MissingAction", "The request names no action. This endpoint serves the SQS and MNS APIs.")
    if action not in SHAPES:
        raise SqsError("InvalidAction", f"The action {abbreviated(action)} is not valid for this endpoint.")
    return SHAPES[action]

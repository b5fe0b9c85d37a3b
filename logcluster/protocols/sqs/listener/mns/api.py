"""Serves the operations of the MNS queue API with the broker's cloud queues."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from logcluster.model.caller import Caller
from logcluster.model.cloud.messages import NewMessage, ReceivedMessage
from logcluster.model.cloud.queues import CloudQueue
from logcluster.model.errors import LogClusterError, PreconditionFailed, QueueNotFound, UnknownTopicId
from logcluster.model.queues import LeaseCounts
from logcluster.protocols.sqs.core.http import Request, Response, SignatureRefused, base_url
from logcluster.protocols.sqs.core.mns import errors, requests, responses
from logcluster.protocols.sqs.core.mns.errors import MnsError
from logcluster.protocols.sqs.core.mns.requests import Action, Route
from logcluster.protocols.sqs.core.mns.responses import NO_CONTENT, Accepted
from logcluster.protocols.sqs.listener.ports import Origin, Signatures
from logcluster.protocols.sqs.ports import CloudDefinitions, CloudMessages
from logcluster.runtime.clock import Clock


class _Call(NamedTuple):
    caller: Caller
    route: Route
    request: Request
    request_id: str
    base_url: str


class MnsApi:
    """The `Api` of MNS."""

    def __init__(
        self, definitions: CloudDefinitions, messages: CloudMessages, signatures: Signatures, clock: Clock
    ) -> None:
        self._definitions = definitions
        self._messages = messages
        self._signatures = signatures
        self._clock = clock
        self._handlers: Mapping[Action, Callable[[_Call], Awaitable[Response]]] = {
            "ListQueue": self._list,
            "CreateQueue": self._create,
            "SetQueueAttributes": self._set_attributes,
            "GetQueueAttributes": self._get_attributes,
            "DeleteQueue": self._delete_queue,
            "SendMessage": self._send,
            "ReceiveMessage": self._receive,
            "PeekMessage": self._peek,
            "DeleteMessage": self._delete_messages,
            "ChangeMessageVisibility": self._change_visibility,
        }

    async def handle(self, request: Request, origin: Origin, request_id: str) -> Response:
        """Serve a request. Cancellation: it may have taken effect."""
        url, action = base_url(request, is_encrypted=origin.is_encrypted), ""
        try:
            caller = self._signatures.identify(request, origin.caller, "mns")
            route = requests.route_of(request)
            action = route.action
            response = await self._handlers[route.action](_Call(caller, route, request, request_id, url))
        except MnsError as error:
            response = responses.failure(error, request_id, url)
        except SignatureRefused as refusal:
            response = responses.failure(errors.from_signature(refusal), request_id, url)
        except LogClusterError as error:
            response = responses.failure(errors.from_broker(error), request_id, url)
        return responses.completed(response, request_id, action)

    def refuse(self, request: Request, request_id: str, status: int, message: str) -> Response:
        """Return the error for a request that the listener does not accept."""
        url = base_url(request, is_encrypted=False)
        response = responses.failure(errors.from_listener(status, message), request_id, url)
        return responses.completed(response, request_id, "")

    # Queues.

    async def _find(self, call: _Call) -> CloudQueue:
        return await self._definitions.find(call.caller, call.route.queue)

    async def _list(self, call: _Call) -> Response:
        listing = requests.read_listing(call.request.headers)
        queues = await self._definitions.queues(call.caller, listing.prefix)
        remaining = [queue for queue in queues if queue.name >= listing.marker]
        page: list[tuple[CloudQueue, LeaseCounts | None]] = []
        for queue in remaining[: listing.count_max]:
            with suppress(QueueNotFound, UnknownTopicId):  # deleted meanwhile
                counts = await self._messages.count(call.caller, queue) if listing.has_attributes else None
                page.append((queue, counts))
        marker = remaining[listing.count_max].name if len(remaining) > listing.count_max else None
        return responses.queue_list(page, call.base_url, marker)

    async def _create(self, call: _Call) -> Response:
        name, given = call.route.queue, requests.read_attributes(call.request.body)
        defaults = {"message_size_bytes_max": requests.MESSAGE_SIZE_BYTES_DEFAULT}
        # An existing queue may differ in a default that the request does not mention.
        for attributes in (defaults | given, given):
            with suppress(PreconditionFailed):
                _, is_new = await self._definitions.create(call.caller, name, attributes, {})
                return responses.created(responses.queue_url(call.base_url, name), is_new=is_new)
        raise MnsError("QueueAlreadyExist", "The queue already exists with other attributes.")

    async def _set_attributes(self, call: _Call) -> Response:
        await self._definitions.alter(call.caller, call.route.queue, requests.read_attributes(call.request.body))
        return NO_CONTENT

    async def _get_attributes(self, call: _Call) -> Response:
        queue = await self._find(call)
        return responses.queue_attributes(queue, await self._messages.count(call.caller, queue))

    async def _delete_queue(self, call: _Call) -> Response:
        with suppress(QueueNotFound):  # in MNS, deleting is idempotent
            await self._definitions.delete(call.caller, call.route.queue)
        return NO_CONTENT

    # Messages.

    async def _send(self, call: _Call) -> Response:
        queue = await self._find(call)
        entries, is_batch = requests.read_messages(call.request.body, queue.attributes, call.request_id)
        valid = [entry for entry in entries if isinstance(entry, NewMessage)]
        outcomes = iter(await self._messages.send(call.caller, queue, valid) if valid else ())
        results: list[Accepted | MnsError] = []
        for entry in entries:
            if isinstance(entry, MnsError):
                results.append(entry)
            elif isinstance(outcome := next(outcomes), LogClusterError):
                results.append(errors.from_broker(outcome))
            else:
                results.append(Accepted(outcome.message_id, entry.body, entry.group_id))
        if is_batch:
            return responses.sent_batch(results)
        if isinstance(results[0], MnsError):
            raise results[0]
        return responses.sent(results[0])

    async def _receive(self, call: _Call) -> Response:
        batch_size, wait_s = call.route.batch_size(), call.route.wait_s()
        queue = await self._find(call)
        messages = await self._messages.receive(
            call.caller,
            queue,
            count_max=batch_size or 1,
            visibility_timeout_s=queue.attributes.visibility_timeout_s,
            wait_s=queue.attributes.wait_s if wait_s is None else wait_s,
        )
        return _found(messages, batch_size)

    async def _peek(self, call: _Call) -> Response:
        batch_size = call.route.batch_size()
        messages = await self._messages.peek(call.caller, await self._find(call), count_max=batch_size or 1)
        return _found(messages, batch_size)

    async def _delete_messages(self, call: _Call) -> Response:
        is_batch = bool(call.request.body) and "receipthandle" not in call.route.parameters
        handles = requests.read_receipt_handles(call.request.body) if is_batch else [call.route.receipt_handle()]
        outcomes = await self._messages.delete(call.caller, await self._find(call), handles, late="never")
        failures = [
            (handle, error)
            for handle, outcome in zip(handles, outcomes, strict=True)
            # A retry, by the SDK or between brokers, finds the message that it has deleted finished.
            if outcome != "finished" and (error := errors.from_outcome(outcome))
        ]
        if failures and not is_batch:
            raise failures[0][1]
        return responses.deleted_batch(failures)

    async def _change_visibility(self, call: _Call) -> Response:
        handle, timeout_s = call.route.receipt_handle(), call.route.visibility_timeout_s()
        visible_at_ms = self._clock.now_ms() + timeout_s * 1_000
        outcomes = await self._messages.change_visibility(call.caller, await self._find(call), [(handle, timeout_s)])
        if error := errors.from_outcome(outcomes[0]):
            raise error
        return responses.changed_visibility(handle, visible_at_ms)


def _found(messages: Sequence[ReceivedMessage], batch_size: int | None) -> Response:
    if not messages:
        raise MnsError("MessageNotExist", "The queue has no visible message.")
    return responses.received(messages, is_batch=batch_size is not None)

"""The SQS operations on messages. A single operation is a batch of one, whose failure is raised."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, TypeAlias

from logcluster.model.cloud.messages import SentMessage
from logcluster.protocols.sqs.core.aws import messages as rules
from logcluster.protocols.sqs.core.aws.errors import SqsError, check_range, invalid_value, sqs_error
from logcluster.protocols.sqs.core.aws.messages import Checked, Result
from logcluster.protocols.sqs.core.aws.queue_attributes import VISIBILITY_TIMEOUT_S_MAX, WAIT_S_MAX
from logcluster.protocols.sqs.listener.aws import shapes
from logcluster.protocols.sqs.listener.aws.call import Call

FILTER_NAMES_MAX: Final = 1_000

_Batch: TypeAlias = shapes.SendMessageBatch | shapes.DeleteMessageBatch | shapes.ChangeMessageVisibilityBatch


async def send_message(call: Call, request: shapes.SendMessage) -> Result:
    """Return the message's ID and checksums."""
    return _only(await _send(call, request.queue_url, [request]))


async def send_message_batch(call: Call, request: shapes.SendMessageBatch) -> Result:
    """Send the valid entries, in order."""
    ids = _ids(request)
    rules.check_batch_size(sum([len(entry.message_body) for entry in request.entries]))  # the least that they take
    return rules.batch_result(ids, await _send(call, request.queue_url, request.entries))


async def receive_message(call: Call, request: shapes.ReceiveMessage) -> Result:
    """Wait for the first messages, and hide them."""
    timeout_s, wait_s = request.visibility_timeout, request.wait_time_seconds
    check_range("MaxNumberOfMessages", request.max_number_of_messages, 1, rules.BATCH_LENGTH_MAX)
    check_range("VisibilityTimeout", timeout_s, 0, VISIBILITY_TIMEOUT_S_MAX)
    check_range("WaitTimeSeconds", wait_s, 0, WAIT_S_MAX)
    rules.check_token("ReceiveRequestAttemptId", request.receive_request_attempt_id)
    system_names = (request.attribute_names or []) + (request.message_system_attribute_names or [])
    attribute_names = request.message_attribute_names or []
    if len(system_names) + len(attribute_names) > FILTER_NAMES_MAX:  # they stay in memory while the poll waits
        raise invalid_value("MessageAttributeNames", "[...]", f"At most {FILTER_NAMES_MAX} names are allowed.")
    queue = await call.queue(request.queue_url)
    defaults = queue.attributes
    received = await call.messages.receive(
        call.caller,
        queue,
        count_max=request.max_number_of_messages or 1,
        visibility_timeout_s=defaults.visibility_timeout_s if timeout_s is None else timeout_s,
        wait_s=min(defaults.wait_s, WAIT_S_MAX) if wait_s is None else wait_s,  # MNS can set a longer default
        attempt_id=(request.receive_request_attempt_id or "") if defaults.is_fifo else "",
    )
    if not received:
        return {}
    is_fifo, arn_of = defaults.is_fifo, call.site.arn
    return {"Messages": rules.received_results(received, system_names, attribute_names, is_fifo=is_fifo, arn_of=arn_of)}


async def delete_message(call: Call, request: shapes.DeleteMessage) -> None:
    """Succeed unless the receipt handle is invalid."""
    _only(await _delete(call, request.queue_url, [request.receipt_handle]))


async def delete_message_batch(call: Call, request: shapes.DeleteMessageBatch) -> Result:
    """Delete as `delete_message` does, entry by entry."""
    ids, handles = _ids(request), [entry.receipt_handle for entry in request.entries]
    return rules.batch_result(ids, await _delete(call, request.queue_url, handles))


async def change_message_visibility(call: Call, request: shapes.ChangeMessageVisibility) -> None:
    """Succeed only while the message is in flight."""
    _only(await _change(call, request.queue_url, [(request.receipt_handle, request.visibility_timeout)]))


async def change_message_visibility_batch(call: Call, request: shapes.ChangeMessageVisibilityBatch) -> Result:
    """Change as `change_message_visibility` does, entry by entry."""
    ids, changes = _ids(request), [(entry.receipt_handle, entry.visibility_timeout) for entry in request.entries]
    return rules.batch_result(ids, await _change(call, request.queue_url, changes))


async def purge_queue(call: Call, request: shapes.PurgeQueue) -> None:
    """Return when the messages are gone. A purge may follow at once."""
    await call.messages.purge(call.caller, await call.queue(request.queue_url))


def _ids(request: _Batch) -> list[str]:
    ids = [entry.id for entry in request.entries]
    rules.check_batch(type(request).__name__, ids)
    return ids


def _only(outcomes: Sequence[Result | SqsError]) -> Result:
    if isinstance(outcomes[0], SqsError):
        raise outcomes[0]
    return outcomes[0]


async def _send(call: Call, queue_url: str | None, entries: Sequence[shapes.Sending]) -> list[Result | SqsError]:
    queue = await call.queue(queue_url)
    outcomes: list[Result | SqsError] = []
    valid: dict[int, Checked] = {}
    for index, entry in enumerate(entries):
        if queue.attributes.is_fifo:
            rules.check_fifo_fields(entry, queue.attributes)
        try:
            valid[index] = rules.check_message(entry, queue.attributes)
            outcomes.append({})
        except SqsError as error:
            outcomes.append(error)
    if valid:
        rules.check_batch_size(sum([checked.size_bytes for checked in valid.values()]))
        stored = await call.messages.send(call.caller, queue, [checked.message for checked in valid.values()])
        for (index, checked), sent in zip(valid.items(), stored, strict=True):
            outcomes[index] = checked.result(sent) if isinstance(sent, SentMessage) else sqs_error(sent)
    return outcomes


async def _delete(call: Call, queue_url: str | None, handles: Sequence[str]) -> list[Result | SqsError]:
    queue = await call.queue(queue_url)
    # In a FIFO queue, a late deletion would release the group while another consumer works on the message.
    outcomes = await call.messages.delete(
        call.caller, queue, handles, late="if-free" if queue.attributes.is_fifo else "always"
    )
    return [rules.deletion_result(outcome) for outcome in outcomes]


async def _change(call: Call, queue_url: str | None, changes: Sequence[tuple[str, int]]) -> list[Result | SqsError]:
    queue = await call.queue(queue_url)
    outcomes: list[Result | SqsError] = []
    valid: dict[int, tuple[str, int]] = {}
    for index, change in enumerate(changes):
        try:
            check_range("VisibilityTimeout", change[1], 0, VISIBILITY_TIMEOUT_S_MAX)
            valid[index] = change
            outcomes.append({})
        except SqsError as error:
            outcomes.append(error)
    if valid:
        changed = await call.messages.change_visibility(call.caller, queue, list(valid.values()))
        for (index, change), outcome in zip(valid.items(), changed, strict=True):
            outcomes[index] = rules.visibility_result(outcome, *change)
    return outcomes

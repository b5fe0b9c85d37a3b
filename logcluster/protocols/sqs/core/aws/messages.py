"""The rules for sent messages and for batches, and the results of sends and receives."""

from __future__ import annotations

import re
from base64 import b64encode
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, Final, NamedTuple, Protocol, TypeAlias

from logcluster.core.cloud.xml import is_allowed
from logcluster.model.cloud.messages import MessageAttribute, NewMessage, ReceivedMessage, SentMessage
from logcluster.model.cloud.queues import MESSAGE_SIZE_BYTES_MAX, CloudAttributes
from logcluster.model.queues import LeaseOutcome
from logcluster.protocols.sqs.core.aws.errors import SqsError, check_range, invalid_value, missing
from logcluster.protocols.sqs.core.aws.message_attributes import (
    TRACE_HEADER,
    AttributeFilter,
    AttributeValue,
    attributes_digest,
    attributes_size_bytes,
    digest,
    is_binary,
    parse_message_attributes,
    parse_trace_header,
)
from logcluster.protocols.sqs.core.aws.queue_attributes import DELAY_S_MAX

BATCH_LENGTH_MAX: Final = 10

Result: TypeAlias = dict[str, Any]
"""The members of a response, by their names in the JSON protocol."""

_ENTRY_ID: Final = re.compile(r"[\w-]{1,80}", re.ASCII)
_TOKEN: Final = re.compile(r"[!-~]{1,128}")
_WRONG_QUEUE_TYPE: Final = "The request include parameter that is not valid for this queue type."
"""Amazon's wording, which some clients match."""


class Sending(Protocol):
    """A message as a request has it."""

    message_body: str
    delay_seconds: int | None
    message_group_id: str | None
    message_deduplication_id: str | None

    @property
    def message_attributes(self) -> Mapping[str, AttributeValue] | None: ...

    @property
    def message_system_attributes(self) -> Mapping[str, AttributeValue] | None: ...


class Checked(NamedTuple):
    """A valid message, its size as SQS counts it, and the checksums for its response."""

    message: NewMessage
    size_bytes: int
    digests: Result

    def result(self, sent: SentMessage) -> Result:
        """Return the response for the stored message."""
        result = {"MessageId": sent.message_id, **self.digests}
        if sent.sequence_number is not None:
            result["SequenceNumber"] = _sequence_number(sent.sequence_number)
        return result


def check_token(parameter: str, value: str | None) -> None:
    """Check an optional group ID, de-duplication ID or attempt ID."""
    if value is not None and not _TOKEN.fullmatch(value):
        reason = f"{parameter} can only include alphanumeric and punctuation characters. 1 to 128 in length."
        raise invalid_value(parameter, value, reason)


def check_fifo_fields(given: Sending, queue: CloudAttributes) -> None:
    """Check what a FIFO queue requires. A failure concerns a whole batch, which would otherwise get a gap."""
    if given.message_group_id is None:
        raise missing("MessageGroupId")
    if given.message_deduplication_id is None and not queue.is_content_deduplicated:
        message = (
            "The queue should either have ContentBasedDeduplication enabled "
            "or MessageDeduplicationId provided explicitly"
        )
        raise SqsError("InvalidParameterValue", message)


def check_message(given: Sending, queue: CloudAttributes) -> Checked:
    """Check the rest of one message."""
    text, delay_s = given.message_body, given.delay_seconds
    if not text:
        raise missing("MessageBody")
    if not is_allowed(text):
        allowed = "#x9 | #xA | #xD | #x20 to #xD7FF | #xE000 to #xFFFD | #x10000 to #x10FFFF"
        raise SqsError("InvalidMessageContents", f"The message body may contain only these characters: {allowed}")
    if delay_s is not None:
        check_range("DelaySeconds", delay_s, 0, DELAY_S_MAX)
        if queue.is_fifo:
            if delay_s:
                raise invalid_value("DelaySeconds", delay_s, _WRONG_QUEUE_TYPE)
            delay_s = None
    group_id, deduplication_id = given.message_group_id, given.message_deduplication_id
    if group_id is not None or deduplication_id is not None:
        check_token("MessageGroupId", group_id)
        check_token("MessageDeduplicationId", deduplication_id)
        if deduplication_id is not None and not queue.is_fifo:
            raise invalid_value("MessageDeduplicationId", deduplication_id, _WRONG_QUEUE_TYPE)
    body = text.encode()
    size_bytes, digests, trace_header = len(body), {"MD5OfMessageBody": digest(body)}, None
    attributes: Sequence[MessageAttribute] = ()
    if given.message_attributes:
        attributes = parse_message_attributes(given.message_attributes)
        size_bytes += attributes_size_bytes(attributes)
        digests["MD5OfMessageAttributes"] = attributes_digest(attributes)
    if given.message_system_attributes:
        trace = parse_trace_header(given.message_system_attributes)
        trace_header, digests["MD5OfMessageSystemAttributes"] = trace.value.decode(), attributes_digest([trace])
    if size_bytes > queue.message_size_bytes_max:
        reason = f"Message must be shorter than {queue.message_size_bytes_max} bytes."
        raise SqsError("InvalidParameterValue", f"One or more parameters are invalid. Reason: {reason}")
    message = NewMessage(body, attributes, delay_s, group_id, deduplication_id, None, trace_header)
    return Checked(message, size_bytes, digests)


def check_batch(action: str, ids: Sequence[str]) -> None:
    """Check the number and the IDs of a batch's entries."""
    if not ids:
        raise SqsError("EmptyBatchRequest", f"There should be at least one {action}RequestEntry in the request.")
    if len(ids) > BATCH_LENGTH_MAX:
        message = f"Maximum number of entries per request are {BATCH_LENGTH_MAX}. You have sent {len(ids)}."
        raise SqsError("TooManyEntriesInBatchRequest", message)
    if not all(map(_ENTRY_ID.fullmatch, ids)):
        message = (
            "A batch entry id can only contain alphanumeric characters, hyphens and underscores. "
            "It can be at most 80 letters long."
        )
        raise SqsError("InvalidBatchEntryId", message)
    if len(set(ids)) < len(ids):
        repeated = next(one for index, one in enumerate(ids) if one in ids[:index])
        raise SqsError("BatchEntryIdsNotDistinct", f"Id {repeated} repeated.")


def check_batch_size(size_bytes: int) -> None:
    """Check the total size of a batch's messages."""
    if size_bytes > MESSAGE_SIZE_BYTES_MAX:
        message = (
            f"Batch requests cannot be longer than {MESSAGE_SIZE_BYTES_MAX} bytes. You have sent {size_bytes} bytes."
        )
        raise SqsError("BatchRequestTooLong", message)


def batch_result(ids: Sequence[str], outcomes: Sequence[Result | SqsError]) -> Result:
    """Return the response for a batch.

    Raises:
        SqsError: the broker failed on every entry. SDKs retry a failed request, but not a failed entry.
    """
    successful, failed = [], []
    for entry_id, outcome in zip(ids, outcomes, strict=True):
        if isinstance(outcome, SqsError):
            is_senders = outcome.is_senders_fault
            failed.append({"Id": entry_id, "SenderFault": is_senders, "Code": outcome.code, "Message": outcome.message})
        else:
            successful.append({"Id": entry_id, **outcome})
    if isinstance(outcomes[0], SqsError) and not successful and not any(entry["SenderFault"] for entry in failed):
        raise outcomes[0]
    return {"Successful": successful, "Failed": failed}


def deletion_result(outcome: LeaseOutcome) -> Result | SqsError:
    """A receipt handle that the queue has issued always succeeds, however old it is."""
    return SqsError("ReceiptHandleIsInvalid", "The input receipt handle is invalid.") if outcome == "invalid" else {}


def visibility_result(outcome: LeaseOutcome, receipt_handle: str, timeout_s: int) -> Result | SqsError:
    """Return the result of a change of the visibility timeout."""
    if outcome == "expired":
        return SqsError("MessageNotInflight", "The visibility timeout of this receipt handle has ended.")
    if outcome == "finished":
        reason = "Message does not exist or is not available for visibility timeout change."
        return invalid_value("ReceiptHandle", receipt_handle, reason)
    if outcome == "too-long":
        reason = "Total VisibilityTimeout for the message is beyond the limit [43200 seconds]."
        return invalid_value("VisibilityTimeout", timeout_s, reason)
    return deletion_result(outcome)


def received_results(
    messages: Sequence[ReceivedMessage],
    system_names: Collection[str],
    attribute_names: Collection[str],
    *,
    is_fifo: bool,
    arn_of: Callable[[str], str],
) -> list[Result]:
    """Return received messages with the attributes that the caller has asked for."""
    results, attribute_filter = [], AttributeFilter(attribute_names) if attribute_names else None
    for message in messages:
        result: Result = {
            "MessageId": message.message_id,
            "ReceiptHandle": message.receipt_handle,
            "MD5OfBody": digest(message.body),
            "Body": message.body.decode(),
        }
        if system_names:
            system = _system_attributes(message, is_fifo, arn_of)
            if "All" not in system_names:
                system = {name: value for name, value in system.items() if name in system_names}
            if system:
                result["Attributes"] = system
        if attribute_filter is not None and (attributes := attribute_filter.apply(message.attributes)):
            result["MD5OfMessageAttributes"] = attributes_digest(attributes)
            result["MessageAttributes"] = {attribute.name: _attribute_value(attribute) for attribute in attributes}
        results.append(result)
    return results


def _system_attributes(message: ReceivedMessage, is_fifo: bool, arn_of: Callable[[str], str]) -> dict[str, str]:
    values = {
        "SenderId": message.sender,
        "SentTimestamp": str(message.sent_ms),
        "ApproximateReceiveCount": str(message.receive_count),
        "ApproximateFirstReceiveTimestamp": str(message.first_received_ms),
    }
    if is_fifo:
        values["SequenceNumber"] = _sequence_number(message.sequence_number)
    if message.group_id is not None:
        values["MessageGroupId"] = message.group_id
    if message.deduplication_id is not None:
        values["MessageDeduplicationId"] = message.deduplication_id
    if message.trace_header is not None:
        values[TRACE_HEADER] = message.trace_header
    if message.source_queue is not None:
        values["DeadLetterQueueSourceArn"] = arn_of(message.source_queue)
    return values


def _attribute_value(attribute: MessageAttribute) -> Result:
    if is_binary(attribute):
        return {"BinaryValue": b64encode(attribute.value).decode(), "DataType": attribute.data_type}
    return {"StringValue": attribute.value.decode(), "DataType": attribute.data_type}


def _sequence_number(number: int) -> str:
    """Amazon's have 20 digits, and programs compare them as text."""
    return f"{number:020d}"

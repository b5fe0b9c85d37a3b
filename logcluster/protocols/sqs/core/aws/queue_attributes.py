"""Converts between the attributes of SQS, which are text, and the fields of `CloudAttributes`. Checks tags."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Collection, Mapping
from typing import Any, Final

from logcluster.core.catalog.cloud_rules import (
    PERMITTED_SOURCES_MAX,
    TAG_KEY_LENGTH_MAX,
    TAG_VALUE_LENGTH_MAX,
    TAGS_MAX,
)
from logcluster.core.cloud.xml import is_allowed
from logcluster.model.abbreviation import abbreviated
from logcluster.model.cloud.queues import MESSAGE_SIZE_BYTES_MAX, CloudQueue, Redrive, RedrivePermission
from logcluster.model.errors import PreconditionFailed
from logcluster.model.limits import KIB
from logcluster.model.queues import LeaseCounts
from logcluster.protocols.sqs.core.aws.errors import SqsError, invalid_value
from logcluster.protocols.sqs.core.aws.names import name_in_arn

DELAY_S_MAX: Final = 900
VISIBILITY_TIMEOUT_S_MAX: Final = 43_200
WAIT_S_MAX: Final = 20
RECEIVE_COUNT_MAX: Final = 1_000
RECEIVE_COUNT_DEFAULT: Final = 10
POLICY_LENGTH_MAX: Final = 8 * KIB

COUNTS: Final = (
    "ApproximateNumberOfMessages",
    "ApproximateNumberOfMessagesNotVisible",
    "ApproximateNumberOfMessagesDelayed",
)
"""In the order of `LeaseCounts`."""

_NUMBERS: Final = {
    "DelaySeconds": ("delay_s", 0, DELAY_S_MAX),
    "MaximumMessageSize": ("message_size_bytes_max", KIB, MESSAGE_SIZE_BYTES_MAX),
    "MessageRetentionPeriod": ("retention_s", 60, 1_209_600),
    "ReceiveMessageWaitTimeSeconds": ("wait_s", 0, WAIT_S_MAX),
    "VisibilityTimeout": ("visibility_timeout_s", 0, VISIBILITY_TIMEOUT_S_MAX),
}
_BOOLEANS: Final[Mapping[str, object]] = {"true": True, "false": False}
_FIFO_CHOICES: Final[dict[str, tuple[str, Mapping[str, object]]]] = {
    "FifoQueue": ("is_fifo", _BOOLEANS),
    "ContentBasedDeduplication": ("is_content_deduplicated", _BOOLEANS),
    "DeduplicationScope": ("deduplication_scope", {"queue": "queue", "messagegroup": "messageGroup"}),
    "FifoThroughputLimit": ("throughput_limit", {"perqueue": "perQueue", "permessagegroupid": "perMessageGroupId"}),
}
_KEY_REUSE: Final = "KmsDataKeyReusePeriodSeconds"
"""It means nothing without a key, so templates may set it for any queue."""
_NO_ENCRYPTION: Final = "messages are not encrypted at rest; encrypt the brokers' disks instead"
_UNSUPPORTED: Final = {
    "Policy": "access is controlled by the cluster's ACLs",
    "KmsMasterKeyId": _NO_ENCRYPTION,
    "SqsManagedSseEnabled": _NO_ENCRYPTION,
}
_NAMES: Final = {spec[0]: name for name, spec in (_NUMBERS | _FIFO_CHOICES).items()} | {
    "redrive": "RedrivePolicy",
    "redrive_permission": "RedriveAllowPolicy",
}
"""By field."""
_READABLE: Final = {
    "All",
    "QueueArn",
    "CreatedTimestamp",
    "LastModifiedTimestamp",
    _KEY_REUSE,
    *COUNTS,
    *_UNSUPPORTED,
    *_NAMES.values(),
}
_INTEGER: Final = re.compile(r"\d{1,10}", re.ASCII)


def parse_attributes(attributes: Mapping[str, str], *, is_fifo: bool) -> dict[str, object]:
    """Return the fields that the attributes set. An attribute that only turns a missing feature off is ignored."""
    fields: dict[str, object] = {}
    for name, text in attributes.items():
        if name in _NUMBERS:
            field, low, high = _NUMBERS[name]
            if not (_INTEGER.fullmatch(text) and low <= int(text) <= high):
                raise _invalid_attribute(name)
            fields[field] = int(text)
        elif name in _FIFO_CHOICES:
            fields |= _fifo_field(name, text.lower(), is_fifo=is_fifo)
        elif name == "RedrivePolicy":
            fields["redrive"] = _redrive(text) if text else None
        elif name == "RedriveAllowPolicy":
            fields["redrive_permission"] = _redrive_permission(text) if text else None
        elif name == _KEY_REUSE:
            if text.lower() not in {"", "false"} and not (_INTEGER.fullmatch(text) and 60 <= int(text) <= 86_400):
                raise _invalid_attribute(name)
        elif name not in _UNSUPPORTED:
            raise _unknown_attribute(name)
        elif text.lower() not in {"", "false"}:
            raise SqsError("UnsupportedOperation", f"The attribute {name} is not supported: {_UNSUPPORTED[name]}.")
    return fields


def conflict(field: object, reason: str) -> SqsError | None:
    """Return the error for a field that the broker has refused, or None if it is not an attribute's."""
    name = _NAMES.get(str(field))
    if name is None:
        return None
    error = "InvalidParameterValue" if field == "redrive" else "InvalidAttributeValue"
    return SqsError(error, f"Invalid value for the parameter {name}. Reason: {reason}")


def name_exists(error: PreconditionFailed) -> SqsError:
    """Return the error for a queue that cannot be created, because its name is taken."""
    if (name := _NAMES.get(str(error.facts.get("key")))) is None:
        return SqsError("QueueNameExists", f"The name is in use: {error.message}; {error.hint}")
    message = f"A queue already exists with the same name and a different value for attribute {name}."
    return SqsError("QueueNameExists", message)


def wanted_attributes(names: Collection[str]) -> Collection[str]:
    """Check the names that a caller asks for, and expand `All`."""
    for name in names:
        if name not in _READABLE:
            raise _unknown_attribute(name)
    return _READABLE if "All" in names else set(names)


def describe(queue: CloudQueue, counts: LeaseCounts, arn_of: Callable[[str], str]) -> dict[str, str]:
    """Return all attributes that a queue has."""
    fields = queue.attributes
    values: dict[str, object] = {
        "QueueArn": arn_of(queue.name),
        **dict(zip(COUNTS, counts, strict=True)),
        "CreatedTimestamp": queue.created_ms // 1000,
        "LastModifiedTimestamp": queue.modified_ms // 1000,
        **{name: getattr(fields, spec[0]) for name, spec in _NUMBERS.items()},
        "SqsManagedSseEnabled": False,
    }
    if fields.is_fifo:
        values |= {name: getattr(fields, spec[0]) for name, spec in _FIFO_CHOICES.items()}
    if fields.redrive is not None:
        target, count = fields.redrive
        values["RedrivePolicy"] = {"deadLetterTargetArn": arn_of(target), "maxReceiveCount": count}
    if fields.redrive_permission is not None:
        permission, sources = fields.redrive_permission
        listed = {"sourceQueueArns": [arn_of(source) for source in sources]} if sources else {}
        values["RedriveAllowPolicy"] = {"redrivePermission": permission, **listed}
    return {name: value if isinstance(value, str) else json.dumps(value) for name, value in values.items()}


def check_tag_keys(keys: Collection[str]) -> None:
    """Raise unless there are keys, and all are valid."""
    if not keys or not all(0 < len(key) <= TAG_KEY_LENGTH_MAX and is_allowed(key) for key in keys):
        raise SqsError("InvalidParameterValue", "Tag keys must be between 1 and 128 characters in length.")


def check_tags(queue: str, tags: Mapping[str, str]) -> None:
    """Check all the tags that a queue is going to have."""
    if len(tags) > TAGS_MAX:
        raise SqsError("InvalidParameterValue", f"Too many tags added for queue {queue}.")
    if tags:
        check_tag_keys(tags)
    if not all(len(value) <= TAG_VALUE_LENGTH_MAX and is_allowed(value) for value in tags.values()):
        raise SqsError("InvalidParameterValue", "Tag values must be text of at most 256 characters.")


def _fifo_field(name: str, text: str, *, is_fifo: bool) -> dict[str, object]:
    field, choices = _FIFO_CHOICES[name]
    if text not in choices or (field == "is_fifo" and choices[text] != is_fifo):
        raise _invalid_attribute(name)
    if not is_fifo and choices[text]:
        raise _unknown_attribute(name)
    return {field: choices[text]} if is_fifo else {}


def _redrive(text: str) -> Redrive:
    policy = _policy("RedrivePolicy", text, {"deadLetterTargetArn", "maxReceiveCount"})
    target = name_in_arn(policy.get("deadLetterTargetArn"))
    if target is None:
        raise invalid_value("RedrivePolicy", text, "deadLetterTargetArn must be the ARN of a queue.")
    count = str(policy.get("maxReceiveCount", RECEIVE_COUNT_DEFAULT))
    if not (_INTEGER.fullmatch(count) and 1 <= int(count) <= RECEIVE_COUNT_MAX):
        raise invalid_value("RedrivePolicy", text, f"maxReceiveCount must be from 1 to {RECEIVE_COUNT_MAX}.")
    return Redrive(target, int(count))


def _redrive_permission(text: str) -> RedrivePermission:
    policy = _policy("RedriveAllowPolicy", text, {"redrivePermission", "sourceQueueArns"})
    permission, arns = policy.get("redrivePermission"), policy.get("sourceQueueArns") or []
    if permission not in ("allowAll", "denyAll", "byQueue"):
        raise invalid_value("RedriveAllowPolicy", text, "redrivePermission must be allowAll, denyAll or byQueue.")
    if isinstance(arns, list) and len(arns) <= PERMITTED_SOURCES_MAX and bool(arns) == (permission == "byQueue"):
        sources = tuple(filter(None, map(name_in_arn, arns)))
        if len(sources) == len(arns):
            return RedrivePermission(permission, sources)
    reason = f"byQueue, and no other permission, takes 1 to {PERMITTED_SOURCES_MAX} queue ARNs in sourceQueueArns."
    raise invalid_value("RedriveAllowPolicy", text, reason)


def _policy(name: str, text: str, keys: set[str]) -> dict[str, Any]:
    try:
        policy = json.loads(text) if len(text) <= POLICY_LENGTH_MAX else None
    except ValueError, RecursionError:
        policy = None
    if not isinstance(policy, dict) or not policy.keys() <= keys:
        raise invalid_value(name, text, f"It must be a JSON object with the keys {' and '.join(sorted(keys))}.")
    return policy


def _invalid_attribute(name: str) -> SqsError:
    return SqsError("InvalidAttributeValue", f"Invalid value for the parameter {name}.")


def _unknown_attribute(name: str) -> SqsError:
    return SqsError("InvalidAttributeName", f"Unknown Attribute {abbreviated(name)}.")

"""The attributes of a message: their rules, size and digest, and the filter of a receive."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from decimal import Decimal
from hashlib import md5
from typing import Final, Protocol

from logcluster.core.cloud.records import SQS_RESERVED_NAME
from logcluster.core.cloud.xml import is_allowed
from logcluster.model.abbreviation import abbreviated
from logcluster.model.cloud.messages import MessageAttribute
from logcluster.protocols.sqs.core.aws.errors import SqsError

ATTRIBUTES_MAX: Final = 10
NAME_LENGTH_MAX: Final = 256
"""Also for a data type."""
NUMBER_DIGITS_MAX: Final = 38
TRACE_HEADER: Final = "AWSTraceHeader"
TRACE_HEADER_BYTES_MAX: Final = 1_024

_NAME: Final = re.compile(r"[\w.-]+", re.ASCII)
_NUMBER: Final = re.compile(r"[+-]?(?:\d{1,200}(?:\.\d{0,200})?|\.\d{1,200})(?:[eE][+-]?\d{1,4})?", re.ASCII)
_NUMBER_RANGE: Final = (Decimal("1e-128"), Decimal("1e126"))


class AttributeValue(Protocol):
    """An attribute's value as a request has it."""

    data_type: str
    string_value: str | None
    binary_value: bytes | None
    string_list_values: list[str] | None
    binary_list_values: list[bytes] | None


def digest(data: bytes) -> str:
    """Return the MD5 checksum that SDKs verify."""
    return md5(data, usedforsecurity=False).hexdigest()


def is_binary(attribute: MessageAttribute) -> bool:
    """Whether the value is not text."""
    return attribute.data_type.startswith("Binary")


def attributes_digest(attributes: Iterable[MessageAttribute]) -> str:
    """Return the checksum of the attributes, sorted by name, with a length before each part."""
    parts = []
    for attribute in sorted(attributes):
        name, data_type = attribute.name.encode(), attribute.data_type.encode()
        parts += [len(name).to_bytes(4), name, len(data_type).to_bytes(4), data_type]
        parts += [b"\x02" if is_binary(attribute) else b"\x01", len(attribute.value).to_bytes(4), attribute.value]
    return digest(b"".join(parts))


def attributes_size_bytes(attributes: Iterable[MessageAttribute]) -> int:
    """Return what the attributes add to the size of their message."""
    return sum(len(name) + len(data_type.encode()) + len(value) for name, data_type, value in attributes)


def parse_message_attributes(values: Mapping[str, AttributeValue]) -> list[MessageAttribute]:
    """Check the attributes that a sender has given."""
    if len(values) > ATTRIBUTES_MAX:
        message = f"Number of message attributes [{len(values)}] exceeds the allowed maximum [{ATTRIBUTES_MAX}]."
        raise SqsError("InvalidParameterValue", message)
    for name in values:
        if len(name) > NAME_LENGTH_MAX or SQS_RESERVED_NAME.search(name):
            reason = "A name has at most 256 characters, no prefix AWS. or Amazon., and periods only between others."
        elif not _NAME.fullmatch(name):
            reason = "Attribute name can contain A-Z, a-z, 0-9, underscore (_), hyphen (-), and period (.) characters."
        else:
            continue
        raise SqsError(
            "InvalidParameterValue", f"The message attribute name '{abbreviated(name)}' is invalid. {reason}"
        )
    return [_attribute(name, value) for name, value in values.items()]


def parse_trace_header(values: Mapping[str, AttributeValue]) -> MessageAttribute:
    """Return the only system attribute that a sender may give."""
    if values.keys() != {TRACE_HEADER}:
        raise SqsError("InvalidParameterValue", f"The only message system attribute is {TRACE_HEADER}.")
    attribute = _attribute(TRACE_HEADER, values[TRACE_HEADER])
    if attribute.data_type != "String" or len(attribute.value) > TRACE_HEADER_BYTES_MAX:
        raise _invalid(TRACE_HEADER, f"must be a String of at most {TRACE_HEADER_BYTES_MAX} bytes.")
    return attribute


class AttributeFilter:
    """Selects attributes by name, by a prefix that ends with `.*`, or all of them."""

    def __init__(self, patterns: Collection[str]) -> None:
        self._names = set(patterns)
        self._is_all = not self._names.isdisjoint(("All", ".*", "*"))
        self._prefixes = tuple(name[:-2] for name in self._names if name.endswith(".*"))

    def apply(self, attributes: Sequence[MessageAttribute]) -> Sequence[MessageAttribute]:
        """Return the selected attributes. Other producers can write some that SQS would not accept again."""
        return [
            one._replace(data_type="String") if _is_false_number(one) else one
            for one in attributes
            if (self._is_all or one.name in self._names or one.name.startswith(self._prefixes))
            and not SQS_RESERVED_NAME.search(one.name)
        ]


def _is_false_number(attribute: MessageAttribute) -> bool:
    return attribute.data_type.startswith("Number") and not _is_number(attribute.value.decode())


def _attribute(name: str, given: AttributeValue) -> MessageAttribute:
    data_type, text = given.data_type, given.string_value
    kind = data_type.partition(".")[0]
    if kind not in {"String", "Number", "Binary"} or len(data_type) > NAME_LENGTH_MAX or not is_allowed(data_type):
        supported = "the set of supported type prefixes is Binary, Number, and String."
        raise _invalid(name, f"has an invalid message attribute type, {supported}")
    if given.string_list_values or given.binary_list_values:
        raise SqsError("UnsupportedOperation", "Message attribute list values are not supported.")
    if text and given.binary_value:
        raise _invalid(name, "has more than one value.")
    value = given.binary_value if kind == "Binary" else (text or "").encode()
    if not value:
        raise _invalid(name, f"must contain a non-empty value of type '{kind}'.")
    if text and not is_allowed(text):
        raise _invalid(name, "contains characters outside the allowed set.")
    if kind == "Number" and not _is_number(text or ""):
        raise _invalid(name, f"must be a number of at most {NUMBER_DIGITS_MAX} digits, from 1e-128 to 1e126.")
    return MessageAttribute(name, data_type, value)


def _is_number(text: str) -> bool:
    if not _NUMBER.fullmatch(text):
        return False
    number = Decimal(text).copy_abs()
    digits = bytes(number.as_tuple().digits).strip(b"\0")
    return len(digits) <= NUMBER_DIGITS_MAX and (not number or _NUMBER_RANGE[0] <= number <= _NUMBER_RANGE[1])


def _invalid(name: str, reason: str) -> SqsError:
    return SqsError("InvalidParameterValue", f"The message attribute '{name}' {reason}")

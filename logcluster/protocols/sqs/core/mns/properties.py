"""Converts the user and system properties of MNS messages to and from message attributes, which SQS also sees."""

from __future__ import annotations

import re
from base64 import b64decode, b64encode
from collections.abc import Sequence
from typing import Final

from logcluster.core.cloud.xml import element, parent
from logcluster.model.cloud.messages import MessageAttribute
from logcluster.protocols.sqs.core.mns.documents import Element
from logcluster.protocols.sqs.core.mns.errors import MnsError

PROPERTIES_MAX: Final = 50
"""Of one message, including its system properties."""
_BOOLEAN: Final = "String.Boolean"
_SYSTEM: Final = "String.System"
_DATA_TYPES: Final = {"STRING": "String", "NUMBER": "Number", "BOOLEAN": _BOOLEAN, "BINARY": "Binary"}
_SYSTEM_NAMES: Final = frozenset({"traceparent", "tracestate", "baggage"})
_NAME: Final = re.compile(r"[A-Za-z0-9_.-]{1,256}")
_NUMBER: Final = re.compile(r"[-+]?(?:[0-9]{1,64}(?:\.[0-9]{0,64})?|\.[0-9]{1,64})(?:[eE][-+]?[0-9]{1,3})?")


def read_properties(message: Element) -> list[MessageAttribute]:
    """Return the properties of a `Message` element.

    Raises:
        MnsError: a property is invalid or repeated, or there are too many.
    """
    user, system = message.child("UserProperties"), message.child("SystemProperties")
    attributes = [_user_property(item) for item in user.all("PropertyValue")] if user else []
    attributes += [_system_property(item) for item in system.all("SystemPropertyValue")] if system else []
    if not len({attribute.name for attribute in attributes}) == len(attributes) <= PROPERTIES_MAX:
        raise _invalid(f"A message can have at most {PROPERTIES_MAX} properties, and their names must differ.")
    return attributes


def _user_property(item: Element) -> MessageAttribute:
    name, kind, text = item.text_of("Name") or "", item.text_of("Type") or "", item.text_of("Value") or ""
    if not _NAME.fullmatch(name):
        raise _invalid("The name of a property must have 1 to 256 letters, digits, underscores, hyphens or periods.")
    if kind not in _DATA_TYPES:
        raise _invalid(f"The type of property {name} must be one of {', '.join(_DATA_TYPES)}.")
    if kind == "BINARY":
        try:
            return MessageAttribute(name, "Binary", b64decode(text, validate=True))
        except ValueError:
            raise _invalid(f"The value of property {name} must be Base64.") from None
    if not _fits(kind, text):
        raise _invalid(f"The value of property {name} is not a {kind}.")
    return MessageAttribute(name, _DATA_TYPES[kind], text.encode())


def _system_property(item: Element) -> MessageAttribute:
    name = item.text_of("Name") or ""
    if name not in _SYSTEM_NAMES:
        raise _invalid(f"The name of a system property must be one of {', '.join(sorted(_SYSTEM_NAMES))}.")
    return MessageAttribute(name, _SYSTEM, (item.text_of("Value") or "").encode())


def _fits(kind: str, text: str) -> bool:
    """Whether SDKs can read the text as this type. If they cannot, they fail the whole receive."""
    if kind == "NUMBER":
        return _NUMBER.fullmatch(text) is not None
    return kind != "BOOLEAN" or text.lower() in {"true", "false"}


def _invalid(message: str) -> MnsError:
    return MnsError("InvalidArgument", message)


def write_properties(attributes: Sequence[MessageAttribute]) -> str:
    """Return the elements for the attributes of a message, whichever protocol has sent it."""
    user, system = [], []
    for name, data_type, value in attributes:
        base_type = data_type.partition(".")[0].upper()
        kind = "BOOLEAN" if data_type == _BOOLEAN else base_type
        text = b64encode(value).decode() if kind == "BINARY" else value.decode(errors="replace")
        kind = kind if _fits(kind, text) else "STRING"
        fields = element("Name", name), element("Value", text), element("Type", kind)
        if data_type == _SYSTEM and name in _SYSTEM_NAMES:
            system.append(parent("SystemPropertyValue", *fields))
        else:
            user.append(parent("PropertyValue", *fields))
    return (parent("UserProperties", *user) if user else "") + (parent("SystemProperties", *system) if system else "")

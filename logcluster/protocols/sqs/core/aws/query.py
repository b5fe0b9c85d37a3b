"""The Query protocol: form parameters become the members of the JSON protocol, and its results become XML."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, TypeAlias

from logcluster.core.cloud import xml
from logcluster.model.abbreviation import abbreviated
from logcluster.model.limits import MIB
from logcluster.protocols.sqs.core.aws.errors import SqsError, missing

NAMESPACE: Final = "http://queue.amazonaws.com/doc/2012-11-05/"
PARAMETERS_MAX: Final = 1_000
"""A batch of ten messages with all their attributes has fewer than 400."""
NAME_PARTS_MAX: Final = 8
DECODED_BYTES_MAX: Final = 2 * MIB
"""The largest batch, in Base64, with the names of its parameters."""

_Tree: TypeAlias = "dict[str, str | _Tree]"

_LISTS: Final = {
    "AWSAccountId": "AWSAccountIds",
    "ActionName": "Actions",
    "AttributeName": "AttributeNames",
    "BinaryListValue": "BinaryListValues",
    "ChangeMessageVisibilityBatchRequestEntry": "Entries",
    "DeleteMessageBatchRequestEntry": "Entries",
    "MessageAttributeName": "MessageAttributeNames",
    "MessageSystemAttributeName": "MessageSystemAttributeNames",
    "SendMessageBatchRequestEntry": "Entries",
    "StringListValue": "StringListValues",
    "TagKey": "TagKeys",
}
"""The member for each numbered parameter."""
_MAP_KEYS: Final = {"Attribute": "Name", "MessageAttribute": "Name", "MessageSystemAttribute": "Name", "Tag": "Key"}
"""The part that holds the key, for each numbered parameter that is a map. The member's name is the plural."""
_ITEMS: Final = {
    "Failed": "BatchResultErrorEntry",
    "Messages": "Message",
    "QueueUrls": "QueueUrl",
    "queueUrls": "QueueUrl",
}
"""The element for the items of a list. Other lists have `ACTIONResultEntry`."""


def parse_form(*forms: bytes) -> dict[str, Any]:
    """Return the members that URL-encoded forms give. All values are text."""
    if sum(form.count(b"&") for form in forms) > PARAMETERS_MAX:
        raise SqsError("InvalidQueryParameter", f"The request has more than {PARAMETERS_MAX} parameters.")
    size_bytes, escape_count = sum(map(len, forms)), sum(form.count(b"%") for form in forms)
    if 3 * escape_count > size_bytes:
        raise _not_encoded()
    if size_bytes - 2 * escape_count > DECODED_BYTES_MAX:
        raise SqsError("InvalidParameterValue", f"The parameters have more than {DECODED_BYTES_MAX} bytes.")
    root: _Tree = {}
    for parameter in filter(None, b"&".join(forms).split(b"&")):
        name, _, value = parameter.partition(b"=")
        _insert(root, _unquoted(name), _unquoted(value))
    members = _members(root)
    if "Tags" in members:
        members["tags"] = members["Tags"]  # the spelling of CreateQueue
    return members


def response_document(action: str, result: Mapping[str, Any] | None, request_id: str) -> bytes:
    """Return a successful response. `result` is None for an action without output."""
    content = "" if result is None else xml.parent(f"{action}Result", _elements(action, result))
    metadata = xml.parent("ResponseMetadata", xml.element("RequestId", request_id))
    return xml.document(f"{action}Response", NAMESPACE, content, metadata)


def error_document(error: SqsError, request_id: str) -> bytes:
    """Return an error response."""
    members = {"Type": error.fault, "Code": error.code, "Message": error.message, "Detail": ""}
    content = xml.parent("Error", _elements("", members))
    return xml.document("ErrorResponse", NAMESPACE, content, xml.element("RequestId", request_id))


def _unquoted(data: bytes) -> str:
    try:
        data = data.replace(b"+", b" ")
        if b"%" in data:  # urllib takes a third of a second for the largest message; this codec is written in C
            data = data.replace(b"\\", b"\\\\").replace(b"%", b"\\x").decode("unicode_escape").encode("latin-1")
        return data.decode()
    except UnicodeError:
        raise _not_encoded() from None


def _not_encoded() -> SqsError:
    return SqsError("InvalidQueryParameter", "A parameter is not URL-encoded UTF-8.")


def _insert(root: _Tree, name: str, value: str) -> None:
    *parents, last = name.split(".", NAME_PARTS_MAX - 1)
    node: str | _Tree = root
    for part in parents:
        node = node.setdefault(part, {}) if isinstance(node, dict) else node
    if not isinstance(node, dict) or last in node:
        raise SqsError("InvalidQueryParameter", f"The parameter {abbreviated(name)} conflicts with another one.")
    node[last] = value


def _members(tree: _Tree) -> dict[str, Any]:
    members: dict[str, Any] = {}
    for name, node in tree.items():
        if name in _LISTS:
            members[_LISTS[name]] = _items(node)
        elif name in _MAP_KEYS:
            members[f"{name}s"] = dict(_map_entry(name, item) for item in _items(node))
        elif node or name not in _LISTS.values():  # SDKs send an empty list as its member's name without a value
            members[name] = _value(node)
    return members


def _value(node: str | _Tree) -> Any:
    return node if isinstance(node, str) else _members(node)


def _items(node: str | _Tree) -> list[Any]:
    """Return the items in the order of their numbers. A single item needs no number."""
    if isinstance(node, str) or not all(map(str.isdecimal, node)):
        return [_value(node)] if node else []
    return [_value(node[number]) for number in sorted(node, key=lambda number: (len(number), number))]


def _map_entry(name: str, item: Any) -> tuple[str, Any]:
    key = item.get(_MAP_KEYS[name]) if isinstance(item, dict) else None
    if not isinstance(key, str):
        raise missing(f"{name}.{_MAP_KEYS[name]}")
    return key, item.get("Value", "")


def _elements(action: str, members: Mapping[str, Any]) -> str:
    parts: list[str] = []
    for name, value in members.items():
        if isinstance(value, list):
            parts += (_element(action, _ITEMS.get(name, f"{action}ResultEntry"), item) for item in value)
        elif (singular := name.removesuffix("s")) in _MAP_KEYS:
            key_name = _MAP_KEYS[singular]
            parts += (_element(action, singular, {key_name: key, "Value": item}) for key, item in value.items())
        else:
            parts.append(_element(action, name, value))
    return "".join(parts)


def _element(action: str, name: str, value: Any) -> str:
    if isinstance(value, dict):
        return xml.parent(name, _elements(action, value))
    return xml.element(name, str(value).lower() if isinstance(value, bool) else value)

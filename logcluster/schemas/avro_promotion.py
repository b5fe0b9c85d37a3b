"""Keeps fastavro from promoting a value whose own type is in the reader's union.

With a reader's schema, it takes the first branch that a value can be promoted to. A `long` would become a `double`, and
bytes a string, only because the schemas differ elsewhere. The functions change schemas in fastavro's form in place.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from fastavro.read import LOGICAL_READERS

_NUMBERS: Final = ("int", "long", "float", "double")
_TEXTS: Final = ("string", "bytes")
_PRIVATE_TYPE: Final = "logcluster.text"


def prefer_own_types(reader: Any) -> bool:
    """Prepare a reader's schema. Returns whether each writer's schema needs `keep_text_types`."""
    has_both = False
    for node in _nodes(reader):
        if isinstance(node, list):
            slots = [index for index, branch in enumerate(node) if _kind(branch) in _NUMBERS]
            narrowest_first = sorted((node[index] for index in slots), key=lambda one: _NUMBERS.index(_kind(one)))
            for index, branch in zip(slots, narrowest_first, strict=True):
                node[index] = branch
            if set(_TEXTS) <= set(map(_kind, node)):  # each is promoted to the other, so no order is right
                node[:] = [{"type": _kind(one), "has_both": True} if _kind(one) in _TEXTS else one for one in node]
                has_both = True
    return has_both


def keep_text_types(writer: Any) -> None:
    """Promote the strings and bytes of a writer's schema here, instead of in fastavro."""
    for node in list(_nodes(writer)):
        for place in _places(node):
            if _kind(node[place]) in _TEXTS and "logicalType" not in node[place]:
                node[place] = {"type": _kind(node[place]), "logicalType": _PRIVATE_TYPE}


def _read_text(stored: str | bytes, _writer: Any, reader: Any) -> str | bytes:
    if reader is None or "has_both" in reader:
        return stored
    if isinstance(stored, str):
        return stored.encode() if _kind(reader) == "bytes" else stored
    return stored.decode() if _kind(reader) == "string" else stored


def _kind(schema: Any) -> str:
    return "union" if isinstance(schema, list) else schema if isinstance(schema, str) else str(schema["type"])


def _places(node: Any) -> list[Any]:
    """Where a union, an array, a map or a field has types."""
    if isinstance(node, list):
        return list(range(len(node)))
    is_field = "name" in node and not node.keys() & {"fields", "symbols", "size"}
    return ["type"] if is_field else [key for key in ("items", "values") if key in node]


def _nodes(schema: Any) -> Iterator[Any]:
    """Every union, field and type that is not just a name."""
    seen: set[int] = set()
    waiting = [schema]
    while waiting:
        node = waiting.pop()
        if isinstance(node, str) or id(node) in seen:
            continue
        seen.add(id(node))
        yield node
        waiting += [node[place] for place in _places(node)]
        if isinstance(node, dict):
            waiting += [*node.get("fields", ()), *node.get("__named_schemas", {}).values()]


LOGICAL_READERS.update({f"{kind}-{_PRIVATE_TYPE}": _read_text for kind in _TEXTS})

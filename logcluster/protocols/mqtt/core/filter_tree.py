"""Finds the filters that match a topic. A filter takes at most one node, however many levels it has."""

from __future__ import annotations

from sys import getsizeof
from typing import Any, Final

from logcluster.core.mqtt.topics import has_wildcard, matches

SPARSE_BYTES_PER_ITEM: Final = 160


def shrink(table: dict[Any, Any]) -> None:
    """Free the space of deleted items if they take up most of a dict, which never shrinks by itself."""
    if getsizeof(table) > SPARSE_BYTES_PER_ITEM * (len(table) + 2):
        items = list(table.items())
        table.clear()
        table.update(items)


class _Branch(dict[bytes | None, "_Branch | bytes"]):
    """The filters that share their first `depth` levels, by their next level, or by None if they end there."""

    __slots__ = ("depth", "prefix")

    def __init__(self, levels: list[bytes]) -> None:
        self.depth = len(levels)
        self.prefix = b"/".join([*levels, b""])

    def key(self, levels: list[bytes]) -> bytes | None:
        return levels[self.depth] if self.depth < len(levels) else None


class FilterTree[Value]:
    """Maps filters to values. Those with a wildcard are also in a radix tree, which branches only where they differ."""

    __slots__ = ("_root", "values")

    def __init__(self) -> None:
        self.values: dict[bytes, Value] = {}
        self._root = _Branch([])

    def put(self, topic_filter: bytes, value: Value) -> None:
        if topic_filter not in self.values and has_wildcard(topic_filter):
            levels, node = topic_filter.split(b"/"), self._path(topic_filter)[-1]
            if (other := node.get(node.key(levels))) is not None:
                others = (other if isinstance(other, bytes) else other.prefix[:-1]).split(b"/")
                depth = node.depth
                while levels[depth : depth + 1] == others[depth : depth + 1]:
                    depth += 1
                branch = node[node.key(levels)] = _Branch(levels[:depth])
                branch[branch.key(others)] = other
                node = branch
            node[node.key(levels)] = topic_filter
        self.values[topic_filter] = value

    def remove(self, topic_filter: bytes) -> None:
        del self.values[topic_filter]
        if has_wildcard(topic_filter):
            levels, (*parents, node) = topic_filter.split(b"/"), self._path(topic_filter)
            del node[node.key(levels)]
            shrink(node)
            if parents and len(node) == 1:
                parents[-1][parents[-1].key(levels)] = node.popitem()[1]

    def _path(self, topic_filter: bytes) -> list[_Branch]:
        """Return the branches whose levels begin a filter."""
        levels, text, path = topic_filter.split(b"/"), topic_filter + b"/", [self._root]
        while isinstance(child := path[-1].get(path[-1].key(levels)), _Branch) and text.startswith(child.prefix):
            path.append(child)
        return path

    def match(self, topic: bytes) -> list[bytes]:
        """Return the filters that match a topic name."""
        found = [topic] if topic in self.values else []
        if not self._root:
            return found
        levels, nodes = topic.split(b"/"), [self._root]
        if b"+" in levels:  # not a valid name, and it would visit each branch twice
            return []
        for node in nodes:
            depth = node.depth
            for key in (b"#", b"+", levels[depth]) if depth < len(levels) else (b"#", None):
                if (child := node.get(key)) is None:
                    continue
                if isinstance(child, bytes):
                    if matches(child, topic):
                        found.append(child)
                elif child.depth == depth + 1 or matches(child.prefix + b"#", topic):
                    nodes.append(child)
        return found

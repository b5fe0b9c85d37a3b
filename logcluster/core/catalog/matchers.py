"""Finds the bindings of one exchange that match a message. There is one matcher for each exchange type."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from hashlib import blake2b
from math import log
from typing import Final, NamedTuple, Protocol, TypeAlias

from logcluster.core.catalog.validation import HASH_HEADER, HASH_PROPERTY, weight_of
from logcluster.model.routing.entries import Binding, Exchange, ExchangeType, FieldValue, Table
from logcluster.model.routing.table_json import table_to_json

_HASH_MASK: Final = 2**64 - 1
_HASH_RANGE: Final = 2.0**64

Bindings: TypeAlias = dict[bytes, Binding]
"""Bindings by their keys in the catalog."""


class Matcher(Protocol):
    """An index of the bindings of one exchange."""

    def add(self, key: bytes, binding: Binding) -> None: ...

    def remove(self, key: bytes, binding: Binding) -> None: ...

    def match(self, routing_keys: Sequence[str], headers: Callable[[], Table]) -> Iterable[Binding]:
        """Return the matching bindings, possibly with repetitions."""


class FanoutMatcher:
    """Matches every binding."""

    __slots__ = ("_bindings",)

    def __init__(self) -> None:
        self._bindings: Bindings = {}

    def add(self, key: bytes, binding: Binding) -> None:
        self._bindings[key] = binding

    def remove(self, key: bytes, binding: Binding) -> None:
        del self._bindings[key]

    def match(self, routing_keys: Sequence[str], headers: Callable[[], Table]) -> Iterable[Binding]:
        return self._bindings.values()


class DirectMatcher:
    """Matches bindings whose routing key equals one of the message's."""

    __slots__ = ("_by_routing_key",)

    def __init__(self) -> None:
        self._by_routing_key: dict[str, Bindings] = {}

    def add(self, key: bytes, binding: Binding) -> None:
        self._by_routing_key.setdefault(binding.routing_key, {})[key] = binding

    def remove(self, key: bytes, binding: Binding) -> None:
        bindings = self._by_routing_key[binding.routing_key]
        del bindings[key]
        if not bindings:
            del self._by_routing_key[binding.routing_key]

    def match(self, routing_keys: Sequence[str], headers: Callable[[], Table]) -> Iterable[Binding]:
        index = self._by_routing_key
        return [binding for key in dict.fromkeys(routing_keys) if key in index for binding in index[key].values()]


class _Node:
    __slots__ = ("bindings", "children", "is_loop")

    def __init__(self, *, is_loop: bool) -> None:
        self.is_loop = is_loop
        """The node was reached by `#`, so it also consumes any further word."""
        self.children: dict[str, _Node] = {}
        self.bindings: Bindings = {}


class TopicMatcher:
    """Matches patterns of words, where `*` is one word and `#` is any number of words.

    The trie is run as a nondeterministic automaton. Each word visits a node at most once, whatever the patterns are.
    """

    __slots__ = ("_root",)

    def __init__(self) -> None:
        self._root = _Node(is_loop=False)

    def add(self, key: bytes, binding: Binding) -> None:
        node = self._root
        for word in _pattern(binding):
            if word not in node.children:
                node.children[word] = _Node(is_loop=word == "#")
            node = node.children[word]
        node.bindings[key] = binding

    def remove(self, key: bytes, binding: Binding) -> None:
        words, path = _pattern(binding), [self._root]
        for word in words:
            path.append(path[-1].children[word])
        del path[-1].bindings[key]
        while words and not path[-1].bindings and not path[-1].children:
            path.pop()
            del path[-1].children[words.pop()]

    def match(self, routing_keys: Sequence[str], headers: Callable[[], Table]) -> Iterable[Binding]:
        ends: dict[_Node, None] = {}
        for routing_key in routing_keys:
            ends.update(self._run(_words(routing_key)))
        return [binding for node in ends for binding in node.bindings.values()]

    def _run(self, words: list[str]) -> dict[_Node, None]:
        active: dict[_Node, None] = {}
        _enter(active, self._root)
        for word in words:
            before, active = active, {}
            for node in before:
                if node.is_loop:
                    active[node] = None
                if (child := node.children.get(word)) is not None:
                    _enter(active, child)
                if (child := node.children.get("*")) is not None:
                    _enter(active, child)
            if not active:
                break
        return active


def _enter(active: dict[_Node, None], node: _Node) -> None:
    active[node] = None
    if (loop := node.children.get("#")) is not None:
        active[loop] = None


def _words(routing_key: str) -> list[str]:
    return routing_key.split(".") if routing_key else []


def _pattern(binding: Binding) -> list[str]:
    """Return the words of a binding, with each run of `#` reduced to one, which means the same."""
    words = _words(binding.routing_key)
    return [word for index, word in enumerate(words) if word != "#" or not index or words[index - 1] != "#"]


class _Condition(NamedTuple):
    binding: Binding
    combine: Callable[[Iterable[bool]], bool]
    expected: list[tuple[str, FieldValue]]


class HeadersMatcher:
    """Compares the arguments of each binding with the message's headers. A null argument matches any value."""

    __slots__ = ("_conditions",)

    def __init__(self) -> None:
        self._conditions: dict[bytes, _Condition] = {}

    def add(self, key: bytes, binding: Binding) -> None:
        mode = str(binding.arguments.get("x-match", "all"))
        expected = [
            (name, value)
            for name, value in binding.arguments.items()
            if name != "x-match" and (mode.endswith("-with-x") or not name.startswith("x-"))
        ]
        self._conditions[key] = _Condition(binding, any if mode.startswith("any") else all, expected)

    def remove(self, key: bytes, binding: Binding) -> None:
        del self._conditions[key]

    def match(self, routing_keys: Sequence[str], headers: Callable[[], Table]) -> Iterable[Binding]:
        table = headers()
        return [
            binding
            for binding, combine, expected in self._conditions.values()
            if combine(name in table and _is_match(value, table[name]) for name, value in expected)
        ]


def _is_match(expected: FieldValue, actual: FieldValue) -> bool:
    if expected is None:
        return True
    if type(expected) is type(actual):
        return expected == actual
    if isinstance(expected, bool) or isinstance(actual, bool):
        return False
    return _comparable(expected) == _comparable(actual)


def _comparable(value: FieldValue) -> FieldValue:
    """Clients send the same text as a string or as a byte array."""
    return value.encode("utf-8", "surrogatepass") if isinstance(value, str) else value


class HashMatcher:
    """Ranks the bindings for the first routing key by weighted rendezvous hashing. The best usable one is taken.

    A score depends only on the key, the destination and its weight. Brokers therefore agree whatever the order of the
    bindings, and a change moves keys only to or from its own destination. The formula must never change.
    """

    __slots__ = ("_candidates",)

    def __init__(self) -> None:
        self._candidates: dict[bytes, tuple[int, int, Binding]] = {}

    def add(self, key: bytes, binding: Binding) -> None:
        # While a view applies a snapshot, it may have the bindings of an earlier exchange of another type.
        weight = weight_of(binding) or 1
        self._candidates[key] = _hash(f"{binding.destination_type} {binding.destination}") | 1, weight, binding

    def remove(self, key: bytes, binding: Binding) -> None:
        del self._candidates[key]

    def match(self, routing_keys: Sequence[str], headers: Callable[[], Table]) -> Iterator[Binding]:
        point = _hash(routing_keys[0]) | 1
        scores = [
            (log((point * factor & _HASH_MASK) / _HASH_RANGE) / weight, key)
            for key, (factor, weight, _) in self._candidates.items()
        ]
        yield self._candidates[max(scores)[1]][2]
        for _, key in sorted(scores, reverse=True)[1:]:
            yield self._candidates[key][2]


def _hash(text: str) -> int:
    return int.from_bytes(blake2b(text.encode("utf-8", "surrogatepass"), digest_size=8).digest())


def hashed_text(exchange: Exchange, headers: Callable[[], Table], properties: Callable[[], Table]) -> str | None:
    """Return what a consistent-hash exchange hashes instead of the routing key, if anything."""
    if (name := exchange.arguments.get(HASH_HEADER)) is not None:
        value = headers().get(str(name))
    elif (name := exchange.arguments.get(HASH_PROPERTY)) is not None:
        value = properties().get(str(name))
    else:
        return None
    if isinstance(value, bytes):
        return value.decode(errors="surrogateescape")
    return table_to_json({"": value}) if isinstance(value, list | dict) else str(value)


MATCHERS: Final[Mapping[ExchangeType, Callable[[], Matcher]]] = {
    "direct": DirectMatcher,
    "fanout": FanoutMatcher,
    "topic": TopicMatcher,
    "headers": HeadersMatcher,
    "x-consistent-hash": HashMatcher,
}

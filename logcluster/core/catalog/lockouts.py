"""What a user must not read while it has a link from an exchange that it may no longer read.

Such a revoked link keeps routing, because other users may consume from its queues and the permission may return.
Instead, its author is locked out of every exchange and queue that it feeds.

Messages stay when the path that brought them is removed. The coordinator therefore first stores a *marker* for each
queue behind the cut: a link from the source straight to that queue, which routes nothing.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from typing import Final, NamedTuple

from logcluster.core.catalog.links import Graph, declared_ends, destination_of
from logcluster.core.catalog.records import MARKER_VIRTUAL_HOST, Entry, is_marker, key_of, queue_key
from logcluster.core.metadata.group_config import dead_letter_topic
from logcluster.model.authors import AUTHORS_SEPARATOR, principal_of
from logcluster.model.principals import principal_key
from logcluster.model.queues import QueuePolicy
from logcluster.model.routing.entries import (
    DEFAULT_EXCHANGE,
    DELAYED_MESSAGE,
    Binding,
    Exchange,
    NamedQueue,
    Table,
    resource_name,
)
from logcluster.model.routing.holding import holding_name

MARKED_SOURCES_MAX: Final = 32
"""For one user and one queue. Without a limit, there could be a marker for each pair of an exchange and a queue."""
_DEFAULT_POLICY: Final = QueuePolicy()


class AuthoredLink(NamedTuple):
    """A binding, a marker or an exchange with an alternate, and one of its authors."""

    link: Binding | Exchange
    author: str

    @property
    def source(self) -> str:
        """The resource name of the exchange that it takes messages from."""
        return declared_ends(self.link)[0]


class _Node(NamedTuple):
    """Identifies an exchange or a queue, which may have the same resource name."""

    is_queue: bool
    name: str


type _Fed = dict[_Node, dict[str, AuthoredLink]]
"""The revoked links that feed each node, by their sources."""


class Lockouts:
    """Indexes the links of the catalog by principal, and computes a principal's lockouts when they are needed."""

    def __init__(self, graph: Graph) -> None:
        self._graph = graph
        self._has_read: Callable[[str, str], bool] = lambda *_: True
        self._links: dict[str, dict[bytes, AuthoredLink]] = {}
        self._revoked: dict[str, dict[bytes, AuthoredLink]] = {}
        self._topics: dict[str, dict[str, AuthoredLink]] = {}
        self._fed: dict[str, _Fed] | None = None
        """What each principal's revoked links feed, for `markers_for`. It stays valid while paths are only removed."""
        self._has_new_paths = False

    def decide_by(self, has_read: Callable[[str, str], bool]) -> None:
        """Set the test of whether an author may read a resource. Call it again when its answers may have changed."""
        self._has_read = has_read
        self._revoked.clear()
        self._topics.clear()
        self._fed = None

    def add(self, key: bytes, entry: Entry) -> None:
        self._topics.clear()
        if isinstance(entry, Binding | Exchange | NamedQueue) and not is_marker(entry):
            self._has_new_paths = True
        for principal, link in _by_principal(entry).items():
            self._links.setdefault(principal, {})[key] = link
            if principal in self._revoked and self._is_revoked(link):
                self._revoked[principal][key] = link

    def remove(self, key: bytes, entry: Entry) -> None:
        self._topics.clear()
        for principal in _by_principal(entry):
            del self._links[principal][key]
            self._revoked.get(principal, {}).pop(key, None)
            if not self._links[principal]:
                del self._links[principal]
                self._revoked.pop(principal, None)

    def of(self, principal: str) -> Mapping[str, AuthoredLink]:
        """Return the topics that a principal is locked out of, each with a revoked link that feeds it."""
        principal = principal_key(principal)
        if principal not in self._links:
            return {}
        if principal not in self._topics:
            links = self._revoked_links(principal).values()
            topics = {topic: link for link in links for topic in self._topics_left_behind(link.link)}
            for node, sources in self._fed_by(links, sources_max=1).items():
                (link,) = sources.values()
                topics |= dict.fromkeys((node.name, *_dead_letter_topics(node.name)), link)
            self._topics[principal] = topics
        return self._topics[principal]

    # -- markers -------------------------------------------------------------------------------------------------

    def markers_for(self, entry: Entry | None, replacement: Entry | None = None) -> list[Binding]:
        """Return the markers that keep all lockouts when a stored entry is removed or replaced."""
        if not isinstance(entry, Binding | Exchange | NamedQueue):
            return []
        start = self._cut_by(entry, replacement)
        if start is None:
            return []
        key, node = key_of(entry), _node_of(entry)
        affected = [
            fed for principal, fed in self._all_fed().items() if node in fed or key in self._revoked.get(principal, ())
        ]
        return [
            _marker(link, queue)
            for queue in (self._first_queues(start, entry) if affected else ())
            for fed in affected
            for link in fed.get(_node_of(queue), {}).values()
        ]

    def end_batch(self) -> None:
        """Let `markers_for` see the paths that were added. They carry no messages before their batch is committed."""
        if self._has_new_paths:
            self._fed, self._has_new_paths = None, False

    def is_obsolete(self, marker: Binding, topics: Container[str]) -> bool:
        """Whether the permission has returned, or the messages are gone."""
        if not self._is_revoked(AuthoredLink(marker, marker.author)):
            return True
        return self._destination_of(marker) is None and not any(
            topic in topics for topic in self._topics_left_behind(marker)
        )

    def _cut_by(
        self, entry: Binding | Exchange | NamedQueue, replacement: Entry | None
    ) -> Exchange | NamedQueue | None:
        """Return the first exchange or queue that a change takes off the entry's paths."""
        destination = self._destination_of(entry)
        if isinstance(replacement, Binding | Exchange | NamedQueue):
            return None if self._destination_of(replacement) == destination else destination
        has_nothing_left = isinstance(entry, NamedQueue) and entry.owner is not None
        return destination if isinstance(entry, Binding) or has_nothing_left else entry

    def _first_queues(self, start: Exchange | NamedQueue, changed: Entry) -> Iterator[NamedQueue]:
        """Yield the next queues on all paths. Their markers cover the queues behind them."""
        entries, seen = [start], set()
        for entry in entries:
            if (node := _node_of(entry)) in seen:
                continue
            seen.add(node)
            if isinstance(entry, NamedQueue):
                yield entry
            if isinstance(entry, Exchange) or entry is changed:
                entries += self._successors(entry)

    def _all_fed(self) -> dict[str, _Fed]:
        if self._fed is None:
            self._fed = {
                # Markers come first, so that the limit counts those that are stored.
                principal: self._fed_by(sorted(links, key=lambda one: not is_marker(one.link)), MARKED_SOURCES_MAX)
                for principal in self._links
                if (links := self._revoked_links(principal).values())
            }
        return self._fed

    def _topics_left_behind(self, link: Binding | Exchange) -> tuple[str, ...]:
        """Return the topics that may outlive a marker's queue. Its own is gone once a new queue has replaced it."""
        if not is_marker(link) or not link.arguments["has_topic"]:
            return ()
        dead_letters, queue = _dead_letter_topics(link.destination), self._queue_named_by(link)
        return dead_letters if queue is not None and queue.topic_id else (*dead_letters, link.destination)

    def _queue_named_by(self, marker: Binding) -> NamedQueue | None:
        return self._any_queue(str(marker.arguments["virtual_host"]), str(marker.arguments["queue"]))

    # -- paths ---------------------------------------------------------------------------------------------------

    def _is_revoked(self, link: AuthoredLink) -> bool:
        return not self._has_read(link.author, link.source)

    def _revoked_links(self, principal: str) -> Mapping[bytes, AuthoredLink]:
        if principal not in self._revoked:
            links = self._links[principal]
            self._revoked[principal] = {key: link for key, link in links.items() if self._is_revoked(link)}
        return self._revoked[principal]

    def _fed_by(self, links: Iterable[AuthoredLink], sources_max: int) -> _Fed:
        """Find each exchange and queue that a message can reach from the links, whatever its keys."""
        fed: _Fed = {}
        for link in links:
            source, first = link.source, self._destination_of(link.link)
            entries = [] if first is None else [first]
            for entry in entries:
                sources = fed.setdefault(_node_of(entry), {})
                if source not in sources and len(sources) < sources_max:
                    sources[source] = link
                    entries += self._successors(entry)
        return fed

    def _successors(self, entry: Exchange | NamedQueue) -> list[Exchange | NamedQueue]:
        if isinstance(entry, Exchange) and entry.name == DEFAULT_EXCHANGE:
            return list(self._graph.queues_in(entry.virtual_host))
        found = [destination_of(self._graph, entry)]
        if isinstance(entry, Exchange):
            found += [destination_of(self._graph, binding) for binding in self._graph.bindings_from(entry)]
            if entry.type == DELAYED_MESSAGE:
                found.append(self._any_queue(entry.virtual_host, holding_name(entry)))
        return [one for one in found if one is not None]

    def _destination_of(self, entry: Binding | Exchange | NamedQueue) -> Exchange | NamedQueue | None:
        if not is_marker(entry):
            return destination_of(self._graph, entry)
        queue = self._queue_named_by(entry)
        return queue if queue is not None and queue.id == entry.arguments["id"] else None

    def _any_queue(self, virtual_host: str, name: str) -> NamedQueue | None:
        """Unlike a view's `queue`, also find a holding queue."""
        found = self._graph.entry(queue_key(virtual_host, name))
        return found if isinstance(found, NamedQueue) else None


def _marker(link: AuthoredLink, queue: NamedQueue) -> Binding:
    arguments: Table = {
        "virtual_host": queue.virtual_host,
        "queue": queue.name,
        "id": queue.id,
        "has_topic": queue.owner is None,
    }
    return Binding(
        virtual_host=MARKER_VIRTUAL_HOST,
        source=link.source,
        destination=queue.topic,
        arguments=arguments,
        author=link.author,
    )


def _dead_letter_topics(topic: str) -> tuple[str, str]:
    """Return `dlq.TOPIC`, and the topic that replaces it if it cannot take the letters."""
    default = dead_letter_topic(topic, _DEFAULT_POLICY)
    return default, dead_letter_topic(default, _DEFAULT_POLICY)


def _node_of(entry: Binding | Exchange | NamedQueue) -> _Node:
    """A binding belongs to its source."""
    name = entry.source if isinstance(entry, Binding) else entry.name
    return _Node(isinstance(entry, NamedQueue), resource_name(entry.virtual_host, name))


def _by_principal(entry: Entry) -> dict[str, AuthoredLink]:
    if not isinstance(entry, Binding | Exchange) or not entry.author:
        return {}
    authors = entry.author.split(AUTHORS_SEPARATOR)
    return {principal_key(principal_of(author)): AuthoredLink(entry, author) for author in authors}

"""A broker's copy of the catalog, indexed for routing."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import lru_cache
from typing import Final, Protocol, TypeAlias

from logcluster.core.amqp.delays import asks_for_delay
from logcluster.core.catalog.cloud_entries import CloudEntry
from logcluster.core.catalog.links import destination_of
from logcluster.core.catalog.lockouts import Lockouts
from logcluster.core.catalog.matchers import MATCHERS, Bindings, HashMatcher, Matcher, hashed_text
from logcluster.core.catalog.records import Entry, VirtualHost, is_pending
from logcluster.core.catalog.validation import PREDECLARED, describe, matching_type, predeclared
from logcluster.model.cloud.queues import CloudQueue
from logcluster.model.errors import BrokerNotAvailable
from logcluster.model.ids import TopicId
from logcluster.model.routing.entries import (
    CONSISTENT_HASH,
    DEFAULT_VIRTUAL_HOST,
    DELAYED_MESSAGE,
    Binding,
    Definitions,
    Exchange,
    NamedQueue,
    Policy,
    Table,
)
from logcluster.model.routing.holding import (
    holding_name,
    is_holding,
)

ROUTE_CACHE_SIZE_BYTES_MAX: Final = 4 << 20
_CACHED_ROUTE_SIZE_BYTES: Final = 250

Name: TypeAlias = tuple[str, str]
"""A virtual host and a name in it."""
_predeclared: Final = lru_cache(maxsize=1024)(predeclared)


class LinkGuard(Protocol):
    """Authorizes links, which are bindings and exchanges with an alternate, if they have an author."""

    def is_denied(self, link: Binding | Exchange, /) -> bool:
        """Whether `check_publisher` must decide for each message."""

    def check_publisher(self, link: Binding | Exchange, publisher: str, /) -> None:
        """Raise to refuse a principal's message that would take a denied link."""


class RoutingView:
    """Implements `CatalogView`. Entries may arrive in any order; a binding without both of its ends routes nothing.

    Attributes:
        version: changes whenever an entry other than a cloud queue does.
        cloud_entries: the cloud queues by name. They are kept apart, so that no AMQP name can reach them.
        cloud_queues: the same queues, as the APIs see them.
        lockouts: what the authors of revoked links must not read.
    """

    def __init__(self) -> None:
        self.version = 0
        self.cloud_entries: dict[str, CloudEntry] = {}
        self.cloud_queues: dict[str, CloudQueue] = {}
        self.lockouts = Lockouts(self)
        self._entries: dict[bytes, Entry] = {}
        self._hosts: dict[str, None] = {}
        self._exchanges: dict[Name, Exchange] = {}
        self._policies: dict[bytes, Policy] = {}
        self._queues: dict[Name, NamedQueue] = {}
        self._holding_queues: dict[Name, NamedQueue] = {}
        self._by_topic_id: dict[TopicId, NamedQueue] = {}
        self._bindings: dict[Name, Bindings] = {}
        self._matchers: dict[Name, Matcher] = {}
        self._routes: dict[tuple[str, str, str], tuple[NamedQueue, ...]] = {}
        self._routes_size_bytes = 0
        self._guard: LinkGuard | None = None
        self._allowed_links: set[int] = set()
        """The `id` of each link that the guard has allowed since the last change."""

    def set_guard(self, guard: LinkGuard) -> None:
        self._guard = guard
        self._forget_routes()

    def has_virtual_host(self, name: str) -> bool:
        return name == DEFAULT_VIRTUAL_HOST or name in self._hosts

    def exchange(self, virtual_host: str, name: str) -> Exchange | None:
        found = self._exchanges.get((virtual_host, name))
        return _predeclared(virtual_host, name) if found is None and name in PREDECLARED else found

    def queue(self, virtual_host: str, name: str) -> NamedQueue | None:
        return self._queues.get((virtual_host, name))

    def queues_in(self, virtual_host: str) -> Iterable[NamedQueue]:
        return (queue for queue in self._queues.values() if queue.virtual_host == virtual_host)

    def target(self, virtual_host: str, name: str) -> NamedQueue | None:
        return self._queues_like(name).get((virtual_host, name))

    def _queues_like(self, name: str) -> dict[Name, NamedQueue]:
        return self._holding_queues if is_holding(name) else self._queues

    def queue_of_topic(self, topic_id: TopicId) -> NamedQueue | None:
        return self._by_topic_id.get(topic_id)

    def entry(self, key: bytes) -> Entry | None:
        return self._entries.get(key)

    def has_both_ends(self, binding: Binding) -> bool:
        """Whether the source and the destination of a binding in the view exist."""
        return (binding.virtual_host, binding.source) in self._matchers and destination_of(self, binding) is not None

    def definitions(self, virtual_host: str | None = None) -> Definitions:
        """Return all entries, including light queues, of one virtual host or of all."""
        hosts = {DEFAULT_VIRTUAL_HOST, *self._hosts}
        if virtual_host is not None:
            hosts &= {virtual_host}
        return Definitions(
            virtual_hosts=tuple(sorted(hosts)),
            exchanges=tuple(
                one for (host, name), one in self._exchanges.items() if host in hosts and name not in PREDECLARED
            ),
            policies=tuple(policy for policy in self._policies.values() if policy.virtual_host in hosts),
            queues=tuple(queue for queue in self._queues.values() if queue.virtual_host in hosts),
            bindings=tuple(
                binding
                for source, bindings in self._bindings.items()
                if source[0] in hosts
                for binding in bindings.values()
                if self.has_both_ends(binding)
            ),
        )

    # -- routing -------------------------------------------------------------------------------------------------

    def route(
        self,
        exchange: Exchange,
        routing_keys: Sequence[str],
        headers: Callable[[], Table],
        publisher: str = "",
        properties: Callable[[], Table] = dict,
    ) -> Sequence[NamedQueue]:
        """Return each queue that a message reaches, once. The callables are used only if an exchange needs them."""
        if len(routing_keys) != 1:
            return self._walk(exchange, routing_keys, headers, publisher, properties)[0]
        if not exchange.name:
            queue = self._queues.get((exchange.virtual_host, routing_keys[0]))
            return () if queue is None else (queue,)
        key = (exchange.virtual_host, exchange.name, routing_keys[0])
        queues = self._routes.get(key)
        if queues is None:
            queues, depends_on_headers = self._walk(exchange, routing_keys, headers, publisher, properties)
            if not depends_on_headers:
                size_bytes = _CACHED_ROUTE_SIZE_BYTES + sum(map(len, key)) + 8 * len(queues)
                if self._routes_size_bytes + size_bytes > ROUTE_CACHE_SIZE_BYTES_MAX:
                    self._forget_routes()
                self._routes[key] = queues
                self._routes_size_bytes += size_bytes
        return queues

    def _walk(
        self,
        first: Exchange,
        routing_keys: Sequence[str],
        headers: Callable[[], Table],
        publisher: str,
        properties: Callable[[], Table],
        *,
        is_trial: bool = False,
    ) -> tuple[tuple[NamedQueue, ...], bool]:
        """Visit each reachable exchange once. Return the queues, and whether more than the keys mattered."""
        host, depends_on_headers, holding = first.virtual_host, False, None
        queues: dict[str, NamedQueue] = {}
        denied: list[Binding | Exchange] = []
        names, seen = [first.name], {first.name}
        for name in names:
            # The caller's entry may be that of a deleted exchange, and must not decide what is cached.
            exchange = self.exchange(host, name)
            if exchange is None:
                continue
            if not name:
                queues.update((key, queue) for key in routing_keys if (queue := self._queues.get((host, key))))
                continue
            keys, following = routing_keys, []
            depends_on_headers = depends_on_headers or exchange.type in ("headers", DELAYED_MESSAGE)
            if exchange.type == DELAYED_MESSAGE and not is_trial and asks_for_delay(headers()):
                holding = self._holding_queue(exchange)
                queues[holding.name] = holding
                continue
            if (
                matching_type(exchange) == CONSISTENT_HASH
                and (text := hashed_text(exchange, headers, properties)) is not None
            ):
                keys, depends_on_headers = [text], True
            destinations = self._destinations(exchange, keys, headers, publisher, denied)
            for destination in destinations:
                if isinstance(destination, NamedQueue):
                    queues[destination.name] = destination
                else:
                    following.append(destination.name)
            # As in RabbitMQ, the default exchange is no alternate.
            if not destinations and (alternate := exchange.alternate):
                self._authorize(exchange, publisher, denied)
                following.append(alternate)
            for other in following:
                if other not in seen:
                    seen.add(other)
                    names.append(other)
        if holding is not None:  # a denied link can refuse its author's message only before that is confirmed
            self._walk(first, routing_keys, headers, publisher, properties, is_trial=True)
        return tuple(queues.values()), depends_on_headers or bool(denied)

    def _holding_queue(self, exchange: Exchange) -> NamedQueue:
        queue = self._holding_queues.get((exchange.virtual_host, holding_name(exchange)))
        if queue is None:
            raise BrokerNotAvailable(f"{describe(exchange)} is still being created")
        return queue

    def _destinations(
        self,
        exchange: Exchange,
        keys: Sequence[str],
        headers: Callable[[], Table],
        publisher: str,
        denied: list[Binding | Exchange],
    ) -> list[NamedQueue | Exchange]:
        matcher, found = self._matchers.get((exchange.virtual_host, exchange.name)), []
        for binding in () if matcher is None else matcher.match(keys, headers):
            if binding.author:
                self._authorize(binding, publisher, denied)
            if (destination := destination_of(self, binding)) is not None:
                found.append(destination)
                if type(matcher) is HashMatcher:
                    break
        return found

    def _authorize(self, link: Binding | Exchange, publisher: str, denied: list[Binding | Exchange]) -> None:
        if self._guard is None or id(link) in self._allowed_links:
            return
        if self._guard.is_denied(link):
            denied.append(link)
            self._guard.check_publisher(link, publisher)
        else:
            self._allowed_links.add(id(link))

    def bindings_from(self, exchange: Exchange) -> Iterable[Binding]:
        return self._bindings.get((exchange.virtual_host, exchange.name), {}).values()

    def _forget_routes(self) -> None:
        self._routes.clear()
        self._allowed_links.clear()
        self._routes_size_bytes = 0

    # -- changes -------------------------------------------------------------------------------------------------

    def add(self, key: bytes, entry: Entry) -> bool:
        """Add an entry whose key is not in the view. Return False for an entry that only the coordinator needs."""
        match entry:
            case VirtualHost():
                self._hosts[entry.name] = None
            case Policy():
                self._policies[key] = entry
            case Exchange():
                self._exchanges[entry.virtual_host, entry.name] = entry
                self._index((entry.virtual_host, entry.name))
            case CloudEntry() if entry.topic_id is not None:
                self._entries[key] = self._by_topic_id[entry.topic_id] = self.cloud_entries[entry.name] = entry
                self.cloud_queues[entry.name] = entry.described()
                return True
            case NamedQueue() if not is_pending(entry):
                self._queues_like(entry.name)[entry.virtual_host, entry.name] = entry
                if entry.topic_id is not None:
                    self._by_topic_id[entry.topic_id] = entry
            case Binding():
                source = (entry.virtual_host, entry.source)
                self._bindings.setdefault(source, {})[key] = entry
                if source in self._matchers:
                    self._matchers[source].add(key, entry)
                else:
                    self._index(source)
            case _:
                return False
        self._entries[key] = entry
        self.lockouts.add(key, entry)
        self.version += 1
        self._forget_routes()
        return True

    def remove(self, key: bytes) -> Entry | None:
        """Remove the entry with this key, if there is one, and return it."""
        entry = self._entries.pop(key, None)
        match entry:
            case None:
                return None
            case VirtualHost():
                del self._hosts[entry.name]
            case Policy():
                del self._policies[key]
            case Exchange():
                del self._exchanges[entry.virtual_host, entry.name]
                self._matchers.pop((entry.virtual_host, entry.name), None)
                self._index((entry.virtual_host, entry.name))  # a predeclared exchange still exists
            case CloudEntry():
                del self.cloud_entries[entry.name]
                self._by_topic_id.pop(self.cloud_queues.pop(entry.name).topic_id, None)
                return entry
            case NamedQueue():
                del self._queues_like(entry.name)[entry.virtual_host, entry.name]
                if entry.topic_id is not None:
                    self._by_topic_id.pop(entry.topic_id, None)
            case Binding():
                source = (entry.virtual_host, entry.source)
                del self._bindings[source][key]
                if not self._bindings[source]:
                    del self._bindings[source]
                    self._matchers.pop(source, None)
                elif source in self._matchers:
                    self._matchers[source].remove(key, entry)
        self.lockouts.remove(key, entry)
        self.version += 1
        self._forget_routes()
        return entry

    def _index(self, source: Name) -> None:
        """Build the matcher of an exchange that exists and has bindings."""
        exchange = self.exchange(*source)
        if exchange is not None and source in self._bindings:
            self._matchers[source] = matcher = MATCHERS[matching_type(exchange)]()
            for key, binding in self._bindings[source].items():
                matcher.add(key, binding)

"""What a user must not read while it has a link from an exchange that it may no longer read.

Such a revoked link keeps routing, because other users may consume from its queues and the permission may return.
Instead, its author is locked out of every exchange and queue that it feeds.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import NamedTuple, Protocol

from logcluster.model.authors import AUTHORS_SEPARATOR, principal_of
from logcluster.model.principals import principal_key
from logcluster.model.routing.entries import Binding, Exchange, NamedQueue, resource_name


class Graph(Protocol):
    def destination_of(self, entry: Binding | Exchange | NamedQueue, /) -> Exchange | NamedQueue | None: ...

    def bindings_from(self, exchange: Exchange, /) -> Iterable[Binding]: ...


class AuthoredLink(NamedTuple):
    """A binding or an exchange with an alternate, and one of its authors."""

    link: Binding | Exchange
    author: str

    @property
    def source(self) -> str:
        """The resource name of the exchange that it takes messages from."""
        link = self.link
        return resource_name(link.virtual_host, link.source if isinstance(link, Binding) else link.name)


class ReadLocks:
    """Indexes the links of the catalog by principal, and computes a principal's locks when they are needed."""

    def __init__(self, graph: Graph) -> None:
        self._graph = graph
        self._is_revoked: Callable[[AuthoredLink], bool] = lambda _: False
        self._links: dict[str, dict[bytes, AuthoredLink]] = {}
        self._revoked: dict[str, dict[bytes, AuthoredLink]] = {}
        self._locks: dict[str, dict[str, AuthoredLink]] = {}

    def decide_by(self, is_revoked: Callable[[AuthoredLink], bool]) -> None:
        """Set the test for revoked links. Call this again whenever its answers may have changed."""
        self._is_revoked = is_revoked
        self._revoked.clear()
        self._locks.clear()

    def add(self, key: bytes, entry: object) -> None:
        self._locks.clear()
        for principal, link in _by_principal(entry).items():
            self._links.setdefault(principal, {})[key] = link
            if principal in self._revoked and self._is_revoked(link):
                self._revoked[principal][key] = link

    def remove(self, key: bytes, entry: object) -> None:
        self._locks.clear()
        for principal in _by_principal(entry):
            del self._links[principal][key]
            self._revoked.get(principal, {}).pop(key, None)
            if not self._links[principal]:
                del self._links[principal]
                self._revoked.pop(principal, None)

    def of(self, principal: str) -> Mapping[str, AuthoredLink]:
        """Return the resource names that a principal is locked out of, each with a revoked link that feeds it."""
        principal = principal_key(principal)
        if principal not in self._links:
            return {}
        if principal not in self._locks:
            fed = self._fed_by(self._revoked_links(principal))
            self._locks[principal] = {resource_name(one.virtual_host, one.name): link for one, link in fed}
        return self._locks[principal]

    def released_by(self, removed: Binding | Exchange) -> Iterator[tuple[NamedQueue, AuthoredLink]]:
        """Yield the locks on queues that would end with the removal of a stored entry."""
        source = AuthoredLink(removed, "").source if isinstance(removed, Exchange) else None
        for principal in self._links:
            links = self._revoked_links(principal)
            kept = {id(one) for one, _ in self._fed_by([link for link in links if link.source != source], removed)}
            for one, link in self._fed_by(links):
                if isinstance(one, NamedQueue) and id(one) not in kept:
                    yield one, link

    def _revoked_links(self, principal: str) -> Iterable[AuthoredLink]:
        if principal not in self._revoked:
            links = self._links[principal]
            self._revoked[principal] = {key: link for key, link in links.items() if self._is_revoked(link)}
        return self._revoked[principal].values()

    def _fed_by(
        self, links: Iterable[AuthoredLink], removed: Binding | Exchange | None = None
    ) -> Iterator[tuple[Exchange | NamedQueue, AuthoredLink]]:
        """Yield each exchange and queue that a message can reach from the links, whatever its keys, once."""
        seen: set[tuple[type, str, str]] = set()
        for origin in links:
            entries: list[Binding | Exchange | NamedQueue] = [origin.link]
            for entry in entries:
                found = None if entry is removed else self._graph.destination_of(entry)
                if found is None or found is removed or (key := (type(found), found.virtual_host, found.name)) in seen:
                    continue
                seen.add(key)
                yield found, origin
                entries.append(found)
                if isinstance(found, Exchange):
                    entries.extend(self._graph.bindings_from(found))


def _by_principal(entry: object) -> dict[str, AuthoredLink]:
    if not isinstance(entry, Binding | Exchange) or not entry.author:
        return {}
    authors = entry.author.split(AUTHORS_SEPARATOR)
    return {principal_key(principal_of(author)): AuthoredLink(entry, author) for author in authors}

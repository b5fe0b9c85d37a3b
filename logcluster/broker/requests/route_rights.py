"""The permissions behind bindings, alternate exchanges and dead-letter exchanges, when declared and when used."""

from __future__ import annotations

from typing import Final

from logcluster.broker.catalog.ports import CatalogView
from logcluster.broker.requests.access import Access, Operation
from logcluster.core.catalog.validation import ALTERNATE_EXCHANGE
from logcluster.core.metadata.image import MetadataDelta, MetadataImage
from logcluster.core.metadata.rights_image import RightsImage
from logcluster.model.authors import AUTHORS_SEPARATOR, principal_of
from logcluster.model.routing.entries import ANY_QUEUE, Binding, Exchange, NamedQueue, resource_name

AUTHORS_MAX: Final = 8
_READ, _WRITE = Operation.READ_TOPIC, Operation.WRITE_TOPIC


def permissions_of(entry: Binding | Exchange | NamedQueue) -> tuple[tuple[Operation, str], ...]:
    """Return `read` on the source and `write` on the destination, or nothing if the entry passes no messages on."""
    arguments = entry.arguments
    if isinstance(entry, Binding):
        source, destination = entry.source, entry.destination
    elif isinstance(entry, Exchange) and isinstance(name := arguments.get(ALTERNATE_EXCHANGE), str):
        source, destination = entry.name, name or ANY_QUEUE
    elif isinstance(entry, NamedQueue) and isinstance(name := arguments.get("x-dead-letter-exchange"), str):
        key = arguments.get("x-dead-letter-routing-key")
        source, destination = entry.name, name or (key if isinstance(key, str) else ANY_QUEUE)
    else:
        return ()
    return (_READ, resource_name(entry.virtual_host, source)), (_WRITE, resource_name(entry.virtual_host, destination))


def _permitted_authors(access: Access, entry: Binding | Exchange | NamedQueue) -> list[str]:
    permissions, authors = permissions_of(entry), entry.author.split(AUTHORS_SEPARATOR)
    return [author for author in authors if all(access.author_may(author, *needed) for needed in permissions)]


def authors_with(access: Access, entry: Binding | Exchange | NamedQueue, author: str) -> str:
    """Return an entry's authors after a permitted user has repeated it.

    The other permitted authors stay, because any of the users may be deleted first.
    """
    permitted = _permitted_authors(access, entry)
    if len(permitted) >= AUTHORS_MAX or principal_of(author) in map(principal_of, permitted):
        return entry.author
    return author and AUTHORS_SEPARATOR.join([*permitted, author])


class RouteRights:
    """Implements `LinkGuard`, and authorizes dead letters. It must be subscribed to the metadata."""

    def __init__(self, access: Access, view: CatalogView) -> None:
        self._access = access
        self._view = view
        self._rights: RightsImage | None = None
        view.set_guard(self)

    def on_metadata(self, image: MetadataImage, delta: MetadataDelta) -> None:
        if image.rights is not self._rights:
            self._rights = image.rights
            self._view.set_guard(self)

    def check_dead_letters(self, queue: NamedQueue) -> str:
        """Return a principal who may still declare the queue's dead-letter exchange, or raise the denial."""
        current = self._view.queue(queue.virtual_host, queue.name)
        if current is not None and current.id == queue.id:  # it may have a new author
            queue = current
        if not queue.author:
            return ""
        authors = queue.author.split(AUTHORS_SEPARATOR)
        author = (authors if len(authors) == 1 else _permitted_authors(self._access, queue) or authors)[-1]
        for operation, name in permissions_of(queue):
            self._access.check_author(author, operation, name, "queue")
        return principal_of(author)

    def is_denied(self, entry: Binding | Exchange) -> bool:
        """Whether each author lacks one of the entry's permissions."""
        return not _permitted_authors(self._access, entry)

    def follows(self, link: Binding | Exchange, publisher: str) -> bool:
        """A denied link refuses its authors' messages. Those of others pass, or they would be confirmed and lost.

        Only an exclusive queue, which nobody else can bind or read, stops receiving.
        """
        (_, source), (_, destination) = permissions_of(link)
        kind, may_read = "binding" if isinstance(link, Binding) else "exchange", False
        for author in link.author.split(AUTHORS_SEPARATOR):
            if publisher == principal_of(author):
                self._access.check_author(author, _WRITE, destination, kind)
            may_read |= self._access.author_denial(author, _READ, source, kind) is None
        if may_read or not isinstance(link, Binding) or link.destination_type != "queue":
            return True
        queue = self._view.queue(link.virtual_host, link.destination)
        return queue is None or queue.owner is None

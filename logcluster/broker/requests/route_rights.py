"""The permissions behind bindings, alternate exchanges and dead-letter exchanges, when declared and when used."""

from __future__ import annotations

from logcluster.broker.catalog.ports import CatalogView
from logcluster.broker.requests.access import Access, Operation
from logcluster.core.catalog.validation import ALTERNATE_EXCHANGE
from logcluster.core.metadata.image import MetadataDelta, MetadataImage
from logcluster.core.metadata.rights_image import RightsImage
from logcluster.model.authors import principal_of
from logcluster.model.routing.entries import ANY_QUEUE, Binding, Exchange, NamedQueue, resource_name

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

    def check_dead_letters(self, queue: NamedQueue) -> None:
        """Raise an authorization error if the queue's author could no longer declare its dead-letter exchange."""
        current = self._view.queue(queue.virtual_host, queue.name)
        if current is not None and current.id == queue.id:  # it may have a new author
            queue = current
        for operation, name in permissions_of(queue) if queue.author else ():
            self._access.check_author(queue.author, operation, name, "queue")

    def is_denied(self, entry: Binding | Exchange) -> bool:
        """Whether the author lacks one of the entry's permissions."""
        return not all(self._access.author_may(entry.author, *needed) for needed in permissions_of(entry))

    def follows(self, link: Binding | Exchange, publisher: str) -> bool:
        """A denied link stops serving its author, but other users' messages to other users still take it."""
        access, author = self._access, link.author
        (_, source), (_, destination) = permissions_of(link)
        kind = "binding" if isinstance(link, Binding) else "exchange"
        if publisher == principal_of(author):
            access.check_author(author, _WRITE, destination, kind)
        is_subscription = all(access.author_may(author, operation, destination) for operation in (_READ, _WRITE))
        return not is_subscription or access.author_denial(author, _READ, source, kind) is None

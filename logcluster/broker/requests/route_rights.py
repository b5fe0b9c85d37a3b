"""The permissions behind bindings, alternate exchanges and dead-letter exchanges, when declared and when used."""

from __future__ import annotations

from typing import Final

from logcluster.broker.catalog.ports import Catalog
from logcluster.broker.requests.access import Access, Operation
from logcluster.core.catalog.links import declared_ends
from logcluster.core.catalog.records import is_marker
from logcluster.core.metadata.image import MetadataDelta, MetadataImage
from logcluster.core.metadata.rights_image import RightsImage
from logcluster.model.authors import AUTHORS_SEPARATOR, principal_of
from logcluster.model.caller import Caller
from logcluster.model.errors import BrokerNotAvailable, TopicAuthorizationFailed
from logcluster.model.names import DEAD_LETTER_TOPICS
from logcluster.model.routing.entries import Binding, Exchange, NamedQueue, is_resource_name

AUTHORS_MAX: Final = 8
_READ, _WRITE = Operation.READ_TOPIC, Operation.WRITE_TOPIC


def permissions_of(entry: Binding | Exchange | NamedQueue) -> tuple[tuple[Operation, str], ...]:
    """Return `read` on the source and `write` on the destination, or nothing if the entry passes no messages on."""
    return tuple(zip((_READ, _WRITE), declared_ends(entry), strict=False))


def _permitted_authors(access: Access, entry: Binding | Exchange | NamedQueue) -> list[str]:
    permissions, authors = permissions_of(entry), _authors(entry.author)
    return [author for author in authors if all(access.author_may(author, *needed) for needed in permissions)]


def authors_with(access: Access, entry: Binding | Exchange | NamedQueue, author: str) -> str:
    """Return an entry's authors after a permitted user has repeated it.

    The other authors stay, because any of the permitted ones may be deleted first, and the others must stay locked out.
    """
    permitted = _permitted_authors(access, entry)
    added = [one for one in _authors(author) if principal_of(one) not in map(principal_of, permitted)]
    if len(permitted) >= AUTHORS_MAX or not added:
        return entry.author
    present = {principal_of(one) for one in (*permitted, *added)}
    denied = [one for one in _authors(entry.author) if principal_of(one) not in present]
    return author and AUTHORS_SEPARATOR.join([*permitted, *added, *denied][:AUTHORS_MAX])


class RouteRights:
    """Implements `LinkGuard`, enforces lockouts, and authorizes dead letters. Subscribe it to the metadata."""

    def __init__(self, access: Access, catalog: Catalog) -> None:
        self._access = access
        self._catalog = catalog
        self._view = catalog.view
        self._rights: RightsImage | None = None
        access.lockout = self._lockout

    def on_metadata(self, image: MetadataImage, delta: MetadataDelta) -> None:
        if image.rights is not self._rights:
            self._rights = image.rights
            self._view.set_guard(self)
            self._view.lockouts.decide_by(self._access.author_has_read)

    def check_dead_letters(self, queue: NamedQueue) -> str:
        """Return a principal who may still declare the queue's dead-letter exchange, or raise the denial."""
        current = self._view.queue(queue.virtual_host, queue.name)
        if current is not None and current.id == queue.id:  # it may have a new author
            queue = current
        if not queue.author:
            return ""
        authors = _authors(queue.author)
        author = (authors if len(authors) == 1 else _permitted_authors(self._access, queue) or authors)[-1]
        for operation, name in permissions_of(queue):
            self._access.check_author(author, operation, name, "queue")
        return principal_of(author)

    def is_denied(self, link: Binding | Exchange) -> bool:
        """Whether no author may write to the destination. Deleted users do not count, as they cannot publish."""
        authors = [author for author in _authors(link.author) if author and not self._access.is_deleted(author)]
        if not authors:
            return False
        _, (_, destination) = permissions_of(link)
        return not any(self._access.author_may(author, _WRITE, destination) for author in authors)

    def check_publisher(self, link: Binding | Exchange, publisher: str) -> None:
        """A denied link refuses its authors' messages. Those of others pass, or they would be confirmed and lost."""
        _, (_, destination) = permissions_of(link)
        for author in _authors(link.author):
            if publisher == principal_of(author) and not self._access.is_deleted(author):
                self._access.check_author(author, _WRITE, destination, _kind(link))

    def _lockout(self, caller: Caller, topic: str) -> TopicAuthorizationFailed | None:
        name = topic.removeprefix(DEAD_LETTER_TOPICS).removeprefix(DEAD_LETTER_TOPICS)  # see `parking_topic`
        if not is_resource_name(name) or self._access.sees_all(caller):
            return None
        if not self._catalog.is_loaded:
            raise BrokerNotAvailable("this broker has not loaded the AMQP bindings yet")
        link = self._view.lockouts.of(caller.principal).get(topic)
        if link is None:
            return None
        verb = "has brought" if is_marker(link.link) else "brings"
        return TopicAuthorizationFailed(
            f"{caller.principal!r} may not read {topic!r}, because that user's {_kind(link.link)} {verb} messages "
            f"there from {link.source!r}, which the user may no longer read",
            principal=caller.principal,
            hint=f"restore the permission to read {link.source!r}, or see docs/reference/permissions.md#bindings",
        )


def _authors(text: str) -> list[str]:
    return text.split(AUTHORS_SEPARATOR)


def _kind(link: Binding | Exchange) -> str:
    return "binding" if isinstance(link, Binding) else "alternate exchange"

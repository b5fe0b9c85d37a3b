"""What listeners and the relay expect of the catalog. Nothing here checks ACLs."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Protocol

from logcluster.core.catalog.cloud_entries import CloudChange, CloudEntry
from logcluster.core.catalog.lockouts import Lockouts
from logcluster.core.catalog.records import Entry
from logcluster.core.catalog.view import LinkGuard
from logcluster.model.cloud.queues import CloudQueue
from logcluster.model.ids import TopicId
from logcluster.model.routing.entries import Binding, Definitions, Exchange, NamedQueue, Owner, Policy, Table


class CatalogView(Protocol):
    """This broker's copy of the catalog. It is updated in place, and contains only queues that are ready for use.

    Every virtual host, known or not, has the default exchange and the predeclared `amq.*` exchanges.
    """

    @property
    def version(self) -> int:
        """Changes whenever an entry other than a cloud queue does."""

    @property
    def cloud_entries(self) -> Mapping[str, CloudEntry]:
        """The cloud queues by name. Of the methods below, only `queue_of_topic` returns them."""

    @property
    def cloud_queues(self) -> Mapping[str, CloudQueue]:
        """The same queues, as the APIs see them."""

    @property
    def lockouts(self) -> Lockouts: ...

    def has_virtual_host(self, name: str) -> bool: ...

    def exchange(self, virtual_host: str, name: str) -> Exchange | None: ...

    def queue(self, virtual_host: str, name: str) -> NamedQueue | None: ...

    def target(self, virtual_host: str, name: str) -> NamedQueue | None:
        """As `queue`, but also find a holding queue, which `route` returns for a message that must wait."""

    def queue_of_topic(self, topic_id: TopicId) -> NamedQueue | None: ...

    def definitions(self, virtual_host: str | None = None) -> Definitions:
        """Return all entries, including light queues, of one virtual host or of all."""

    def entry(self, key: bytes) -> Entry | None: ...

    def set_guard(self, guard: LinkGuard) -> None:
        """Route by this guard. Call it again whenever the guard's decisions may have changed."""

    def route(
        self,
        exchange: Exchange,
        routing_keys: Sequence[str],
        headers: Callable[[], Table],
        publisher: str = "",
        properties: Callable[[], Table] = dict,
    ) -> Sequence[NamedQueue]:
        """Return each queue that a message reaches, once. The callables are used only if an exchange needs them."""


class QueueWatcher(Protocol):
    """Is told about queues as the view changes, before the change is reported to whoever made it."""

    def queue_added(self, queue: NamedQueue) -> None: ...

    def queue_changed(self, queue: NamedQueue) -> None:
        """A policy has changed the queue's options."""

    def queue_removed(self, queue: NamedQueue) -> None: ...


class Catalog(Protocol):
    """Reads and changes the catalog from any broker.

    A change returns when it is durable and every live broker routes by it. It is retried across failovers for up to
    30 seconds. A request that changes nothing writes nothing, and deleting what does not exist succeeds.
    Declaring an entry creates its virtual host.

    `owner` is the connection that asks, or None for an operator. Errors: `ExchangeNotFound`, `QueueNotFound`,
    `QueueLocked` (another connection's exclusive queue), `PreconditionFailed` (different or invalid arguments, a
    failed condition, a limit) and `ReservedName` (a predeclared or the default exchange).
    """

    @property
    def view(self) -> CatalogView: ...

    @property
    def is_current(self) -> bool:
        """Whether the view has every completed change. If not, await `ready` before routing by it."""

    @property
    def is_loaded(self) -> bool:
        """Whether the view has been current since this broker started, or the cluster has no catalog."""

    @property
    def exists(self) -> bool:
        """Whether the cluster has a catalog, as far as this broker knows."""

    @property
    def lapse_count(self) -> int:
        """How often this broker has regained a current view after being out of contact."""

    @property
    def is_recovering(self) -> bool:
        """Whether that has just happened, so that it may be reading requests that their clients have given up."""

    def for_user(self, user: str) -> Catalog:
        """Return the catalog as one user changes it. Beyond the user's share, additions raise `LimitExceeded`."""

    def creator_of(self, queue: NamedQueue) -> str:
        """Return the user who is charged for a queue, or an empty string."""

    def watch(self, watcher: QueueWatcher) -> None: ...

    def watch_cloud_queues(self, notify: Callable[[CloudEntry], None]) -> None:
        """Call a function for each cloud queue that is added or altered. A `QueueWatcher` is not told of the latter."""

    async def ready(self) -> None:
        """Create the catalog if the cluster has none, and wait until the view is current. Free if it already is."""

    async def create_virtual_host(self, name: str) -> None: ...

    async def delete_virtual_host(self, name: str) -> None:
        """Delete a virtual host with all its entries."""

    async def declare_exchange(self, exchange: Exchange, owner: Owner | None = None) -> None: ...

    async def delete_exchange(self, virtual_host: str, name: str, *, if_unused: bool = False) -> None: ...

    async def declare_queue(self, queue: NamedQueue, owner: Owner | None) -> NamedQueue:
        """Create a queue with its topic, or check that the existing one is equivalent. Return the stored entry."""

    async def delete_queue(self, queue: NamedQueue, owner: Owner | None, *, leader_epoch: int | None = None) -> None:
        """Delete the queue with this ID, its bindings and its topic, unless it has a leader after `leader_epoch`."""

    async def change_cloud_queue(self, entry: CloudEntry, change: CloudChange) -> CloudEntry:
        """Change the queue with this entry's name and ID, and return the result; after a deletion, `entry` itself.

        When this returns, the metadata of every live broker has the resulting settings. See `cloud_rules` for errors.
        """

    async def bind(self, binding: Binding, owner: Owner | None) -> None: ...

    async def unbind(self, binding: Binding, owner: Owner | None) -> None: ...

    async def change_policies(self, stored: Sequence[Policy], deleted: Sequence[Policy]) -> None:
        """Set and delete policies atomically. When this returns, every live broker applies them."""

    async def take_over(self, entry: Exchange | NamedQueue | Binding, author: str) -> None:
        """Change the author of a stored entry."""

    async def release(self, owner: Owner) -> None:
        """Delete a closed connection's exclusive queues. After an error, the catalog retries in the background."""

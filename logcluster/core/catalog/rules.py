"""Decides changes of the catalog, and collects them into batches of bounded size.

A method that raises has changed nothing, and every method may be repeated. A deletion removes only the entry itself;
`sweep` then removes what depended on it, in as many batches as that takes. No other method may be called while
`has_orphans` is true. A new coordinator finds the orphans that its predecessor left. In the same way, a change of
policies stores only those, and `sweep` then stores their effect in each queue and exchange.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterable, Sequence
from dataclasses import replace
from itertools import islice
from typing import Final

from logcluster.core.catalog import cloud_rules, validation
from logcluster.core.catalog.cloud_entries import Alter, CloudEntry, Create, StartMove, UpdateMove
from logcluster.core.catalog.equivalence import check_access, check_same_exchange, check_same_queue
from logcluster.core.catalog.policies import HOST_STEPS_MAX, check_policy, steps_of, with_policy
from logcluster.core.catalog.records import (
    Entry,
    TopicRemoval,
    VirtualHost,
    exchange_key,
    is_pending,
    key_of,
    removal_key,
    with_author,
)
from logcluster.core.catalog.sizes import memory_of, size_of
from logcluster.core.catalog.state import CatalogState, Keys, source_key
from logcluster.core.catalog.validation import describe, describe_name
from logcluster.model.errors import ExchangeNotFound, LimitExceeded, PreconditionFailed, QueueNotFound, ReservedName
from logcluster.model.ids import TopicId
from logcluster.model.routing.entries import (
    DELAYED_MESSAGE,
    RESERVED_PREFIX,
    AppliedPolicy,
    Binding,
    Exchange,
    NamedQueue,
    Owner,
    Policy,
)
from logcluster.model.routing.holding import (
    holding_queue,
    is_holding,
)

ENTRIES_MAX: Final = 250_000
CATALOG_SIZE_BYTES_MAX: Final = 64 << 20
CATALOG_MEMORY_BYTES_MAX: Final = 512 << 20
CATALOG_LIMIT: Final = "catalog_size"
"""The fact `limit` of the errors for those three limits."""
BATCH_RECORDS_MAX: Final = 250
BATCH_SIZE_BYTES_MAX: Final = 256 << 10
_MATCH_STEPS: Final = 50
_FULL_HINT: Final = "delete unused queues, exchanges or bindings"
_DECLARE_HINT: Final = "declare the queue first, or check its name and virtual host"


class CatalogRules:
    """Applies changes to a state, and remembers them until `take_batch`.

    `user` is charged for what a request adds. Without one, only the limits of the whole catalog apply.

    Args:
        sequence: the position of the last change, which each change increments. A queue's ID is its position.
    """

    def __init__(self, state: CatalogState, sequence: int) -> None:
        self.state = state
        self.sequence = sequence
        self._batch: list[tuple[bytes, Entry | None]] = []
        self._markers: deque[tuple[bytes, Entry | None]] = deque()
        """They are stored before the batch, which could not hold them all."""
        self._batch_size_bytes = 0
        self._batch_steps = 0
        self._removed_parents: Keys = {}
        self._unmatched: dict[bytes, Exchange | None] = {}
        """The entries whose policies may have changed. A predeclared exchange is stored only once it has a policy."""

    @property
    def is_batch_full(self) -> bool:
        return (
            len(self._batch) + len(self._markers) >= BATCH_RECORDS_MAX
            or self._batch_size_bytes >= BATCH_SIZE_BYTES_MAX
            or self._batch_steps >= HOST_STEPS_MAX
        )

    @property
    def has_orphans(self) -> bool:
        return bool(self._removed_parents or self._unmatched)

    def take_batch(self) -> list[tuple[bytes, Entry | None]]:
        """Return the next changes, which must be stored atomically. None stands for a removal.

        Repeat this until it returns nothing, before any other call.
        """
        self.state.lockouts.end_batch()
        if self._markers:
            return [self._markers.popleft() for _ in range(min(len(self._markers), BATCH_RECORDS_MAX))]
        batch, self._batch, self._batch_size_bytes = self._batch, [], 0
        self._batch_steps = 0
        return batch

    def find_orphans(self, entries: Iterable[Entry]) -> None:
        """Look at loaded entries, after all have been put into the state."""
        for entry in entries:
            self._removed_parents.update(dict.fromkeys(self.state.missing_parents(entry)))
            if isinstance(entry, VirtualHost) and entry.name in self.state.policies:
                self._note_unmatched(entry.name)
            elif isinstance(entry, Exchange | NamedQueue) and entry.policy is not None:
                self._unmatched[key_of(entry)] = None

    def sweep(self) -> None:
        """Remove orphans and apply policies, until nothing is left or the batch is full."""
        while self._removed_parents and not self.is_batch_full:
            parent, _ = self._removed_parents.popitem()
            self._remove_some(self.state.dependents(parent) or {})
            if self.state.dependents(parent):
                self._removed_parents[parent] = None
        while self._unmatched and not self.is_batch_full:
            key, predeclared = self._unmatched.popitem()
            self._batch_steps += _MATCH_STEPS
            self._match(self.state.entries.get(key, predeclared))

    # -- requests ------------------------------------------------------------------------------------------------

    def create_virtual_host(self, name: str, user: str = "") -> None:
        validation.check_name("virtual host name", name)
        if key_of(host := VirtualHost(name)) not in self.state.entries:
            self._check_room([host], user)
            self._put(host, user)

    def delete_virtual_host(self, name: str) -> None:
        self._remove(key_of(VirtualHost(name)))

    def declare_exchange(self, exchange: Exchange, user: str = "") -> None:
        validation.check_exchange(exchange)
        exchange = replace(exchange, policy=self._policy_of(exchange))
        current = self.state.exchange(exchange.virtual_host, exchange.name)
        if current is None:
            self._add(exchange, user, self._holding_queues_for(exchange))
        else:
            check_same_exchange(exchange, current)
            self.create_virtual_host(exchange.virtual_host, user)

    def _holding_queues_for(self, exchange: Exchange) -> list[NamedQueue]:
        if exchange.type != DELAYED_MESSAGE:
            return []
        queue = replace(holding_queue(exchange), id=self.sequence + 1)
        if queue.topic in self.state.by_topic:
            raise PreconditionFailed(
                f"{describe(exchange)} needs the topic {queue.topic}, which is in use", hint="choose another name"
            )
        return [queue]

    def delete_exchange(self, virtual_host: str, name: str, *, if_unused: bool) -> None:
        validation.check_exchange_name(virtual_host, name)
        if name.startswith(RESERVED_PREFIX):
            raise ReservedName(f"deletion of system {describe_name('exchange', virtual_host, name)} not allowed")
        key = exchange_key(virtual_host, name)
        if if_unused and key in self.state.outgoing:
            raise PreconditionFailed(
                f"{describe_name('exchange', virtual_host, name)} in use", hint="remove its bindings first"
            )
        if if_unused and (exchange := self.state.exchange(virtual_host, name)) and exchange.type == DELAYED_MESSAGE:
            raise PreconditionFailed(
                f"{describe(exchange)} may hold delayed messages", hint="to delete them too, leave out if-unused"
            )
        self._remove(key)

    def declare_queue(self, queue: NamedQueue, user: str = "") -> NamedQueue:
        """Return the stored queue, which may be pending."""
        validation.queue_options(queue)
        current = self.state.queue(queue.virtual_host, queue.name)
        if current is not None:
            check_same_queue(queue, current)
            return current
        if queue.owner is None and (other := self.state.by_topic.get(queue.topic)) is not None:
            raise PreconditionFailed(
                f"{describe(queue)} would share the topic {queue.topic} with {describe(other)}",
                hint="choose another name",
            )
        queue = replace(with_policy(queue, self._policy_of(queue)), id=self.sequence + 1, topic_id=None)
        self._add(queue, user)
        return queue

    def delete_queue(self, queue: NamedQueue, owner: Owner | None) -> None:
        current = self.state.queue(queue.virtual_host, queue.name)
        if current is not None and current.id == queue.id:
            check_access(current, owner)
            self._remove(key_of(current))

    def bind(self, binding: Binding, owner: Owner | None, user: str = "") -> None:
        validation.check_binding(binding)
        host = binding.virtual_host
        source = self._exchange(host, binding.source)
        if binding.destination_type == "exchange":
            self._exchange(host, binding.destination)
        else:
            queue = self.state.queue(host, binding.destination)
            if queue is None or is_pending(queue) or is_holding(queue.name):
                raise QueueNotFound(f"no {describe_name('queue', host, binding.destination)}", hint=_DECLARE_HINT)
            check_access(queue, owner)
        validation.check_binding_to(source, binding)
        if key_of(binding) not in self.state.entries:
            self._add(binding, user)

    def unbind(self, binding: Binding, owner: Owner | None) -> None:
        validation.check_binding(binding)
        queue = self.state.queue(binding.virtual_host, binding.destination)
        if binding.destination_type == "queue" and queue is not None:
            check_access(queue, owner)
        self._remove(key_of(binding))

    def take_over(self, entry: Entry | None, author: str) -> None:
        """Change the author of an entry, unless it has been replaced or deleted."""
        if isinstance(entry, Exchange | NamedQueue | Binding) and self.state.entries.get(key_of(entry)) == entry:
            self._put(with_author(entry, author))

    def release(self, owner: Owner) -> bool:
        """Delete as many of a connection's queues as fit into the batch. Return whether that was all of them."""
        self._remove_some(self.state.owned.get(owner, {}))
        return owner not in self.state.owned

    def remove_marker(self, key: bytes) -> None:
        self._erase(key)

    # -- policies ------------------------------------------------------------------------------------------------

    def change_policies(self, stored: Sequence[Policy], deleted: Sequence[Policy]) -> None:
        """Create or replace some policies and delete others, so that no entry is matched against a state in between."""
        state = self.state
        for policy in stored:
            check_policy(policy)
        wanted = {**dict.fromkeys(map(key_of, deleted)), **{key_of(policy): policy for policy in stored}}
        changes = {key: policy for key, policy in wanted.items() if state.entries.get(key) != policy}
        steps: Counter[str] = Counter()
        for key, new in changes.items():
            for one, sign in ((state.entries.get(key), -1), (new, 1)):
                if isinstance(one, Policy):
                    steps[one.virtual_host] += sign * steps_of(one)
        for host, added in steps.items():
            if added > 0 and added + (state.policies[host].steps if host in state.policies else 0) > HOST_STEPS_MAX:
                raise PreconditionFailed(
                    f"the policies of vhost '{host}' would take too long to match",
                    hint="use fewer policies, or patterns with fewer repeated groups",
                )
        hosts = [one for one in map(VirtualHost, steps) if key_of(one) not in state.entries]
        self._check_room([*hosts, *(one for key, one in changes.items() if one and key not in state.entries)], "")
        for virtual_host in hosts:
            self._put(virtual_host)
        for key, new in changes.items():
            if new is None:
                self._erase(key)
            else:
                self._put(new)
        for host in steps:
            self._note_unmatched(host)

    def remove_former_exchange(self, queue: NamedQueue) -> None:
        """Remove the dead-letter exchange that a queue has kept from a former policy, unless it has changed again."""
        if self.state.draining.get(queue.topic) is queue:
            self._put(with_policy(queue, queue.policy))

    def _note_unmatched(self, host: str) -> None:
        self._unmatched.update(self.state.members.get(key_of(VirtualHost(host)), {}))
        for name in filter(None, validation.PREDECLARED):
            self._unmatched[exchange_key(host, name)] = validation.predeclared(host, name)

    def _policy_of(self, entry: Exchange | NamedQueue) -> AppliedPolicy | None:
        if (policies := self.state.policies.get(entry.virtual_host)) is None or is_holding(entry.name):
            return None
        self._batch_steps += policies.steps
        return policies.applied_to(entry)

    def _match(self, entry: Entry | None) -> None:
        if not isinstance(entry, Exchange | NamedQueue) or (policy := self._policy_of(entry)) == entry.policy:
            return
        if isinstance(entry, Exchange):
            self._put(replace(entry, policy=policy))
        elif not is_pending(entry):  # its topic is being created with the present options
            queue = with_policy(entry, policy)
            if queue.owner is None and queue.options.dead_letter_exchange is None:
                # The topic still has the former limits, and the queue may owe letters to the former exchange.
                options = replace(
                    queue.options,
                    dead_letter_exchange=entry.options.dead_letter_exchange,
                    dead_letter_routing_key=entry.options.dead_letter_routing_key,
                )
                queue = replace(queue, options=options)
            self._put(queue)

    # -- cloud queues --------------------------------------------------------------------------------------------

    def create_cloud_queue(self, request: Create, user: str = "") -> CloudEntry:
        """Return the stored queue, which may be pending."""
        wanted = request.entry
        current = self.state.by_topic.get(wanted.topic)
        if isinstance(current, CloudEntry):
            cloud_rules.check_same_attributes(wanted, request.given, current)
            return current
        cloud_rules.check_entry(wanted)
        if not request.is_restored:
            cloud_rules.check_target(wanted, self.state.dead_letter_queue(wanted))
        entry = replace(wanted, id=self.sequence + 1, topic_id=None)
        self._check_room([entry], user)
        self._put(entry, user)
        return entry

    def change_cloud_queue(
        self, name: str, queue_id: int, change: Alter | StartMove | UpdateMove, user: str = ""
    ) -> CloudEntry:
        """Return the changed queue."""
        current = self.state.cloud_queue(name)
        if current is None or current.id != queue_id:
            raise cloud_rules.not_found(name)
        entry = cloud_rules.changed(current, change)
        if entry.attributes.redrive != current.attributes.redrive:
            cloud_rules.check_target(entry, self.state.dead_letter_queue(entry))
        if entry != current:
            # A task must be able to end in a full catalog.
            is_growing = not isinstance(change, UpdateMove) and memory_of(entry) > memory_of(current)
            if is_growing:
                self._check_room([entry], user, replaced=current)
            self._put(entry, user if is_growing else "")
        return entry

    def announce_settings(self, topic: str) -> None:
        """Store a queue again, unchanged. A broker acknowledges that only when its metadata has the new settings."""
        if (queue := self.state.by_topic.get(topic)) is not None:
            self._note(key_of(queue), queue)

    # -- topics --------------------------------------------------------------------------------------------------

    def finish_creation(self, queue: NamedQueue, topic_id: TopicId | None) -> None:
        """Make a pending queue ready, or forget it if it has no topic. Ignored if it was deleted in the meantime."""
        current = self.state.pending.get(queue.topic)
        if current is None or current.id != queue.id:
            return
        if topic_id is None:
            self._remove_partner(self._erase(key_of(current)))
        else:
            self._put(ready := replace(current, topic_id=topic_id))
            self._match(ready)

    def finish_removal(self, removal: TopicRemoval) -> None:
        if self.state.removals.get(removal.topic) == removal:
            self._erase(removal_key(removal.topic))

    # -- changes -------------------------------------------------------------------------------------------------

    def _exchange(self, virtual_host: str, name: str) -> Exchange:
        exchange = self.state.exchange(virtual_host, name)
        if exchange is None:
            raise ExchangeNotFound(f"no {describe_name('exchange', virtual_host, name)}")
        return exchange

    def _check_room(self, entries: Sequence[Entry], user: str, replaced: Entry | None = None) -> None:
        state = self.state
        count, size_bytes = len(entries), sum(map(size_of, entries))
        charge_bytes = memory_bytes = sum(map(memory_of, entries))
        if replaced is not None:
            count, size_bytes, memory_bytes = 0, size_bytes - size_of(replaced), memory_bytes - memory_of(replaced)
            if creator := state.creators.get(key_of(replaced)):
                user, charge_bytes = creator, memory_bytes
        if user and state.account is not None:
            state.account.check(user, charge_bytes)
        for used, added, limit, unit in (
            (len(state.entries), count, ENTRIES_MAX, "entries"),
            (state.size_bytes, size_bytes, CATALOG_SIZE_BYTES_MAX, "bytes"),
            (state.memory_bytes, memory_bytes, CATALOG_MEMORY_BYTES_MAX, "bytes of memory"),
        ):
            if added > 0 and used + added > limit:
                # To SQS and MNS, `PreconditionFailed` means that the queue exists.
                kind = LimitExceeded if isinstance(entries[0], CloudEntry) else PreconditionFailed
                raise kind(f"the catalog has reached its limit of {limit} {unit}", hint=_FULL_HINT, limit=CATALOG_LIMIT)

    def _add(self, entry: Exchange | NamedQueue | Binding, user: str, partners: Sequence[Entry] = ()) -> None:
        host = VirtualHost(entry.virtual_host)
        entries: tuple[Entry, ...] = (
            (entry, *partners) if key_of(host) in self.state.entries else (host, entry, *partners)
        )
        self._check_room(entries, user)
        for one in entries:
            self._put(one, user)

    def _put(self, entry: Entry, user: str = "") -> None:
        key = key_of(entry)
        self._keep_lockouts(key, entry)
        self.state.put(key, entry, user)
        self._note(key, entry)

    def _keep_lockouts(self, key: bytes, replacement: Entry | None) -> None:
        """Markers ignore the limits of the catalog, because a removal must always be possible."""
        for marker in self.state.lockouts.markers_for(self.state.entries.get(key), replacement):
            if (marker_key := key_of(marker)) not in self.state.entries:
                self.state.put(marker_key, marker)
                self._markers.append((marker_key, marker))
                self.sequence += 1

    def _erase(self, key: bytes) -> Entry:
        self._note(key, None)
        return self.state.remove(key)

    def _note(self, key: bytes, entry: Entry | None) -> None:
        self._batch.append((key, entry))
        self._batch_size_bytes += len(key) + (0 if entry is None else size_of(entry))
        self.sequence += 1

    def _remove_some(self, keys: Keys) -> None:
        for key in list(islice(keys, BATCH_RECORDS_MAX)):
            self._remove(key)
            if self.is_batch_full:
                return

    def _remove(self, key: bytes) -> None:
        if key not in self.state.entries:
            return
        self._keep_lockouts(key, None)
        entry = self._erase(key)
        self._remove_partner(entry)
        if self.state.dependents(key):
            self._removed_parents[key] = None
        # An earlier removal of the same topic stays: this queue has waited for it, so it has no topic of its own.
        if isinstance(entry, NamedQueue) and entry.owner is None and entry.topic not in self.state.removals:
            self._put(TopicRemoval(entry.topic, entry.topic_id))
        elif isinstance(entry, Binding) and (unused := source_key(entry)) not in self.state.outgoing:
            source = self.state.entries.get(unused)
            # A delayed-message exchange would take its waiting messages with it.
            if isinstance(source, Exchange) and source.is_auto_delete and source.type != DELAYED_MESSAGE:
                self._remove(unused)

    def _remove_partner(self, entry: Entry) -> None:
        """A delayed-message exchange and its holding queue exist only together."""
        if isinstance(entry, Exchange) and entry.type == DELAYED_MESSAGE:
            self._remove(key_of(holding_queue(entry)))
        elif isinstance(entry, NamedQueue) and is_holding(entry.name):
            self._remove(exchange_key(entry.virtual_host, entry.options.dead_letter_exchange or ""))

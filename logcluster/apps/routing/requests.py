"""Declares and deletes entries through the admin client, and checks beforehand that the caller may."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Iterator
from itertools import groupby
from typing import TYPE_CHECKING, Final, cast

from logcluster.apps.routing.comparison import compare
from logcluster.apps.routing.entries import CatalogEntry, EntryKey, key_of
from logcluster.client.admin.cluster import Admin
from logcluster.client.admin.routing import DefinitionListing, RoutingAdmin
from logcluster.core.catalog.equivalence import queue_type_of
from logcluster.core.catalog.policies import DEFAULT_QUEUE_TYPE, POLICY_CHANGES_MAX, precedence_of, with_default_type
from logcluster.model.denials import denial
from logcluster.model.errors import ReservedName, VirtualHostNotFound
from logcluster.model.rights import CLUSTER_NAME, AclOperation, ResourceType
from logcluster.model.routing.entries import (
    ANY_QUEUE,
    DEFAULT_VIRTUAL_HOST,
    RESERVED_PREFIX,
    Binding,
    Definitions,
    Exchange,
    NamedQueue,
    Policy,
    resource_name,
)
from logcluster.runtime.window import for_each

if TYPE_CHECKING:
    from logcluster.apps.routing.rabbitmq_file import DefinitionsFile

Need = tuple[AclOperation, ResourceType, str]
REQUESTS_MAX: Final = 32
"""In flight at a time."""


async def read_definitions(
    routing: RoutingAdmin, virtual_host: str | None, *, with_bindings: bool = True
) -> DefinitionListing:
    """List definitions. A misspelled virtual host must not look like an empty one."""
    listing = await routing.definitions(virtual_host, with_bindings=with_bindings)
    if virtual_host not in (None, DEFAULT_VIRTUAL_HOST, *listing.virtual_hosts) and not listing.is_partial:
        hint = "see `logcluster amqp vhost ls`"
        raise VirtualHostNotFound(f"virtual host {virtual_host!r} does not exist", hint=hint)
    return listing


async def declare_as_client(routing: RoutingAdmin, queue: NamedQueue, found: Definitions) -> bool:
    """Declare a queue under the rules that brokers apply only to AMQP connections. Return whether it is new.

    Args:
        found: The entries of the queue's virtual host.
    """
    types = [queue_type_of(existing) for existing in found.queues if existing.name == queue.name]
    for policy in found.policies:
        if policy.apply_to == "virtual_host" and "classic" not in types:
            queue = with_default_type(queue, policy.definition[DEFAULT_QUEUE_TYPE])
    if not types and queue.name.startswith(RESERVED_PREFIX):
        raise ReservedName(f"queue name '{queue.name}' contains reserved prefix '{RESERVED_PREFIX}*'")
    await routing.declare_queue(queue)
    return not types


def declare(routing: RoutingAdmin, entry: CatalogEntry) -> Awaitable[object]:
    match entry:
        case Exchange():
            return routing.declare_exchange(entry)
        case NamedQueue():
            return routing.declare_queue(entry)
        case Binding():
            return routing.bind(entry)
        case Policy():
            return routing.set_policy(entry)
    return routing.create_virtual_host(entry)


def delete(routing: RoutingAdmin, entry: CatalogEntry) -> Awaitable[object]:
    match entry:
        case Exchange():
            return routing.delete_exchange(entry.name, virtual_host=entry.virtual_host)
        case NamedQueue():
            return routing.delete_queue(entry.name, virtual_host=entry.virtual_host)
        case Binding():
            return routing.unbind(entry)
        case Policy():
            return routing.change_policies(delete=[entry])
    return routing.delete_virtual_host(entry)


def _strongest_first(policies: Iterable[Policy]) -> list[Policy]:
    """In this order, a new policy never applies to a queue that a later one is meant for."""
    return sorted(policies, key=lambda one: (one.virtual_host, not one.is_operator, precedence_of(one)), reverse=True)


async def change_policies(routing: RoutingAdmin, stored: Iterable[Policy], deleted: Iterable[Policy] = ()) -> None:
    """Set and delete policies: atomically if they fit into one request, and otherwise in the safest order."""
    changes = [(one, True) for one in _strongest_first(stored)]
    changes += [(one, False) for one in reversed(_strongest_first(deleted))]
    for start in range(0, len(changes), POLICY_CHANGES_MAX):
        some = changes[start : start + POLICY_CHANGES_MAX]
        await routing.change_policies(
            [one for one, is_stored in some if is_stored], delete=[one for one, is_stored in some if not is_stored]
        )


async def in_order(entries: Iterable[CatalogEntry], work: Callable[[CatalogEntry], Awaitable[object]]) -> None:
    """Do the work for several entries at a time, but finish each kind before the next. A failure ends it."""
    for kind, same_kind in groupby(entries, key=type):
        if kind is Policy:
            await for_each(_strongest_first(cast("Iterable[Policy]", same_kind)), work, count_max=1)
        else:
            await for_each(same_kind, work, count_max=REQUESTS_MAX)


def needs_of(entry: CatalogEntry, *, is_deletion: bool = False) -> Iterator[Need]:
    """Yield the permissions that the brokers require for creating or deleting an entry."""
    if isinstance(entry, str | Policy):
        yield AclOperation.ALTER, ResourceType.CLUSTER, CLUSTER_NAME
        return
    if isinstance(entry, Binding):
        names = [(AclOperation.READ, entry.source), (AclOperation.WRITE, entry.destination)]
    else:
        names = [(AclOperation.DELETE if is_deletion else AclOperation.CREATE, entry.name)]
        is_queue = isinstance(entry, NamedQueue)
        target = entry.arguments.get("x-dead-letter-exchange" if is_queue else "alternate-exchange")
        key = entry.arguments.get("x-dead-letter-routing-key") if is_queue else None
        if isinstance(target, str) and not is_deletion:
            target = target or (key if isinstance(key, str) else ANY_QUEUE)
            names += [(AclOperation.READ, entry.name), (AclOperation.WRITE, target)]
    for operation, name in names:
        yield operation, ResourceType.TOPIC, resource_name(entry.virtual_host, name)


async def lacking(admin: Admin, needs: Iterable[Need]) -> list[Need]:
    """Return the permissions that the caller does not have."""
    denied: list[Need] = []

    async def check(need: Need) -> None:
        if not (await admin.check_acl(*need)).is_allowed:
            denied.append(need)

    await for_each(dict.fromkeys(needs), check, count_max=REQUESTS_MAX)
    return sorted(denied)


async def plan_import(admin: Admin, file: DefinitionsFile) -> tuple[list[CatalogEntry], set[EntryKey]]:
    """Return the entries to store and the policies that they replace. Add refusals to the file's problems."""
    listing = await admin.routing.definitions()
    missing, conflicts = compare(file.entries, listing, is_partial=listing.is_partial)
    file.problems += conflicts.values()
    caller = await admin.who_am_i()
    if caller.rights_apply and not caller.is_super:
        denied = await lacking(admin, (need for entry in missing for need in needs_of(entry)))
        file.problems += [denial(caller.principal, *need).message for need in denied]
    return missing, set(map(key_of, listing.policies)) & set(map(key_of, missing))

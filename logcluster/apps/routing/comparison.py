"""Applies the catalog's rules to entries before they are sent, so that a file is refused as a whole. Pure."""

from __future__ import annotations

from collections.abc import Mapping

from logcluster.apps.routing.entries import CatalogEntry, EntryKey, ends_of, entries_of, key_of
from logcluster.core.catalog import validation
from logcluster.core.catalog.equivalence import check_same_queue, check_same_routing
from logcluster.core.catalog.policies import check_policy
from logcluster.model.errors import LogClusterError, PreconditionFailed, ReservedName
from logcluster.model.routing.entries import (
    DEFAULT_VIRTUAL_HOST,
    REPLY_QUEUE,
    Binding,
    Definitions,
    Exchange,
    NamedQueue,
    Policy,
)


def predeclared(key: EntryKey) -> Exchange | None:
    """Return the exchange of this key that every virtual host has, if there is one."""
    return validation.predeclared(key.virtual_host, key.name) if key.kind == "exchange" else None


def check_entry(entry: CatalogEntry) -> None:
    """Raise what the catalog would raise for the entry, whatever else it contains."""
    match entry:
        case Exchange():
            validation.check_exchange(entry)
        case NamedQueue():
            validation.queue_options(entry)
            if entry.name.startswith(REPLY_QUEUE):
                raise ReservedName(f"queue name {entry.name!r} is reserved for direct reply-to")
        case Binding():
            validation.check_binding(entry)
        case Policy():
            check_policy(entry)
        case _:
            validation.check_name("virtual host name", entry)


def compare(
    wanted: Mapping[EntryKey, CatalogEntry], present: Definitions, *, is_partial: bool = False
) -> tuple[list[CatalogEntry], dict[EntryKey, str]]:
    """Return the wanted entries that the cluster lacks, and the reason for each one that it would refuse.

    A policy that differs counts as lacking, because it can be replaced.

    Args:
        is_partial: Entries may be hidden, so the ends of a binding may exist although they are not listed.
    """
    existing = {key_of(entry): entry for entry in (DEFAULT_VIRTUAL_HOST, *entries_of(present))}
    known = {**wanted, **existing}
    missing: list[CatalogEntry] = []
    conflicts: dict[EntryKey, str] = {}
    for key, entry in wanted.items():
        try:
            if (current := existing.get(key) or predeclared(key)) is not None:
                _check_same(entry, current)
                if not isinstance(entry, Policy) or entry == current:
                    continue
            if isinstance(entry, Binding):
                _check_ends(entry, known, is_partial=is_partial)
            missing.append(entry)
        except LogClusterError as error:
            conflicts[key] = f"{key} {'exists and cannot be changed' if current else 'is invalid'}: {error.message}"
    return missing, conflicts


def _check_same(wanted: CatalogEntry, current: CatalogEntry) -> None:
    if isinstance(wanted, Exchange) and isinstance(current, Exchange):
        check_same_routing(wanted, current)
    elif isinstance(wanted, NamedQueue) and isinstance(current, NamedQueue):
        check_same_queue(wanted, current)


def _check_ends(binding: Binding, known: Mapping[EntryKey, CatalogEntry], *, is_partial: bool) -> None:
    for end in ends_of(binding):
        found = known.get(end) or predeclared(end)
        if found is None and not is_partial:
            raise PreconditionFailed(f"{end.kind} {end.name!r} is neither in the file nor in the cluster")
        if isinstance(found, Exchange) and found.name == binding.source:
            validation.check_binding_to(found, binding)

"""Reads the policies of a RabbitMQ definitions file, and turns them into arguments on request. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import Final, Literal, TypeAlias, cast

from logcluster.apps.routing.entries import CatalogEntry, EntryKey, key_of
from logcluster.apps.routing.rabbitmq_items import Item, Omission
from logcluster.core.catalog.policies import EFFECTIVE_KEYS, PolicySet, effective_arguments
from logcluster.model.errors import InvalidRequest
from logcluster.model.routing.entries import Exchange, NamedQueue, Policy, PolicyTarget

PolicyMode: TypeAlias = Literal["fold", "skip"]
_NAMES_SHOWN_MAX: Final = 3


def policy_of(item: Item, virtual_host: str, *, is_operator: bool = False) -> Policy:
    """Read a policy. Only the types of its fields are checked."""
    priority = item.values.get("priority") or 0
    if isinstance(priority, float) and priority.is_integer():
        priority = int(priority)
    if not isinstance(priority, int) or isinstance(priority, bool):
        raise InvalidRequest("priority must be an integer")
    return Policy(
        virtual_host=virtual_host,
        name=item.text("name"),
        pattern=item.text("pattern"),
        apply_to=cast(PolicyTarget, item.text("apply-to", "all")),
        priority=priority,
        definition=item.table("definition"),
        is_operator=is_operator,
    )


def label_of(policy: Policy) -> str:
    return f"{policy.name!r} in virtual host {policy.virtual_host!r}"


def fold_policies(entries: dict[EntryKey, CatalogEntry], omissions: list[Omission]) -> list[str]:
    """Replace the policies among the entries by arguments, and describe each policy that had an effect."""
    policies = [entry for entry in entries.values() if isinstance(entry, Policy)]
    by_host: dict[str, PolicySet] = {}
    for policy in policies:
        del entries[key_of(policy)]
        by_host.setdefault(policy.virtual_host, PolicySet()).add(policy)
    affected: dict[EntryKey, list[EntryKey]] = {}
    for key, entry in entries.items():
        if isinstance(entry, Exchange | NamedQueue) and (host := key.virtual_host) in by_host:
            applied = by_host[host].applied_to(entry)
            if applied is not None and (arguments := effective_arguments(entry, applied)) != entry.arguments:
                entries[key] = replace(entry, arguments=arguments)
                affected.setdefault(EntryKey("policy", host, applied.name), []).append(key)
                affected.setdefault(EntryKey("operator_policy", host, applied.operator_name), []).append(key)
    folded = []
    for policy in policies:
        label, keys = label_of(policy), policy.definition.keys()
        if key_of(policy) not in affected:
            omissions.append(Omission("policy", label, "it changes no imported entry"))
            continue
        folded.append(f"policy {label} sets {_joined(keys & EFFECTIVE_KEYS)} for {_listed(affected[key_of(policy)])}")
        if others := keys - EFFECTIVE_KEYS:
            omissions.append(part_omission(policy, others))
    return folded


def part_omission(policy: Policy, keys: Iterable[str]) -> Omission:
    return Omission("part of policy", label_of(policy), f"there is no equivalent of {_joined(keys)}")


def _joined(keys: Iterable[str]) -> str:
    return ", ".join(sorted(keys))


def _listed(keys: list[EntryKey]) -> str:
    more = len(keys) - _NAMES_SHOWN_MAX
    text = ", ".join(f"{key.kind} {key.name!r}" for key in keys[:_NAMES_SHOWN_MAX])
    return f"{text} and {more} more" if more > 0 else text

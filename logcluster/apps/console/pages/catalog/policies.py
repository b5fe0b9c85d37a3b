"""Shows and changes AMQP policies. A policy can drop messages, so each change is confirmed after a preview."""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final, cast, get_args

from starlette.responses import Response

from logcluster.apps.console.context import Context, Outcome
from logcluster.apps.console.fields import INTEGER_MAX, Fields, InvalidInput
from logcluster.apps.console.pages.catalog.forms import (
    LISTING_TIMEOUT_MS,
    absent,
    host_of,
    read_host,
    render_form,
    table_in,
)
from logcluster.apps.console.paging import Page, listing, page_of
from logcluster.apps.console.records.pacing import Turns
from logcluster.apps.console.routing import Routes
from logcluster.apps.routing.entries import EntryKey, key_of
from logcluster.apps.routing.pitfalls import missing_targets, unmatched_types
from logcluster.apps.routing.table_text import pairs_of
from logcluster.client.admin.routing import DefinitionListing
from logcluster.core.catalog.policies import EFFECTIVE_KEYS, PolicySet, check_policy
from logcluster.model.rights import AclOperation, ResourceType
from logcluster.model.routing.entries import AppliedPolicy, Exchange, NamedQueue, Policy, PolicyTarget

TARGETS: Final = {
    "queues": "Queues",
    "exchanges": "Exchanges",
    "all": "Queues and exchanges",
    "classic_queues": "Classic queues",
    "quorum_queues": "Quorum queues",
}

routes = Routes()


@dataclass(frozen=True, slots=True)
class _Effect:
    """An entry's policies now, and under another set of policies."""

    key: EntryKey
    before: AppliedPolicy | None
    after: AppliedPolicy | None


@dataclass(frozen=True, slots=True)
class _Preview:
    policy: Policy
    changes: Page[_Effect]
    warnings: list[str]
    is_partial: bool
    token: str


async def _effects(ctx: Context, found: DefinitionListing, policies: Iterable[Policy]) -> list[_Effect]:
    candidates, turns = PolicySet(policies), Turns(ctx.clock)
    entries: list[Exchange | NamedQueue] = [*found.queues, *found.exchanges]
    effects = []
    for entry in sorted(entries, key=key_of):
        effects.append(_Effect(key_of(entry), entry.policy, candidates.applied_to(entry)))
        if turns.is_over:
            await turns.next()
    return effects


async def _changes(ctx: Context, found: DefinitionListing, key: EntryKey, *replacement: Policy) -> Page[_Effect]:
    policies = [*replacement, *(one for one in found.policies if key_of(one) != key)]
    return page_of([one for one in await _effects(ctx, found, policies) if one.before != one.after], ctx.query)


def _token(policy: Policy | None) -> str:
    """Changes when somebody else changes the policy."""
    return hashlib.sha256(ascii(policy).encode()).hexdigest()[:32]


def _check_unchanged(ctx: Context, token: str) -> None:
    if ctx.form.text("previewed") != token:
        message = "the policy has changed since the preview, so nothing was changed"
        raise InvalidInput(message, hint="check the new preview, and confirm again", status=409)


def _key(ctx: Context, virtual_host: str, name: str) -> EntryKey:
    return EntryKey("operator_policy" if ctx.query.flag("operator") else "policy", virtual_host, name)


def _url(ctx: Context, key: EntryKey, *rest: str) -> str:
    return ctx.url("policies", key.virtual_host, key.name, *rest, operator=key.kind == "operator_policy")


async def _stored(ctx: Context, key: EntryKey) -> tuple[Policy, DefinitionListing]:
    found = await ctx.client.admin.routing.definitions(key.virtual_host, with_bindings=False)
    for policy in found.policies:
        if key_of(policy) == key:
            return policy, found
    raise absent(key, found)


@routes.get("/policies")
async def all_policies(ctx: Context) -> Response:
    outcome = await ctx.attempt(
        ctx.client.admin.routing.definitions(with_bindings=False), timeout_ms=LISTING_TIMEOUT_MS
    )
    found = outcome.value or DefinitionListing()
    entries: list[Exchange | NamedQueue] = [*found.queues, *found.exchanges]
    counts = Counter(
        (key_of(entry).kind, entry.virtual_host, is_operator, name)
        for entry in entries
        if entry.policy
        for is_operator, name in ((False, entry.policy.name), (True, entry.policy.operator_name))
    )
    page = listing(
        found.policies,
        ctx.query,
        text=lambda one: f"{one.name} {one.virtual_host} {one.pattern}",
        columns={
            "name": lambda one: one.name,
            "vhost": lambda one: one.virtual_host,
            "priority": lambda one: one.priority,
        },
        default_sort="name",
    )
    return ctx.render(
        "policies/list.html",
        page=page,
        error=outcome.error,
        counts=counts,
        is_partial=found.is_partial,
        may_change=await ctx.may(AclOperation.ALTER, ResourceType.CLUSTER),
    )


@routes.get("/policies/{virtual_host}/{name}")
async def one_policy(ctx: Context, virtual_host: str, name: str) -> Response:
    policy, found = await _stored(ctx, _key(ctx, virtual_host, name))
    return ctx.render(
        "policies/policy.html",
        policy=policy,
        targets=TARGETS,
        matches=page_of([one for one in await _effects(ctx, found, [policy]) if one.after], ctx.query),
        warnings=[*unmatched_types(policy), *missing_targets(policy.definition, found)],
        is_partial=found.is_partial,
        may_change=await ctx.may(AclOperation.ALTER, ResourceType.CLUSTER),
    )


@routes.get("/create-policy")
async def creation_form(ctx: Context) -> Response:
    return await _form(ctx, None, Outcome())


@routes.post("/create-policy")
async def create_policy(ctx: Context) -> Response:
    outcome = await ctx.attempt(_set(ctx, None))
    return outcome.value or await _form(ctx, None, outcome)


@routes.get("/policies/{virtual_host}/{name}/edit")
async def editing_form(ctx: Context, virtual_host: str, name: str) -> Response:
    policy, _ = await _stored(ctx, _key(ctx, virtual_host, name))
    return await _form(ctx, policy, Outcome())


@routes.post("/policies/{virtual_host}/{name}/edit")
async def edit_policy(ctx: Context, virtual_host: str, name: str) -> Response:
    policy, _ = await _stored(ctx, _key(ctx, virtual_host, name))
    outcome = await ctx.attempt(_set(ctx, policy))
    return outcome.value or await _form(ctx, policy, outcome)


async def _form(ctx: Context, stored: Policy | None, outcome: Outcome[Response]) -> Response:
    """The values are in the address, both for the preview and for the confirmation."""
    fields = ctx.query
    preview: Outcome[_Preview] = Outcome()
    if fields.flag("preview"):
        preview = await ctx.attempt(_preview(ctx, stored), timeout_ms=LISTING_TIMEOUT_MS)
    elif stored is not None:
        values = {"pattern": stored.pattern, "apply_to": stored.apply_to, "priority": str(stored.priority)}
        fields = Fields([*values.items(), ("definition", "\n".join(pairs_of(stored.definition)))])
    return await render_form(
        ctx,
        "policies/set.html",
        fields,
        outcome if outcome.error else preview,
        stored=stored,
        preview=preview.value,
        targets=TARGETS if stored is None else {stored.apply_to: stored.apply_to, **TARGETS},
        keys=sorted(EFFECTIVE_KEYS),
        back=ctx.url("policies") if stored is None else _url(ctx, key_of(stored)),
    )


async def _preview(ctx: Context, stored: Policy | None) -> _Preview:
    fields = ctx.query
    policy = Policy(
        virtual_host=host_of(fields) if stored is None else stored.virtual_host,
        name=fields.required("name") if stored is None else stored.name,
        pattern=fields.raw("pattern"),
        apply_to=cast(PolicyTarget, fields.choice("apply_to", ["queues", *get_args(PolicyTarget)])),
        priority=fields.integer("priority", low=-INTEGER_MAX) or 0,
        definition=table_in(fields, "definition"),
        is_operator=fields.flag("operator"),
    )
    check_policy(policy)
    found, key = await read_host(ctx, policy.virtual_host), key_of(policy)
    if stored is None and key in map(key_of, found.policies):
        raise InvalidInput(f"{key} already exists", hint="edit it, or choose another name", field="name", status=409)
    warnings = [*unmatched_types(policy), *missing_targets(policy.definition, found)]
    return _Preview(policy, await _changes(ctx, found, key, policy), warnings, found.is_partial, _token(stored))


async def _set(ctx: Context, stored: Policy | None) -> Response:
    preview = await _preview(ctx, stored)
    _check_unchanged(ctx, preview.token)
    await ctx.client.admin.routing.set_policy(preview.policy)
    key = key_of(preview.policy)
    return ctx.redirect(_url(ctx, key), notice=f"{'Created' if stored is None else 'Changed'} {key}.")


@routes.get("/policies/{virtual_host}/{name}/delete")
async def deletion_form(ctx: Context, virtual_host: str, name: str) -> Response:
    return await _deletion_form(ctx, _key(ctx, virtual_host, name), Outcome())


@routes.post("/policies/{virtual_host}/{name}/delete")
async def delete_policy(ctx: Context, virtual_host: str, name: str) -> Response:
    key = _key(ctx, virtual_host, name)
    policy, _ = await _stored(ctx, key)

    async def delete() -> None:
        _check_unchanged(ctx, _token(policy))
        await ctx.client.admin.routing.change_policies(delete=[policy])

    if (outcome := await ctx.attempt(delete())).error:
        return await _deletion_form(ctx, key, outcome)
    return ctx.redirect(ctx.url("policies"), notice=f"Deleted {key}.")


async def _deletion_form(ctx: Context, key: EntryKey, outcome: Outcome[None]) -> Response:
    policy, found = await _stored(ctx, key)
    return ctx.render(
        "policies/delete.html",
        status=outcome.status,
        error=outcome.error,
        preview=_Preview(policy, await _changes(ctx, found, key), [], found.is_partial, _token(policy)),
        back=_url(ctx, key),
    )

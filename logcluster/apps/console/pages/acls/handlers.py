"""The handlers of the pages for ACLs."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from starlette.responses import Response

from logcluster.apps.console.context import Context, Outcome
from logcluster.apps.console.fields import Fields, InvalidInput
from logcluster.apps.console.pages.acls.rules import (
    exact_rule,
    manages_access,
    new_rules,
    operations_for,
    resource_of,
    rule_fields,
    value_of,
)
from logcluster.apps.console.paging import listing
from logcluster.apps.console.routing import Routes
from logcluster.client.admin.rights import AclDecision
from logcluster.core.rights.wording import CLIENT_OPERATIONS, resource_text, rule_text, word
from logcluster.model.caller import ANONYMOUS, KAFKAS_ANONYMOUS
from logcluster.model.errors import UserNotFound
from logcluster.model.rights import ANY, USER, Acl, AclOperation, ResourceType
from logcluster.model.rights_checks import canonical_address, full_principal
from logcluster.model.text import count_text

ACL_HELPERS: Final = {"word": word, "resource_text": resource_text, "rule_fields": rule_fields}
"""What the macros of `acls/parts.html` need."""
LOCKOUT_FIELD: Final = "accept_lockout"

routes = Routes()


def lockout_error() -> InvalidInput:
    """The refusal of a change that would lock the caller out, until `LOCKOUT_FIELD` is set."""
    return InvalidInput(
        "after this change, you could no longer manage users and ACLs, so you could not undo it",
        hint="nothing was changed; to continue, confirm below",
        field=LOCKOUT_FIELD,
        status=409,
    )


async def cluster_rules(ctx: Context) -> list[Acl]:
    """The ACLs that decide who may manage access."""
    return await ctx.client.admin.acls(resource_type=ResourceType.CLUSTER)


@routes.get("/acls")
async def acls(ctx: Context) -> Response:
    kind = ctx.query.text("resource_type")
    found = await ctx.attempt(
        ctx.client.admin.acls(resource_type=value_of(ResourceType, kind, "resource type") if kind else None)
    )
    page = listing(
        found.value or (),
        ctx.query,
        text=lambda rule: f"{rule.principal} {rule.resource_name} {rule.operation.name} {rule.permission.name}",
        columns={
            "principal": lambda rule: rule.principal,
            "permission": lambda rule: rule.permission.name,
            "operation": lambda rule: rule.operation.name,
            "resource": lambda rule: (rule.resource_type, rule.resource_name),
        },
        default_sort="principal",
    )
    return ctx.render(
        "acls/list.html",
        page=page,
        error=found.error,
        helpers=ACL_HELPERS,
        may_change=await ctx.may(AclOperation.ALTER, ResourceType.CLUSTER),
    )


@routes.get("/acls/add")
async def add_form(ctx: Context) -> Response:
    return _add_form(ctx, ctx.query, Outcome())


@routes.post("/acls/add")
async def add(ctx: Context) -> Response:
    outcome = await ctx.attempt(_add(ctx))
    if outcome.value is None:
        return _add_form(ctx, ctx.form, outcome)
    principal = outcome.value[0].principal
    notice = f"Added {count_text(len(outcome.value), 'ACL')} for {principal}."
    if await _is_unknown_user(ctx, principal):
        notice += " No user has this name: check the spelling, unless it comes from a certificate or token."
    return ctx.redirect(ctx.url("acls", q=principal), notice=notice)


def _add_form(ctx: Context, fields: Fields, outcome: Outcome[list[Acl]]) -> Response:
    operations = {word(kind): [*map(word, operations_for(kind)), "all"] for kind in ResourceType}
    return ctx.render("acls/add.html", status=outcome.status, error=outcome.error, fields=fields, operations=operations)


async def _add(ctx: Context) -> list[Acl]:
    # Each type of resource has its own checkboxes, so that those of a type that was chosen earlier do not count.
    rules = new_rules(_values(ctx.form), ctx.form.all(f"operation-{ctx.form.text('resource_type')}"))
    if not ctx.form.flag(LOCKOUT_FIELD) and await _locks_out(ctx, added=rules):
        raise lockout_error()
    await ctx.client.admin.create_acls(rules)
    return rules


async def _is_unknown_user(ctx: Context, principal: str) -> bool:
    name = principal.removeprefix(USER)
    if name in (principal, ANY, ANONYMOUS, KAFKAS_ANONYMOUS) or "=" in name:
        return False
    return isinstance((await ctx.attempt(ctx.client.admin.users([name]))).error, UserNotFound)


@routes.get("/acls/remove")
async def removal_form(ctx: Context) -> Response:
    return await _removal_form(ctx, await _stored_rule(ctx), Outcome())


@routes.post("/acls/remove")
async def remove(ctx: Context) -> Response:
    rule = await _stored_rule(ctx)
    if not ctx.form.flag(LOCKOUT_FIELD) and await _locks_out(ctx, removed=rule):
        return await _removal_form(ctx, rule, Outcome(error=lockout_error()))
    removed = await ctx.client.admin.delete_acls(**rule._asdict())
    notice = (
        f"Removed {count_text(len(removed), 'ACL')}: {rule_text(rule)}." if removed else "The ACL was already removed."
    )
    return ctx.redirect(ctx.url("acls"), notice=notice)


async def _stored_rule(ctx: Context) -> Acl:
    rule = exact_rule(_values(ctx.query))
    if rule not in await ctx.client.admin.acls(**rule._asdict()):
        raise InvalidInput("there is no such ACL", hint="it may have been removed already", status=404)
    return rule


async def _removal_form(ctx: Context, rule: Acl, outcome: Outcome[None]) -> Response:
    return ctx.render(
        "acls/remove.html",
        status=outcome.status,
        error=outcome.error,
        rule=rule,
        # The brokers treat all spellings of a certificate's subject as one principal.
        spellings=[one.principal for one in await ctx.client.admin.acls(**rule._asdict()) if one != rule],
        locks_out=await _locks_out(ctx, removed=rule),
        helpers=ACL_HELPERS,
    )


async def _locks_out(ctx: Context, *, added: Sequence[Acl] = (), removed: Acl | None = None) -> bool:
    if ctx.caller.is_super or not ctx.caller.rights_apply:
        return False
    before = await cluster_rules(ctx)
    after = [*(rule for rule in before if rule != removed), *added]
    return manages_access(ctx.caller, before) and not manages_access(ctx.caller, after)


@routes.get("/acls/check")
async def check(ctx: Context) -> Response:
    outcome = await ctx.attempt(_check(ctx)) if "operation" in ctx.query else Outcome()
    return ctx.render(
        "acls/check.html",
        status=outcome.status,
        error=outcome.error,
        result=outcome.value,
        operations=[(word(operation),) * 2 for operation in CLIENT_OPERATIONS if operation is not AclOperation.ALL],
        helpers=ACL_HELPERS,
        may_change=await ctx.may(AclOperation.ALTER, ResourceType.CLUSTER),
    )


async def _check(ctx: Context) -> tuple[str, str, AclDecision]:
    """The principal, the resource in words, and the decision."""
    operation = value_of(AclOperation, ctx.query.text("operation"), "operation")
    kind, name = resource_of(_values(ctx.query), [operation])
    principal = full_principal(text) if (text := ctx.query.text("principal")) else ""
    host = canonical_address(ctx.query.text("host"))
    decision = await ctx.client.admin.check_acl(
        operation, kind, name, principal=principal, host=host, client_id=ctx.query.raw("client_id")
    )
    return principal or USER + ctx.caller.principal, resource_text(kind, name), decision


def _values(fields: Fields) -> dict[str, str]:
    return {name: fields.raw(name) for name in Acl._fields}

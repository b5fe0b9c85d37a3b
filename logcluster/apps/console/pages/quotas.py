"""The pages that list, set and remove quotas."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Final

from starlette.responses import Response

from logcluster.apps.console.context import Context
from logcluster.apps.console.fields import Fields, InvalidInput
from logcluster.apps.console.paging import listing
from logcluster.apps.console.routing import Routes
from logcluster.core.rights.wording import QUOTAS_IN_BYTES, entity_text
from logcluster.model import rights
from logcluster.model.rights import ANY, AclOperation, QuotaKey, ResourceType
from logcluster.model.rights_checks import canonical_address
from logcluster.model.text import format_size
from logcluster.model.units import parse_size_bytes

_VALUE_LENGTH_MAX: Final = 40
_CLIENTS: Final = ("user", "client_id")


@dataclass(frozen=True, slots=True)
class _Kind:
    title: str
    unit: str
    parts: tuple[str, ...]
    """The fields of `QuotaKey` that the quota can be set for."""


KINDS: Final = {
    rights.PRODUCER_BYTE_RATE: _Kind("Produce rate", "/s per broker", _CLIENTS),
    rights.CONSUMER_BYTE_RATE: _Kind("Consume rate", "/s per broker", _CLIENTS),
    rights.REQUEST_PERCENTAGE: _Kind("Request time", "% of a core per broker", _CLIENTS),
    rights.CONTROLLER_MUTATION_RATE: _Kind("Partitions created or deleted", "/s per broker", _CLIENTS),
    rights.CONNECTION_CREATION_RATE: _Kind("New connections", "/s per broker", ("address",)),
    rights.STORAGE_BYTES: _Kind("Storage", " in the cluster", ("topic_prefix",)),
}
_OPTIONS: Final = [
    (
        name,
        f"{kind.title} ({'bytes' if name in QUOTAS_IN_BYTES else 'count' if kind.unit[0] == '/' else ''}{kind.unit})",
    )
    for name, kind in KINDS.items()
]

routes = Routes()


@dataclass(frozen=True, slots=True)
class Quota:
    """One limit for one entity."""

    key: QuotaKey
    name: str
    value: float

    @property
    def entity(self) -> str:
        return entity_text(self.key)

    @property
    def title(self) -> str:
        return KINDS[self.name].title if self.name in KINDS else self.name

    @property
    def number(self) -> str:
        """The exact value."""
        return str(int(self.value) if self.value.is_integer() else self.value)

    @property
    def limit(self) -> str:
        """The value for people, with its unit."""
        amount = format_size(self.value) if self.name in QUOTAS_IN_BYTES else self.number
        return amount + (KINDS[self.name].unit if self.name in KINDS else "")

    @property
    def fields(self) -> dict[str, str | None]:
        """Names the quota in a link, as `named_quota` reads it."""
        return {"quota": self.name, **{part: ANY if text == "" else text for part, text in self.key._asdict().items()}}


def named_quota(fields: Fields) -> tuple[QuotaKey, str]:
    """The entity and the name of a quota. The fields for other kinds of quota are hidden in the form, and ignored."""
    name = fields.choice("quota", list(KINDS))
    given = {part: text for part in KINDS[name].parts if (text := fields.text(part))}
    if not given:
        wanted = " or ".join(part.replace("_", " ") for part in KINDS[name].parts)
        raise InvalidInput(
            f"the {wanted} is missing", hint="enter a name, or * for the default", field=KINDS[name].parts[0]
        )
    if "address" in given:
        given["address"] = canonical_address(given["address"])
    if given.get("user", "").lower().startswith((rights.USER.lower(), rights.ROLE.lower())):
        raise InvalidInput(
            "a quota names a user, not a principal", hint="omit the prefix; roles have no quotas", field="user"
        )
    return QuotaKey(**{part: "" if text == ANY else text for part, text in given.items()}), name


def quota_value(name: str, text: str) -> float:
    """The limit in a form, which for bytes may have a unit."""
    value: float | None = None
    if name in QUOTAS_IN_BYTES:
        try:
            value = parse_size_bytes(text.removesuffix("/s"))
        except ValueError as error:
            raise InvalidInput(str(error), field="value") from None
    elif len(text) <= _VALUE_LENGTH_MAX:
        try:
            value = float(text.removesuffix("%" if name == rights.REQUEST_PERCENTAGE else "/s"))
        except ValueError:
            value = None
    if value is None or not math.isfinite(value) or value <= 0:
        what = "a size such as 10MB" if name in QUOTAS_IN_BYTES else "a number"
        raise InvalidInput(f"the limit must be {what}, and greater than 0", field="value")
    return float(value)


@routes.get("/quotas")
async def quotas(ctx: Context) -> Response:
    found = await ctx.attempt(ctx.client.admin.quotas())
    page = listing(
        (Quota(key, name, value) for key, values in (found.value or {}).items() for name, value in values.items()),
        ctx.query,
        text=lambda quota: f"{quota.entity} {quota.name} {quota.title}",
        columns={"entity": lambda quota: quota.entity, "quota": lambda quota: quota.title},
        default_sort="entity",
    )
    may_change = await ctx.may(AclOperation.ALTER_CONFIGS, ResourceType.CLUSTER)
    return ctx.render("quotas/list.html", page=page, error=found.error, may_change=may_change)


@routes.get("/quotas/set")
async def form(ctx: Context) -> Response:
    return ctx.render("quotas/set.html", fields=ctx.query, options=_OPTIONS, error=None)


@routes.post("/quotas/set")
async def set_quota(ctx: Context) -> Response:
    async def store() -> Quota:
        key, name = named_quota(ctx.form)
        quota = Quota(key, name, quota_value(name, ctx.form.text("value")))
        await ctx.client.admin.set_quotas({key: {name: quota.value}})
        return quota

    outcome = await ctx.attempt(store())
    if (quota := outcome.value) is None:
        return ctx.render(
            "quotas/set.html", status=outcome.status, fields=ctx.form, options=_OPTIONS, error=outcome.error
        )
    return ctx.redirect(ctx.url("quotas"), notice=f"Set {quota.name} to {quota.limit} for {quota.entity}.")


@routes.get("/quotas/remove")
async def removal_form(ctx: Context) -> Response:
    return ctx.render("quotas/remove.html", quota=await _stored_quota(ctx))


@routes.post("/quotas/remove")
async def remove(ctx: Context) -> Response:
    quota = await _stored_quota(ctx)
    await ctx.client.admin.set_quotas({quota.key: {quota.name: None}})
    return ctx.redirect(ctx.url("quotas"), notice=f"Removed {quota.name} for {quota.entity}.")


async def _stored_quota(ctx: Context) -> Quota:
    """Found by its link, so that any stored quota can be removed, even one that the form would not accept."""
    wanted = {name: ctx.query.raw(name) or None for name in ("quota", *QuotaKey._fields)}
    for key, values in (await ctx.client.admin.quotas()).items():
        for name, value in values.items():
            if name == wanted["quota"] and (quota := Quota(key, name, value)).fields == wanted:
                return quota
    raise InvalidInput("there is no such quota", hint="it may have been removed already", status=404)

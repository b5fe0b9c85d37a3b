"""`/api/policies` and `/api/operator-policies`."""

from __future__ import annotations

from functools import partial

from starlette.responses import Response

from logcluster.apps.console.management.call import Call, done, integer
from logcluster.apps.console.management.lists import many, one
from logcluster.apps.console.routing import Routes
from logcluster.apps.routing.export import policy_fields
from logcluster.apps.routing.rabbitmq_policies import policy_of
from logcluster.model.routing.entries import Policy

routes = Routes()


async def _read(call: Call, vhost: str | None, name: str | None, is_operator: bool) -> list[Policy]:
    policies = [policy for policy in (await call.definitions(vhost)).policies if policy.apply_to != "virtual_host"]
    return [policy for policy in policies if policy.is_operator == is_operator and name in (None, policy.name)]


async def list_policies(call: Call, vhost: str | None = None, *, is_operator: bool) -> Response:
    return await many(call, map(policy_fields, await _read(call, vhost, None, is_operator)))


async def show_policy(call: Call, vhost: str, name: str, *, is_operator: bool) -> Response:
    if not (found := await _read(call, vhost, name, is_operator)):
        raise call.absent()
    return one(call, policy_fields(found[0]))


async def set_policy(call: Call, vhost: str, name: str, *, is_operator: bool) -> Response:
    body = call.body("pattern", "definition")
    body.values["name"] = name
    if isinstance(body.values.get("priority"), str):
        body.values["priority"] = integer(body, "priority", low=-(2**63))
    is_new = not await _read(call, vhost, name, is_operator)
    await call.admin.routing.set_policy(policy_of(body, vhost, is_operator=is_operator))
    return done(is_created=is_new)


async def delete_policy(call: Call, vhost: str, name: str, *, is_operator: bool) -> Response:
    if not await _read(call, vhost, name, is_operator):
        raise call.absent()
    await call.admin.routing.delete_policy(name, virtual_host=vhost, is_operator=is_operator)
    return done()


for _path, _is_operator in (("/policies", False), ("/operator-policies", True)):
    routes.get(_path)(partial(list_policies, is_operator=_is_operator))
    routes.get(_path + "/{vhost}")(partial(list_policies, is_operator=_is_operator))
    routes.get(_path + "/{vhost}/{name}")(partial(show_policy, is_operator=_is_operator))
    routes.put(_path + "/{vhost}/{name}")(partial(set_policy, is_operator=_is_operator))
    routes.delete(_path + "/{vhost}/{name}")(partial(delete_policy, is_operator=_is_operator))

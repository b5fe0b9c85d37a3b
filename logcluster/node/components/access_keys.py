"""The component that keeps access keys usable across a rotation of the cluster secret."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from logcluster.broker.controller.driver import ControllerDriver
from logcluster.core.controller.rights_requests import ResealAccessKeys
from logcluster.model.errors import LogClusterError
from logcluster.model.rights import AccessKey, User
from logcluster.node.component import Component
from logcluster.node.context import NodeContext
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.scope import TaskScope

LOOK_INTERVAL_MS: Final = 200
USERS_PER_REQUEST_MAX: Final = 100

log = get_logger("authentication")


def resealing(context: NodeContext) -> Component | None:
    """Build the component on a controller whose secret file has several secrets."""
    driver = context.quorum.controller
    return Resealing(context, driver) if driver is not None and len(context.security.secrets) > 1 else None


class Resealing(Component):
    """On the active controller, encrypts every access key with each of the node's cluster secrets."""

    def __init__(self, context: NodeContext, driver: ControllerDriver) -> None:
        self._context = context
        self._driver = driver
        self._scope = TaskScope("authentication", on_fault=context.on_fault)

    async def start(self) -> None:
        self._scope.spawn(self._watch(), name="reseal")

    async def close(self) -> None:
        await self._scope.close()

    async def _watch(self) -> None:
        done: Mapping[str, User] | None = None
        while True:
            await self._context.clock.sleep_ms(LOOK_INTERVAL_MS)
            users = self._driver.committed.rights.users
            if not self._driver.is_active or users is done:
                continue
            try:
                count = await self._reseal(users)
            except LogClusterError:
                continue  # this node or the next active controller tries again
            if count or done is None:
                log.info("access_keys_resealed", keys=count)
            done = users

    async def _reseal(self, users: Mapping[str, User]) -> int:
        seals, count = self._context.authentication.seals, 0
        owners = [user for user in users.values() if user.access_keys]
        for start in range(0, len(owners), USERS_PER_REQUEST_MAX):
            keys: dict[str, dict[AccessKey, AccessKey]] = {}
            for user in owners[start : start + USERS_PER_REQUEST_MAX]:
                for key in user.access_keys:
                    if (resealed := seals.resealed(user.name, key)) is not None:
                        keys.setdefault(user.name, {})[key] = resealed
                        count += 1
            await (self._driver.submit(ResealAccessKeys(keys=keys)) if keys else self._context.clock.sleep_ms(0))
        return count

"""What the handler of a page works with: the request, and the cluster as its user sees it."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Iterable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, TypeVar

from logcluster.apps.console.failures import Failure, is_denial, status_of, timed_out
from logcluster.apps.console.fields import InvalidInput
from logcluster.model.errors import LogClusterError
from logcluster.model.rights import CLUSTER_NAME, AclOperation, ResourceType
from logcluster.runtime.scope import TaskScope

if TYPE_CHECKING:
    from logcluster.apps.console.access.viewer import Viewer
    from logcluster.apps.console.records.decoding import Contents
    from logcluster.apps.console.visit import Visit
    from logcluster.apps.overview.history import History
    from logcluster.runtime.clock import Clock

SECTION_TIMEOUT_MS: Final = 3_000
ACTION_TIMEOUT_MS: Final = 30_000

Value = TypeVar("Value")


@dataclass(frozen=True, slots=True)
class Outcome[Value]:
    """The result of a call, or the reason why there is none."""

    value: Value | None = None
    error: Failure | None = None

    @property
    def is_denied(self) -> bool:
        """Whether the user lacks the permission."""
        return is_denial(self.error)

    @property
    def status(self) -> int:
        """The HTTP status for a form that is shown again with this outcome."""
        return 200 if self.error is None else status_of(self.error)


class Context:
    """One request of a known user.

    Attributes:
        client: Connected as the user, and shared by all requests of that user.
        jobs: For work that outlives the request. It continues after a logout, but not after the user is revoked.
        viewer: The same object for all requests of the user, so it can be the key of a weak dictionary.
    """

    def __init__(self, visit: Visit, viewer: Viewer, history: History, clock: Clock) -> None:
        self.visit = visit
        self.viewer = viewer
        self.history = history
        self.clock = clock
        self.client = viewer.client
        self.caller = viewer.caller
        self.monitor = viewer.monitor
        self.jobs = viewer.jobs
        self.request = visit.request
        self.query = visit.query
        self.form = visit.form
        self.url = visit.url
        self.here = visit.here
        self.render = visit.render
        self.fragment = visit.fragment
        self.redirect = visit.redirect
        self.is_read_only = visit.options.is_read_only

    async def attempt(self, call: Awaitable[Value], *, timeout_ms: int | None = None) -> Outcome[Value]:
        """Await a call whose failure affects only one section of a page, or is shown on the form that caused it."""
        is_action = self.request.method == "POST"
        limit_ms = timeout_ms or (ACTION_TIMEOUT_MS if is_action else SECTION_TIMEOUT_MS)
        try:
            async with asyncio.timeout(limit_ms / 1000):
                return Outcome(await call)
        except (LogClusterError, InvalidInput) as error:
            return Outcome(error=error)
        except TimeoutError:
            return Outcome(error=timed_out(limit_ms, is_action=is_action))

    async def decode(self, records: Iterable[Contents], *, is_list: bool = True) -> None:
        """Have the page show these records decoded, where they name a schema that the user's registry has."""
        self.visit.decodings = await self.viewer.decoder.decode(records, is_list=is_list)

    def sections(self) -> TaskScope:
        """A scope in which attempts run concurrently: `task = scope.spawn(ctx.attempt(call), name=...)`."""
        return TaskScope("console/page")

    async def may(self, operation: AclOperation, resource_type: ResourceType, name: str = CLUSTER_NAME) -> bool:
        """Whether to offer an operation. In read-only mode, no change is offered.

        This is a courtesy: the brokers decide. If they do not answer, the operation is offered.
        """
        is_change = operation not in (AclOperation.READ, AclOperation.DESCRIBE, AclOperation.DESCRIBE_CONFIGS)
        if is_change and self.is_read_only:
            return False
        return (await self.attempt(self.viewer.may(operation, resource_type, name))).value is not False

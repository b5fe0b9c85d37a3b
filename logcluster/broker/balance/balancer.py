"""Handles the requests for decommissions and rebalances, and runs a `BalancerTerm` while there is work.

A cluster that uses neither these commands nor the automatic settings has no task here.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import replace
from typing import Final

from logcluster.broker.balance.planning import Goals, Planning, summarize
from logcluster.broker.balance.term import BalancerTerm
from logcluster.broker.balance.voters import VoterHandover
from logcluster.broker.controller.driver import ControllerDriver
from logcluster.core.balance.inputs import BalanceSettings
from logcluster.core.balance.plan import PlanOptions
from logcluster.core.controller.balance_requests import DecommissionBroker, RebalanceCluster
from logcluster.core.metadata.registrations import replica_hosts
from logcluster.model.balance import BalancePlan, BalanceStatus, BlockCause
from logcluster.model.errors import InvalidRequest, LogClusterError, NotController
from logcluster.runtime.clock import Clock
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.scope import FaultHandler, TaskScope

log = get_logger("balancer")

ROUND_INTERVAL_MS: Final = 50
ANSWER_MS: Final = 1_000
"""A plan that takes longer is completed in the background, and returned when the request is repeated."""
PREVIEW_KEPT_MS: Final = 2_000


class Balancer:
    """The balancer of a node with the controller role. It acts only while that node is the active controller."""

    def __init__(
        self,
        driver: ControllerDriver,
        *,
        planning: Planning,
        handover: VoterHandover,
        settings: Callable[[], BalanceSettings],
        clock: Clock,
        on_fault: FaultHandler,
    ) -> None:
        self._driver, self._planning, self._handover = driver, planning, handover
        self._settings, self._clock = settings, clock
        self._scope = TaskScope("balancer", on_fault=on_fault)
        self._term: BalancerTerm | None = None
        self._task: asyncio.Task[None] | None = None
        self._previews: dict[int | None, asyncio.Task[tuple[BalancePlan, int]]] = {}
        driver.on_active_tick = self._start_if_needed

    async def close(self) -> None:
        """Stop all tasks."""
        await self._scope.close()

    def _current_term(self) -> BalancerTerm:
        controller = self._driver.controller
        if controller is None:
            raise NotController("this node is not the active controller")
        if self._term is None or self._term.controller is not controller:
            self._term = BalancerTerm(
                controller,
                driver=self._driver,
                planning=self._planning,
                handover=self._handover,
                settings=self._settings,
                clock=self._clock,
            )
        return self._term

    def _has_work(self) -> bool:
        controller, settings = self._driver.controller, self._settings()
        if controller is None:
            return False
        intents = controller.image.balance
        is_automatic = settings.on_new_broker or settings.full_disk_percent or settings.dead_broker_timeout_ms
        return bool(is_automatic or intents.is_rebalancing or intents.leaving)

    def _start_if_needed(self) -> None:
        if (self._task is None or self._task.done()) and not self._scope.is_closed and self._has_work():
            self._task = self._scope.spawn(self._run(), name="rounds")

    async def _run(self) -> None:
        while self._has_work():
            try:
                await self._current_term().run_round()
            except LogClusterError as error:
                log.debug("balancer_round_failed", error=error.message)
            await self._clock.sleep_ms(ROUND_INTERVAL_MS)
        self._term = None

    def describe(self) -> BalanceStatus:
        """Return the status. Raises `NotController` unless this node is the active controller."""
        return self._current_term().status()

    async def decommission(self, request: DecommissionBroker) -> BalancePlan | None:
        """Plan a decommission, and record it unless too few brokers would remain. None means "ask again".

        Raises:
            InvalidRequest: the broker is the last one, or the last possible voter.
            LogClusterError: as `ControllerDriver.submit`.
        """
        request = replace(request, voter_count=len(self._handover.voters()))
        await self._driver.submit(replace(request, validate_only=request.validate_only or not request.cancel))
        image = self._current_term().controller.image
        if request.cancel:
            return BalancePlan()
        if request.broker_id not in image.brokers:
            return BalancePlan(is_started=not request.validate_only)
        leaving = {*image.balance.leaving, request.broker_id}
        if leaving >= replica_hosts(image.brokers).keys():
            raise InvalidRequest(f"broker {request.broker_id} is the last broker", hint="add another broker first")
        plan = await self._preview(request.broker_id)
        if plan is None:
            return None
        if not plan.voters_after:
            raise InvalidRequest(
                f"broker {request.broker_id} is the last voter, and no other broker can become one",
                hint="start a broker with the controller role and `quorum.standby = true` first",
            )
        lacks_brokers = any(
            one.cause is BlockCause.TOO_FEW_BROKERS and one.broker_id == request.broker_id for one in plan.blocked
        )
        if request.validate_only or (lacks_brokers and request.broker_id not in image.balance.leaving):
            return plan
        await self._driver.submit(request)
        return replace(plan, is_started=True)

    async def rebalance(self, request: RebalanceCluster) -> BalancePlan | None:
        """Plan a rebalance and record it. None means "ask again". Raises as `ControllerDriver.submit`."""
        await self._driver.submit(replace(request, validate_only=request.validate_only or not request.cancel))
        if request.cancel:
            return BalancePlan()
        plan = await self._preview(None)
        if plan is None or request.validate_only:
            return plan
        await self._driver.submit(request)
        return replace(plan, is_started=True)

    async def _preview(self, broker_id: int | None) -> BalancePlan | None:
        """Return the plan for the decommission of a broker, or for a rebalance; None if it is not ready in time."""
        task = self._previews.get(broker_id)
        if task is None or (task.done() and self._clock.monotonic_ms() > task.result()[1] + PREVIEW_KEPT_MS):
            planning = self._plan_preview(self._current_term(), broker_id)
            task = self._previews[broker_id] = self._scope.spawn(planning, name="preview")
        await asyncio.wait([task], timeout=ANSWER_MS / 1000)
        if not task.done() or task.cancelled():
            return None
        self._previews.pop(broker_id, None)
        return task.result()[0]

    async def _plan_preview(self, term: BalancerTerm, broker_id: int | None) -> tuple[BalancePlan, int]:
        controller, settings = term.controller, self._settings()
        usage = await self._planning.measure(controller.image)
        image = controller.image
        leaving = frozenset(image.balance.leaving) | ({broker_id} if broker_id is not None else frozenset())
        options = PlanOptions(rebalance=True, full_disk_percent=settings.full_disk_percent)
        goals = Goals(leaving, frozenset(), options if broker_id is None else PlanOptions())
        plan = await self._planning.plan(image, usage, goals, settings, full=controller.sessions.full)
        voters = self._handover.voters()
        after = [voter for voter in voters if voter not in leaving]
        if len(after) < len(voters):
            able, unknown = await self._handover.candidates(image, leaving)
            after += [*able, *(() if after else sorted(unknown))][: len(voters) - len(after)]
        summary = replace(summarize(image, plan), voters_before=tuple(voters), voters_after=tuple(sorted(after)))
        return summary, self._clock.monotonic_ms()

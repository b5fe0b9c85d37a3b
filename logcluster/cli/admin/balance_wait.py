"""Waits for a decommission or a rebalance, and gives up when only an operator can make it advance."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from logcluster.apps.overview.balance_checks import PAUSED, describe_blocked, remedies
from logcluster.cli.admin.move_wait import Status, follow, status_of
from logcluster.cli.command import CommandFailed
from logcluster.cli.global_options import Settings
from logcluster.model.balance import BalancePlan, BalanceStatus, BlockCause, BlockedPartition
from logcluster.model.moves import MoveOrigin
from logcluster.model.text import count_text
from logcluster.runtime.clock import Clock, SystemClock

if TYPE_CHECKING:
    from logcluster.client.client import Client

PATIENCE_MS: Final = {
    BlockCause.TOO_FEW_BROKERS: 0,
    BlockCause.NO_ROOM: 3_000,
    BlockCause.ONLY_REPLICA_OFFLINE: 15_000,
    BlockCause.RACK_RULE: 60_000,
    BlockCause.BROKERS_OFFLINE: 60_000,
}
"""How long a cause must last, with nothing else left to move, before the wait fails. A restart must not end it."""


def blocked_error(
    broker_id: int, blocked: Sequence[BlockedPartition], *, is_started: bool, brokers_left: int | None = None
) -> CommandFailed:
    """Return the failure for partitions that cannot leave a broker."""
    then = "The decommission then continues by itself" if is_started else "Nothing was changed"
    return CommandFailed(
        f"{count_text(len(blocked), 'partition')} cannot move off broker {broker_id}: {describe_blocked(blocked)}",
        hint=f"{remedies(blocked, brokers_left=brokers_left)}. {then}",
    )


class _Progress:
    """Derives the progress bar from the bytes that remain, so that it also works after a controller failover."""

    def __init__(self, client: Client, plan: BalancePlan) -> None:
        self._client = client
        self._total_bytes = plan.bytes_to_move

    async def of(self, status: BalanceStatus, *, is_done: bool, problem: str) -> Status:
        if is_done:
            return Status(True, self._total_bytes, self._total_bytes)
        moves = await self._client.admin.list_moves() if status.moves_running else []
        running = status_of([move for move in moves if move.origin is not MoveOrigin.OPERATOR])
        remaining_bytes = max(0, status.bytes_remaining - running.copied_bytes)
        self._total_bytes = max(self._total_bytes, remaining_bytes)
        text = f"{count_text(status.moves_running, 'move')} running, {status.moves_waiting} waiting"
        return Status(False, self._total_bytes - remaining_bytes, self._total_bytes, text, problem or running.problem)


async def wait_for_decommission(
    settings: Settings, client: Client, broker_id: int, plan: BalancePlan, clock: Clock | None = None
) -> None:
    """Wait until the broker has left the cluster.

    Raises:
        CommandFailed: the decommission is blocked, paused or canceled.
    """
    progress, timer = _Progress(client, plan), clock or SystemClock()
    command = f"logcluster broker decommission {broker_id}"
    advanced_ms = timer.monotonic_ms()

    async def poll() -> Status:
        nonlocal advanced_ms
        status = await client.admin.describe_balance()
        own = next((one for one in status.decommissions if one.broker_id == broker_id), None)
        if own is None:
            raise CommandFailed(f"the decommission of broker {broker_id} was canceled")
        if MoveOrigin.DECOMMISSION.value in status.paused and not own.is_complete:
            raise CommandFailed(f"the decommission is {PAUSED}", hint=f"to resume, run `{command}`")
        blocked = [one for one in status.blocked if one.broker_id == broker_id]
        if not blocked or min(status.blocked_count, own.replicas) < own.replicas:
            advanced_ms = timer.monotonic_ms()
        elif timer.monotonic_ms() - advanced_ms >= min(PATIENCE_MS[one.cause] for one in blocked):
            raise blocked_error(broker_id, blocked, is_started=True)
        problem = describe_blocked(blocked[:1]) or own.waiting_for
        # The broker that answers may not know yet that the other has left, and the next command would still list it.
        is_done = own.is_complete and broker_id not in [one.broker_id for one in await client.admin.list_brokers()]
        return await progress.of(status, is_done=is_done, problem=problem)

    continues = f"the decommission continues in the background; `{command} --cancel` stops it"
    await follow(settings, poll, title="decommissioning", continues=continues)


async def wait_for_rebalance(settings: Settings, client: Client, plan: BalancePlan) -> None:
    """Wait until the rebalance has ended.

    Raises:
        CommandFailed: it is paused.
    """
    progress = _Progress(client, plan)

    async def poll() -> Status:
        status = await client.admin.describe_balance()
        if MoveOrigin.REBALANCE.value in status.paused:
            raise CommandFailed(f"the rebalance is {PAUSED}", hint="to resume, run `logcluster cluster rebalance`")
        if status.is_rebalance_canceled:
            raise CommandFailed("the rebalance was canceled")
        return await progress.of(status, is_done=not status.is_rebalancing, problem=status.rebalance_waiting_for)

    continues = "the rebalance continues in the background; `logcluster cluster rebalance --cancel` stops it"
    await follow(settings, poll, title="rebalancing", continues=continues)

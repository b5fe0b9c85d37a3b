"""Checks and decommissions the brokers of several pods together, for `kubernetes prepare` and `kubernetes shrink`."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from logcluster.apps.kubernetes.shrink import find_obstacles, ordinal_of
from logcluster.apps.overview.balance_checks import PAUSED, describe_blocked
from logcluster.cli.admin.balance_wait import PATIENCE_MS, blocked_error
from logcluster.cli.admin.move_wait import Status, follow
from logcluster.cli.command import CommandFailed, exit_code_of
from logcluster.cli.connection import open_client
from logcluster.cli.global_options import Settings
from logcluster.cli.output import note
from logcluster.model.errors import LogClusterError
from logcluster.model.moves import MoveOrigin, name_brokers
from logcluster.model.text import count_text, format_size
from logcluster.runtime.clock import Clock, SystemClock

if TYPE_CHECKING:
    from logcluster.client.client import Client

REQUEST_TIMEOUT_MS: Final = 20_000
REPORT_INTERVAL_MS: Final = 10_000
CONTINUES: Final = "the moves continue in the background; repeat the upgrade or the command to wait for them"


def connect(settings: Settings, limit_ms: int = REQUEST_TIMEOUT_MS) -> Client:
    """Return a client that reports an unreachable cluster long before a --timeout that is meant for the moves."""
    return open_client(replace(settings, timeout_ms=min(settings.timeout_ms, limit_ms), has_timeout=True))


async def decommission_pods(
    settings: Settings,
    ordinals: range,
    throttle: int | None,
    *,
    reprieved: range = range(0),
    on_start: Callable[[], None] | None = None,
) -> list[int]:
    """Remove all brokers of the pods with these ordinals from the cluster, and return their IDs.

    Args:
        reprieved: the ordinals of pods whose unfinished decommissions are canceled first.
        on_start: runs after the checks have passed, before the first decommission starts.

    Raises:
        CommandFailed: the shrink is unsafe, blocked or canceled.
        RequestTimedOut: --timeout has expired.
    """
    async with AsyncExitStack() as stack:
        try:
            client = await stack.enter_async_context(connect(settings))
            leaving = await _check(client, ordinals, reprieved)
        except CommandFailed:
            raise
        except LogClusterError as error:
            raise CommandFailed(
                f"cannot check whether the shrink is safe: {error.message}. Nothing was changed",
                exit_code=exit_code_of(error),
                hint="; ".join(filter(None, (error.hint, "keep the number of brokers until this is resolved"))),
            ) from error
        await cancel_decommissions(client, reprieved)
        if leaving:
            if on_start is not None:
                on_start()
            note(f"decommissioning {name_brokers(leaving)}")
            await _start(client, leaving, throttle)
            await follow(settings, Departure(client, ordinals).poll, title="decommissioning", continues=CONTINUES)
            note(f"decommissioned {name_brokers(leaving)}")
    return leaving


async def cancel_decommissions(client: Client, ordinals: range) -> None:
    """Keep the brokers of the pods with these ordinals in the cluster, unless they have already left."""
    for one in (await client.admin.describe_balance()).decommissions if ordinals else ():
        if (ordinal := ordinal_of(one.broker_id)) not in ordinals:
            continue
        if one.is_complete:
            note(f"warning: broker {one.broker_id} has already left; delete pod {ordinal} to let it join again")
        else:
            await client.admin.cancel_decommission(one.broker_id)
            note(f"canceled the decommission of broker {one.broker_id}, which now stays")


async def _check(client: Client, ordinals: range, reprieved: range) -> list[int]:
    """Return the brokers that have to leave, if all of them can."""
    admin = client.admin
    quorum = await admin.describe_quorum()
    voters = [voter.node_id for voter in (*quorum.voters, quorum.joining) if voter is not None]
    brokers, topics = await admin.list_brokers(), await admin.list_topics()
    if obstacles := find_obstacles(ordinals, brokers, voters, topics.values(), reprieved=reprieved):
        raise CommandFailed(
            f"refusing to shrink: {'; '.join(one.cause for one in obstacles)}. Nothing was changed",
            hint="; ".join(one.fix for one in obstacles),
        )
    leaving = [broker.broker_id for broker in brokers if ordinal_of(broker.broker_id) in ordinals]
    # The controller's plan would count the reprieved brokers as leaving; the wait reports what is really blocked.
    for broker in () if reprieved else brokers:
        if broker.broker_id in leaving and not broker.is_decommissioning:
            plan = await admin.decommission_broker(broker.broker_id, dry_run=True)
            if blocked := [one for one in plan.blocked if one.broker_id == broker.broker_id]:
                raise blocked_error(broker.broker_id, blocked, is_started=False)
    return leaving


async def _start(client: Client, leaving: Sequence[int], throttle: int | None) -> None:
    """Send all requests at once. The controller cancels any move that it has just started to another of the brokers."""
    lowered: set[str] = set()

    async def start(broker_id: int) -> None:
        plan = await client.admin.decommission_broker(broker_id, throttle_bytes_per_second=throttle)
        if not plan.is_started:
            raise CommandFailed(
                f"broker {broker_id} cannot leave: {describe_blocked(plan.blocked)}",
                hint="repeat the upgrade or the command to check the cluster again",
            )
        lowered.update(plan.lowered_topics)

    try:
        async with asyncio.TaskGroup() as group:
            for broker_id in leaving:
                group.create_task(start(broker_id))
    except ExceptionGroup as errors:
        raise errors.exceptions[0] from None
    if lowered:
        note(f"warning: too few brokers remain for {', '.join(sorted(lowered))}; these internal topics lose replicas")


class Departure:
    """Follows the decommissions until no broker of the leaving pods is registered, and logs the progress."""

    def __init__(self, client: Client, ordinals: range, clock: Clock | None = None) -> None:
        self._admin, self._ordinals, self._clock = client.admin, ordinals, clock or SystemClock()
        self._advanced_ms = self._report_ms = self._clock.monotonic_ms()
        self._total_bytes = 0

    async def poll(self) -> Status:
        """Return the progress.

        Raises:
            CommandFailed: only an operator can make the decommissions complete.
        """
        registered = [one.broker_id for one in await self._admin.list_brokers()]
        status = await self._admin.describe_balance()
        own = {one.broker_id: one for one in status.decommissions if ordinal_of(one.broker_id) in self._ordinals}
        present = [one for one in registered if ordinal_of(one) in self._ordinals]
        if staying := [one for one in present if one not in own]:
            raise CommandFailed(
                f"the decommission of {name_brokers(staying)} was canceled, or the pod has joined as a new broker",
                hint="repeat the upgrade or the command",
            )
        unfinished = [one for one in own.values() if not one.is_complete]
        if unfinished and MoveOrigin.DECOMMISSION.value in status.paused:
            raise CommandFailed(f"the decommission is {PAUSED}", hint="to resume, repeat the upgrade or the command")
        now_ms, replicas = self._clock.monotonic_ms(), sum(one.replicas for one in unfinished)
        blocked = [one for one in status.blocked if one.broker_id in own]
        if not blocked or status.blocked_count < replicas:
            self._advanced_ms = now_ms
        elif now_ms - self._advanced_ms >= min(PATIENCE_MS[one.cause] for one in blocked):
            first = blocked[0].broker_id
            raise blocked_error(first, [one for one in blocked if one.broker_id == first], is_started=True)
        text = f"{count_text(replicas, 'replica')} left to move, at most {format_size(status.bytes_remaining)} to copy"
        if replicas and status.moves_running and now_ms >= self._report_ms:
            self._report_ms = now_ms + REPORT_INTERVAL_MS
            note(text)
        self._total_bytes = max(self._total_bytes, status.bytes_remaining)
        problem = describe_blocked(blocked[:1]) or next((one.waiting_for for one in unfinished if one.waiting_for), "")
        is_done = not unfinished and not present
        return Status(is_done, self._total_bytes - status.bytes_remaining, self._total_bytes, text, problem)

"""`logcluster broker drain`: moves leadership off a broker so that it can be stopped safely.

The command waits for two conditions: the broker leads no partition that another in-sync replica could lead, and every
partition has `min.insync.replicas` in-sync replicas without it. Partitions with too few other replicas can never meet
the second condition, so they are reported and not waited for.

With `--self`, a node drains itself just before its restart, typically in a pod's preStop hook. The drain is undone when
the command exits, in case no restart follows; the controlled shutdown then moves any leadership that has returned. This
drain starts only when the other replicas are in sync, so the slow part comes first. It also expires when the node
restarts, so killing the command leaves nothing behind. It does not affect a drain that an operator requested.
It ends early if the whole cluster is stopping (`cluster_stop`).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from logcluster.cli.admin.cluster_stop import wait_for_cluster_stop, wait_for_names_to_vanish
from logcluster.cli.command import command
from logcluster.cli.connection import open_client
from logcluster.cli.global_options import Settings
from logcluster.cli.local_node import CONFIG_VARIABLE, own_configuration, own_settings
from logcluster.cli.output import done, note
from logcluster.model.errors import LogClusterError
from logcluster.model.moves import name_brokers
from logcluster.runtime.stop_notice import stop_notice
from logcluster.runtime.time_limit import time_limit

if TYPE_CHECKING:
    from logcluster.client.client import Client
    from logcluster.client.metadata_cache import TopicFacts

POLL_MS: Final = 200
UNDO_TIMEOUT_MS: Final = 1_000
OWN_CONNECT_MS_MAX: Final = 10_000
"""A node that cannot be reached at its own address serves nobody, so its stop should not wait for it."""
NAMES_SHOWN_MAX: Final = 5
MIN_IN_SYNC: Final = "min.insync.replicas"


@dataclass(frozen=True, slots=True, kw_only=True)
class DrainBlockers:
    """The names of the partitions that prevent a broker from being stopped safely."""

    movable: tuple[str, ...]
    """The broker leads these partitions, and another in-sync replica could lead them."""
    short: tuple[str, ...]
    """These would have too few in-sync replicas without the broker, although they have enough other replicas."""
    dependent: tuple[str, ...]
    """These have too few other replicas, so they reject writes with acks=all without the broker."""

    @property
    def is_free(self) -> bool:
        return not self.movable and not self.short

    def describe(self, *broker_ids: int) -> str:
        """Why not yet."""
        parts = []
        if self.movable:
            parts.append(
                f"{name_brokers(broker_ids)} still lead{'' if len(broker_ids) > 1 else 's'} {_names(self.movable)}"
            )
        if self.short:
            without = "them" if len(broker_ids) > 1 else "it"
            parts.append(f"too few replicas would be in sync without {without}: {_names(self.short)}")
        return "; ".join(parts) or "the state of the partitions is not known yet"


def drain_blockers(topics: Iterable[TopicFacts], min_in_sync: Mapping[str, int], *broker_ids: int) -> DrainBlockers:
    """Classify the partitions that have a replica on the brokers, as if all of the brokers stopped together.

    Args:
        min_in_sync: `min.insync.replicas` by topic name. A missing topic counts as 1.
    """
    movable: list[str] = []
    short: list[str] = []
    dependent: list[str] = []
    for topic in topics:
        for partition in topic.partitions:
            others = [member for member in partition.replicas if member not in broker_ids]
            if len(others) == len(partition.replicas):
                continue
            name = f"{topic.name}-{partition.partition}"
            others_in_sync = [member for member in partition.in_sync_replicas if member not in broker_ids]
            needed = min(min_in_sync.get(topic.name, 1), partition.replication_factor)
            if len(others_in_sync) < needed:
                # An adding replica may take hours to catch up, so a restart does not wait for one.
                adding = () if partition.move is None else partition.move.adding
                expected = [member for member in others if member in others_in_sync or member not in adding]
                (dependent if len(expected) < needed else short).append(name)
            if partition.leader_id in broker_ids and others_in_sync:
                movable.append(name)
    return DrainBlockers(movable=tuple(movable), short=tuple(short), dependent=tuple(dependent))


def register(group: typer.Typer) -> None:
    """Add the command to the group of brokers."""
    command(
        group,
        "drain",
        example="logcluster broker drain 1 --wait\nlogcluster broker drain 1 --undo\n"
        "logcluster broker drain --self --wait --timeout 100s",
    )(broker_drain)


SelfOption = Annotated[
    bool,
    typer.Option(
        "--self",
        help=(
            "Drain all brokers of the local node, as configured for `serve`. The drain lasts only until the "
            "command exits, so stop the node immediately afterwards. Leadership can return before the stop; "
            "the controlled shutdown then moves it away again. Requires --wait. Intended for a pod's preStop hook."
        ),
    ),
]


async def broker_drain(
    settings: Settings,
    broker_id: Annotated[int | None, typer.Argument(metavar="ID", help="Broker id. Omit it with --self.")] = None,
    is_self: SelfOption = False,
    undo: Annotated[
        bool, typer.Option("--undo", help="End the drain, so that the broker can lead partitions again.")
    ] = False,
    wait: Annotated[bool, typer.Option("--wait", help="Wait until the broker can be stopped safely.")] = False,
    config: Annotated[
        Path | None,
        typer.Option(
            "--config",
            metavar="FILE",
            envvar=CONFIG_VARIABLE,
            show_envvar=True,
            help="Node configuration file, for --self.",
        ),
    ] = None,
) -> None:
    """Move partition leadership off a broker before a restart.

    The broker gets no new leaderships until you run the command with --undo.

    --wait returns when the broker leads no partition that another in-sync replica could lead, and every partition has
    `min.insync.replicas` in-sync replicas without it. With --self and `node.processes`, all of the node's brokers are
    excluded from that count. Partitions that have too few other replicas are reported and not waited for. If --timeout
    expires, the command lists the remaining partitions and exits with code 7.

    With --self, the command succeeds without draining once every other broker is down or is being stopped too, so
    that stopping the whole cluster does not wait for the timeout.
    """
    if is_self == (broker_id is not None):
        raise typer.BadParameter("specify either a broker id or --self")
    if is_self:
        if not wait and not undo:
            raise typer.BadParameter("--self requires --wait, because the drain is undone when the command exits")
        node = own_configuration(config, needed_by="logcluster broker drain --self")
        if not node.is_broker:
            done(settings, {"broker_id": node.node.id, "draining": False, "leaders_remaining": 0},
                 f"node {node.node.id} is only a controller and hosts no partitions")  # fmt: skip
            return
        broker_ids: Sequence[int] = [one.node.id for one in node.each_process]
        settings = own_settings(settings, node)
        announced = [] if undo else [one.data.dir for one in node.each_process]
    else:
        assert broker_id is not None
        broker_ids, announced = [broker_id], []
    async with AsyncExitStack() as stack:
        for directory in announced:
            stack.enter_context(stop_notice(directory))
        opened = open_client(settings, connect_ms_max=OWN_CONNECT_MS_MAX if is_self else None)
        client = await stack.enter_async_context(opened)
        brokers = await client.admin.list_brokers()
        broker_ids = _registered([facts.broker_id for facts in brokers], broker_ids)
        if undo:
            for one in broker_ids:
                await client.admin.drain_broker(one, drain=False)
            text = f"{name_brokers(broker_ids)} can lead partitions again"
            _report(settings, broker_ids, text, draining=False, leaders_remaining=0)
            return
        watch = Watch(settings, client, broker_ids, until_restart=is_self)
        if is_self:
            await _drain_self(settings, client, watch, broker_ids, {facts.host for facts in brokers})
            return
        leaders = await watch.drain()
        if wait:
            leaders = await watch.until_free()
        _report(settings, broker_ids, _draining_text(broker_ids, leaders), draining=True, leaders_remaining=leaders)


async def _drain_self(
    settings: Settings, client: Client, watch: Watch, broker_ids: Sequence[int], hosts: Collection[str]
) -> None:
    """Drain the local brokers and undo it, unless the whole cluster turns out to be stopping."""
    from logcluster.runtime.clock import SystemClock
    from logcluster.runtime.scope import TaskScope

    # Failures are raised by `result` below, so the scope need not log them.
    async with TaskScope("drain", on_fault=lambda _name, _error: None) as scope:
        draining = scope.spawn(watch.drain_and_undo(), name="drain")
        stopping = scope.spawn(wait_for_cluster_stop(client, broker_ids, SystemClock()), name="cluster-stop")
        vanishing = scope.spawn(wait_for_names_to_vanish(hosts, SystemClock()), name="names")
        finished, _ = await asyncio.wait([draining, stopping, vanishing], return_when=asyncio.FIRST_COMPLETED)
    if draining in finished:
        leaders = draining.result()
        _report(settings, broker_ids, _draining_text(broker_ids, leaders), draining=False, leaders_remaining=leaders)
        return
    (stopping if stopping in finished else vanishing).result()
    reason = "every other broker is down or stopping too" if stopping in finished else "no broker's name exists in DNS"
    text = f"not draining {name_brokers(broker_ids)}: {reason}"
    _report(settings, broker_ids, text, draining=False, leaders_remaining=watch.led_count, cluster_stopping=True)


def _registered(known: Sequence[int], broker_ids: Sequence[int]) -> Sequence[int]:
    """Those of the brokers that the cluster knows; of several, some may never have started.

    Raises:
        NotFound: it knows none.
    """
    from logcluster.model.errors import NotFound

    found = [broker_id for broker_id in broker_ids if broker_id in known]
    if not found:
        hint = f"registered brokers: {', '.join(map(str, known))} (logcluster broker ls)"
        raise NotFound(f"broker {', '.join(map(str, broker_ids))} does not exist", hint=hint)
    return found


class Watch:
    """Polls the partitions of one node's brokers until a condition holds or --timeout expires."""

    def __init__(self, settings: Settings, client: Client, broker_ids: Sequence[int], *, until_restart: bool) -> None:
        from logcluster.runtime.clock import SystemClock

        self._client = client
        self._broker_ids = broker_ids
        self._until_restart = until_restart
        self._clock = SystemClock()
        self._deadline_ms = self._clock.monotonic_ms() + settings.timeout_ms
        self._min_in_sync: dict[str, int] = {}
        self.led_count = 0
        """How many partitions the brokers led at the last poll."""

    async def drain_and_undo(self) -> int:
        """Wait for the other replicas, drain like `until_free`, and end the drain whatever the outcome."""
        await self.until(lambda seen: not seen.short)
        try:
            await self.drain()
            leaders = await self.until_free()
        except BaseException:
            # There may be no controller left to ask. The drain then ends when the broker restarts.
            with suppress(TimeoutError, LogClusterError):
                async with time_limit(UNDO_TIMEOUT_MS):
                    await self._undo()
            raise
        await self._undo()
        return leaders

    async def _undo(self) -> None:
        for broker_id in self._broker_ids:
            await self._client.admin.drain_broker(broker_id, drain=False, until_restart=True)

    async def drain(self) -> int:
        """Request the drain, and return how many partitions the brokers still lead. May be repeated."""
        leaders = 0
        for broker_id in self._broker_ids:
            leaders += await self._client.admin.drain_broker(broker_id, until_restart=self._until_restart)
        return leaders

    async def until(self, holds: Callable[[DrainBlockers], bool], *, drain: bool = False) -> DrainBlockers:
        """Poll until `holds` returns True.

        Args:
            drain: Repeat the drain request while leadership can move, because replicas may have caught up.

        Raises:
            RequestTimedOut: --timeout expired. The message names the remaining partitions.
        """
        from logcluster.model.errors import RequestTimedOut

        seen: DrainBlockers | None = None
        left_ms = max(0, self._deadline_ms - self._clock.monotonic_ms())
        try:
            async with asyncio.timeout(left_ms / 1000):
                while True:
                    seen = await self._poll()
                    if holds(seen):
                        return seen
                    if drain and seen.movable:
                        await self.drain()
                    await self._clock.sleep_ms(POLL_MS)
        except TimeoutError as error:
            raise RequestTimedOut(
                "timed out waiting for the state of the partitions"
                if seen is None
                else seen.describe(*self._broker_ids),
                hint="list out-of-sync replicas with `logcluster partition ls --unhealthy`",
                waiting_for="replicas",
            ) from error

    async def until_free(self) -> int:
        """Wait until the broker can be stopped safely. Returns how many partitions it leads because no other broker
        can.

        Raises:
            RequestTimedOut: --timeout expired.
        """
        seen = await self.until(lambda found: found.is_free, drain=True)
        if seen.dependent:
            note(
                f"{_names(seen.dependent)}: too few other replicas to accept writes without "
                f"{name_brokers(self._broker_ids)}"
            )
        return await self.drain()

    async def _poll(self) -> DrainBlockers:
        topics = (await self._client.admin.list_topics(include_internal=True)).values()
        for topic in topics:
            is_hosted = any(
                broker_id in partition.replicas for partition in topic.partitions for broker_id in self._broker_ids
            )
            if is_hosted and topic.name not in self._min_in_sync:
                self._min_in_sync[topic.name] = await self._ask_min_in_sync(topic.name)
        self.led_count = sum(one.leader_id in self._broker_ids for topic in topics for one in topic.partitions)
        return drain_blockers(topics, self._min_in_sync, *self._broker_ids)

    async def _ask_min_in_sync(self, topic: str) -> int:
        from logcluster.model.errors import UnknownTopicOrPartition

        try:
            return int((await self._client.admin.describe_config(topic))[MIN_IN_SYNC].value)
        except UnknownTopicOrPartition:
            return 1  # deleted a moment ago


def _report(settings: Settings, broker_ids: Sequence[int], text: str, **outcome: object) -> None:
    facts: dict[str, object] = {"broker_id": broker_ids[0], **outcome}
    if len(broker_ids) > 1:
        facts["broker_ids"] = list(broker_ids)
    done(settings, facts, text)


def _draining_text(broker_ids: Collection[int], leaders: int) -> str:
    does = (
        "are draining; partitions they still lead" if len(broker_ids) > 1 else "is draining; partitions it still leads"
    )
    return f"{name_brokers(broker_ids)} {does}: {leaders}"


def _names(partitions: tuple[str, ...]) -> str:
    shown = ", ".join(partitions[:NAMES_SHOWN_MAX])
    left = len(partitions) - NAMES_SHOWN_MAX
    return f"{shown} and {left} more" if left > 0 else shown

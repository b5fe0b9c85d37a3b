"""Runs one case: starts the cluster and its load, holds the fault, repairs it, and checks each phase."""

from __future__ import annotations

import logging
import warnings
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import asdict
from typing import Any, Final

from logcluster_sim.event_loop import SimulationError
from logcluster_sim.faults.cluster_view import ClusterView
from logcluster_sim.findings import Finding, Source
from logcluster_sim.invariants import Invariants
from logcluster_sim.lasting.cases import CASES, LAYOUTS, VOTERS, Case, Result
from logcluster_sim.lasting.faults import FAULTS, FREEZE_MS, inject, repair
from logcluster_sim.lasting.kafka import KafkaStream
from logcluster_sim.lasting.load import start_load
from logcluster_sim.lasting.native import GroupStream
from logcluster_sim.lasting.stream import INTERVAL_MS, TIMEOUT_MS, Stream
from logcluster_sim.log_capture import captured
from logcluster_sim.world import World, WorldOptions

HOLD_MS: Final = 20_000
GAP_MS_MAX: Final = 10_000
SLOW_CLUSTER_GAP_MS_MAX: Final = 60_000
RECOVERY_MS_MAX: Final = 90_000
CHANGES_MAX: Final = 3
"""The limit for fencings, and for changes of the controller."""
OTHER_PHASES_MS_MAX: Final = 600_000
POLL_MS: Final = 50


def run_case(
    case: Case | str, seed: int = 1, *, hold_ms: int = HOLD_MS, with_trace: bool = False, with_invariants: bool = False
) -> Result:
    """Run a case in this process. Raises `KeyError` for a name that is not in `CASES`."""
    run = _Run(CASES[case] if isinstance(case, str) else case, seed, hold_ms)
    world, result = run.world, run.result
    level = logging.INFO if with_trace else logging.CRITICAL
    with captured(world, level=level, lines_max=None) as log, warnings.catch_warnings(), ExitStack() as stack:
        # A killed broker is unwound at the end of the world, when it can no longer close its AMQP channels.
        warnings.filterwarnings("ignore", "coroutine 'Channel._finish' was never awaited")
        if with_invariants:
            invariants = Invariants(world, result.findings.append)
            world.observers.append(invariants)
            stack.enter_context(invariants.counting())
        try:
            world.run(run.phases, time_ms_max=hold_ms + OTHER_PHASES_MS_MAX)
        except SimulationError as error:
            run.find("stuck", str(error))
    if with_trace:
        result.trace = sorted([*world.timeline.lines(), *log.lines], key=lambda line: float(line.split()[0]))
    return result


def run_job(job: dict[str, Any]) -> dict[str, Any]:
    """Run a job of `sim lasting` in a worker."""
    return asdict(run_case(job["name"], job["seed"], **job["options"]))


class _Run:
    def __init__(self, case: Case, seed: int, hold_ms: int) -> None:
        options = WorldOptions(
            brokers=LAYOUTS[case.layout],
            voters=VOTERS,
            has_dedicated_controllers=case.layout == "dedicated",
            serves_kafka=True,
            serves_amqp=True,
            serves_mqtt=True,
            serves_sqs=True,
        )
        self.world = World(seed, options)
        self.world.network.drops_resets = True
        self.world.on_unexpected = lambda what, error: self.find("unexpected-error", f"{what}: {error!r}", "crash")
        self.result = Result(str(case), seed)
        self._case, self._fault, self._hold_ms = case, FAULTS[case.fault], hold_ms
        self._view = ClusterView(self.world)
        self._streams: list[Stream] = []
        self._fenced: set[int] = set()
        self._term = 0

    def find(self, name: str, detail: str, source: Source = "liveness") -> None:
        if all((one.name, one.detail) != (name, detail) for one in self.result.findings):
            self.result.findings.append(Finding(name, detail, self.world.now_ms, source))

    async def phases(self) -> None:
        world = self.world
        await world.start()
        self._term = self._active_term()
        self.result.faulty = self._choose_faulty()
        self._streams = await start_load(world, self.result.faulty)
        await world.sleep_ms(world.stream("lasting/start").randrange(INTERVAL_MS))
        world.timeline.note("fault", case=self._case, nodes=self.result.faulty, controller=self._view.controller_id())
        inject(world, self._fault, self.result.faulty)
        await (self._hold_without_harm() if self._fault.scope == "cluster" else self._hold())
        world.timeline.note("repair")
        repair(world)
        await self._recover()
        self.result.trace_hash = world.loop.trace_hash()

    def _choose_faulty(self) -> list[int]:
        by_role: dict[str, list[int]] = {"controller": [], "voter": [], "broker": []}
        nodes = list(self.world.nodes.values())
        self.world.stream("lasting/roles").shuffle(nodes)
        for node in nodes:
            role = "voter" if node.is_voter else "broker"
            by_role["controller" if node.node_id == self._view.controller_id() else role].append(node.node_id)
        return [by_role[role].pop() for role in self._case.roles]

    # -- while the fault lasts ------------------------------------------------------------------------------------

    async def _hold(self) -> None:
        """Hold the fault for the given time, and then until each stalled stream has resumed or exceeded its limit."""
        world, start_ms = self.world, self.world.now_ms
        end_ms = start_ms + self._hold_ms

        def is_decided(stream: Stream) -> bool:
            has_resumed = stream.has_progressed(max(start_ms, end_ms - INTERVAL_MS))
            return has_resumed or stream.longest_gap(start_ms)[0] > self._gap_limit_ms(stream)

        while world.now_ms < end_ms or not all(map(is_decided, self._streams)):
            await world.sleep_ms(POLL_MS)
            self._observe()
        self._check_changes()
        self._check_readiness()
        self._check_gaps(start_ms)

    async def _hold_without_harm(self) -> None:
        world = self.world
        members = {stream: stream.membership for stream in self._streams if isinstance(stream, GroupStream)}
        nodes = {node.name for node in world.nodes.values()}

        def on_close(source: str, target: str) -> None:
            if source in nodes and target not in nodes:
                self.find("connection-closed", f"{source} closed a connection of {target}")

        world.network.on_close = on_close
        if self._fault.effect == "freeze":
            world.loop.call_later(FREEZE_MS / 1000, repair, world)
        await self._hold()
        world.network.on_close = None
        for stream, before in members.items():
            if stream.membership != before:
                self.find("member-evicted", f"the member of group {stream.owner} had to join again")

    def _active_term(self) -> int:
        controllers = [machine.node.controller for machine in self.world.nodes.values() if machine.node is not None]
        return max((one.term for one in controllers if one is not None and one.is_active), default=0)

    def _observe(self) -> None:
        if (term := self._active_term()) > self._term:
            self._term = term
            self.result.controller_changes += 1
            self.world.timeline.note("controller", node=self._view.controller_id(), term=term)
        controllers = [machine.node.controller for machine in self.world.nodes.values() if machine.node is not None]
        images = [self._view.image(), *(one.committed for one in controllers if one is not None)]
        brokers = max(images, key=lambda image: image.offset).brokers
        fenced = {broker_id for broker_id, broker in brokers.items() if broker.is_fenced or broker.impairment}
        if fenced != self._fenced:
            self.world.timeline.note("fenced", brokers=sorted(fenced))
            self.result.fenced += sorted(fenced - self._fenced)
            self._fenced = fenced
            if len(fenced) > 1:
                self.find("several-fenced", f"brokers {sorted(fenced)} were fenced or impaired at the same time")

    def _check_changes(self) -> None:
        result = self.result
        if healthy := sorted(set(result.fenced) - set(result.faulty)):
            self.find("healthy-fenced", f"brokers {healthy} were fenced or impaired")
        if len(result.fenced) > CHANGES_MAX:
            self.find("fencings", f"brokers were fenced or impaired {len(result.fenced)} times")
        if result.controller_changes > (CHANGES_MAX if result.faulty else 0):
            self.find("controller-changes", f"{result.controller_changes} elections took place")

    def _check_readiness(self) -> None:
        unready = {
            node_id: reasons
            for node_id, machine in self.world.nodes.items()
            if (reasons := machine.node.observer.facts().reasons if machine.node else (machine.state,))
        }
        if len(unready) > 1 or unready.keys() - self.result.faulty:
            self.find("not-ready", "; ".join(f"node {one}: {', '.join(why)}" for one, why in unready.items()))

    def _gap_limit_ms(self, stream: Stream) -> int:
        is_frozen = self._fault.effect == "freeze"
        if self._fault.scope == "cluster":
            return FREEZE_MS + GAP_MS_MAX if is_frozen else SLOW_CLUSTER_GAP_MS_MAX
        stays = stream.kind in ("amqp", "mqtt", "sqs") and self.result.faulty[0] in stream.contacted
        return GAP_MS_MAX + (TIMEOUT_MS if is_frozen and (stays or isinstance(stream, KafkaStream)) else 0)

    def _check_gaps(self, since_ms: int) -> None:
        gaps_ms = self.result.gaps_ms
        for stream in self._streams:
            gap_ms, start_ms, step = stream.longest_gap(since_ms)
            gaps_ms[stream.kind] = max(gaps_ms.get(stream.kind, 0), gap_ms)
            if gap_ms > self._gap_limit_ms(stream):
                end = ", until the repair" if start_ms + gap_ms == self.world.now_ms else ""
                period = f"{gap_ms / 1000:.1f} s from {start_ms / 1000:.1f} s{end}"
                self.find("stalled", f"{stream.process.name} had no {step} for {period}")

    # -- after the repair -----------------------------------------------------------------------------------------

    async def _recover(self) -> None:
        repaired_ms = self.world.now_ms

        def unrecovered() -> list[str]:
            for stream in self._streams:
                stream.is_stopping = stream.has_progressed(repaired_ms)
            brokers = [node for node in self.world.nodes.values() if node.is_broker]
            return [
                *(f"{node.name} is not active" for node in brokers if not self._view.is_active(node.node_id)),
                *(f"{stream.process.name} is stalled" for stream in self._streams if not stream.is_stopping),
            ] or [
                f"{name} is not in sync"
                for name, one in self._view.partitions()
                if one.leader_id is None or len(one.in_sync_replicas) < len(one.replicas)
            ]

        def lost() -> list[str]:
            return [
                f"{one.process.name} lacks messages {one.undelivered()}" for one in self._streams if one.undelivered()
            ]

        await self._wait_for_none("no-recovery", unrecovered)
        await self._wait_for_none("lost", lost)

    async def _wait_for_none(self, name: str, problems: Callable[[], list[str]]) -> None:
        try:
            await self.world.wait(lambda: not problems(), timeout_ms=RECOVERY_MS_MAX, what=name, poll_ms=250)
        except SimulationError:
            self.find(name, "; ".join(problems()[:5]))

"""The phases of a run with a standby.

    follow       west follows east while applications work, and faults strike both clusters and the follower
    switch       west is promoted, by plan or by force, and the applications move there
    way back     east follows west, after copying diverged topics again; once the faults end, it must catch up
    switch back  east is promoted by plan; the applications move there and finish, and their results are judged

Each promotion may be interrupted and repeated. Old applications, followers and promotions go on for a while after it.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import partial
from typing import Any, Final, TypeVar
from unittest.mock import patch

from logcluster.apps.standby import FollowOptions, Promotion
from logcluster.broker.backup import attempt
from logcluster.client.client import Client
from logcluster.model.errors import GroupIdNotFound, LogClusterError
from logcluster.runtime import failpoints
from logcluster.runtime.window import for_each
from logcluster_sim.check.history import Recorder
from logcluster_sim.clock import EPOCH_MS
from logcluster_sim.event_loop import SimulationError
from logcluster_sim.faults.allowed_damage import AllowedDamage
from logcluster_sim.faults.injector import Injector
from logcluster_sim.faults.plan import Plan
from logcluster_sim.findings import Finding, Source
from logcluster_sim.invariants import Invariants
from logcluster_sim.standby import applications, book, verdicts
from logcluster_sim.standby.commands import Follower, Promoter, trouble
from logcluster_sim.standby.site import Role, Site
from logcluster_sim.standby.story import Story, split, swapped
from logcluster_sim.standby.traps import Trap, Traps
from logcluster_sim.standby.watch import Watch
from logcluster_sim.workload.actor import CLIENT_OPTIONS, Actor
from logcluster_sim.workload.ledger import Ledger
from logcluster_sim.world import World, WorldOptions

Result = TypeVar("Result")

LIVENESS_TIMEOUT_MS: Final = 30_000
"""Counted from the end of the faults."""
POLL_MS: Final = 50
SLOW_POLL_MS: Final = 250
TRAP_WAIT_MS: Final = 1_500
EXPORT_IDLE_MS_MAX: Final = 3_000
"""Lowered: for this long, a follower that died during a cut keeps others from taking one."""
OVERLAP_MS: Final = (200, 1_500)
"""How long the clients of the old primary, and its follower, continue after a switch."""


class Drill:
    """Two clusters and everything that acts on them.

    Args:
        options: of both clusters.
        stop: records a finding and ends the run.
    """

    def __init__(
        self, seed: int, options: WorldOptions, story: Story, plan: Plan, stop: Callable[[Finding], None]
    ) -> None:
        self._story = story
        self._stop = stop
        # Only the crowd of other runs needs a low limit on connections.
        settings = {key: value for key, value in options.settings.items() if key != "listeners.connections_max"}
        settings |= {"queues.partitions": 2, "schedules.partitions": 2}
        options = replace(options, settings=settings, serves_kafka=True)
        self.world = World(seed, replace(options, cluster_id="east", node_prefix="east"))
        west = World(seed, replace(options, cluster_id="west", node_prefix="west"), beside=self.world)
        self.sites = (self._site(self.world, Role.PRIMARY), self._site(west, Role.STANDBY))
        self._rng = self.world.stream("standby/drill")
        self._book = book.Book()
        self._ledger = Ledger(Recorder(lambda: self.world.now_ms), lambda: self.world.now_ms)
        self._watch = Watch(*self.sites, self._book, lambda name, detail: self._report(name, detail, "invariant"))
        west.observers.append(self._watch)
        self._traps = Traps()
        self._actors: list[Actor] = []
        damaged_nodes_max = 1 if options.brokers >= 3 else 0
        self._allowed = [AllowedDamage(site.world.nodes, damaged_nodes_max=damaged_nodes_max) for site in self.sites]
        self._injectors: list[Injector] = []
        self._plan = plan
        self._faults_end_ms = 0

    def _site(self, world: World, role: Role) -> Site:
        invariants = Invariants(world, on_finding=self._stop)
        world.observers.append(invariants)
        world.on_unexpected = lambda what, error: self._report("unexpected-error", f"{what}: {error!r}", "crash")
        return Site(world, invariants, role)

    def statistics(self) -> dict[str, Any]:
        """Counts of the clients' operations, and of the faults on both clusters."""
        faults = sum((Counter(injector.statistics()["faults"]) for injector in self._injectors), Counter[str]())
        return {**dict(sorted(self._ledger.counts.items())), "faults": dict(sorted(faults.items()))}

    @contextmanager
    def hooked(self) -> Iterator[None]:
        """The block in which the world must run."""
        with ExitStack() as stack:
            # The two injectors do not remove their hooks in the reverse order of installation.
            hook = failpoints.install(None)
            failpoints.install(hook)
            stack.callback(failpoints.install, hook)
            stack.enter_context(patch.object(attempt, "EXPORT_IDLE_MS_MAX", EXPORT_IDLE_MS_MAX))
            stack.enter_context(self._traps.listening())
            for site in self.sites:
                stack.enter_context(site.invariants.counting())
            yield

    # -- phases ---------------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Run all phases in the driver's process."""
        world, story, (east, west) = self.world, self._story, self.sites
        await for_each(self.sites, lambda site: site.world.start(), count_max=2)
        await self._ask(east, applications.prepare)
        clients = self._start_applications(east)
        follower = self._start_follower(west, east)
        if story.waits_for_first_copy:
            await self._require("standby-behind", lambda: _not_following(follower))
        faults, switch_ms = self._start_faults(split(self._plan)), world.now_ms + story.switch_ms
        trap_ms = min(TRAP_WAIT_MS, story.switch_ms // 2) if story.stale_calls[0] else 0
        await self._follow(follower, west, for_ms=story.switch_ms - trap_ms)
        await self._trap(follower, clients, story.stale_calls[0])
        if story.loses_primary:
            await world.sleep_ms(max(0, switch_ms - world.now_ms))
        clients, old = await self._switch(west, east, clients, follower, is_forced=story.is_forced)
        follower = self._start_follower(east, west)
        overlap_ms = self._rng.randint(*OVERLAP_MS)
        await self._follow(follower, east, for_ms=overlap_ms)
        _kill(old)
        await self._follow(follower, east, for_ms=self._faults_end_ms - world.now_ms)
        await faults
        await self._catch_up(east, west, clients, follower)
        if story.repeats_faults:
            faults = self._start_faults(swapped(self._plan))
        await self._follow(follower, east, for_ms=overlap_ms // 2)
        await self._trap(follower, clients, story.stale_calls[1])
        clients, old = await self._switch(east, west, clients, follower, is_forced=False)
        await world.sleep_ms(overlap_ms)
        _kill(old)
        await faults
        await self._finish(east, clients)

    async def _follow(self, follower: Follower, standby: Site, *, for_ms: int) -> None:
        """Let a follower work in spite of mishaps and an intruder, and check the offsets that it mirrors."""
        world = self.world
        end_ms = world.now_ms + for_ms
        twin = self._follower(standby, follower.source, f"{follower.name}-twin")
        intruder = applications.Intruder(standby.world, self._ledger, self._book, book.Term())
        intruder.start()
        tasks = [
            world.driver.spawn(trouble(follower, twin, per_s=self._story.mishaps_per_s), name="mishaps"),
            world.driver.spawn(self._watch_offsets(standby), name="offsets"),
        ]
        await world.sleep_ms(max(0, end_ms - world.now_ms))
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
        intruder.kill("the phase is over")

    async def _watch_offsets(self, standby: Site) -> None:
        while standby.role is Role.STANDBY:
            self._judge(verdicts.offsets_ahead(standby, book.COPYING, await self._offsets(standby, book.COPYING)))
            await self.world.sleep_ms(SLOW_POLL_MS)

    async def _trap(self, follower: Follower, clients: list[Actor], method: str) -> None:
        """Pause the follower at a call, so that it continues from there after the promotion."""
        if method and follower.process is not None:
            trap = Trap(method)
            self._traps.set(follower.process, trap)
            _administrator(clients).provoke(method)
            await self._wait(lambda: trap.has_sprung, TRAP_WAIT_MS)
            self.world.timeline.note("trap", command=follower.name, before=trap.method, has_sprung=trap.has_sprung)

    async def _switch(
        self, standby: Site, primary: Site, clients: list[Actor], follower: Follower, *, is_forced: bool
    ) -> tuple[list[Actor], list[Actor]]:
        """Promote the standby and judge it. Returns its applications, and the old processes that are still running."""
        world, term = self.world, self._book.terms[-1]
        if not is_forced:  # a planned switch stops the writes to topics, but not their administration
            _administrator(clients).kill("the switch begins")
        started_ms = world.now_ms
        world.timeline.note("promoting", cluster=standby.name, is_forced=is_forced)
        standby.role, self._watch.is_forced = Role.PROMOTING, is_forced
        moved: list[Actor] = []
        mover = world.driver.spawn(self._move_early(standby, moved), name="mover")
        stale: list[Actor] = [follower]
        promotion = await self._promote(standby, primary, stale, is_forced=is_forced)
        mover.cancel()
        world.timeline.note("promoted", cluster=standby.name, counts=dict(sorted(promotion.counts.items())))
        standby.role, primary.role = Role.PRIMARY, Role.DEPOSED if is_forced else Role.STANDBY
        if is_forced:
            term.kept_until_ms = (promotion.cut_time_ms or EPOCH_MS) - EPOCH_MS
        await self._judge_promoted(standby, term, offsets_before_ms=min(started_ms, term.kept_until_ms))
        self._resume(stale)
        return moved or self._start_applications(standby), clients + stale

    async def _move_early(self, standby: Site, moved: list[Actor]) -> None:
        closed: set[str] = set()
        while self._story.moves_early and not moved:
            closed |= book.PARTITIONS.keys() & standby.closed_topics()
            if closed & standby.topics().keys() - set(standby.closed_topics()):
                moved += self._start_applications(standby)
            await self.world.sleep_ms(POLL_MS)

    async def _promote(self, standby: Site, primary: Site, stale: list[Actor], *, is_forced: bool) -> Promotion:
        """Repeat the promotion until it succeeds. Interrupted attempts are killed, or paused and added to `stale`."""
        for number in range(self._story.interruptions + 1):
            promoter = Promoter(standby, primary, self._ledger, f"promote-{standby.name}-{number}")
            promoter.is_forced = is_forced
            self._start(promoter)
            assert promoter.process is not None
            trap = Trap.of_promotion(self._rng)
            if number < self._story.interruptions:
                self._traps.set(promoter.process, trap)
            await self._await_promoter(promoter, trap, stale)
            if promoter.promotion is not None:
                return promoter.promotion
            is_killed = self._rng.random() < 0.6
            self.world.timeline.note("interrupted", command=promoter.name, before=trap.method, is_killed=is_killed)
            self._ledger.count("promote", "interrupted")
            if is_killed:
                promoter.kill("the promotion was interrupted")
            else:
                promoter.is_stopping = True
                stale.append(promoter)
            await self.world.sleep_ms(self._rng.choice((0, 300, 1_500)))
        raise AssertionError("the last attempt has no trap")

    async def _await_promoter(self, promoter: Promoter, trap: Trap, stale: list[Actor]) -> None:
        def missing() -> list[str]:
            if promoter.last_error is not None:
                self._resume(stale[:1])  # without a first copy, a forced promotion needs the follower
            return [] if promoter.promotion or trap.has_sprung else [f"{promoter.name}: {promoter.last_error}"]

        await self._require("standby-not-promoted", missing)

    async def _judge_promoted(self, site: Site, term: book.Term, *, offsets_before_ms: float) -> None:
        self._judge(verdicts.open_transactions(site))
        self._judge(verdicts.torn_transactions(site, self._book, only_copies=True))
        self._judge(verdicts.lost_records(site, self._book, [term], with_schedules=False))
        for group in (book.BILLING, book.COPYING):
            offsets = await self._offsets(site, group)
            self._judge(verdicts.offsets_ahead(site, group, offsets))
            if group == book.COPYING:
                self._judge(verdicts.lost_offsets(site, term, offsets, before_ms=offsets_before_ms))

    async def _catch_up(self, standby: Site, primary: Site, clients: list[Actor], follower: Follower) -> None:
        """Stop the sources until the standby has everything."""
        sources = await self._stop_sources(clients)
        await self._require(
            "standby-behind", lambda: _not_following(follower) or verdicts.differences(standby, primary)
        )
        # Topics that only the deposed primary has would be in the way if the new one created the same.
        for name in sorted(standby.topics().keys() - primary.topics().keys()):
            await self._ask(standby, partial(_delete_topic, name))
        standby.role = Role.STANDBY
        deadline_ms = self._deadline_ms()
        while missing := await self._missing_positions(standby, primary):
            if self.world.now_ms >= deadline_ms:
                self._report("standby-behind", missing, "liveness")
            await self.world.sleep_ms(SLOW_POLL_MS)
        for source in sources:
            source.is_stopping = False
            source.start()

    async def _missing_positions(self, standby: Site, primary: Site) -> str:
        """Say which committed offsets or log start offset the standby still lacks."""
        found, wanted = [await self._offsets(site, book.COPYING) for site in (standby, primary)]
        if found != wanted:
            return f"group {book.COPYING} is at {found} instead of {wanted}"
        (start,), (wanted_start,) = [
            await self._ask(site, lambda client: client.admin.list_offsets(book.EVENTS, "earliest"))
            for site in (standby, primary)
        ]
        # A crash of the primary may take its log start offset back.
        is_right = wanted_start <= start <= self._book.trimmed[book.EVENTS]
        return "" if is_right else f"{book.EVENTS} starts at {start} instead of {wanted_start}"

    async def _finish(self, site: Site, clients: list[Actor]) -> None:
        await self._stop_sources(clients)

        def unfinished() -> Iterator[tuple[str, str]]:
            yield from verdicts.skipped_work(site)
            yield from verdicts.lost_records(site, self._book, self._book.terms, with_schedules=True)
            yield from verdicts.torn_transactions(site, self._book, only_copies=False)

        await self._wait(lambda: not any(unfinished()), LIVENESS_TIMEOUT_MS, poll_ms=4 * SLOW_POLL_MS)
        await self.world.sleep_ms(2 * SLOW_POLL_MS)  # repeated work may come after all the rest
        self._judge(verdicts.lost_outcomes(self._book))
        self._judge(verdicts.repeated_work(site, was_forced=self._story.is_forced))
        self._judge(unfinished())
        await self.world.sleep_ms(0)

    # -- processes ------------------------------------------------------------------------------------------------

    def _start_faults(self, plans: Iterable[Plan]) -> asyncio.Task[None]:
        """Inject a plan into each cluster."""

        def clients() -> list[str]:
            return [actor.process_name for actor in self._actors if not actor.is_finished]

        injectors = [
            Injector(site.world, plan, allowed, clients, site.world.stream("faults"))
            for site, plan, allowed in zip(self.sites, plans, self._allowed, strict=True)
        ]
        self._injectors += injectors
        self._faults_end_ms = self.world.now_ms + self._plan.duration_ms
        return self.world.driver.spawn(for_each(injectors, Injector.run, count_max=2), name="faults")

    def _start(self, actor: Actor) -> Actor:
        self._actors.append(actor)
        actor.start()
        return actor

    def _start_applications(self, site: Site) -> list[Actor]:
        term = self._book.new_term()
        kinds = (*applications.SOURCES, *applications.PROCESSORS)
        return [self._start(kind(site.world, self._ledger, self._book, term)) for kind in kinds]

    async def _stop_sources(self, clients: list[Actor]) -> list[Actor]:
        sources: list[Actor] = [client for client in clients if isinstance(client, applications.SOURCES)]
        for source in sources:
            source.is_stopping = True
        await self._wait(lambda: all(source.is_finished for source in sources), LIVENESS_TIMEOUT_MS)
        _kill(sources)
        return sources

    def _follower(self, standby: Site, source: Site, name: str) -> Follower:
        follower = Follower(standby, source, self._ledger, name)
        follower.book = self._book
        follower.follow_options = FollowOptions(interval_ms=self._story.interval_ms)
        return follower

    def _start_follower(self, standby: Site, source: Site) -> Follower:
        follower = self._follower(standby, source, f"follow-{source.name}")
        self._start(follower)
        return follower

    def _resume(self, actors: Iterable[Actor]) -> None:
        for actor in actors:
            if actor.process is not None:
                actor.process.resume()

    # -- asking, waiting and reporting ----------------------------------------------------------------------------

    async def _ask(self, site: Site, call: Callable[[Client], Awaitable[Result]]) -> Result:
        """Repeat a call of the driver until it succeeds."""
        deadline_ms = self._deadline_ms()
        while True:
            try:
                async with site.world.connect(self.world.driver, options=CLIENT_OPTIONS) as client:
                    return await call(client)
            except LogClusterError as error:
                if self.world.now_ms >= deadline_ms:
                    raise SimulationError(f"{site.name} does not respond: {error}") from error
                await self.world.sleep_ms(SLOW_POLL_MS)

    async def _offsets(self, site: Site, group: str) -> verdicts.Offsets:
        async def read(client: Client) -> verdicts.Offsets:
            try:
                return {key.partition: one.offset for key, one in (await client.admin.groups.offsets(group)).items()}
            except GroupIdNotFound:
                return {}

        return await self._ask(site, read)

    def _deadline_ms(self) -> int:
        return max(self.world.now_ms, self._faults_end_ms) + LIVENESS_TIMEOUT_MS

    async def _wait(self, condition: Callable[[], bool], timeout_ms: int, *, poll_ms: int = POLL_MS) -> None:
        deadline_ms = self.world.now_ms + timeout_ms
        while not condition() and self.world.now_ms < deadline_ms:
            await self.world.sleep_ms(poll_ms)
            for finding in self._ledger.findings:
                self._stop(finding)

    async def _require(self, rule: str, missing: Callable[[], Iterable[str]]) -> None:
        """Wait until nothing is missing, or report the rule."""
        await self._wait(lambda: not any(missing()), self._deadline_ms() - self.world.now_ms)
        for detail in missing():
            self._report(rule, detail, "liveness")
        await self.world.sleep_ms(0)

    def _judge(self, violations: verdicts.Violations) -> None:
        for name, detail in violations:
            self._report(name, detail, "history")

    def _report(self, name: str, detail: str, source: Source) -> None:
        self._stop(Finding(name, detail, self.world.now_ms, source))


def _not_following(follower: Follower) -> list[str]:
    status = follower.status
    if status is not None and status.state == "following":
        return []
    return [f"{follower.name} is {status and (status.state, status.problem)}; last error: {follower.last_error}"]


def _administrator(clients: Iterable[Actor]) -> applications.Administrator:
    return next(client for client in clients if isinstance(client, applications.Administrator))


async def _delete_topic(name: str, client: Client) -> None:
    await client.admin.delete_topic(name, missing_ok=True)


def _kill(actors: Iterable[Actor]) -> None:
    for actor in actors:
        actor.kill("its time is over")

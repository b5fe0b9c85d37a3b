"""The processes that run `standby follow` and `standby promote`, and the mishaps of followers."""

from __future__ import annotations

from typing import Final

from logcluster.apps.standby import ClusterSource, FollowOptions, Promotion, Status, follow, promote
from logcluster.client.client import Client
from logcluster.model.errors import LogClusterError, StandbyDiverged
from logcluster_sim.faults.holds import LinkHolds
from logcluster_sim.faults.network_faults import CUT
from logcluster_sim.faults.swarm import log_uniform
from logcluster_sim.process import Process
from logcluster_sim.standby.book import Book
from logcluster_sim.standby.site import Role, Site
from logcluster_sim.workload.actor import Actor
from logcluster_sim.workload.ledger import Ledger

RESTART_DELAY_MS: Final = (100, 1_500)
MISHAP_MS: Final = (50, 3_000)
FREEZE_TIMEOUT_MS: Final = 8_000


class Command(Actor):
    """A command that is given again whenever it fails, as by a process supervisor."""

    def __init__(self, standby: Site, source: Site, ledger: Ledger, name: str) -> None:
        super().__init__(standby.world, ledger, standby.world.stream(f"standby/{name}"), name)
        self.standby = standby
        self.source = source
        self.last_error: LogClusterError | None = None

    async def session(self, process: Process) -> None:
        try:
            await super().session(process)
        except LogClusterError as error:
            self.last_error = error
            self.world.timeline.note("command_failed", command=self.name, error=f"{type(error).__name__}: {error}")
            self.ledger.count(self.name.partition("-")[0], type(error).__name__)
            await process.clock.sleep_ms(self.rng.randint(*RESTART_DELAY_MS))

    def _source_of(self, client: Client) -> ClusterSource:
        return ClusterSource(client, standby_id=self.standby.world.options.cluster_id)


class Follower(Command):
    """Runs `standby follow`. If a deposed primary has diverged, it copies all topics again."""

    follow_options = FollowOptions()
    book: Book
    status: Status | None = None
    _recopy: tuple[str, ...] = ()

    def begin(self) -> None:
        self.status = None

    async def work(self, client: Client, process: Process) -> None:
        async with self.source.world.connect(process, options=self.options) as source:
            try:
                if self._recopy:
                    await follow(client, self._source_of(source), self.follow_options, once=True, recopy=self._recopy)
                    self._recopy = ()
                await follow(client, self._source_of(source), self.follow_options, on_status=self._note)
            except StandbyDiverged as error:
                self._recopy = self._topics_to_recopy(error)
                raise

    def _topics_to_recopy(self, error: StandbyDiverged) -> tuple[str, ...]:
        role, topic = self.standby.role, str(error.facts["topic"])
        if role is not Role.STANDBY:
            return ("*",) if role is Role.DEPOSED else ()
        # A follower cannot know that a topic was created again before it first saw it.
        if topic not in self.book.deleted:
            self.ledger.find("standby-false-divergence", f"{self.name}: {error.message}", "history")
        return (topic,)

    def _note(self, status: Status) -> None:
        self.status = status


class Promoter(Command):
    """Runs `standby promote` until it succeeds."""

    is_forced = False
    promotion: Promotion | None = None

    async def work(self, client: Client, process: Process) -> None:
        if self.is_forced:
            self.promotion = await promote(client, None)
        else:
            async with self.source.world.connect(process, options=self.options) as source:
                self.promotion = await promote(client, self._source_of(source), timeout_ms=FREEZE_TIMEOUT_MS)
        self.is_stopping = True


async def trouble(follower: Follower, twin: Follower, *, per_s: float) -> None:
    """Kill, pause, cut off or duplicate a follower, one mishap at a time, until cancelled."""
    world = follower.world
    rng, links = world.stream(f"standby/mishaps/{follower.name}"), LinkHolds(world.network)
    while per_s:
        await world.sleep_ms(int(rng.expovariate(per_s) * 1_000))
        mishap = rng.choice(("kill", "pause", "pause-and-twin", "twin", "cut-source", "cut-source", "cut-standby"))
        lasts_ms = log_uniform(rng, *MISHAP_MS)
        world.timeline.note("mishap", command=follower.name, what=mishap, lasts_ms=lasts_ms)
        follower.ledger.count("mishap", mishap)
        process = follower.process
        assert process is not None
        if mishap == "kill":
            follower.kill("a mishap")
        if "pause" in mishap:
            process.pause()
        if "twin" in mishap:
            twin.start()
        if mishap.startswith("cut"):
            nodes = (follower.source.world if mishap == "cut-source" else world).nodes.values()
            links.hold(
                0, [link for node in nodes for link in ((process.name, node.name), (node.name, process.name))], CUT
            )
        try:
            await world.sleep_ms(lasts_ms)
        finally:
            links.release(0)
            twin.kill("the mishap is over")
            process.resume()
            if follower.is_finished and not world.is_over:
                follower.start()

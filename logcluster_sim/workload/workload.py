"""The workload of one run: starts, kills, restarts and stops its clients, and reads everything at the end.

    prepare()             creates the topics, before any fault
    start() ... stop()    the clients work; after `stop`, every operation has an outcome (`info` if unknown)
    probe_liveness()      after the faults, checks that every partition accepts a write
    drain()               new clients read everything, which completes the history

All methods are called in the driver's process. Each client has its own random streams, so removing one client does not
change the choices of the others. Times are virtual milliseconds.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, nullcontext
from typing import TYPE_CHECKING, Any, Final

from logcluster.model.errors import LogClusterError
from logcluster_sim.check.exemptions import without_topics
from logcluster_sim.check.history import Event, Recorder
from logcluster_sim.faults.cluster_view import ClusterView
from logcluster_sim.findings import Finding
from logcluster_sim.workload.actor import Actor
from logcluster_sim.workload.administering import AdministeringActor, QuotaLiftingActor, create_topic
from logcluster_sim.workload.consuming import ConsumingActor
from logcluster_sim.workload.crowding import CrowdingActor
from logcluster_sim.workload.echoing import EchoingActor
from logcluster_sim.workload.final import DrainingActor, ProbingActor
from logcluster_sim.workload.group_ledger import GroupLedger
from logcluster_sim.workload.grouping import GroupActor
from logcluster_sim.workload.hostile import HostileActor
from logcluster_sim.workload.jobs import JobActor, JobMakingActor, Jobs, ResultReadingActor
from logcluster_sim.workload.kafka.chaining import KafkaLinkActor
from logcluster_sim.workload.kafka.consuming import KafkaConsumingActor
from logcluster_sim.workload.kafka.group_turns import Generations, GroupTurns
from logcluster_sim.workload.kafka.grouping import KafkaGroupActor
from logcluster_sim.workload.kafka.options import KafkaOptions
from logcluster_sim.workload.kafka.producing import KafkaProducingActor
from logcluster_sim.workload.kafka.transferring import KafkaTransferringActor
from logcluster_sim.workload.ledger import Ledger
from logcluster_sim.workload.moving import MovingActor, UnthrottlingActor
from logcluster_sim.workload.offset_watching import OffsetWatchingActor
from logcluster_sim.workload.options import GroupMemberOptions, TransactionOptions, WorkloadOptions
from logcluster_sim.workload.producing import ProducingActor
from logcluster_sim.workload.queueing import DeadLetterActor, QueueActor, QueueBook, QueueEnd
from logcluster_sim.workload.recurring import Recurrences, RecurringActor, RecurringReadingActor, judge_recurrences
from logcluster_sim.workload.scheduling import ScheduleReadingActor, Schedules, SchedulingActor, judge
from logcluster_sim.workload.transacting import ChainProgress, LinkActor, TransferringActor

if TYPE_CHECKING:
    import asyncio

    from logcluster_sim.invariants.queues import Queues
    from logcluster_sim.process import Process
    from logcluster_sim.world import World

SUPERVISE_INTERVAL_MS: Final = 100
WAIT_INTERVAL_MS: Final = 20
DRAIN_CLIENT_AGE_MS_MAX: Final = 10_000
PREPARE_TIMEOUT_MS: Final = 15_000
KAFKA_GROUP: Final = "group-1"
CROWD: Final = "crowd-0"
ECHO: Final = "echo-0"
SCHEDULER: Final = "scheduler-0"
RECURRER: Final = "recurrer-0"
MOVER: Final = "mover-0"
JOB_MAKER: Final = "jobs-0"
PAUSE_MS: Final = (200, 4_000)
MEMBERS: Final = (GroupActor, LinkActor, QueueActor, KafkaGroupActor, KafkaLinkActor)
"""Those that go on until everything is done."""


class Pauses:
    """Pauses processes at random, sometimes long enough for them to lose their group membership.

    Args:
        probability: the probability per tick that a process is paused.
    """

    def __init__(self, rng: random.Random, probability: float) -> None:
        self._rng = rng
        self._probability = probability
        self._paused: list[tuple[int, Process]] = []

    def tick(self, processes: Iterable[Process], now_ms: int) -> int:
        """Wake those whose time is over, pause some others; returns how many."""
        for _, process in [entry for entry in self._paused if entry[0] <= now_ms]:
            process.resume()
        self._paused = [entry for entry in self._paused if entry[0] > now_ms]
        before = len(self._paused)
        for process in processes if self._probability else ():
            if not process.is_paused and self._rng.random() < self._probability:
                process.pause()
                self._paused.append((now_ms + self._rng.randint(*PAUSE_MS), process))
        return len(self._paused) - before

    def end(self) -> None:
        """Wake everybody, and pause nobody any more."""
        self._probability = 0.0
        for _, process in self._paused:
            process.resume()
        self._paused.clear()


class Workload:
    """All clients of one run, and their lifecycle.

    Args:
        recorder: receives the history. It uses the world's clock.
        stream: returns a random generator by name. The default is the world's.
    """

    def __init__(
        self,
        world: World,
        options: WorkloadOptions,
        recorder: Recorder,
        stream: Callable[[str], random.Random] | None = None,
    ) -> None:
        self.world = world
        self.options = options
        self.ledger = Ledger(recorder, lambda: world.now_ms)
        self._stream = stream or world.stream
        self._rng = self._stream("workload")
        self._actors: dict[str, Actor] = {}
        self._revivals: list[tuple[int, Actor]] = []
        self._supervisor: asyncio.Task[None] | None = None
        self._drain_number = 0
        self._is_calm = False
        """Nobody is killed any more."""
        self._pauses = Pauses(self._stream("workload/pauses"), options.pause_probability * SUPERVISE_INTERVAL_MS / 1000)
        self._group_ledger = GroupLedger(options.group, self.ledger)
        self._kafka_group_ledger = GroupLedger(KAFKA_GROUP, self.ledger)
        turn_ms, is_shared = (options.kafka.turn_ms, bool(options.kafka.own_members)) if options.kafka else (1, False)
        self._turns = GroupTurns(lambda: world.now_ms, turn_ms, is_shared=is_shared)
        self._chains: list[ChainProgress] = []
        self._schedules = Schedules()
        self._recurrences = Recurrences()
        self._jobs = Jobs()
        for actor in self._make_actors():
            self.add(actor)

    def add(self, actor: Actor) -> None:
        """Start, kill and stop this client with the others. Call it before `start`."""
        self._actors[actor.name] = actor

    def _make_actors(self) -> list[Actor]:
        world, ledger, options = self.world, self.ledger, self.options
        actors: list[Actor] = []
        for producer in options.producers:
            actors.append(ProducingActor(world, ledger, self._stream(f"workload/{producer.name}"), producer))
        for consumer in options.consumers:
            actors.append(ConsumingActor(world, ledger, self._stream(f"workload/{consumer.name}"), consumer))
        for member in options.members:
            actors.append(
                GroupActor(world, ledger, self._stream(f"workload/{member.name}"), member, self._group_ledger)
            )
        if options.members:
            rng = self._stream("workload/offsets-0")
            actors.append(OffsetWatchingActor(world, ledger, rng, "offsets-0", self._group_ledger))
        if options.admin is not None:
            rng = self._stream(f"workload/{options.admin.name}")
            actors.append(AdministeringActor(world, ledger, rng, options.admin, brokers=len(world.nodes)))
        if options.crowd_delay_ms is not None:
            rng = self._stream(f"workload/{CROWD}")
            actors.append(CrowdingActor(world, ledger, rng, CROWD, delay_ms=options.crowd_delay_ms))
        if options.hostile is not None:
            actors.append(
                HostileActor(world, ledger, self._stream(f"workload/{options.hostile.name}"), options.hostile)
            )
        if options.transactions is not None:
            actors += self._make_transacting(options.transactions)
        actors += self._make_workers()
        if options.kafka is not None:
            actors += self._make_kafka(options.kafka)
        actors += self._make_mover()
        if options.schedules:
            rng = self._stream(f"workload/{SCHEDULER}")
            actors.append(SchedulingActor(world, ledger, rng, SCHEDULER, self._schedules))
            rng = self._stream(f"workload/{RECURRER}")
            actors.append(RecurringActor(world, ledger, rng, RECURRER, self._recurrences))
            if options.transactions is None:
                rng = self._stream(f"workload/{ECHO}")
                actors.append(EchoingActor(world, ledger, rng, ECHO, probability=0.2, delay_ms_max=3_000))
        return actors

    def _make_mover(self) -> Iterator[Actor]:
        if self.options.moves:
            yield MovingActor(self.world, self.ledger, self._stream(f"workload/{MOVER}"), MOVER)

    def _make_workers(self) -> Iterator[Actor]:
        if self.options.queue is not None:
            book = QueueBook(self.options.queue)
            for worker in self.options.queue.workers:
                yield QueueActor(self.world, self.ledger, self._stream(f"workload/{worker.name}"), worker, book)

    def _make_kafka(self, options: KafkaOptions) -> Iterator[Actor]:
        world, ledger = self.world, self.ledger
        for producer in options.producers:
            yield KafkaProducingActor(world, ledger, self._stream(f"workload/{producer.name}"), producer)
        for consumer in options.consumers:
            yield KafkaConsumingActor(world, ledger, self._stream(f"workload/{consumer.name}"), consumer)
        source, target = self.options.kafka_transfers
        for transfer in options.transfers:
            rng = self._stream(f"workload/{transfer.name}")
            yield KafkaTransferringActor(world, ledger, rng, transfer, topic=source)
        progress = ChainProgress(source, ledger)
        if options.links:
            self._chains.append(progress)
        for link in options.links:
            rng = self._stream(f"workload/{link.name}")
            yield KafkaLinkActor(world, ledger, rng, link, progress=progress, target=target)
        group, turns, generations = self._kafka_group_ledger, self._turns, Generations(KAFKA_GROUP, ledger)
        for member in options.members:
            rng = self._stream(f"workload/{member.name}")
            yield KafkaGroupActor(world, ledger, rng, member, group, turns, generations)
        for number in range(options.own_members):
            own = GroupMemberOptions(name=f"other-member-{number}")
            yield GroupActor(world, ledger, self._stream(f"workload/{own.name}"), own, group, turns.is_ours)
        if options.members:
            yield OffsetWatchingActor(world, ledger, self._stream("workload/offsets-1"), "offsets-1", group)

    def _make_transacting(self, options: TransactionOptions) -> Iterator[Actor]:
        world, ledger, source = self.world, self.ledger, options.source.name
        for transfer in options.transfers:
            rng = self._stream(f"workload/{transfer.name}")
            yield TransferringActor(world, ledger, rng, transfer, topic=source)
        progress = ChainProgress(source, ledger)
        if options.links:
            self._chains.append(progress)
        for link in options.links:
            rng = self._stream(f"workload/{link.name}")
            yield LinkActor(world, ledger, rng, link, progress=progress, target=options.target.name)
        if options.job_workers:
            yield JobMakingActor(world, ledger, self._stream(f"workload/{JOB_MAKER}"), JOB_MAKER, self._jobs)
        for number in range(options.job_workers):
            name = f"job-worker-{number}"
            yield JobActor(world, ledger, self._stream(f"workload/{name}"), name)
        yield EchoingActor(
            world,
            ledger,
            self._stream(f"workload/{ECHO}"),
            ECHO,
            probability=options.echo_probability,
            delay_ms_max=options.echo_delay_ms_max,
        )

    def listening(self) -> AbstractContextManager[None]:
        """The block in which calls may be heard that come again later."""
        echo = self._actors.get(ECHO)
        return echo.listening() if isinstance(echo, EchoingActor) else nullcontext()

    # -- facts ----------------------------------------------------------------------------------------------------

    @property
    def findings(self) -> list[Finding]:
        """What was noticed so far beside the history: by the hostile client, in clients that failed.

        What `probe_liveness` and `drain` return is not among it.
        """
        excused = self.ledger.excused_topics()
        return self.ledger.findings + [found for topic, found in self.ledger.topic_findings if topic not in excused]

    @property
    def statistics(self) -> dict[str, Any]:
        """Counts by operation and outcome ("send.ok"), client crashes, records read, open operations."""
        counts = dict(sorted(self.ledger.counts.items()))
        return {**counts, "records_read": self.ledger.read_record_count, "events": len(self.ledger.recorder.events)}

    def clients(self) -> list[str]:
        """Names of the client processes that run now, as the network knows them."""
        return [actor.process_name for actor in self._actors.values() if not actor.is_finished]

    def client_process(self, name: str) -> Process | None:
        """The process that runs now under this name."""
        return self._find(name).process

    def kill_client(self, name: str) -> None:
        """Kill a client's process as `kill -9`; another one takes its place soon.

        Args:
            name: of the process or of the client.

        Raises:
            KeyError: there is no such client.
        """
        actor = self._find(name)
        if actor.is_finished:
            return
        actor.kill("the client was killed")
        self.ledger.count("client", "killed")
        delay_ms = self._rng.randint(1, max(1, self.options.restart_delay_ms_max))
        self._revivals.append((self.world.now_ms + delay_ms, actor))

    def _find(self, name: str) -> Actor:
        return self._actors[name.removeprefix("client-")]

    def excuse(self, *, power_loss: bool, disk_damage: bool) -> list[str]:
        """Say which faults there were; returns the topics of which nothing is promised after them.

        Call before `probe_liveness` and `drain`, which leave these topics out, as `checked_events` does.
        """
        self.ledger.power_loss, self.ledger.disk_damage = power_loss, disk_damage
        return self.ledger.excused_topics()

    def checked_events(self, *, is_drained: bool = True) -> list[Event]:
        """The history for the checker, without excused topics.

        Args:
            is_drained: whether `drain` was asked to read everything; only it says what retention has deleted.
        """
        excused = self.ledger.excused_topics()
        if not is_drained:
            excused += [topic.name for topic in self.ledger.topics.values() if topic.options.has_retention]
        return without_topics(self.ledger.recorder.events, excused)

    # -- the run --------------------------------------------------------------------------------------------------

    async def prepare(self) -> None:
        """Create the topics of the options; the cluster is well.

        Raises:
            LogClusterError: that did not work.
        """
        process = self.world.process("client-setup")
        task = process.spawn(self._create_topics(process), name="setup")
        await task

    async def _create_topics(self, process: Process) -> None:
        actor = Actor(self.world, self.ledger, self._rng, "setup")
        voice = actor.voice()
        deadline_ms = self.world.now_ms + PREPARE_TIMEOUT_MS
        async with self.world.connect(process, options=actor.options) as client:
            for options in self.options.all_topics:
                topic = self.ledger.add_topic(options)
                while not topic.is_created:
                    try:
                        await create_topic(client, voice, topic, exist_ok=True)
                    except LogClusterError:
                        if self.world.now_ms >= deadline_ms:
                            raise

    async def start(self) -> None:
        """Start the clients."""
        for actor in self._actors.values():
            actor.start()
        self._supervisor = self.world.driver.spawn(self._supervise(), name="workload")

    async def _supervise(self) -> None:
        """Kill clients now and then, and bring them back; let members stand still."""
        probability = self.options.crash_probability * SUPERVISE_INTERVAL_MS / 1000
        while True:
            await self.world.sleep_ms(SUPERVISE_INTERVAL_MS)
            now_ms = self.world.now_ms
            due = [actor for due_ms, actor in self._revivals if due_ms <= now_ms]
            self._revivals = [entry for entry in self._revivals if entry[0] > now_ms]
            for actor in due:
                actor.start()
            for _ in range(self._pauses.tick(self._member_processes(), now_ms)):
                self.ledger.count("member", "paused")
            for name in self.clients() if probability and not self._is_calm else ():
                if self._rng.random() < probability:
                    self.kill_client(name)

    def _member_processes(self) -> list[Process]:
        """Of members of groups, those of a chain and workers of a queue included."""
        members = [actor for actor in self._actors.values() if isinstance(actor, MEMBERS)]
        return [actor.process for actor in members if actor.process is not None]

    async def stop(self, timeout_ms: int = 15_000) -> None:
        """Begin nothing new, wait for outcomes; what is left then becomes `info` and its client is killed."""
        if self._supervisor is not None:
            self._supervisor.cancel()
        self._pauses.end()
        self._revivals.clear()
        for actor in self._actors.values():
            actor.is_stopping = True
        deadline_ms = self.world.now_ms + timeout_ms
        while self.clients() and self.world.now_ms < deadline_ms:
            await self.world.sleep_ms(WAIT_INTERVAL_MS)
        for actor in self._actors.values():
            if not actor.is_finished:
                self.ledger.count("client", "stuck")
            actor.kill("the run ended before the outcome was known")

    # -- the end --------------------------------------------------------------------------------------------------

    async def probe_liveness(self, timeout_ms: int = 20_000) -> list[Finding]:
        """Write to every partition; a finding for each that did not take it in time."""
        actor = ProbingActor(self.world, self.ledger, self._stream("workload/probe"), "probe")
        actor.start()
        await self._wait(actor, timeout_ms)
        actor.kill("the liveness probe ended")
        return self._unfinished("partition-not-writable", actor.missing)

    async def outlast_crowd(self, timeout_ms: int = 20_000) -> list[Finding]:
        """Wait until every broker is a member of the cluster, then send the crowd away; a finding for each that is not.

        Call after the faults, before anything is asked of clients.
        """
        crowd = self._actors.get(CROWD)
        if crowd is None:
            return []
        deadline_ms = self.world.now_ms + timeout_ms
        view, nodes = ClusterView(self.world), self.world.nodes
        while away := {nodes[one].name: str(nodes[one].state) for one in view.member_ids() if not nodes[one].is_active}:
            if self.world.now_ms >= deadline_ms:
                break
            await self.world.sleep_ms(WAIT_INTERVAL_MS)
        crowd.is_stopping = True
        await self._wait(crowd, timeout_ms)
        crowd.kill("the surplus connections were closed")
        return self._unfinished("broker-locked-out", away)

    async def lift_quotas(self, timeout_ms: int = 20_000) -> None:
        """Remove the quotas of the run: the deadlines of the final checks assume clients that are not throttled."""
        admin = self._actors.get(self.options.admin.name) if self.options.admin is not None else None
        if not isinstance(admin, AdministeringActor):
            return
        admin.sets_quotas = False
        if not admin.quota_keys:
            return
        deadline_ms = self.world.now_ms + timeout_ms
        while admin.is_setting_quota and not admin.is_finished and self.world.now_ms < deadline_ms:
            await self.world.sleep_ms(WAIT_INTERVAL_MS)
        lifter = QuotaLiftingActor(self.world, self.ledger, self._stream("workload/quotas"), admin.quota_keys)
        lifter.start()
        await self._wait(lifter, timeout_ms)
        lifter.kill("the time limit for removing quotas expired")

    async def finish_moves(self, unfinished: Callable[[], list[str]], timeout_ms: int = 20_000) -> list[Finding]:
        """Start no more moves and remove their throttles; a finding for each item that `unfinished` still returns.

        The other clients continue, so the moves must end under their writes. Throttles are removed for the rest of the
        run, because a rebalance can start further moves.
        """
        mover = self._actors.get(MOVER)
        if mover is None:
            return []
        mover.is_stopping = True
        await self._wait(mover, timeout_ms)
        lifter = UnthrottlingActor(self.world, self.ledger, self._stream("workload/throttles"), "throttle-lifter")
        lifter.start()
        deadline_ms = self.world.now_ms + timeout_ms
        while (left := unfinished()) and self.world.now_ms < deadline_ms:
            await self.world.sleep_ms(SUPERVISE_INTERVAL_MS)
        return [Finding("move-unfinished", detail, self.world.now_ms, "liveness") for detail in left]

    async def catch_up_groups(self, timeout_ms: int = 30_000) -> list[Finding]:
        """Let the group go on until it has handled everything; a finding for each partition that is behind.

        Call before `stop`, after the faults. The other clients begin nothing new, nor do members whose instance id
        another one has: they would drive each other out for ever.
        """
        self.wind_down()
        deadline_ms = self.world.now_ms + timeout_ms
        while missing := self._behind():
            if self.world.now_ms >= deadline_ms:
                return self._unfinished("group-behind", missing)
            await self.world.sleep_ms(WAIT_INTERVAL_MS)
        return []

    def wind_down(self) -> None:
        """Let members hurry to the end of their work, and the other clients begin nothing new."""
        self._is_calm = True
        self._pauses.end()
        self._turns.end()
        instance_ids: set[str] = set()
        for actor in self._actors.values():
            instance_id = actor.instance_id if isinstance(actor, KafkaGroupActor) else ""
            if isinstance(actor, MEMBERS) and instance_id not in instance_ids:
                actor.is_hurrying = True
            else:
                actor.is_stopping = True
            if instance_id:
                instance_ids.add(instance_id)

    def _behind(self) -> dict[str, str]:
        """Partitions that the group, or the chain, has not handled to their end."""
        of_group = self._group_ledger.behind() if self.options.members else {}
        if self.options.kafka is not None and self.options.kafka.members:
            of_group |= {f"{KAFKA_GROUP}/{key}": detail for key, detail in self._kafka_group_ledger.behind().items()}
        for chain in self._chains:
            of_group |= chain.behind()
        return of_group

    async def finish_queue(self, queues: Queues, timeout_ms: int = 30_000) -> None:
        """Let the workers go on until nothing is left, and write down what became of the records.

        Call after `catch_up_groups`. The checker finds what is left. The timeout restarts whenever the backlog reaches
        a new minimum, because a queue with one record in flight can take minutes without being stuck.
        """
        if self.options.queue is None:
            return
        end = QueueEnd(self.world, self.ledger, self.options.queue, queues)
        deadline_ms, lowest = self.world.now_ms + timeout_ms, end.remaining()
        while True:
            while (remaining := end.remaining()) and self.world.now_ms < deadline_ms:
                if remaining < lowest:
                    deadline_ms, lowest = self.world.now_ms + timeout_ms, remaining
                end.retry_late()
                await self.world.sleep_ms(WAIT_INTERVAL_MS)
            rng = self._stream("workload/letters")
            reader = DeadLetterActor(self.world, self.ledger, rng, "letters", self.options.queue.group)
            reader.start()
            await self._wait(reader, timeout_ms)
            reader.kill("the time limit for reading dead letters expired")
            if not end.remaining() or self.world.now_ms >= deadline_ms:
                break  # otherwise a producer that took long has written something meanwhile
        end.note(self.ledger.voice("queue-end"), reader.letters)

    async def drain(self, timeout_ms: int = 60_000) -> list[Finding]:
        """Read every partition from its beginning to its end; a finding for each that could not be read in time."""
        deadline_ms = self.world.now_ms + timeout_ms
        while True:
            self._drain_number += 1
            actor = DrainingActor(
                self.world,
                self.ledger,
                self._stream(f"workload/drain/{self._drain_number}"),
                f"drain-{self._drain_number}",
            )
            actor.start()
            await self._wait(actor, min(DRAIN_CLIENT_AGE_MS_MAX, deadline_ms - self.world.now_ms))
            actor.kill("the drain continues with another client")
            if actor.is_complete:
                return []
            if self.world.now_ms >= deadline_ms:
                break
        return self._unfinished("partition-not-readable", actor.missing)

    async def check_schedules(self, timeout_ms: int = 30_000) -> list[Finding]:
        """Wait until what was scheduled has come; a finding for each record that has not, or should not have.

        Call after `stop`, when the clocks are right again.
        """
        if not self._schedules.fates:
            return []
        actor = ScheduleReadingActor(
            self.world, self.ledger, self._stream("workload/schedules"), "schedules", self._schedules
        )
        actor.start()
        await self._wait(actor, timeout_ms)
        actor.kill("the time limit for checking scheduled records expired")
        return judge(self._schedules, now_ms=self.world.now_ms)

    async def check_recurrences(self, timeout_ms: int = 30_000) -> list[Finding]:
        """As `check_schedules`, for the occurrences of recurring schedules."""
        if not self._recurrences.is_started:
            return []
        rng = self._stream("workload/recurrences")
        actor = RecurringReadingActor(self.world, self.ledger, rng, "recurrences", self._recurrences)
        actor.start()
        await self._wait(actor, timeout_ms)
        actor.kill("the time limit for checking recurring schedules expired")
        return judge_recurrences(self._recurrences, now_ms=self.world.now_ms)

    async def check_jobs(self, timeout_ms: int = 30_000) -> list[Finding]:
        """Have the jobs finished that are left; a finding for each without a result, and for each with several.

        Call after `stop`.
        """
        if not self._jobs.acked:
            return []
        worker = JobActor(self.world, self.ledger, self._stream("workload/jobs"), "job-worker-last", is_hurrying=True)
        reader = ResultReadingActor(
            self.world, self.ledger, self._stream("workload/results"), "job-results", self._jobs
        )
        worker.start()
        reader.start()
        await self._wait(reader, timeout_ms)
        for actor in (reader, worker):
            actor.kill("the time limit for checking jobs expired")
        return list(self._jobs.judge(self.world.now_ms))

    def _unfinished(self, name: str, missing: dict[str, str]) -> list[Finding]:
        return [Finding(name, f"{key}: {reason}", self.world.now_ms, "liveness") for key, reason in missing.items()]

    async def _wait(self, actor: Actor, timeout_ms: int) -> None:
        deadline_ms = self.world.now_ms + timeout_ms
        while not actor.is_finished and self.world.now_ms < deadline_ms:
            await self.world.sleep_ms(WAIT_INTERVAL_MS)

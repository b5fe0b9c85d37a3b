"""Executes one run, in which everything from the cluster's settings to the faults is drawn from a seed.

    start        start the brokers and create the topics
    safety       clients work while the plan's faults are injected; invariants are checked after every event
    liveness     all faults are undone; within a time limit, every partition accepts writes and all replicas are in sync
    rest         replicas are compared byte for byte, new clients read everything, and the history is checked

The phases follow TigerBeetle's simulator. A run stops at the first violated invariant. It passes if it has no findings.
"""

from __future__ import annotations

import contextlib
import gc
import random
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field, replace
from typing import Any, Final, Literal, get_args

from logcluster.model import probes
from logcluster.runtime.clock import perf_counter_ns
from logcluster_sim import ablations
from logcluster_sim.ablations.profiles import PROFILES, draw_profile_plan
from logcluster_sim.awkward_names import AWKWARD_NAMES_SHARE, draw_names
from logcluster_sim.backup.amqp import AmqpMessages
from logcluster_sim.backup.mqtt import MqttMessages
from logcluster_sim.backup.records import TopicRecords
from logcluster_sim.backup.sqs import SqsMessages
from logcluster_sim.backup.workload import BackupWorkload
from logcluster_sim.check.checker import check
from logcluster_sim.check.history import Event, Recorder
from logcluster_sim.check.mqtt_book import ANOMALIES as MQTT_ANOMALIES
from logcluster_sim.check.registry import CheckOptions
from logcluster_sim.check.sqs_book import ANOMALIES as SQS_ANOMALIES
from logcluster_sim.event_loop import SimulationDeadlock, SimulationError, SimulationTimeUp
from logcluster_sim.faults import exhaustion, file_damage, old_copies
from logcluster_sim.faults.allowed_damage import AllowedDamage
from logcluster_sim.faults.cluster_view import ClusterView
from logcluster_sim.faults.injector import Injector
from logcluster_sim.faults.plan import Plan
from logcluster_sim.faults.swarm import draw_plan
from logcluster_sim.findings import Finding
from logcluster_sim.invariants import Invariants, check_at_rest
from logcluster_sim.log_capture import captured
from logcluster_sim.retention import wait_for_retention
from logcluster_sim.settings import draw_world_options
from logcluster_sim.standby.drill import Drill
from logcluster_sim.standby.story import Story
from logcluster_sim.tiering.checked_store import SETTINGS as TIERING_SETTINGS
from logcluster_sim.tiering.topics import with_tiered_topics
from logcluster_sim.tiering.workload import TieringWorkload
from logcluster_sim.timeline import TimelineEntry
from logcluster_sim.workload.kafka.options import KAFKA_SHARE, KafkaOptions
from logcluster_sim.workload.messaging.book import ANOMALIES as MESSAGING_ANOMALIES
from logcluster_sim.workload.messaging.users import SETTINGS as USERS_SETTINGS
from logcluster_sim.workload.messaging.workload import MessagingWorkload
from logcluster_sim.workload.mqtt.habits import draw_settings as draw_mqtt_settings
from logcluster_sim.workload.mqtt.limits import lowered
from logcluster_sim.workload.mqtt.workload import MqttWorkload
from logcluster_sim.workload.options import TransactionOptions, WorkloadOptions
from logcluster_sim.workload.routing.book import ANOMALIES as ROUTING_ANOMALIES
from logcluster_sim.workload.routing.workload import RoutingWorkload
from logcluster_sim.workload.sqs.workload import SqsWorkload
from logcluster_sim.workload.workload import Workload
from logcluster_sim.world import World, WorldOptions

CONVERGENCE_TIMEOUT_MS: Final = 30_000
LIVENESS_TIMEOUT_MS: Final = 20_000
QUOTAS_SHARE: Final = 0.1
"""Of the runs with an admin process: it sets quotas, too."""
USERS_SHARE: Final = 0.4
"""The share of messaging runs with users, if no other protocol takes part."""
VIRTUAL_MS_MAX: Final = 300_000
FINDINGS_MAX: Final = 20
LOSSES: Final = frozenset(
    {
        "lost-write",
        "unseen",
        "lost-on-node",
        "stale-list-offsets",
        "repeat-appended",
        "commit-lost",
        "commit-went-back",
        "double-ownership",
        "torn-transaction",
        "zombie-transaction",
        "chain-duplicate",
        "chain-gap",
        "sum-changed",
        "acked-redelivered",
        "rejected-redelivered",
        "ended-twice",
        "double-acquire",
        "non-holder-settled",
        "delivery-count",
        "key-order",
        "lost-job",
        "early-end",
        *ROUTING_ANOMALIES,
        *MQTT_ANOMALIES,
        *SQS_ANOMALIES,
        *MESSAGING_ANOMALIES,
    }
)
"""What mode "beyond" allows: data may be gone, and with it the memory of duplicates, of offsets, of who has which
partition, of how transactions ended and of what queues have done; what is served is never wrong."""

Mode = Literal["promised", "beyond"]
Part = Literal[
    "transactions",
    "schedules",
    "queues",
    "kafka",
    "moves",
    "racks",
    "routing",
    "mqtt",
    "sqs",
    "tiering",
    "standby",
    "old_copies",
    "damaged_files",
    "exhaustion",
    "backup",
    "messaging",
]
PARTS: Final[tuple[Part, ...]] = get_args(Part)
"""Of the workload, which some seeds have. The parts after Kafka occur only on request."""
MOVES_BROKERS_MIN: Final = 4
GATEWAYS: Final[tuple[Part, ...]] = ("routing", "mqtt", "sqs")


@dataclass(frozen=True, slots=True, kw_only=True)
class RunOptions:
    """The options of a run.

    Args:
        plan: the fault plan, or None to draw one from the seed.
        ablation: the safeguard to disable, as a key of `ablations.ABLATIONS`.
        mode: "promised" injects only faults that the design must survive. "beyond" injects more, and then requires
            only that no wrong data is served.
        duration_ms: the length of the safety phase, in virtual time.
        brokers: the number of nodes in the cluster.
        transactions, schedules, queues, kafka: include this part of the workload even if the seed does not draw it.
        moves: move partitions between brokers. The cluster then has at least four.
        racks: put nodes and native clients into racks, so that consumers read from followers.
        routing: publish and consume through exchanges and named queues.
        mqtt: MQTT devices publish and subscribe.
        sqs: SQS clients send and receive.
        standby: run two clusters, one of which follows the other. Such a run has its own workload and phases.
        tiering: topics are tiered, and the object store has faults of its own.
        old_copies: nodes return with old copies of their disks, in addition to the faults that the seed draws.
        damaged_files: likewise, nodes restart with one damaged file of any kind.
        exhaustion: likewise, disks stay full and nodes run out of open files.
        backup: take a backup during the faults, and restore it. It implies `routing`, `mqtt` and `sqs`.
        messaging: clients of MessagingService send, subscribe, work and transact through random brokers.
    """

    seed: int
    plan: Plan | None = None
    ablation: str | None = None
    mode: Mode = "promised"
    duration_ms: int = 8_000
    brokers: int = 3
    transactions: bool = False
    schedules: bool = False
    queues: bool = False
    kafka: bool = False
    moves: bool = False
    racks: bool = False
    routing: bool = False
    mqtt: bool = False
    sqs: bool = False
    standby: bool = False
    tiering: bool = False
    old_copies: bool = False
    damaged_files: bool = False
    exhaustion: bool = False
    backup: bool = False
    messaging: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class RunResult:
    """The result of a run. Except for `wall_ms`, the same options always give the same result.

    Args:
        findings: the violations in the order detected. Empty if the run passed.
        trace_hash: SHA-256 of every turn, delivery and fault.
        plan: the injected faults, whether drawn or given.
        derived: lines that describe what else was drawn from the seed.
        history: the client history.
        log: the last lines that nodes and clients logged.
    """

    seed: int
    findings: tuple[Finding, ...]
    trace_hash: str
    virtual_ms: int
    wall_ms: int
    event_count: int
    probes: dict[str, int]
    plan: Plan
    derived: tuple[str, ...]
    timeline: tuple[TimelineEntry, ...]
    statistics: dict[str, Any]
    history: tuple[Event, ...] = ()
    log: tuple[str, ...] = ()

    @property
    def passed(self) -> bool:
        return not self.findings


class _Broken(SimulationError):
    """Stops a run because an invariant was violated."""


@dataclass(slots=True)
class _Parts:
    """The components that exist for the duration of a run."""

    world: World
    plan: Plan
    workload: Workload
    recorder: Recorder
    injector: Injector
    invariants: Invariants
    routing: RoutingWorkload | None
    mqtt: MqttWorkload | None
    sqs: SqsWorkload | None
    messaging: MessagingWorkload | None
    tiering: TieringWorkload | None = None
    backup: BackupWorkload | None = None
    findings: list[Finding] = field(default_factory=list)


def run_seed(options: RunOptions) -> RunResult:
    """Run one seed to its end; never raises for what the cluster does.

    Raises:
        KeyError: there is no such ablation.
    """
    # A world runs without the collector. Enabled while the world is still referenced, it would traverse all of it in
    # each generation before it could free anything.
    collects_garbage = gc.isenabled()
    gc.disable()
    try:
        return _run_standby(options) if _needs(options, "standby") else _run_cluster(options)
    finally:
        if collects_garbage:
            gc.enable()


def _run_cluster(options: RunOptions) -> RunResult:
    started_ns = perf_counter_ns()
    if _needs(options, "moves"):
        options = replace(options, brokers=max(options.brokers, MOVES_BROKERS_MIN))
    world_options = _draw_world(options)
    plan = options.plan or _with_requested_faults(_draw_plan(options), options)
    kafka = _draw_kafka(options)
    world = World(options.seed, replace(world_options, serves_kafka=kafka is not None))
    workload_options = replace(_draw_workload(options, world), kafka=kafka, moves=_needs(options, "moves"))
    recorder = Recorder(lambda: int(world.loop.time() * 1e9))
    workload = Workload(world, workload_options, recorder)
    beyond = options.mode == "beyond"
    allowed = AllowedDamage(world.nodes, damaged_nodes_max=None if beyond else 1)
    mqtt = MqttWorkload(world, workload.ledger, plan) if _needs(options, "mqtt") else None
    sqs = SqsWorkload(world, workload.ledger, plan) if _needs(options, "sqs") else None
    messaging = MessagingWorkload(world, workload.ledger, plan) if _needs(options, "messaging") else None
    outsiders = [part for part in (mqtt, sqs, messaging) if part is not None]
    names = [name for part in outsiders for name in part.clients()]
    injector = Injector(world, plan, allowed, lambda: workload.clients() + names, world.stream("faults"))
    invariants = Invariants(world, on_finding=lambda finding: stop_at(world, parts.findings, finding))
    routing = RoutingWorkload(world, workload.ledger, plan) if _needs(options, "routing") else None
    parts = _Parts(world, plan, workload, recorder, injector, invariants, routing, mqtt, sqs, messaging)
    invariants.exhaustion.is_on = options.exhaustion
    world.observers.append(invariants)
    if _needs(options, "tiering"):
        parts.tiering = TieringWorkload(world, workload, invariants.context, plan)
    if _needs(options, "backup"):
        parts.backup = _backup_beside(parts)
        names += parts.backup.clients()
    world.on_unexpected = _note_unexpected(parts)
    world.on_old_copy = invariants.excuse_weak_topics
    with contextlib.ExitStack() as stack:
        log = stack.enter_context(captured(world))
        hits = stack.enter_context(probes.counting())
        if options.ablation is not None:
            stack.enter_context(ablations.disabled(options.ablation))
        if mqtt is not None:
            stack.enter_context(lowered(mqtt.limits))
        for part in (sqs, messaging, parts.tiering, parts.backup):
            if part is not None:
                stack.enter_context(part.lowered())
        stack.enter_context(invariants.counting())
        stack.enter_context(workload.listening())
        if drive(world, lambda: _phases(parts, options.mode), parts.findings):
            _judge(parts, options)
    return RunResult(
        seed=options.seed,
        findings=tuple(parts.findings[:FINDINGS_MAX]),
        trace_hash=world.loop.trace_hash(),
        virtual_ms=world.now_ms,
        wall_ms=(perf_counter_ns() - started_ns) // 1_000_000,
        event_count=world.loop.event_count,
        probes=hits,
        plan=plan,
        derived=_derived(world_options, f"workload {workload_options.to_dict()}")
        + tuple(line for part in (*outsiders, parts.tiering, parts.backup) if part for line in part.derived),
        timeline=tuple(world.timeline.entries),
        statistics={**workload.statistics, **injector.statistics()},
        history=tuple(recorder.events),
        log=tuple(log.lines),
    )


def _backup_beside(parts: _Parts) -> BackupWorkload:
    assert parts.routing is not None and parts.mqtt is not None and parts.sqs is not None
    world, ledger = parts.world, parts.workload.ledger
    gateways = AmqpMessages(parts.routing._book), MqttMessages(parts.mqtt._book), SqsMessages(parts.sqs._shared)
    return BackupWorkload(world, ledger, parts.plan, [TopicRecords(world, ledger), *gateways])


def _run_standby(options: RunOptions) -> RunResult:
    """Run the phases of `standby.drill`."""
    started_ns = perf_counter_ns()
    findings: list[Finding] = []
    world_options, story = _draw_world(options), Story.draw(options.seed, options.duration_ms)
    plan = options.plan or story.plan(lambda stream: _draw_plan(options, stream))
    drill = Drill(options.seed, world_options, story, plan, lambda finding: stop_at(world, findings, finding))
    world: World = drill.world
    ablated = contextlib.nullcontext() if options.ablation is None else ablations.disabled(options.ablation)
    with captured(world) as log, probes.counting() as hits, ablated, drill.hooked():
        drive(world, drill.run, findings)
    return RunResult(
        seed=options.seed,
        findings=tuple(findings[:FINDINGS_MAX]),
        trace_hash=world.loop.trace_hash(),
        virtual_ms=world.now_ms,
        wall_ms=(perf_counter_ns() - started_ns) // 1_000_000,
        event_count=world.loop.event_count,
        probes=hits,
        plan=plan,
        derived=_derived(world.options, str(story)),
        timeline=tuple(world.timeline.entries),
        statistics=drill.statistics(),
        log=tuple(log.lines),
    )


def _needs(options: RunOptions, part: Part) -> bool:
    """Whether this part of the workload is wanted in any case."""
    profile = None if options.ablation is None else ablations.ABLATIONS[options.ablation].profile
    is_asked: bool = getattr(options, part) or (part in GATEWAYS and _needs(options, "backup"))
    return is_asked or (profile is not None and getattr(PROFILES[profile], part))


def _has_gateway(options: RunOptions) -> bool:
    return any(_needs(options, part) for part in GATEWAYS) or _needs(options, "messaging")


def _draw_world(options: RunOptions) -> WorldOptions:
    world_options = draw_world_options(random.Random(f"{options.seed}/settings"), brokers=options.brokers)
    if _needs(options, "racks"):
        world_options = replace(world_options, racks=random.Random(f"{options.seed}/racks").choice((2, 3)))
    if _needs(options, "routing"):
        shards = random.Random(f"{options.seed}/routing").choice((1, 2, 3))
        world_options = replace(world_options, settings={**world_options.settings, "queues.partitions": shards})
    if _needs(options, "mqtt"):
        settings = {**world_options.settings, **draw_mqtt_settings(random.Random(f"{options.seed}/mqtt"))}
        world_options = replace(world_options, settings=settings, serves_mqtt=True)
    if _needs(options, "tiering"):
        world_options = replace(world_options, settings={**world_options.settings, **TIERING_SETTINGS})
    if _has_users(options):
        world_options = replace(world_options, settings={**world_options.settings, **USERS_SETTINGS})
    return replace(world_options, serves_sqs=_needs(options, "sqs"))


def _has_users(options: RunOptions) -> bool:
    """The simulated clients of the other protocols have no credentials."""
    if not _needs(options, "messaging") or _needs(options, "kafka") or any(_needs(options, one) for one in GATEWAYS):
        return False
    return random.Random(f"{options.seed}/users").random() < USERS_SHARE


def _draw_workload(options: RunOptions, world: World) -> WorkloadOptions:
    drawn = WorkloadOptions.draw(world.stream("workload-options"), brokers=options.brokers)
    if _has_gateway(options):
        drawn = _thinned(drawn)
    if _needs(options, "schedules"):
        drawn = replace(drawn, schedules=True)
    if drawn.transactions is None and _needs(options, "transactions"):
        rng = world.stream("workload-options/transactions")
        drawn = replace(drawn, transactions=TransactionOptions.draw(rng, brokers=options.brokers))
    if drawn.queue is None and _needs(options, "queues"):
        drawn = drawn.with_queue(world.stream("workload-options/queue"))
    if drawn.transactions is not None:
        job_workers = world.stream("workload-options/jobs").choice([0, 1, 2, 3])
        drawn = replace(drawn, transactions=replace(drawn.transactions, job_workers=job_workers))
    if _needs(options, "tiering"):
        drawn = with_tiered_topics(drawn, world.stream("workload-options/tiering"), brokers=options.brokers)
    # Slow clients would only be in the way of a safeguard that is off.
    if drawn.admin is not None and options.ablation is None:
        share = world.stream("workload-options/quotas").random()
        if share < QUOTAS_SHARE:
            drawn = replace(drawn, admin=replace(drawn.admin, actions={**drawn.admin.actions, "alter_quotas": 3}))
    # An ablation keeps the plain names, with which its known seed was found.
    if options.ablation is None and (rng := world.stream("workload-options/names")).random() < AWKWARD_NAMES_SHARE:
        drawn = drawn.with_names(draw_names(rng))
    return drawn


def _thinned(drawn: WorkloadOptions) -> WorkloadOptions:
    """Keep one slow producer and the administrator. With all clients, a gateway's run takes far longer."""
    producer = replace(drawn.producers[0], records_per_s=5)
    return WorkloadOptions(topics=drawn.topics[:1], producers=(producer,), consumers=(), admin=drawn.admin)


def _draw_kafka(options: RunOptions) -> KafkaOptions | None:
    """Clients of Apache Kafka, if there are any; from a stream of its own, because nodes have to know before.

    With a safeguard off they would only be in the way, unless it is theirs.
    """
    rng = random.Random(f"{options.seed}/workload-options/kafka")
    is_drawn = rng.random() < KAFKA_SHARE and options.ablation is None and not _has_gateway(options)
    return KafkaOptions.draw(rng) if is_drawn or _needs(options, "kafka") else None


def _draw_plan(options: RunOptions, stream: str = "plan") -> Plan:
    """Draw from everything; with a safeguard off, from the faults in which it matters."""
    rng = random.Random(f"{options.seed}/{stream}")
    profile = None if options.ablation is None else ablations.ABLATIONS[options.ablation].profile
    if profile is not None and options.mode == "promised":
        return draw_profile_plan(profile, rng, brokers=options.brokers, duration_ms=options.duration_ms)
    return draw_plan(rng, brokers=options.brokers, duration_ms=options.duration_ms, mode=options.mode)


def _with_requested_faults(plan: Plan, options: RunOptions) -> Plan:
    """Each option has its own random stream, so it leaves the seed's other faults as they are."""
    if _needs(options, "old_copies"):
        plan = old_copies.with_old_copies(plan, random.Random(f"{options.seed}/old-copies"))
    if options.damaged_files:
        plan = file_damage.with_damaged_files(plan, random.Random(f"{options.seed}/damaged-files"))
    if options.exhaustion:
        plan = exhaustion.with_exhaustion(plan, random.Random(f"{options.seed}/exhaustion"))
    return plan


def drive(world: World, phases: Callable[[], Coroutine[Any, Any, None]], findings: list[Finding]) -> bool:
    """Run the world, and return whether it reached its end. What ends it early becomes a finding."""
    try:
        world.run(phases, time_ms_max=VIRTUAL_MS_MAX)
    except _Broken:
        pass
    except SimulationDeadlock as error:
        findings.append(Finding("deadlock", str(error), world.now_ms, "liveness"))
    except SimulationTimeUp as error:
        findings.append(Finding("time-up", str(error), world.now_ms, "liveness"))
    except SimulationError as error:
        findings.append(Finding("stuck", str(error), world.now_ms, "liveness"))
    else:
        return True
    return False


async def _phases(parts: _Parts, mode: Mode) -> None:
    world, workload, findings = parts.world, parts.workload, parts.findings
    await world.start()
    await workload.prepare()
    gateways = [one for one in (parts.routing, parts.mqtt, parts.sqs, parts.messaging) if one is not None]
    for gateway in gateways:
        await gateway.start()
    await workload.start()
    if parts.tiering is not None:
        parts.tiering.start()
    if parts.backup is not None:
        parts.backup.start()
    await parts.injector.run()
    excused = workload.excuse(**_hardships(parts))  # of topics that promise less, nothing is demanded in either mode
    if mode == "beyond":
        await workload.stop()
        return
    for outsider in (parts.mqtt, parts.sqs, parts.messaging):
        if outsider is not None:
            outsider.calm()
    findings += await workload.outlast_crowd(LIVENESS_TIMEOUT_MS)
    await workload.lift_quotas(LIVENESS_TIMEOUT_MS)
    if parts.backup is not None:
        await parts.backup.complete()
    findings += await workload.finish_moves(
        lambda: unfinished_moves(world, parts.invariants, frozenset(excused)), LIVENESS_TIMEOUT_MS
    )
    findings += await workload.probe_liveness(LIVENESS_TIMEOUT_MS)
    findings += await workload.catch_up_groups(LIVENESS_TIMEOUT_MS)
    await workload.finish_queue(parts.invariants.queues)
    await workload.stop()
    for gateway in gateways:
        # No finding yet: a simulated link carries one write at a time, and the gateway's clients can saturate it.
        await _converge(world, frozenset(excused))
        await gateway.finish()
    findings += await _converge(world, frozenset(excused))
    findings += await workload.drain()
    findings += await workload.check_schedules()
    findings += await workload.check_recurrences()
    findings += await workload.check_jobs()
    findings += check_at_rest(world)
    findings += await wait_for_retention(world)
    if parts.tiering is not None:
        await parts.tiering.store.finish()
    if parts.backup is not None:
        await parts.backup.finish()


def unfinished_moves(world: World, invariants: Invariants, excused: frozenset[str]) -> list[str]:
    """The moves and decommissions in progress, and the files that removed replicas have left behind."""
    view = ClusterView(world)
    moving = [
        f"{name} is still moving: {partition}"
        for name, partition in view.partitions()
        if partition.move is not None and name.rpartition("-")[0] not in excused
    ]
    if not excused:  # a broker cannot leave with the only copy of a partition that has lost its leader
        brokers = view.image().brokers.values()
        moving += [f"node {one.broker_id} is still leaving" for one in brokers if one.is_decommissioning]
    return moving + invariants.moves.leftovers()


def _hardships(parts: _Parts) -> dict[str, bool]:
    """Which kinds of faults struck, for topics that promise less than the default."""
    kinds = {entry.kind for entry in parts.world.timeline.entries}
    return {"power_loss": "power_loss" in kinds, "disk_damage": bool(kinds & {"damage", "wipe"})}


async def _converge(world: World, excused: frozenset[str]) -> list[Finding]:
    """Wait until every broker is active and every replica of every partition that promises anything is in sync."""
    deadline_ms = world.now_ms + CONVERGENCE_TIMEOUT_MS
    while (missing := not_converged(world, excused)) and world.now_ms < deadline_ms:
        await world.sleep_ms(50)
    return [Finding("no-convergence", detail, world.now_ms, "liveness") for detail in missing[:FINDINGS_MAX]]


def not_converged(world: World, excused: frozenset[str]) -> list[str]:
    """The brokers and partitions that have not recovered yet, except those of the excused topics."""
    members = [world.nodes[node_id] for node_id in ClusterView(world).member_ids()]
    inactive = [f"{node.name} is {node.state}" for node in members if not node.is_active]
    if inactive:
        return inactive
    if outside := ClusterView(world).voters_without_vote():
        return [f"{world.nodes[node_id].name} has not got its vote back" for node_id in outside]
    images = [node.node.loader.image for node in members if node.node is not None]
    if len({image.offset for image in images}) > 1:
        return [f"metadata offsets differ: {[image.offset for image in images]}"]
    return [
        f"{topic.name}-{number}: in-sync replicas {list(partition.in_sync_replicas)} of {list(partition.replicas)}"
        + ("" if partition.move is None else f", during {partition.move}")
        for topic in images[0].topics.values()
        for number, partition in topic.partitions.items()
        if topic.name not in excused and sorted(partition.in_sync_replicas) != sorted(partition.replicas)
    ]


def _judge(parts: _Parts, options: RunOptions) -> None:
    """Check the history of the clients, and take what they noticed beside it."""
    is_promised = options.mode == "promised"
    for finding in parts.workload.findings:
        if finding not in parts.findings and (is_promised or finding.name not in LOSSES):
            parts.findings.append(finding)
    tolerated = frozenset[str]() if is_promised else LOSSES
    if options.ablation is not None:
        tolerated -= ablations.ABLATIONS[options.ablation].expected
    events = parts.workload.checked_events(is_drained=is_promised)
    report = check(events, CheckOptions(drain_required=is_promised, tolerated=tolerated))
    for anomaly in report.anomalies:
        detail = f"{anomaly.key}: {anomaly.detail}"
        parts.findings.append(Finding(anomaly.name, detail, parts.world.now_ms, "history"))


def stop_at(world: World, findings: list[Finding], finding: Finding) -> None:
    """A run ends at the first broken invariant."""
    findings.append(finding)
    world.timeline.note("finding", name=finding.name, detail=finding.detail)
    world.loop.fail(_Broken(str(finding)))


def _note_unexpected(parts: _Parts) -> Any:
    def unexpected(what: str, error: BaseException | None) -> None:
        detail = f"{what}: {error!r}"
        parts.findings.append(Finding("unexpected-error", detail, parts.world.now_ms, "crash"))
        parts.world.loop.fail(_Broken(detail))

    return unexpected


def _derived(world: WorldOptions, *more: str) -> tuple[str, ...]:
    lines = [f"{key} = {value}" for key, value in sorted(world.settings.items())]
    lines.append(f"link delay {world.link_delay_ms} ms, disk latency {world.disk_latency_ms} ms")
    return (*lines, *more)

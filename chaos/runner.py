"""One run: a cluster, clients, faults; then everything heals, is read out, and is judged.

    preflight   faults that the target cannot do here are named and left out
    load        clients at work while faults strike and an operator carries out the operations
    settle      every fault undone; all replicas in sync within a time limit
    drain       a fresh client reads everything
    verdict     histories merged, checked, reported

If the operator took a backup, a second run restores it into a new cluster before the verdict, and must pass too.
With a standby, the load ends with the loss of the whole cluster, and the second run continues on the promoted standby.

Files are written as the run goes on, so a run that is cut short still says what happened.
"""

from __future__ import annotations

import asyncio
import json
import os
import platform
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Coroutine, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, Final

import msgspec

from chaos.foreign.clients import ForeignKind, Unavailable
from chaos.full_disks import TOPIC_PREFIX
from chaos.histories import (
    check_history,
    events_of,
    incidents,
    is_read_out,
    merge,
    missing_rights,
    promised_ends,
)
from chaos.identity import NOBODY, Identity
from chaos.interfaces import SLOW_TARGET_FACTOR, ClusterOptions, FaultFailed, RunFiles, Target
from chaos.kinds import KINDS, ActiveFault
from chaos.object_store.run_store import RunStore
from chaos.operations.restored import Backup, drained_values, inherited_history, record_offsets
from chaos.operations.standby import Standby
from chaos.operations.steps import Operator
from chaos.ports import DEFAULT_PORTS, PortRange
from chaos.processes import ClientProcesses
from chaos.report import write_report
from chaos.report.logged_exceptions import logged_exceptions
from chaos.report.logged_probes import missed_probes
from chaos.report.losses import Losses
from chaos.report.verdicts import VERDICTS, Verdict
from chaos.roles import ROLES
from chaos.scenario import Clients, Fault, Scenario
from chaos.security import ROOT, STRANGER, TARGETS as SECURE_TARGETS, Security
from chaos.watching import ClusterWatch, record_memory
from chaos.workloads import WORKLOADS
from chaos.workloads.recording import HistoryWriter
from chaos.workloads.worker import Options
from logcluster import __version__
from logcluster.client.client import Client, connect
from logcluster.core.metadata.feature_levels import FEATURE_LEVEL_MAX
from logcluster.model.errors import LogClusterError
from logcluster.model.text import count_text, list_text
from logcluster.testing.devcluster.processes import log_tail
from logcluster_sim.check.history import write_history

DRAIN_GRACE_S: Final = 60.0
PROOF_TIMEOUT_S: Final = 330.0
ABLATED_DRAIN_MS: Final = 15_000
"""Without a safeguard, what was acknowledged may be gone for good, and is not waited for as long."""
UNDO_TIMEOUT_S: Final = 60.0
CLIENTS_START_TIMEOUT_S: Final = 60.0
RESTORE_TIMEOUT_S: Final = 120.0
Progress = Callable[[str], None]


@dataclass(slots=True)
class Outcome:
    """How a run ended.

    Args:
        is_ablated: the brokers had a deliberate defect, which the checker had to find.
    """

    scenario: str
    verdict: Verdict
    reasons: list[str] = field(default_factory=list)
    anomalies: dict[str, int] = field(default_factory=dict)
    figures: dict[str, Any] = field(default_factory=dict)
    files: RunFiles | None = None
    losses: Losses = field(default_factory=Losses)
    is_ablated: bool = False

    @property
    def status(self) -> int:
        """The exit status."""
        return VERDICTS[self.verdict].status


def _client_options(scenario: Scenario) -> list[Options]:
    return [msgspec.convert(each.options, WORKLOADS[each.workload].options_type) for each in scenario.clients]


def programs_of(scenario: Scenario) -> list[ForeignKind]:
    """Return the programs that a scenario's clients start."""
    return list(dict.fromkeys(program for options in _client_options(scenario) for program in options.programs()))


class Run:
    """One run of one scenario; `execute` it once.

    Args:
        security: the cluster has TLS and users; None: it has neither.
        ports: the only ones on which brokers, clients and the object store listen.
        progress: called with a line for each thing that happens.
        source: the finished run whose backup or standby this one uses instead of creating topics and users.
        operate: replaces the scenario's operations. It is called when all clients work, and the load ends with it.
    """

    def __init__(
        self,
        scenario: Scenario,
        target: Target,
        directory: Path,
        *,
        seed: int,
        security: Security | None = None,
        ports: PortRange = DEFAULT_PORTS,
        progress: Progress = lambda line: None,
        source: Run | None = None,
        operate: Callable[[], Coroutine[None, None, None]] | None = None,
    ) -> None:
        self.scenario = scenario
        self._topics = sorted(name for name in scenario.topics if not name.startswith(TOPIC_PREFIX))
        """Those that clients use."""
        self.target = target
        self.seed = seed
        self.files = RunFiles(directory)
        self._security = security
        self._ports = ports
        self._history: HistoryWriter | None = None
        """What the suite itself has to tell the checker."""
        self._progress = progress
        self._problems: list[str] = []
        """Why the run is not what its scenario says."""
        self._missed_limits: list[str] = []
        self._restored_anomalies: dict[str, int] = {}
        self._fault_number = 0
        self._skipped: dict[str, str] = {}
        self._being_undone: dict[int, Sequence[int]] = {}
        """The brokers of each fault that is being undone, by its number."""
        self._late: set[int] = set()
        """Brokers that were not back in time after a fault, which says nothing about how they are."""
        self._began_ns = 0
        self._source = source
        self._own_operations = operate
        self._backup: Backup | None = None
        self._store: RunStore | None = None
        self._client: Client | None = None
        self._standby = Standby(target, RunFiles(self.files.restored)) if scenario.standby_brokers else None
        self._is_promoted = source is not None and source._standby is not None
        """The target is the source's standby, which is running."""

    async def execute(self) -> Outcome:
        """Do all of it; leaves nothing running, whatever happens. Cancellation: everything is ended, no verdict."""
        try:
            return await self._execute()
        finally:
            if self._standby is not None:
                await self._standby.stop()

    async def _execute(self) -> Outcome:
        self.files.directory.mkdir(parents=True, exist_ok=True)
        self.files.histories.mkdir(exist_ok=True)
        self._look_ahead()
        async with AsyncExitStack() as stack:
            self._history = HistoryWriter(self.files.histories / "suite.jsonl", "suite")
            stack.callback(self._history.close)
            self._store = RunStore.start(stack, self._ports) if self.scenario.object_store else None
            stack.push_async_callback(self.target.stop)
            await self._start_clusters()
            self._write_run()
            clients = ClientProcesses(self.target, self.files.histories, identity_of=self._identity, ports=self._ports)
            stack.push_async_callback(clients.kill_all)
            client = self._client = await self._prepare(stack, clients)
            watch = ClusterWatch(self.target, client, groups=self._groups(), path=self.files.states)
            await watch.look()
            watching = asyncio.create_task(watch.run())
            stack.callback(watching.cancel)
            if self._security is not None:
                changing = self._security.keep_changing(client, self._topics, Random(self.seed))
                stack.callback(asyncio.create_task(changing).cancel)
            await self._run_each(clients, self.scenario.preparations, "preparing")
            if self._standby is not None:
                await self._standby.catch_up()
            await self._load(watch, clients)
            if self._standby is not None:
                await self._fail_over(self._standby)
            await self._settle(watch)
            if self.scenario.release:
                await self._end_upgrade(client, watch, clients)
            if self.scenario.stopped_before_proofs:  # a client that was just restarted cannot stop cleanly yet
                await self._wait_for_clients(clients)
            ending = [name for name, worker in WORKLOADS.items() if worker.ends_with_faults]
            await clients.stop([*ending, *self.scenario.stopped_before_proofs])
            await self._run_each(clients, self.scenario.proofs, "verifying")
            self._progress("stopping the clients")
            await clients.stop()
            await self._drain(clients)
            self._problems += [f"a client failed: {crash}" for crash in clients.crashes]
            if self._security is not None and not self._security.change_count:
                self._problems.append("no permissions were changed during the run")
            if self._store is not None:
                self._progress("deleting the topics")
                self._problems += await self._store.finish(client)
        if self._backup is not None:
            await self._check_backup()
        if self._source is not None:
            restored = drained_values(events_of(self._histories()))
            self._source._write_inherited_history(self.files.histories / "source.jsonl", restored)
        return self._judge()

    async def _run_each(self, clients: ClientProcesses, steps: Sequence[Clients], activity: str) -> None:
        for step in steps:
            self._progress(f"{activity}: {step.workload}")
            if not await clients.run_to_end(step.workload, step.workload, step.options, self.seed, PROOF_TIMEOUT_S):
                self._problems.append(f"{step.workload} did not succeed")

    # -- before --------------------------------------------------------------------------------------------------

    async def _start_clusters(self) -> None:
        if not self._is_promoted:
            self._progress("starting the cluster")
            await self.target.start(self._cluster_options(), self.files.nodes)
        if self._standby is not None:
            self._progress("starting the standby")
            scenario = self.scenario
            options = ClusterOptions(brokers=scenario.standby_brokers, settings=scenario.settings, ports=self._ports)
            await self._standby.start(options)

    async def _prepare(self, stack: AsyncExitStack, clients: ClientProcesses) -> Client:
        """Create or restore the users and topics, and connect as the administrator."""
        source, bootstrap = self._source, self.target.bootstrap()
        if source is not None and not self._is_promoted:
            self._progress("restoring the backup")
            await clients.run_command("backup", "restore", str(source.files.backup), timeout_s=RESTORE_TIMEOUT_S)
        elif self._security is not None:
            await self._security.create_users(bootstrap, self._workloads())
        client = await stack.enter_async_context(connect(bootstrap, **self._identity(ROOT).connecting()))
        if source is None:
            await self._create_topics(client)
        else:
            assert self._history is not None
            plain_groups = set(source._groups()) - set(self._groups())
            await record_offsets(client, self._history, sorted(plain_groups), self._topics)
        return client

    def _identity(self, user: str) -> Identity:
        return NOBODY if self._security is None else self._security.identity(user)

    def _workloads(self) -> dict[str, list[dict[str, Any]]]:
        """The options of all clients that there will be, by workload."""
        found: dict[str, list[dict[str, Any]]] = {"probe": [{"topics": self._topics}], "drain": [{}], STRANGER: [{}]}
        for clients in self.scenario.clients:
            found.setdefault(clients.workload, []).append({"topics": self._topics, **clients.options})
        for step in [*self.scenario.preparations, *self.scenario.proofs]:
            found.setdefault(step.workload, []).append(step.options)
        return found

    def _look_ahead(self) -> None:
        supported = {item.name: item for item in self.target.preflight()}
        for name in self.scenario.capabilities():
            item = supported.get(name)
            if item is None or not item.is_supported:
                self._skipped[name] = "not supported by this target" if item is None else item.reason
        missing = sorted(self.scenario.indispensable() & self._skipped.keys())
        if missing:
            why = "; ".join(self._skipped[name] for name in missing)
            raise FaultFailed(f"the target {self.target.name} cannot run {self.scenario.name}: {why}")
        if self._standby is not None and (self._security is not None or self.target.name != self._standby.target.name):
            raise FaultFailed(f"a standby requires --target {self._standby.target.name}, without --secure")
        if self._security is not None and (self.target.name not in SECURE_TARGETS or self.scenario.release):
            raise FaultFailed(
                f"--secure requires --target {' or '.join(sorted(SECURE_TARGETS))}, and a scenario without a `release`"
            )
        # A client would miss the faults while it builds, and cannot download from inside a network namespace.
        for program in programs_of(self.scenario):
            try:
                program.build()
            except Unavailable as error:
                raise FaultFailed(f"{program.name} cannot be built: {error}") from error

    def _cluster_options(self) -> ClusterOptions:
        scenario = self.scenario
        brokers_max = max(scenario.brokers + scenario.added_brokers, scenario.restored_brokers)
        secure = {} if self._security is None else self._security.settings(brokers_max)
        tiering = {} if self._store is None else {"tiering": self._store.settings()}
        return ClusterOptions(
            brokers=scenario.brokers,
            machines=scenario.machines,
            settings={**scenario.settings, **secure, **tiering},
            is_disk_lazy=scenario.lazy_disk,
            ablations=tuple(scenario.ablations),
            disk_bytes_max=scenario.disk_mib_max << 20 or None,
            release=scenario.release,
            spare_brokers=scenario.added_brokers,
            store_endpoint="" if self._store is None else self._store.proxy.endpoint,
            ports=self._ports,
        )

    def _write_run(self) -> None:
        now_ns = time.monotonic_ns()
        self._began_ns = now_ns if self._source is None else self._source._began_ns
        command = self.scenario.command or f"run {self.scenario.name}"
        facts = {
            "scenario": self.scenario.name,
            "description": self.scenario.description,
            "seed": self.seed,
            "target": self.target.name,
            "brokers": list(self.target.broker_ids),
            "duration_s": self.scenario.duration_s,
            "version": __version__,
            "python": platform.python_version(),
            "machine": f"{platform.system()} {platform.release()}, {os.cpu_count()} CPUs",
            "ablations": self.scenario.ablations,
            "skipped": self._skipped,
            "fault_count": len(self.scenario.strikes(self.seed)),
            "bounds": msgspec.to_builtins(self.scenario.bounds),
            "expected_anomalies": self.scenario.expected_anomalies,
            "excused_topics": self._excused_topics(),
            "began": {"monotonic_ns": self._began_ns, "wall_ns": time.time_ns() - (now_ns - self._began_ns)},
            "command": f"python -m chaos {command} --target {self.target.name} --seed {self.seed}"
            + (" --secure" if self._security is not None else ""),
        }
        self.files.run.write_text(json.dumps(facts, indent=2) + "\n", encoding="utf-8")

    def _groups(self) -> Sequence[str]:
        return sorted({group for options in _client_options(self.scenario) for group in options.coordinated_groups()})

    async def _create_topics(self, client: Client) -> None:
        for name, topic in self.scenario.topics.items():
            await client.admin.create_topic(
                name,
                partitions=topic.partitions,
                replication_factor=min(topic.replication_factor, self.scenario.brokers),
                config=topic.config,
            )

    # -- load ----------------------------------------------------------------------------------------------------

    async def _load(self, watch: ClusterWatch, clients: ClientProcesses) -> None:
        scenario = self.scenario
        self._progress("starting the clients")
        if self.scenario.has_probe:
            await clients.add("probe", "probe", {"topics": self._topics}, self.seed)
        if self._security is not None:
            await clients.add(STRANGER, STRANGER, {"topics": self._topics, **scenario.stranger_options}, self.seed)
        names: Counter[str] = Counter()
        for kind in scenario.clients:
            for _ in range(kind.count):
                name = f"{kind.workload}-{names[kind.workload]}"
                names[kind.workload] += 1
                options = {"topics": self._topics, **kind.options}
                await clients.add(name, kind.workload, options, self.seed * 100 + names.total())
        await self._wait_for_clients(clients)
        planned = scenario.strikes(self.seed)
        self._progress(f"load for {scenario.duration_s:.0f} s, with {count_text(len(planned), 'fault')}")
        began_s = time.monotonic()
        turns: defaultdict[int | str, asyncio.Lock] = defaultdict(asyncio.Lock)
        async with asyncio.TaskGroup() as strikes:  # whatever ends it, every fault is undone before it is left
            end_s = began_s + scenario.duration_s
            if scenario.bounds.memory_growth_mib_max:
                strikes.create_task(record_memory(self.target, self.files.memory, until_s=end_s))
            operate = self._own_operations or (partial(self._operate, clients, end_s) if scenario.operations else None)
            operating = None if operate is None else strikes.create_task(operate())
            for at_s, fault in planned:
                await self._wait_until(began_s + at_s, clients, unless=operating)
                if operating is not None and operating.done():
                    break
                turn = turns[fault.kind if fault.kind == "store-failure" else 0 if scenario.in_turn else id(fault)]
                strikes.create_task(self._strike_in_turn(turn, fault, watch, clients))
            await self._wait_until(end_s, clients, unless=operating)

    async def _operate(self, clients: ClientProcesses, end_s: float) -> None:
        """Carry out the operations in order. They are recorded like faults, so the report relates gaps to them."""
        operator = Operator(
            self.target, clients, self.files.backup, client=self._client, disk_mib=self.scenario.disk_mib_max
        )
        for operation in self.scenario.operations:
            await asyncio.sleep(operation.after_s)
            self._fault_number += 1
            number, entry = self._fault_number, Fault(kind=operation.kind, role="operator")
            self._note(number, entry, "begin", [], "")
            try:
                detail = await operator.perform(operation, timeout_s=end_s - time.monotonic())
            except FaultFailed as error:
                self._note(number, entry, "failed", [], str(error))
                return
            self._progress(detail)
            self._note(number, entry, "end", [], detail)
            self._backup = operator.backup

    async def _wait_for_clients(self, clients: ClientProcesses) -> None:
        """A dozen interpreters take some seconds to start, and a fault that meets nobody proves nothing."""
        deadline_s = time.monotonic() + CLIENTS_START_TIMEOUT_S
        while waiting := clients.not_started():
            clients.note_crashes()
            if clients.crashes or time.monotonic() > deadline_s:
                self._problems.append(f"clients did not start: {', '.join(waiting)}")
                return
            await asyncio.sleep(0.1)

    async def _wait_until(self, at_s: float, clients: ClientProcesses, *, unless: asyncio.Task[None] | None) -> None:
        while (left_s := at_s - time.monotonic()) > 0 and not (unless is not None and unless.done()):
            clients.note_crashes()
            await asyncio.sleep(min(1.0, left_s))

    async def _strike_in_turn(
        self, turn: asyncio.Lock, fault: Fault, watch: ClusterWatch, clients: ClientProcesses
    ) -> None:
        """A fault that repeats waits for its own undoing: on a slow machine, brokers may still be coming back."""
        async with turn:
            struck = await self._strike(fault, watch, clients)
            if self.target.is_slow or self.scenario.awaits_ready:
                try:
                    await self.target.wait_ready(struck)
                except FaultFailed as error:
                    self._problems.append(str(error))

    async def _strike(self, fault: Fault, watch: ClusterWatch, clients: ClientProcesses) -> Sequence[int]:
        """Do it and undo it; returns the brokers that it struck."""
        self._fault_number += 1
        number = self._fault_number
        kind = KINDS[fault.kind]
        rng = Random(f"{self.seed}/{self.scenario.name}/strike/{number}")
        if kind.capability in self._skipped:
            self._note(number, fault, "skipped", [], self._skipped[kind.capability])
            return ()
        brokers = await self._choose(fault, watch, rng)
        if not brokers and fault.role != "clients":
            self._note(number, fault, "skipped", [], f"no broker currently has the role {fault.role}")
            return ()
        options = {**kind.options, **fault.options}
        active = ActiveFault(self.target, clients, brokers, options, rng, self._standby, self._store, self._client)
        began_s = time.monotonic()
        self._note(number, fault, "begin", brokers, "")
        try:
            detail = await kind.begin(active)
            whom = f" ({list_text('broker', brokers)})" if brokers else ""
            self._progress(f"{fault.kind} {fault.role}{whom}: {detail}")
            await asyncio.sleep(max(0.0, fault.lasts_s - (time.monotonic() - began_s)))
        except (FaultFailed, LogClusterError, OSError) as error:
            self._problems.append(f"fault {number} ({fault.kind} {brokers}) failed: {error}")
            self._note(number, fault, "failed", brokers, str(error))
            detail = ""
        finally:
            await self._undo(number, fault, active)
        self._note(number, fault, "end", brokers, detail)
        return brokers

    async def _choose(self, fault: Fault, watch: ClusterWatch, rng: Random) -> Sequence[int]:
        """Bind the role. Killing a broker that another fault is restarting would make that restart fail."""
        while True:
            brokers = ROLES[fault.role](watch.state.without(fault.spares), rng)
            if all(set(brokers).isdisjoint(others) for others in self._being_undone.values()):
                return brokers
            await asyncio.sleep(0.1)

    async def _undo(self, number: int, fault: Fault, active: ActiveFault) -> None:
        timeout_s = UNDO_TIMEOUT_S * (SLOW_TARGET_FACTOR if self.target.is_slow else 1)
        self._being_undone[number] = active.brokers
        for undo in active.undo:
            try:
                await asyncio.wait_for(undo(), timeout_s)
            except (FaultFailed, OSError, TimeoutError) as error:
                self._problems.append(f"fault {number} ({fault.kind}) could not be undone: {error!r}")
                self._late.update(active.brokers if isinstance(error, TimeoutError) else ())
        del self._being_undone[number]

    def _note(self, number: int, fault: Fault, phase: str, nodes: Sequence[int], detail: str) -> None:
        line = {
            "t_ns": time.monotonic_ns(),
            "number": number,
            "kind": fault.kind,
            "phase": phase,
            "nodes": list(nodes),
            "role": fault.role,
            "detail": detail,
        }
        with self.files.faults.open("a", encoding="utf-8") as file:
            file.write(json.dumps(line) + "\n")

    # -- after ---------------------------------------------------------------------------------------------------

    async def _drain(self, clients: ClientProcesses) -> None:
        self._progress("reading all partitions")
        limit_s = self.scenario.drain_s_max
        options = {
            "topics": self._topics,
            "ends": promised_ends(events_of(self._histories())),
            "timeout_ms": ABLATED_DRAIN_MS if self.scenario.ablations else int(limit_s * 1_000),
        }
        if not await clients.run_to_end("drain", "drain", options, self.seed, limit_s + DRAIN_GRACE_S):
            self._problems.append("the final read of all partitions was incomplete")

    async def _fail_over(self, standby: Standby) -> None:
        self._fault_number += 1
        number, entry, brokers = self._fault_number, Fault(kind="fail-over", role="all"), self.target.broker_ids
        self._progress("losing the cluster, and promoting the standby")
        self._note(number, entry, "begin", brokers, "")
        self._backup = await standby.take_over()
        self._note(number, entry, "end", brokers, "all brokers killed; logcluster standby promote --force")

    async def _settle(self, watch: ClusterWatch) -> None:
        self._progress("waiting until all replicas are in sync")
        await self.target.heal_links()
        await self._revive()
        replicas = max(topic.replication_factor for topic in self.scenario.topics.values())
        deadline_s = time.monotonic() + self.scenario.settle_s_max
        while not await watch.is_settled(replicas):
            if time.monotonic() > deadline_s:
                self._missed_limits.append(
                    f"not all replicas were in sync {self.scenario.settle_s_max:.0f} s after the last fault"
                )
                return
            await asyncio.sleep(0.2)

    async def _revive(self) -> None:
        """Start who is down. Every fault was undone, so a broker that is down has stopped by itself."""
        for broker_id in self.target.broker_ids:
            if self.target.is_running(broker_id):
                continue
            if self._history is not None and broker_id not in self._late:
                said = log_tail(self.target.log_path(broker_id), lines_max=3)
                self._history.note("node_ended", broker_id, said or "no log output")
            try:
                await self.target.start_broker(broker_id, wait=False)
            except FaultFailed as error:
                self._problems.append(str(error))

    async def _end_upgrade(self, client: Client, watch: ClusterWatch, clients: ClientProcesses) -> None:
        """Wait until the cluster writes what only this version can read, and have everybody read it after a crash."""
        behind = [str(broker_id) for broker_id in self.target.broker_ids if self.target.runs_release(broker_id)]
        if behind:
            self._problems.append(
                f"brokers not upgraded: {', '.join(behind)} (cluster size {len(self.target.broker_ids)})"
            )
            return
        hindrance = ""
        try:
            async with asyncio.timeout(self.scenario.settle_s_max):
                while (
                    told := await client.admin.upgrade_cluster(validate_only=True)
                ).feature_level < FEATURE_LEVEL_MAX:
                    hindrance = told.hindrance
                    await asyncio.sleep(0.2)
        except (LogClusterError, TimeoutError) as error:
            self._problems.append(
                f"the brokers were upgraded, but the feature level did not rise: {hindrance or repr(error)}"
            )
            return
        self._progress(f"the feature level is {FEATURE_LEVEL_MAX}")
        await self._strike(Fault(kind="kill", role="all", lasts_s=0.5), watch, clients)
        await self._settle(watch)

    async def _check_backup(self) -> None:
        restored = Run(
            self.scenario.after_restore(),
            self.target if self._standby is None else self._standby.target,
            self.files.restored,
            seed=self.seed + 1,
            security=self._security,
            ports=self._ports,
            progress=lambda line: self._progress(f"restored cluster: {line}"),
            source=self,
        )
        try:
            outcome = await restored.execute()
        except (FaultFailed, LogClusterError) as error:
            outcome = Outcome(restored.scenario.name, "invalid", [str(error)])
        self._restored_anomalies = outcome.anomalies
        reasons = self._missed_limits if outcome.verdict == "bounds" else self._problems
        reasons.extend(f"restored cluster (see restored/report.html): {reason}" for reason in outcome.reasons)

    def _write_inherited_history(self, path: Path, restored: set[str]) -> None:
        """Write the part of this run's history that binds the cluster restored from its backup."""
        assert self._backup is not None
        with path.open("w", encoding="utf-8") as file:
            write_history(inherited_history(merge(self._histories()), self._backup, restored), file)

    def _judge(self) -> Outcome:
        self._progress("checking what the clients saw")
        facts = json.loads(self.files.run.read_text(encoding="utf-8"))
        facts["ended"] = {"monotonic_ns": time.monotonic_ns(), "wall_ns": time.time_ns()}
        facts["problems"] = self._problems
        facts["missed_limits"] = self._missed_limits
        facts["restored_anomalies"] = self._restored_anomalies
        self.files.run.write_text(json.dumps(facts, indent=2) + "\n", encoding="utf-8")
        return judge(self.files)

    def _histories(self) -> list[Path]:
        return sorted(self.files.histories.glob("*.jsonl"))

    def _excused_topics(self) -> list[str]:
        """Topics that promise nothing: acknowledged from page caches, in a run in which all may lose their power."""
        if not self.scenario.lazy_disk:
            return []
        return [name for name, topic in self.scenario.topics.items() if topic.config.get("flush.mode") == "async"]


def judge(files: RunFiles) -> Outcome:
    """Check the histories of a run that is over, and write its report; again, if it was done before.

    Raises:
        FaultFailed: the directory holds no run.
    """
    try:
        facts = json.loads(files.run.read_text(encoding="utf-8"))
    except (OSError, json.JSONDecodeError) as error:
        raise FaultFailed(f"{files.directory} does not contain a finished run: {error}") from None
    events = merge(sorted(files.histories.glob("*.jsonl")))
    is_complete = is_read_out(events)
    # A final read that ran out of time has not seen the last writes, although they may be there.
    # Those beyond the end of a log are `lost-write` all the same.
    tolerated = () if is_complete else ("unseen",)
    report = check_history(events, files.history, excused_topics=facts.get("excused_topics", ()), tolerated=tolerated)
    problems = [
        *facts.get("problems", ()),
        *(f"{event.client}: {event.f}: {event.error}" for event in [*incidents(events), *missing_rights(events)]),
    ]
    if not facts.get("ablations"):
        problems += logged_exceptions(files.nodes)
    if facts.get("target") not in ("containers", "pods"):
        problems += missed_probes(files.nodes, facts.get("bounds", {}).get("probes", ()))
    del events  # hours of them are gigabytes, and the report reads what it needs again
    result = write_report(
        files,
        report,
        problems=problems,
        missed_limits=facts.get("missed_limits", ()),
        restored_anomalies=facts.get("restored_anomalies"),
        is_read_out=is_complete,
        bounds=facts.get("bounds"),
        expected_anomalies=facts.get("expected_anomalies", ()),
    )
    return Outcome(
        facts["scenario"],
        result.verdict,
        result.reasons,
        result.anomalies,
        result.figures,
        files,
        result.losses,
        is_ablated=bool(facts.get("expected_anomalies")),
    )

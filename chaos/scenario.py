"""Scenarios: what clients do, what is done to the cluster meanwhile, and what must come of it; a TOML file each.

    name = "leader-kill"
    description = "Partition leaders are killed with -9 under load."
    duration_s = 30

    [topics.orders]
    partitions = 6
    config = { "min.insync.replicas" = "2" }

    [[clients]]
    workload = "append"
    count = 2
    options = { topics = ["orders"] }

    [[faults]]
    kind = "kill"
    role = "leader"
    at_s = 5
    every_s = 8
    lasts_s = 2

Topics whose names begin with `filler-` are only there: nobody writes to them, and reports leave them out.

A fault with `every_s` strikes again and again until `until_s` (the end of the run by default). With `in_turn` faults
never overlap: each waits until the one before it was undone. Failures of the object store wait only for each other.
Unknown names, kinds, roles and options are refused when the file is read.

`[[operations]]` are an operator's steps. They run in order, beside the faults, and the load ends after the last one;
`duration_s` is then their time limit.

    [[operations]]
    kind = "command"
    words = ["cluster", "rebalance", "--wait"]
"""

from __future__ import annotations

import tomllib
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any, Final

import msgspec

from chaos.kinds import KINDS
from chaos.roles import ROLES

DIRECTORY: Final = Path(__file__).parent / "scenarios"
RESTORED_DURATION_S: Final = 5.0


class ScenarioError(ValueError):
    """A scenario cannot be used; says which, where and why."""


class Topic(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A topic that exists before anything happens."""

    partitions: int = 6
    replication_factor: int = 3
    config: dict[str, str] = {}


class Clients(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Client processes of one kind; `options` are the workload's (see chaos/workloads)."""

    workload: str
    count: int = 1
    options: dict[str, Any] = {}


class Fault(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A fault, once or again and again.

    Args:
        role: whom it strikes, a key of `ROLES`; bound at the moment it strikes.
        lasts_s: until it is undone; a killed broker is started again then.
        jitter_s: each time is moved by up to so much, drawn from the run's seed.
        spares: brokers that it never strikes.
        options: the kind's, see `KINDS`.
    """

    kind: str
    role: str = "leader"
    at_s: float = 3.0
    every_s: float = 0.0
    until_s: float = 0.0
    lasts_s: float = 2.0
    jitter_s: float = 0.0
    spares: list[int] = []
    options: dict[str, Any] = {}


class _Operation(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, tag_field="kind"):
    """A step of the operator. It starts `after_s` seconds after the previous one has ended."""

    after_s: float = 1.0

    @property
    def kind(self) -> str:
        return str(self.__struct_config__.tag)


class AddBroker(_Operation, frozen=True, kw_only=True, tag="add-broker"):
    """Starts a new broker with the next ID."""


class Decommission(_Operation, frozen=True, kw_only=True, tag="decommission"):
    """Decommissions a broker, and then stops it for good."""

    broker: int


class Command(_Operation, frozen=True, kw_only=True, tag="command"):
    """Runs a `logcluster` command."""

    words: list[str]


class TakeBackup(_Operation, frozen=True, kw_only=True, tag="backup"):
    """Takes a backup. After the run, the latest one is restored into a new cluster, where the workloads continue."""


class OutgrowDisks(_Operation, frozen=True, kw_only=True, tag="outgrow-disks"):
    """Waits until a topic's records in the object store exceed `times` the size of all brokers' disks together."""

    topic: str
    times: int


Operation = AddBroker | Decommission | Command | TakeBackup | OutgrowDisks


class Bounds(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """What is missed makes the run fail, beside any anomaly; 0: no bound.

    Args:
        gap_s_max: how long writes to a partition may stop, p99 over the faults that stopped them.
        gap_s_max_of: the same for some kinds of faults, by kind.
        pause_s_max: how long a client may go without an acknowledgement from a partition or queue while a fault
            lasts; see `chaos.report.pauses`.
        keeps_leaders: no leader or leader epoch may change once the first fault has begun.
        availability_percent_min: seconds in which every probe of a partition was acknowledged in time.
        faults_min: how many faults of a kind must have been injected.
        memory_growth_mib_max: how much the brokers' memory may grow; see `chaos.report.memory`.
        probes: the states of `logcluster.model.probes` that a broker must reach. Containers and pods report none.
    """

    gap_s_max: float = 0.0
    gap_s_max_of: dict[str, float] = {}
    pause_s_max: float = 0.0
    keeps_leaders: bool = False
    availability_percent_min: float = 0.0
    acked_records_min: int = 1
    faults_min: dict[str, int] = {}
    memory_growth_mib_max: int = 0
    probes: list[str] = []


class Scenario(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A chaos scenario: the topics, clients, faults and bounds of one run.

    Args:
        machines: number of simulated machines for the brokers (see `ClusterOptions`); 0 leaves it unspecified.
        settings: additions to every node.toml, as section -> key -> value.
        lazy_disk: whether a killed broker loses its unsynced data; required for power loss.
        disk_mib_max: size of each broker's filesystem; 0 is unlimited.
        object_store: whether the brokers have a store. At the end, all topics are deleted, and it must become empty.
        excuses: "power-loss" or "disk-damage". Topics without guarantees under these faults are not checked.
        release: a commit whose code all brokers start with (see `chaos.releases`). The run fails unless `upgrade`
            faults move all brokers to the current code and the feature level rises.
        in_turn: whether each fault waits until the previous one has been undone, even on a slow machine.
        awaits_ready: whether a fault counts as undone only when its brokers are ready again.
        has_probe: whether a Python client measures availability. Its writes also end the gaps of other clients.
        ablations: safeguards that are disabled in every broker that runs the current code.
        expected_anomalies: with ablations, the run passes if at least one of these is found.
        preparations: clients that run to completion before the other clients start. Each must succeed.
        proofs: clients that run to completion after the faults, while the other clients continue. Each must succeed.
        stopped_before_proofs: workloads that end with the faults, and not with the run.
        restored_brokers: the size of the cluster into which a backup is restored.
        standby_brokers: the size of a standby, which is promoted by force at the end of the load; 0 for none.
        drain_s_max: the time limit for the final read of all partitions.
        stranger_options: for the unauthorized client of a run with users.
        command: the arguments of `python -m chaos` that run it, if they are not `run NAME`.
    """

    name: str
    description: str
    duration_s: float = 30.0
    brokers: int = 3
    machines: int = 0
    settings: dict[str, dict[str, Any]] = {}
    lazy_disk: bool = False
    disk_mib_max: int = 0
    object_store: bool = False
    release: str = ""
    in_turn: bool = False
    awaits_ready: bool = False
    has_probe: bool = True
    topics: dict[str, Topic] = {}
    preparations: list[Clients] = []
    clients: list[Clients] = []
    proofs: list[Clients] = []
    stopped_before_proofs: list[str] = []
    faults: list[Fault] = []
    operations: list[Operation] = []
    restored_brokers: int = 3
    standby_brokers: int = 0
    bounds: Bounds = Bounds()
    ablations: list[str] = []
    expected_anomalies: list[str] = []
    settle_s_max: float = 60.0
    drain_s_max: float = 60.0
    tags: list[str] = []
    stranger_options: dict[str, Any] = {}
    command: str = ""

    @property
    def added_brokers(self) -> int:
        """The number of brokers that join during the run."""
        return sum(isinstance(operation, AddBroker) for operation in self.operations)

    def after_restore(self) -> Scenario:
        """The run on the restored cluster: the same workloads and proofs, without faults.

        Members of plain groups stay out, because the checker would compare their epochs with those of the source.
        """
        cluster = "its promoted standby" if self.standby_brokers else "a cluster restored from its backup"
        return Scenario(
            name=f"{self.name}-restored",
            description=f"the workloads of {self.name} continue on {cluster}",
            duration_s=RESTORED_DURATION_S,
            brokers=self.standby_brokers or self.restored_brokers,
            settings=self.settings,
            topics=self.topics,
            clients=[clients for clients in self.clients if clients.workload != "group"],
            proofs=[proof for proof in self.proofs if proof.workload != "group-check"],
        )

    def capabilities(self) -> list[str]:
        """What its faults need of a target, each once."""
        needed = [KINDS[fault.kind].capability for fault in self.faults]
        needed += ["power-loss"] if self.lazy_disk else []
        needed += ["ablation"] if self.ablations else []
        needed += ["upgrade"] if self.release else []
        needed += ["disk-full"] if self.disk_mib_max else []
        needed += ["object-store"] if self.object_store else []
        needed += ["resize"] if self.operations else []
        return list(dict.fromkeys(needed))

    def indispensable(self) -> set[str]:
        """Those without which it would be another scenario, and not the same one with a fault less."""
        wanted = {
            "power-loss": self.lazy_disk,
            "ablation": bool(self.ablations),
            "upgrade": bool(self.release),
            "disk-full": bool(self.disk_mib_max),
            "object-store": self.object_store,
            "resize": bool(self.operations),
            "packet-filter": "packet-filter" in self.capabilities(),
        }
        return {name for name, is_wanted in wanted.items() if is_wanted}

    def strikes(self, seed: int) -> list[tuple[float, Fault]]:
        """Every moment (seconds after the beginning) at which a fault begins, in order; the same for the same seed."""
        found: list[tuple[float, int, Fault]] = []
        for number, fault in enumerate(self.faults):
            rng = Random(f"{seed}/{self.name}/{number}")
            for at_s in _times(fault, self.duration_s):
                moved_s = max(0.0, at_s + rng.uniform(-fault.jitter_s, fault.jitter_s))
                found.append((moved_s, number, fault))
        return [(at_s, fault) for at_s, _, fault in sorted(found, key=lambda item: item[:2])]


def _times(fault: Fault, duration_s: float) -> Iterator[float]:
    end_s = min(fault.until_s or duration_s, duration_s)
    at_s = fault.at_s
    while at_s < end_s:
        yield at_s
        if fault.every_s <= 0:
            return
        at_s += fault.every_s


def parse(text: str, *, where: str) -> Scenario:
    """Read a scenario.

    Raises:
        ScenarioError: it is no TOML, has unknown fields, kinds or roles, or makes no sense; says where.
    """
    try:
        scenario = msgspec.convert(tomllib.loads(text), Scenario)
    except (tomllib.TOMLDecodeError, msgspec.ValidationError) as error:
        raise ScenarioError(f"{where}: {error}") from None
    problems = [problem for number, fault in enumerate(scenario.faults) if (problem := _problem(number, fault))]
    if scenario.duration_s <= 0:
        problems.append(f"duration_s must be above 0, not {scenario.duration_s}")
    if not scenario.release and any(fault.kind in ("upgrade", "downgrade") for fault in scenario.faults):
        problems.append("upgrade faults require a `release`")
    if not scenario.standby_brokers and any(fault.kind.startswith("standby-") for fault in scenario.faults):
        problems.append("faults of the standby require `standby_brokers`")
    if not scenario.object_store and any(fault.kind == "store-failure" for fault in scenario.faults):
        problems.append("store-failure requires `object_store`")
    outgrows = any(isinstance(operation, OutgrowDisks) for operation in scenario.operations)
    if outgrows and not (scenario.object_store and scenario.disk_mib_max):
        problems.append("outgrow-disks requires `object_store` and `disk_mib_max`")
    if not scenario.topics or not scenario.clients:
        problems.append("at least one topic and one [[clients]] entry are required")
    if problems:
        raise ScenarioError(f"{where}: {'; '.join(problems)}")
    return scenario


def _problem(number: int, fault: Fault) -> str | None:
    if fault.kind not in KINDS:
        return f"faults[{number}]: unknown kind {fault.kind!r}; choose from {', '.join(sorted(KINDS))}"
    if fault.role not in ROLES:
        return f"faults[{number}]: unknown role {fault.role!r}; choose from {', '.join(sorted(ROLES))}"
    unknown = sorted(fault.options.keys() - KINDS[fault.kind].options.keys())
    if unknown:
        return f"faults[{number}]: {fault.kind} has no option {unknown[0]!r}"
    if fault.every_s < 0 or fault.lasts_s < 0 or fault.at_s < 0:
        return f"faults[{number}]: times must not be negative"
    return None


def load(name: str) -> Scenario:
    """Read a scenario by its name (of those that come with the suite) or from a file.

    Raises:
        ScenarioError: there is none, or it cannot be used.
    """
    path = Path(name) if name.endswith(".toml") else DIRECTORY / f"{name}.toml"
    try:
        text = path.read_text(encoding="utf-8")
    except FileNotFoundError:
        from chaos.matrix import generated

        if name in generated():
            return generated()[name]
        raise ScenarioError(f"unknown scenario {name!r}; `python -m chaos list` shows all scenarios") from None
    except OSError as error:
        raise ScenarioError(f"{path}: {error.strerror}") from None
    return parse(text, where=str(path))


def written() -> dict[str, Scenario]:
    """The scenarios that were written by hand, by name."""
    found: dict[str, Scenario] = {}
    for path in sorted(DIRECTORY.glob("*.toml")):
        scenario = parse(path.read_text(encoding="utf-8"), where=path.name)
        if scenario.name != path.stem:
            raise ScenarioError(f"{path.name}: the scenario's name {scenario.name!r} must match the file name")
        found[scenario.name] = scenario
    return found

"""What the parts of the suite are to one another: a target that runs a cluster, faults that strike it, the run's files.

    scenario  ->  runner  ->  target (processes | netns | containers | pods)
                     |----->  client processes, each with a history of its own
                     '----->  faults, aimed by roles
    files of the run  ->  checker, report

Times are nanoseconds of CLOCK_MONOTONIC, which all processes of one machine share, so histories of many processes can
be merged by time. Every fault that a host cannot do is known before the run (`preflight`), and named in the report.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, Literal, Protocol

from chaos.ports import DEFAULT_PORTS, PortRange

CLIENTS: Final = "clients"
"""The name of all client processes together, as an end of a link."""

SLOW_TARGET_FACTOR: Final = 5
"""How much longer a broker's return may take on a target that `is_slow`."""

CAPABILITIES: Final = (
    "kill",
    "terminate",
    "pause",
    "power-loss",
    "cut",
    "cut-one-way",
    "delay",
    "bandwidth",
    "reset",
    "packet-filter",
    "slow-disk",
    "disk-full",
    "io-error",
    "bit-flip",
    "clock-jump",
    "wipe",
    "old-disk",
    "client-kill",
    "client-pause",
    "ablation",
    "upgrade",
    "resize",
    "object-store",
)
DiskOperation = Literal["read", "write", "sync", "rename", "any"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Capability:
    """Whether a target can do a kind of fault on this host."""

    name: str
    """One of `CAPABILITIES`."""
    is_supported: bool
    reason: str = ""
    """Why not, and what would help."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterOptions:
    """The cluster of a run.

    Args:
        settings: additions to node.toml, section -> key -> value.
        is_disk_lazy: unsynced bytes stay in memory, so that a kill is a power loss.
        ablations: safeguards that are off in every broker, names of `logcluster_sim.ablations`.
        disk_bytes_max: size of each broker's filesystem, where the target can bound it; None: no bound.
        release: commit whose code all brokers run until `change_code`, see `chaos.releases`; empty: this tree's.
        machines: brokers believe that they run on so many, broker *i* on machine *i* modulo `machines`; 0: nothing is
            said about it.
        spare_brokers: further brokers that are configured, and started only by `ResizableTarget.add_broker`.
        store_endpoint: the only object store that the brokers' environment leads to; empty if there is none.
        ports: where brokers on this machine listen. Containers and pods have addresses of their own.
    """

    brokers: int = 3
    machines: int = 0
    settings: Mapping[str, Mapping[str, object]] = field(default_factory=dict)
    is_disk_lazy: bool = False
    ablations: tuple[str, ...] = ()
    disk_bytes_max: int | None = None
    release: str = ""
    spare_brokers: int = 0
    store_endpoint: str = ""
    ports: PortRange = DEFAULT_PORTS


class Target(Protocol):
    """A cluster under test. Methods wait until the fault is in force, and raise `FaultFailed` when it is not."""

    name: str
    is_slow: bool
    """Brokers take longer to come back than scenarios leave them: a fault that repeats waits until whom it struck is
    ready (`wait_ready`), so that one after the other is down and not all of them."""

    def preflight(self) -> Sequence[Capability]:
        """What this host allows; needs no cluster, changes nothing."""
        ...

    async def start(self, options: ClusterOptions, directory: Path) -> None:
        """Start all brokers and wait until they are ready; files go below `directory`."""
        ...

    async def stop(self) -> None:
        """End everything that was started, undo every fault; never raises for what is gone already."""
        ...

    @property
    def broker_ids(self) -> Sequence[int]: ...

    def bootstrap(self) -> str:
        """Addresses for clients that were started with `client_command`."""
        ...

    def client_command(self, command: Sequence[str]) -> Sequence[str]:
        """How to run `command` where clients live (a namespace, a container; as it is for plain processes)."""
        ...

    def is_running(self, broker_id: int) -> bool: ...

    def log_path(self, broker_id: int) -> Path:
        """The broker's log, on this machine."""
        ...

    # Processes.
    async def kill(self, broker_id: int) -> None: ...
    async def terminate(self, broker_id: int) -> None:
        """SIGTERM, and wait for the clean end."""
        ...

    async def start_broker(self, broker_id: int, *, wait: bool = True) -> None: ...
    async def wait_ready(self, broker_ids: Sequence[int]) -> None:
        """Wait until brokers that were started are ready."""
        ...

    async def pause(self, broker_id: int) -> None: ...
    async def resume(self, broker_id: int) -> None: ...
    async def power_loss(self, broker_ids: Sequence[int]) -> None:
        """Kill them so that unsynced bytes are gone; only with `is_disk_lazy`."""
        ...

    async def wipe(self, broker_id: int) -> None:
        """Replace the disk of a stopped broker by an empty one."""
        ...

    async def copy_disk(self, broker_id: int) -> None:
        """Keep a copy of the disk of a paused or stopped broker, as a snapshot of its machine would."""
        ...

    async def restore_disk(self, broker_id: int) -> None:
        """Replace the disk of a stopped broker by its copy."""
        ...

    # Versions.
    def runs_release(self, broker_id: int) -> bool:
        """Whether a broker has the code of `ClusterOptions.release`, or will when it starts."""
        ...

    async def change_code(self, broker_id: int, *, to_release: bool) -> None:
        """Give a stopped broker the code of `ClusterOptions.release`, or else that of this tree."""
        ...

    # Links. An end is a broker id, or CLIENTS.
    async def cut(self, source: int | str, destination: int | str) -> None:
        """Nothing of what `source` sends reaches `destination`, silently; the other direction is not touched."""
        ...

    async def delay(self, source: int | str, destination: int | str, *, delay_ms: int, jitter_ms: int) -> None: ...
    async def limit(self, source: int | str, destination: int | str, *, bytes_per_s: int) -> None: ...
    async def reset(self, source: int | str, destination: int | str) -> None:
        """Close the connections of the link with a reset, once."""
        ...

    async def heal_link(self, source: int | str, destination: int | str) -> None: ...
    async def heal_links(self) -> None: ...

    # Inside of a broker.
    async def slow_disk(self, broker_id: int, *, delay_ms: int, syncs_only: bool = False) -> None:
        """Every write and sync, or only every sync, takes longer; 0 ends it."""
        ...

    async def fail_disk(self, broker_id: int, *, operation: DiskOperation, error: str, count: int) -> None:
        """The next `count` operations fail with this errno ("EIO", "ENOSPC")."""
        ...

    async def fill_disk(self, broker_id: int, *, leave_bytes: int) -> None:
        """Files that are not the broker's take all but so much of its disk; only with `disk_bytes_max`."""
        ...

    async def free_disk(self, broker_id: int) -> None:
        """Remove them."""
        ...

    async def jump_clock(self, broker_id: int, *, by_ms: int) -> None:
        """The wall clock of the broker jumps."""
        ...

    async def damage(self, broker_id: int, *, seed: int, in_tails: bool = False) -> str:
        """Flip a bit below the recovery point of a log, or with `in_tails` above that of each; returns a report."""
        ...


class FaultFailed(Exception):
    """A fault could not be done; says why. The run is then not what it says it is, so it fails."""


class ResizableTarget(Target, Protocol):
    """A target with the capability "resize"."""

    async def add_broker(self) -> int:
        """Start the next spare broker, wait until it is ready, and return its ID."""
        ...

    async def retire(self, broker_id: int) -> None:
        """Stop a broker for good; it leaves `broker_ids`."""
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class PacketFilter:
    """A firewall rule between brokers.

    Args:
        links: the source and the destination of the packets that it stops.
        lane_only: it stops only packets to the destination's lane port.
        above_bytes: it stops only larger packets.
        reject: it answers with a TCP reset instead of dropping silently.
    """

    links: Sequence[tuple[int, int]]
    lane_only: bool = False
    above_bytes: int = 0
    reject: bool = False


class FilteringTarget(Target, Protocol):
    """A target with the capability "packet-filter"."""

    async def add_filter(self, rule: PacketFilter) -> str:
        """Install a filter, and return its name."""
        ...

    async def remove_filter(self, name: str) -> int:
        """Remove a filter, and return the number of packets that it stopped."""
        ...


@dataclass(frozen=True, slots=True)
class RunFiles:
    """Where the files of a run are; what a report is made of."""

    directory: Path

    @property
    def run(self) -> Path:
        """JSON: scenario, seed, target, capabilities, versions, machine, begin and end."""
        return self.directory / "run.json"

    @property
    def histories(self) -> Path:
        """A JSON-lines history per client process."""
        return self.directory / "histories"

    @property
    def history(self) -> Path:
        """All of them, merged by time."""
        return self.directory / "history.jsonl"

    @property
    def faults(self) -> Path:
        """JSON lines: {"t_ns", "number", "kind", "phase", "nodes", "role", "detail"}.

        The phase is one of begin, end, skipped, failed.
        """
        return self.directory / "faults.jsonl"

    @property
    def states(self) -> Path:
        """JSON lines, several a second: {"t_ns", "partitions", "controller"}.

        Of each partition, by "topic-partition": {"leader", "epoch", "isr"}.
        """
        return self.directory / "states.jsonl"

    @property
    def memory(self) -> Path:
        """JSON lines, if the scenario bounds memory: {"t_ns", "broker", "pid", "resident_bytes"}."""
        return self.directory / "memory.jsonl"

    @property
    def nodes(self) -> Path:
        """Per broker: node.toml, node.log."""
        return self.directory / "nodes"

    @property
    def backup(self) -> Path:
        """The location of the run's backups."""
        return self.directory / "backup"

    @property
    def restored(self) -> Path:
        """The directory of the run on the restored cluster."""
        return self.directory / "restored"

    @property
    def result(self) -> Path:
        """JSON: verdict, anomalies, counts, availability, latencies; the same facts as the page."""
        return self.directory / "result.json"

    @property
    def report(self) -> Path:
        """One self-contained HTML page."""
        return self.directory / "report.html"

    @property
    def plots(self) -> Path:
        return self.directory / "plots"

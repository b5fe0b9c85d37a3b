"""The table of fault kinds: arguments with ranges and defaults, whether each has a duration, and its description.

The table lets a plan be validated when it is read rather than partway through a run. The catalogue follows the faults
of Jepsen, FoundationDB's Sim2, TigerBeetle's VOPR, etcd's robustness tests and Redpanda's chaos suite. Duplicate and
very late requests are not included: a stream never delivers data twice, so hostile clients send those instead.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final

ArgumentValue = bool | int | float | str


class FaultKind(StrEnum):
    """The kind of a fault. The values are stored in plans."""

    # processes
    CRASH = "crash"
    POWER_LOSS = "power-loss"
    QUICK_RESTART = "quick-restart"
    SHUTDOWN = "shutdown"
    PAUSE = "pause"
    SLOW_NODE = "slow-node"
    FAILPOINT = "failpoint"
    ROLLING_RESTART = "rolling-restart"
    RESTART_STORM = "restart-storm"
    LEADERSHIP_TRANSFER = "leadership-transfer"
    # clocks
    CLOCK_SKEW = "clock-skew"
    CLOCK_JUMP = "clock-jump"
    CLOCK_DRIFT = "clock-drift"
    # network
    ISOLATE = "isolate"
    ISOLATE_ONE_WAY = "isolate-one-way"
    CUT_LINK = "cut-link"
    MAJORITY_RING = "majority-ring"
    SWIZZLE = "swizzle"
    CLIENTS_CUT = "clients-cut"
    DELAY = "delay"
    SLOW_TAIL = "slow-tail"
    RESETS = "resets"
    RESET_STORM = "reset-storm"
    # disks
    SLOW_DISK = "slow-disk"
    READ_ERROR = "read-error"
    WRITE_ERROR = "write-error"
    SYNC_ERROR = "sync-error"
    STORE_ERROR = "store-error"
    DISK_FULL = "disk-full"
    FILE_LIMIT = "file-limit"
    # damage
    BIT_FLIP = "bit-flip"
    TRUNCATE_FILE = "truncate-file"
    OVERWRITE = "overwrite"
    STALE_BLOCK = "stale-block"
    DERIVED_DAMAGE = "derived-damage"
    WIPE = "wipe"
    JOURNAL_DAMAGE = "journal-damage"
    FILE_DAMAGE = "file-damage"
    OLD_COPY = "old-copy"


class FaultGroup(StrEnum):
    """The resource that a fault affects. The swarm enables and disables whole groups."""

    PROCESS = "process"
    CLOCK = "clock"
    NETWORK = "network"
    DISK = "disk"
    DAMAGE = "damage"


@dataclass(frozen=True, slots=True)
class ArgumentSpec:
    """An argument of a fault. The type of its default determines the accepted type.

    Args:
        low, high: the inclusive bounds of a number.
        choices: the allowed strings. Empty allows any.
    """

    default: ArgumentValue
    low: float = 0
    high: float = float("inf")
    choices: tuple[str, ...] = ()

    def problem(self, value: object) -> str | None:
        """Why `value` is not allowed; None when it is."""
        if isinstance(self.default, bool):
            return None if isinstance(value, bool) else "must be true or false"
        if isinstance(self.default, str):
            if not isinstance(value, str):
                return "must be a string"
            return f"must be one of {', '.join(self.choices)}" if self.choices and value not in self.choices else None
        numbers = (int,) if isinstance(self.default, int) else (int, float)
        if isinstance(value, bool) or not isinstance(value, numbers):
            return "must be an integer" if isinstance(self.default, int) else "must be a number"
        return None if self.low <= value <= self.high else f"must be from {self.low} to {self.high}"


@dataclass(frozen=True, slots=True)
class KindSpec:
    """The specification of one fault kind.

    Args:
        text: a one-line description, in which `{targets}`, `{duration_ms}` and arguments are substituted.
        lasts: whether the fault requires a duration above zero.
        targets_min: the number of targets required; 0 if it takes none.
    """

    group: FaultGroup
    text: str
    lasts: bool = True
    targets_min: int = 1
    arguments: Mapping[str, ArgumentSpec] = field(default_factory=dict)


SKEW_MS_MAX: Final = 3_600_000
"""A clock is wrong by an hour at most: nothing that retention or producer expiry (a day) would act upon."""
REPAIRS: Final = ("process", "machine", "disk")
"""How a stopped log directory comes back: process restarted, machine rebooted (page cache gone), disk replaced."""
DERIVED_FILES: Final = ("index", "epochs", "snapshot", "metadata", "boot", "checkpoint")

_P, _C, _N, _D, _X = (
    FaultGroup.PROCESS,
    FaultGroup.CLOCK,
    FaultGroup.NETWORK,
    FaultGroup.DISK,
    FaultGroup.DAMAGE,
)
_TORN = ArgumentSpec(False)
_REPAIR = ArgumentSpec("process", choices=REPAIRS)
_COUNT = ArgumentSpec(1, 1, 1_000)

KINDS: Final[Mapping[FaultKind, KindSpec]] = {
    FaultKind.CRASH: KindSpec(_P, "crash {targets}, restart after {duration_ms} ms"),
    FaultKind.POWER_LOSS: KindSpec(
        _P, "power off {targets} for {duration_ms} ms (torn writes: {torn})", arguments={"torn": _TORN}
    ),
    FaultKind.QUICK_RESTART: KindSpec(
        _P,
        "crash {targets}, restart after {duration_ms} ms, within the session timeout (power loss: {power_loss})",
        arguments={"power_loss": ArgumentSpec(False)},
    ),
    FaultKind.SHUTDOWN: KindSpec(_P, "shut down {targets} gracefully, restart after {duration_ms} ms"),
    FaultKind.PAUSE: KindSpec(_P, "pause {targets} for {duration_ms} ms"),
    FaultKind.SLOW_NODE: KindSpec(
        _P,
        "slow down {targets} by a factor of {factor} for {duration_ms} ms",
        arguments={"factor": ArgumentSpec(3.0, 1, 100)},
    ),
    FaultKind.FAILPOINT: KindSpec(
        _P,
        "within {duration_ms} ms, crash {targets} at hit {hit} of {name}, restart after {down_ms} ms (power loss: "
        "{power_loss})",
        arguments={
            "name": ArgumentSpec(""),
            "hit": ArgumentSpec(1, 1, 1_000_000),
            "down_ms": ArgumentSpec(300, 1, 600_000),
            "power_loss": ArgumentSpec(False),
        },
    ),
    FaultKind.ROLLING_RESTART: KindSpec(
        _P,
        "restart all nodes one by one within {duration_ms} ms (controlled: {controlled}), each down for {down_ms} ms",
        targets_min=0,
        arguments={"controlled": ArgumentSpec(True), "down_ms": ArgumentSpec(100, 1, 600_000)},
    ),
    FaultKind.RESTART_STORM: KindSpec(
        _P,
        "restart random nodes {restarts} times within {duration_ms} ms (power loss: {power_loss})",
        targets_min=0,
        arguments={"restarts": ArgumentSpec(5, 1, 100), "power_loss": ArgumentSpec(False)},
    ),
    FaultKind.LEADERSHIP_TRANSFER: KindSpec(_P, "transfer leadership of the metadata quorum to {targets}", lasts=False),
    FaultKind.CLOCK_SKEW: KindSpec(
        _C,
        "skew the clock of {targets} by {skew_ms} ms for {duration_ms} ms",
        arguments={"skew_ms": ArgumentSpec(1_000, -SKEW_MS_MAX, SKEW_MS_MAX)},
    ),
    FaultKind.CLOCK_JUMP: KindSpec(
        _C,
        "step the clock of {targets} by {jump_ms} ms",
        lasts=False,
        arguments={"jump_ms": ArgumentSpec(1_000, -SKEW_MS_MAX, SKEW_MS_MAX)},
    ),
    FaultKind.CLOCK_DRIFT: KindSpec(
        _C,
        "drift the clock of {targets} at rate {drift} for {duration_ms} ms",
        arguments={"drift": ArgumentSpec(0.01, -0.9, 10)},
    ),
    FaultKind.ISOLATE: KindSpec(
        _N,
        "isolate {targets} from all other nodes for {duration_ms} ms (clients too: {clients})",
        arguments={"clients": ArgumentSpec(False)},
    ),
    FaultKind.ISOLATE_ONE_WAY: KindSpec(
        _N,
        "block traffic of {targets} (direction: {direction}) for {duration_ms} ms (clients too: {clients})",
        arguments={"direction": ArgumentSpec("out", choices=("in", "out")), "clients": ArgumentSpec(False)},
    ),
    FaultKind.CUT_LINK: KindSpec(
        _N,
        "cut the link between {targets} for {duration_ms} ms (one way: {one_way})",
        targets_min=2,
        arguments={"one_way": ArgumentSpec(False)},
    ),
    FaultKind.MAJORITY_RING: KindSpec(
        _N, "partition the network for {duration_ms} ms so that each node reaches a different majority", targets_min=0
    ),
    FaultKind.SWIZZLE: KindSpec(
        _N,
        "isolate {nodes} random nodes one by one and reconnect them in another order within {duration_ms} ms",
        targets_min=0,
        arguments={"nodes": ArgumentSpec(2, 1, 100)},
    ),
    FaultKind.CLIENTS_CUT: KindSpec(
        _N,
        "cut off {percent} % of the clients from {targets} for {duration_ms} ms (one way: {one_way})",
        arguments={"percent": ArgumentSpec(100, 1, 100), "one_way": ArgumentSpec(False)},
    ),
    FaultKind.DELAY: KindSpec(
        _N,
        "delay all traffic of {targets} by {delay_ms_min} to {delay_ms_max} ms for {duration_ms} ms",
        arguments={"delay_ms_min": ArgumentSpec(5, 0, 60_000), "delay_ms_max": ArgumentSpec(50, 1, 60_000)},
    ),
    FaultKind.SLOW_TAIL: KindSpec(
        _N,
        "delay traffic of {targets} by up to {delay_ms_max} ms with probability {probability} for {duration_ms} ms",
        arguments={"probability": ArgumentSpec(0.01, 0, 1), "delay_ms_max": ArgumentSpec(300, 1, 60_000)},
    ),
    FaultKind.RESETS: KindSpec(
        _N,
        "reset connections of {targets} with probability {probability} per write for {duration_ms} ms",
        arguments={"probability": ArgumentSpec(0.01, 0, 1)},
    ),
    FaultKind.RESET_STORM: KindSpec(
        _N,
        "break all connections of {targets} {times} times within {duration_ms} ms",
        arguments={"times": _COUNT},
    ),
    FaultKind.SLOW_DISK: KindSpec(
        _D,
        "raise the disk latency of {targets} to between {latency_ms_min} and {latency_ms_max} ms for {duration_ms} ms",
        arguments={"latency_ms_min": ArgumentSpec(5.0, 0, 60_000), "latency_ms_max": ArgumentSpec(50.0, 0, 60_000)},
    ),
    FaultKind.READ_ERROR: KindSpec(
        _D,
        "fail {count} reads on {targets} (EIO); repair by {repair} after {duration_ms} ms",
        arguments={"count": _COUNT, "repair": _REPAIR},
    ),
    FaultKind.WRITE_ERROR: KindSpec(
        _D,
        "fail {count} writes on {targets} (EIO); repair by {repair} after {duration_ms} ms",
        arguments={"count": _COUNT, "repair": _REPAIR},
    ),
    FaultKind.SYNC_ERROR: KindSpec(
        _D,
        "fail {count} syncs on {targets} and lose the unsynced data; repair by {repair} after {duration_ms} ms",
        arguments={"count": _COUNT, "repair": _REPAIR},
    ),
    FaultKind.STORE_ERROR: KindSpec(
        _D,
        "fail the quorum store of {targets} after {writes} writes, for {duration_ms} ms",
        arguments={"writes": ArgumentSpec(0, 0, 10_000)},
    ),
    FaultKind.DISK_FULL: KindSpec(
        _D,
        "limit free disk space on {targets} to {free_bytes} bytes for {duration_ms} ms",
        arguments={"free_bytes": ArgumentSpec(0, 0, 2**40)},
    ),
    FaultKind.FILE_LIMIT: KindSpec(
        _D,
        "lower the open file limit of {targets} to {percent} % of the files in use for {duration_ms} ms",
        arguments={"percent": ArgumentSpec(100, 0, 100)},
    ),
    FaultKind.BIT_FLIP: KindSpec(
        _X,
        "flip {bits} bits ({part}) of synced batches on {targets}",
        lasts=False,
        arguments={"bits": _COUNT, "part": ArgumentSpec("any", choices=("any", "checked"))},
    ),
    FaultKind.TRUNCATE_FILE: KindSpec(
        _X,
        "truncate a segment on {targets} below its synced size (at a batch boundary: {between})",
        lasts=False,
        arguments={"between": ArgumentSpec(False)},
    ),
    FaultKind.OVERWRITE: KindSpec(
        _X,
        "overwrite up to {size_bytes} synced bytes on {targets} with {content}",
        lasts=False,
        arguments={
            "size_bytes": ArgumentSpec(512, 1, 1 << 20),
            "content": ArgumentSpec("random", choices=("random", "zeros", "elsewhere")),
        },
    ),
    FaultKind.STALE_BLOCK: KindSpec(
        _X,
        "revert a disk block on {targets} to its contents of {duration_ms} ms earlier",
        arguments={"size_bytes": ArgumentSpec(4_096, 1, 1 << 20)},
    ),
    FaultKind.DERIVED_DAMAGE: KindSpec(
        _X,
        "damage ({how}) a file that can be rebuilt ({file}) on {targets}",
        lasts=False,
        arguments={
            "file": ArgumentSpec("index", choices=DERIVED_FILES),
            "how": ArgumentSpec("flip", choices=("flip", "cut", "remove")),
        },
    ),
    FaultKind.WIPE: KindSpec(_X, "crash {targets}, replace its disk with an empty one, restart after {duration_ms} ms"),
    FaultKind.JOURNAL_DAMAGE: KindSpec(
        _X,
        "cut the power of {targets}, damage a journal entry ({how}), restart after {duration_ms} ms",
        arguments={"how": ArgumentSpec("flip", choices=("flip", "cut"))},
    ),
    FaultKind.FILE_DAMAGE: KindSpec(
        _X,
        "cut the power of {targets}, damage ({how}) one file or store ({file}), restart after {duration_ms} ms",
        arguments={"file": ArgumentSpec("any"), "how": ArgumentSpec("flip", choices=("flip", "cut"))},
    ),
    FaultKind.OLD_COPY: KindSpec(
        _X,
        "copy the disk of {targets} (stopped: {stopped}); after {duration_ms} ms, the last {down_ms} of them down, "
        "start from the copy (voter too: {voter})",
        arguments={
            "down_ms": ArgumentSpec(50, 1, 600_000),
            "stopped": ArgumentSpec(False),
            "voter": ArgumentSpec(True),
        },
    ),
}

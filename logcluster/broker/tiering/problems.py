"""Summarizes what is wrong with a broker's tiered storage, for health checks and metrics.

None of it makes the broker unready: restarting it, or sending clients elsewhere, does not help the store.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple, get_args

from logcluster.broker.tiering.status import Kind, TieringStatus, kind_of
from logcluster.model.errors import LogClusterError

KINDS: Final[tuple[Kind, ...]] = get_args(Kind)
_EFFECTS: Final[Mapping[Kind, str]] = {
    "write": "uploads or cleanup fail",
    "read": "reads from the store fail",
    "damaged": "an object is missing or damaged",
}
_NAMES_SHOWN_MAX: Final = 3
_DAMAGED_SHOWN_MAX: Final = 10
_DAMAGED_HINT: Final = "`logcluster partition ls --unhealthy` lists the damaged offsets of every partition"
_UNSHARED_HINT: Final = (
    "give all brokers the same tiering.url, tiering.endpoint and access; a folder must be on a shared file system"
)


class Finding(NamedTuple):
    """A problem. The `affected_count`s of one kind add up to the number of partitions or brokers that have it."""

    kind: Kind
    affected_count: int
    message: str
    hint: str


def findings(status: TieringStatus, unshared: Mapping[int, str], store_error: LogClusterError | None) -> list[Finding]:
    """Return at most one finding of each kind, but one for each damage, because each has its own remedy.

    Args:
        unshared: why each of these brokers cannot read this broker's objects.
        store_error: why the store has not responded since the broker started.
    """
    found = []
    if store_error is not None:
        found.append(Finding("store", 1, f"the store cannot be used: {store_error.message}", store_error.hint))
    errors: dict[Kind, dict[str, LogClusterError]] = {}
    for (partition, operation), problem in status.problems.items():
        errors.setdefault(kind_of(operation, problem.error), {})[str(partition)] = problem.error
    damaged = [*errors.pop("damaged", {}).items()]
    for partition, known in status.damage.items():
        damaged += [(str(partition), damage.error) for damage in known.values() if damage.is_recent]
    found += _damage_findings(sorted(damaged, key=lambda pair: (pair[0], pair[1].message)))
    for kind, by_partition in errors.items():
        names = sorted(by_partition)
        more = f" and {len(names) - _NAMES_SHOWN_MAX} more" if len(names) > _NAMES_SHOWN_MAX else ""
        error = by_partition[names[0]]
        example = f"in {names[0]}, " if len(names) > 1 else ""
        message = f"{_EFFECTS[kind]} for {', '.join(names[:_NAMES_SHOWN_MAX])}{more}: {example}{error.message}"
        found.append(Finding(kind, len(names), message, error.hint))
    if unshared:
        reasons = "; ".join(f"broker {broker_id}: {reason}" for broker_id, reason in sorted(unshared.items()))
        message = f"local segments are kept for replicas that cannot read the store ({reasons})"
        found.append(Finding("unshared", len(unshared), message, _UNSHARED_HINT))
    return found


def _damage_findings(damaged: list[tuple[str, LogClusterError]]) -> list[Finding]:
    found = []
    names: set[str] = set()
    for name, error in damaged[:_DAMAGED_SHOWN_MAX]:
        message = f"{_EFFECTS['damaged']} for {name}: {error.message}"
        found.append(Finding("damaged", int(name not in names), message, error.hint))
        names.add(name)
    if rest := damaged[_DAMAGED_SHOWN_MAX:]:
        count = len({name for name, _ in rest} - names)
        found.append(Finding("damaged", count, f"{_EFFECTS['damaged']} in {len(rest)} more places", _DAMAGED_HINT))
    return found

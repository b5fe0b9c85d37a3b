"""The plan of a run: an explicit list of timed faults, stored as JSON and displayed one per line.

Replaying and shrinking operate on plans. The plan records the faults that a seed drew, and the same seed with a smaller
plan repeats everything else. A fault keeps its number when others are removed, because the number selects its random
stream. Times are virtual milliseconds since the start of the safety phase.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final, Literal, cast

from logcluster_sim.faults.kinds import KINDS, ArgumentValue, FaultGroup, FaultKind
from logcluster_sim.faults.selectors import InvalidSelector, check_selector

PLAN_FORMAT: Final = "logcluster-fault-plan"
PLAN_VERSION: Final = 1

Mode = Literal["promised", "beyond"]
"""Within what the design promises to survive, or beyond, where it only promises to stop loudly."""
MODES: Final[tuple[Mode, ...]] = ("promised", "beyond")


class InvalidPlan(ValueError):
    """A plan or fault is invalid. The message says where and why."""


@dataclass(frozen=True, slots=True)
class Fault:
    """One fault in a plan.

    Args:
        at_ms: when it is injected.
        targets: selectors (see `selectors`), resolved at injection. Empty for a kind without targets.
        arguments: the arguments. Missing ones take their defaults from `KINDS`.
        duration_ms: the time after which it is undone; 0 for a kind without a duration.
        number: selects its random stream. It is unique within a plan.

    Raises:
        InvalidPlan: the values are not valid for the kind.
    """

    at_ms: int
    kind: FaultKind
    targets: tuple[str, ...] = ()
    arguments: Mapping[str, ArgumentValue] = field(default_factory=dict)
    duration_ms: int = 0
    number: int = 0

    def __post_init__(self) -> None:
        problem = self._problem()
        if problem is not None:
            raise InvalidPlan(f"{self.kind} at {self.at_ms} ms: {problem}")

    def _problem(self) -> str | None:
        spec = KINDS[self.kind]
        if self.at_ms < 0 or self.duration_ms < 0 or self.number < 0:
            return "times and numbers must not be negative"
        if spec.lasts != (self.duration_ms > 0):
            return "requires a duration above 0" if spec.lasts else "does not take a duration"
        if len(self.targets) < spec.targets_min or (self.targets and not spec.targets_min):
            return f"takes {spec.targets_min or 'no'} target(s), not {len(self.targets)}"
        for name, value in self.arguments.items():
            argument = spec.arguments.get(name)
            if argument is None:
                return f"does not take the argument {name!r} (known: {', '.join(spec.arguments) or 'none'})"
            why = argument.problem(value)
            if why is not None:
                return f"argument {name} = {value!r} {why}"
        try:
            for selector in self.targets:
                check_selector(selector)
        except InvalidSelector as error:
            return str(error)
        return None

    @property
    def end_ms(self) -> int:
        return self.at_ms + self.duration_ms

    def _value(self, name: str) -> ArgumentValue:
        return self.arguments.get(name, KINDS[self.kind].arguments[name].default)

    def integer(self, name: str) -> int:
        """The argument as a whole number, or its default."""
        return int(self._value(name))

    def number_of(self, name: str) -> float:
        """The argument as a number, or its default."""
        return float(self._value(name))

    def text(self, name: str) -> str:
        """The argument as text, or its default."""
        return str(self._value(name))

    def flag(self, name: str) -> bool:
        """The argument as a truth value, or its default."""
        return bool(self._value(name))

    def describe(self) -> str:
        """One line for people."""
        spec = KINDS[self.kind]
        values = {name: self._value(name) for name in spec.arguments}
        shown = {name: str(value).lower() if isinstance(value, bool) else value for name, value in values.items()}
        text = spec.text.format(targets=" and ".join(self.targets), duration_ms=self.duration_ms, **shown)
        return f"{self.at_ms:>7} ms  #{self.number:<3} {text}"

    def to_json(self) -> dict[str, Any]:
        """The fault as JSON values."""
        document: dict[str, Any] = {"number": self.number, "at_ms": self.at_ms, "kind": self.kind.value}
        if self.targets:
            document["targets"] = list(self.targets)
        if self.arguments:
            document["arguments"] = dict(self.arguments)
        if self.duration_ms:
            document["duration_ms"] = self.duration_ms
        return document

    @staticmethod
    def from_json(document: object) -> Fault:
        """Read what `to_json` wrote.

        Raises:
            InvalidPlan: it is no fault.
        """
        values = _mapping(document, "a fault")
        unknown = sorted(values.keys() - {"number", "at_ms", "kind", "targets", "arguments", "duration_ms"})
        if unknown:
            raise InvalidPlan(f"a fault has unknown keys: {', '.join(unknown)}")
        kind_text = values.get("kind")
        try:
            kind = FaultKind(str(kind_text))
        except ValueError:
            raise InvalidPlan(f"unknown fault kind {kind_text!r}") from None
        targets = values.get("targets", [])
        if not isinstance(targets, list) or not all(isinstance(target, str) for target in targets):
            raise InvalidPlan(f"{kind}: targets must be a list of strings")
        return Fault(
            at_ms=_integer(values, "at_ms"),
            kind=kind,
            targets=tuple(targets),
            arguments=dict(_mapping(values.get("arguments", {}), f"arguments of {kind}")),
            duration_ms=_integer(values, "duration_ms", default=0),
            number=_integer(values, "number"),
        )


@dataclass(frozen=True, slots=True)
class Window:
    """An interval of the safety phase. No fault starts or lasts during a quiet window."""

    start_ms: int
    end_ms: int
    is_quiet: bool = False


@dataclass(frozen=True, slots=True)
class Plan:
    """The faults of one run, ordered by time.

    Args:
        brokers: the number of nodes that the plan is for. Nodes are numbered from 0.
        duration_ms: the length of the safety phase.
        windows: the division of that phase. Empty in a manually written plan.

    Raises:
        InvalidPlan: two faults have the same number, or a fault starts after the end.
    """

    faults: tuple[Fault, ...] = ()
    windows: tuple[Window, ...] = ()
    duration_ms: int = 8_000
    brokers: int = 3
    mode: Mode = "promised"

    def __post_init__(self) -> None:
        if self.duration_ms <= 0 or self.brokers <= 0:
            raise InvalidPlan("a plan's duration and number of brokers must be above 0")
        if self.mode not in MODES:
            raise InvalidPlan(f"mode {self.mode!r} must be one of {', '.join(MODES)}")
        seen: dict[int, Fault] = {}
        for fault in self.faults:
            other = seen.setdefault(fault.number, fault)
            if other is not fault:
                raise InvalidPlan(f"{other.kind} and {fault.kind} have the same fault number {fault.number}")
            if fault.at_ms > self.duration_ms:
                raise InvalidPlan(
                    f"{fault.kind} at {fault.at_ms} ms is after the end of the plan at {self.duration_ms} ms"
                )
        object.__setattr__(self, "faults", tuple(sorted(self.faults, key=lambda fault: (fault.at_ms, fault.number))))

    def with_faults(self, faults: Iterable[Fault]) -> Plan:
        """Return a copy of this plan with different faults."""
        return replace(self, faults=tuple(faults))

    def affects(self, group: FaultGroup) -> bool:
        """Whether any fault belongs to this group."""
        return any(KINDS[fault.kind].group is group for fault in self.faults)

    def describe(self) -> tuple[str, ...]:
        """The plan for people, a line each: the whole, then every fault."""
        quiet = sum(window.is_quiet for window in self.windows)
        head = (
            f"{len(self.faults)} faults in {self.duration_ms} ms on {self.brokers} brokers, {self.mode}, "
            f"{len(self.windows)} windows, {quiet} of them quiet"
        )
        return (head, *(fault.describe() for fault in self.faults))

    def to_json(self) -> dict[str, Any]:
        """The plan as JSON values."""
        return {
            "format": PLAN_FORMAT,
            "version": PLAN_VERSION,
            "mode": self.mode,
            "brokers": self.brokers,
            "duration_ms": self.duration_ms,
            "windows": [[window.start_ms, window.end_ms, window.is_quiet] for window in self.windows],
            "faults": [fault.to_json() for fault in self.faults],
        }

    @staticmethod
    def from_json(document: object) -> Plan:
        """Read what `to_json` wrote, as values or as text.

        Raises:
            InvalidPlan: it is no plan, or of another version.
        """
        if isinstance(document, str | bytes):
            try:
                document = json.loads(document)
            except ValueError as error:
                raise InvalidPlan(f"the plan is not valid JSON: {error}") from error
        values = _mapping(document, "a plan")
        if values.get("format") != PLAN_FORMAT:
            raise InvalidPlan(f"not a fault plan: format is {values.get('format')!r}, expected {PLAN_FORMAT!r}")
        if values.get("version") != PLAN_VERSION:
            raise InvalidPlan(f"unsupported plan version {values.get('version')!r}; expected version {PLAN_VERSION}")
        faults = values.get("faults")
        windows = values.get("windows", [])
        if not isinstance(faults, list) or not isinstance(windows, list):
            raise InvalidPlan("faults and windows must be lists")
        return Plan(
            faults=tuple(Fault.from_json(fault) for fault in faults),
            windows=tuple(_window(window) for window in windows),
            duration_ms=_integer(values, "duration_ms"),
            brokers=_integer(values, "brokers"),
            mode=cast("Mode", values.get("mode")),
        )


def _window(document: object) -> Window:
    match document:
        case [int(start_ms), int(end_ms), bool(is_quiet)] if 0 <= start_ms < end_ms:
            return Window(start_ms, end_ms, is_quiet)
    raise InvalidPlan(f"a window must be [start_ms, end_ms, is_quiet], not {document!r}")


def _mapping(document: object, what: str) -> Mapping[str, Any]:
    if not isinstance(document, dict):
        raise InvalidPlan(f"{what} must be a JSON object, not {document!r}")
    return document


def _integer(values: Mapping[str, Any], name: str, *, default: int | None = None) -> int:
    value = values.get(name, default)
    if not isinstance(value, int) or isinstance(value, bool):
        raise InvalidPlan(f"{name} must be an integer, not {value!r}")
    return value

"""The result of a core simulator's run, and the recorder that collects it.

A finding has a name from a fixed vocabulary (the violated guarantee) and a readable detail. Where possible, a run
continues after a finding, so that both the first symptom and the final damage are visible. Each name is kept once. The
trace encodes every step as numbers. Its SHA-256 identifies the run and is equal for equal seeds in any interpreter.
"""

from __future__ import annotations

import hashlib
from array import array
from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class CoreResult:
    """The result of one seed.

    Attributes:
        findings: (name, detail) of every violation, in the order found. Empty if the run passed.
        steps: the number of inputs that the cores processed.
        trace_hash: SHA-256 of the trace.
        probes: how often each rare state was reached.
        virtual_ms: the simulated time.
        options: the options drawn for this seed, as text.
    """

    seed: int
    findings: tuple[tuple[str, str], ...]
    steps: int
    trace_hash: str
    probes: dict[str, int]
    virtual_ms: int
    options: str

    @property
    def passed(self) -> bool:
        return not self.findings

    def describe(self) -> str:
        """A few lines for people: the seed, what was drawn, what was found."""
        lines = [f"seed {self.seed}: {self.steps} steps, {self.virtual_ms} ms, {self.trace_hash[:16]}", self.options]
        lines.extend(f"  {name}: {detail}" for name, detail in self.findings)
        return "\n".join(lines)


class RunRecorder:
    """Collects the findings, probes and trace of a run.

    Args:
        transcript: receives one readable line per step. None disables it.
    """

    __slots__ = ("findings", "probes", "steps", "trace", "transcript")

    def __init__(self, transcript: list[str] | None = None) -> None:
        self.findings: dict[str, str] = {}
        self.probes: dict[str, int] = {}
        self.steps = 0
        self.trace = array("q")
        self.transcript = transcript

    def find(self, name: str, detail: str) -> None:
        """A promise was broken; the first detail of a name is kept."""
        self.findings.setdefault(name, detail)
        if self.transcript is not None:
            self.transcript.append(f"FOUND {name}: {detail}")

    def probe(self, name: str) -> None:
        """A rare state was reached."""
        self.probes[name] = self.probes.get(name, 0) + 1

    def result(self, *, seed: int, virtual_ms: int, options: str) -> CoreResult:
        """Close the book."""
        digest = hashlib.sha256(self.trace.tobytes())
        digest.update(repr(sorted(self.probes.items())).encode())
        digest.update(repr(list(self.findings.items())).encode())
        return CoreResult(
            seed=seed,
            findings=tuple(self.findings.items()),
            steps=self.steps,
            trace_hash=digest.hexdigest(),
            probes=dict(sorted(self.probes.items())),
            virtual_ms=virtual_ms,
            options=options,
        )

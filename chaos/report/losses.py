"""What the checker's anomalies mean to a user: lost data, another broken guarantee, slowness, or no evidence."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from chaos.report.verdicts import Verdict
from chaos.report.wording import count
from logcluster.model.text import count_text

WRITE: Final = "acknowledged write"
MESSAGE: Final = "confirmed message"
LOSSES: Final[Mapping[str, Sequence[Sequence[str]]]] = {
    WRITE: [["lost-write", "unseen"], ["offset-reassigned"], ["lost-on-node"]],
    MESSAGE: [["message-lost", "mqtt-lost", "sqs-lost"]],
    "job": [["lost-job"]],
    "committed offset": [["commit-lost"]],
    "MQTT session": [["mqtt-session-lost"]],
}
"""By what is lost, the anomalies that count it. Those of different lists may count the same item."""
LOSS_NAMES: Final = frozenset(name for lists in LOSSES.values() for names in lists for name in names)
DELAYS: Final = frozenset(
    {
        "unavailable",
        "lagging",
        "hanging-transaction",
        "queue-stuck",
        "message-progress",
        "mqtt-progress",
        "sqs-progress",
    }
)
"""These only say that something did not happen in time."""
DOUBTS: Final = frozenset({"malformed-history", "undrained"})
"""These are about the run, and not about the cluster."""


def verdict_of(anomaly: str) -> Verdict:
    """The verdict that an anomaly leads to. One that is not listed here breaks a guarantee."""
    if anomaly in LOSS_NAMES:
        return "lost"
    return "bounds" if anomaly in DELAYS else "invalid" if anomaly in DOUBTS else "anomalies"


@dataclass(frozen=True, slots=True)
class Losses:
    """How much was promised and how much is gone, by the keys of `LOSSES`.

    Args:
        lost: lower bounds.
        is_certain: whether everything that was promised has been looked for.
    """

    promised: Counter[str] = field(default_factory=Counter)
    lost: Counter[str] = field(default_factory=Counter)
    is_certain: bool = False

    @classmethod
    def of(cls, anomalies: Mapping[str, int], *, writes: int, messages: int, is_certain: bool) -> Losses:
        """Those of one run, from the number of anomalies of each name."""
        lost = {
            what: max(sum(anomalies.get(name, 0) for name in names) for names in lists)
            for what, lists in LOSSES.items()
        }
        return cls(+Counter({WRITE: writes, MESSAGE: messages}), +Counter(lost), is_certain)

    @classmethod
    def total(cls, runs: Sequence[Losses]) -> Losses:
        """Those of several runs together."""
        return cls(
            sum((run.promised for run in runs), Counter()),
            sum((run.lost for run in runs), Counter()),
            all(run.is_certain for run in runs),
        )

    def sentence(self, *, is_expected: bool = False) -> str:
        """The answer to "was anything lost?"."""
        promised = " and ".join(count_text(number, what) for what, number in self.promised.items())
        if self.lost:
            return f"{'Lost on purpose' if is_expected else 'Lost'}: at least {self._lost_shares()}."
        if self.is_certain:
            return f"Nothing was lost: all {promised or count_text(0, WRITE)} are accounted for."
        if promised:
            return f"No loss was found among {promised}, but the check is incomplete."
        return "Nothing was checked."

    def _lost_shares(self) -> str:
        return " and ".join(
            f"{count(number)} of {count_text(self.promised[what], what)}"
            if self.promised[what]
            else count_text(number, what)
            for what, number in self.lost.items()
        )

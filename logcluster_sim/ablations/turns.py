"""Safeguards of a broker's event loop: processing records does not delay heartbeats."""

from __future__ import annotations

from typing import Final

from logcluster_sim.ablations.ablation import Ablation

TOO_LONG: Final = frozenset({"turn-too-long"})
_SOURCE: Final = "brokers fenced while validating a million empty records in 745 KiB"

ABLATIONS: Final = (
    Ablation(
        name="check-in-steps",
        safeguard="a broker validates a large batch in parts, one per turn of its event loop",
        promise="P10",
        source=_SOURCE,
        expected=TOO_LONG,
    ),
    Ablation(
        name="unpack-in-steps",
        safeguard=(
            "a broker decompresses records for clients that lack the codec in parts, one per turn of its event loop"
        ),
        promise="P10",
        source=_SOURCE,
        expected=TOO_LONG,
    ),
    Ablation(
        name="full-turn-takes-no-more",
        safeguard=(
            "when a turn of the event loop has used its budget for record work, other batches wait for later turns"
        ),
        promise="P10",
        source=_SOURCE,
        expected=TOO_LONG,
    ),
)

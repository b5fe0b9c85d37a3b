"""Safeguards of tiered storage (P1, P3, P5, P8)."""

from __future__ import annotations

from typing import Final

from logcluster_sim.ablations.ablation import Ablation


def _ablation(name: str, safeguard: str, expected: str, *, promise: str, profile: str = "tiering") -> Ablation:
    return Ablation(
        name=name,
        safeguard=safeguard,
        promise=promise,
        source="KIP-405",
        expected=frozenset(expected.split()),
        profile=profile,
    )


ABLATIONS: Final = (
    _ablation(
        "tiering-commit-before-trim",
        "a local segment is deleted only after the manifest that lists its object is committed",
        "remote-record-lost",
        promise="P1",
    ),
    _ablation(
        "tiering-commit-before-prune",
        "an object is deleted only after a manifest without it is committed",
        "remote-object-missing",
        promise="P3",
    ),
    _ablation(
        "tiering-stable-offset",
        "a segment is uploaded only when all its transactions are decided",
        "undecided-records-uploaded",
        promise="P5",
        profile="tiering-transactions",
    ),
    _ablation(
        "tiering-aborted-in-blocks",
        "an uploaded block lists the aborted transactions that overlap it",
        "remote-log-mismatch G1a",
        promise="P5",
        profile="tiering-transactions",
    ),
    _ablation(
        "tiering-upload-continues",
        "a new leader continues the uploads at the committed end, even within one of its segments",
        "remote-log-mismatch",
        promise="P3",
    ),
    _ablation(
        "tiering-leader-epoch",
        "the controller accepts a manifest only from the current leader epoch",
        "commit-by-deposed-leader",
        promise="P1",
    ),
    _ablation(
        "tiering-sweep-spares-uploads",
        "a sweep keeps the objects that a later revision may list",
        "remote-object-missing",
        promise="P1",
    ),
    _ablation(
        "tiering-sweep",
        "a leader deletes what failed uploads and deposed leaders have left",
        "remote-orphan",
        promise="P10",
    ),
    _ablation(
        "tiering-deleted-topics",
        "the objects of a deleted topic are deleted",
        "remote-orphan",
        promise="P10",
    ),
    _ablation(
        "tiering-shared-store",
        "a leader keeps its segments until its in-sync replicas have confirmed that they can read the store",
        "store-not-shared",
        promise="P1",
    ),
    _ablation(
        "tiering-readable-start",
        "clients are given the first readable offset as the start, not the first local one",
        "false-log-start",
        promise="P3",
    ),
    _ablation(
        "tiering-deletion-committed",
        "a deletion of records is acknowledged only when the new start offset is committed",
        "start-offset-regression",
        promise="P3",
    ),
    _ablation(
        "tiering-time-in-store",
        "a lookup by time also searches the store",
        "wrong-offset-for-time",
        promise="P3",
    ),
    _ablation(
        "tiering-block-checksum",
        "a block from the store is served only if it matches its checksum",
        "wrong-batch-served wrong-offset-for-time",
        promise="P8",
    ),
)

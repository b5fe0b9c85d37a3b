"""Safeguards of a restore (P1, P7, P11)."""

from __future__ import annotations

from functools import partial
from typing import Final

from logcluster_sim.ablations.ablation import Ablation

_ablation: Final = partial(Ablation, source="docs/reference/backup.md", expected=frozenset({"backup-message-lost"}))

ABLATIONS: Final = (
    _ablation(
        name="restore-queue-histories",
        safeguard="a restored queue keeps the unfinished records that lie below its progress",
        promise="P7",
        profile="backup",
    ),
    _ablation(
        name="restore-queue-leases",
        safeguard="a restored queue keeps the records that were leased at the cut",
        promise="P7",
        profile="backup",
    ),
    _ablation(
        name="restore-redelivers",
        safeguard="a restored queue delivers again what was delivered and not settled at the cut",
        promise="P7",
        profile="backup",
    ),
    _ablation(
        name="restore-mqtt-unacknowledged",
        safeguard="a restored MQTT session gets the messages that its connection had not acknowledged",
        promise="P1",
    ),
    _ablation(
        name="restore-queue-grace",
        safeguard="a restored queue that looks unused is kept for the grace period",
        promise="P11",
        expected=frozenset({"routing-deleted-in-use"}),
    ),
    _ablation(
        name="restore-needs-letter-route",
        safeguard="a queue with records is not restored without the dead-letter route that it has in the backup",
        promise="P7",
    ),
    _ablation(
        name="restore-restarts-ttl",
        safeguard="the time to live of a restored message starts again at the restore",
        promise="P11",
    ),
)

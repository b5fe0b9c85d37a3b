"""Safeguards of a restore (P1, P7, P11)."""

from __future__ import annotations

from functools import partial
from typing import Final

from logcluster.apps.backup import letter_routes
from logcluster.apps.backup.state import translation
from logcluster.apps.backup.state.mqtt import ShardTranslation
from logcluster.broker.queues.expiry import MessageExpiry
from logcluster.broker.relay.consuming.lifetimes import Lifetimes
from logcluster.sim.ablations.ablation import Ablation
from logcluster.sim.ablations.editing import Edit, Patch

_ablation: Final = partial(Ablation, source="docs/reference/backup.md", expected=frozenset({"backup-message-lost"}))
_RESERVED: Final = "max(progress.start_offset, progress.reserved_offset)"

ABLATIONS: Final = (
    _ablation(
        name="restore-queue-histories",
        safeguard="a restored queue keeps the unfinished records that lie below its progress",
        promise="P7",
        profile="backup",
        patch=Patch(Edit(translation.Translation.queue, "record.queue != self._entity or", "True or")),
    ),
    _ablation(
        name="restore-queue-leases",
        safeguard="a restored queue keeps the records that were leased at the cut",
        promise="P7",
        profile="backup",
        patch=Patch(Edit(translation._clamped, "runs_below(progress.leases, end_offset)", 'b""')),
    ),
    _ablation(
        name="restore-redelivers",
        safeguard="a restored queue delivers again what was delivered and not settled at the cut",
        promise="P7",
        profile="backup",
        patch=Patch(Edit(translation._clamped, "min(progress.start_offset,", f"min({_RESERVED},")),
    ),
    _ablation(
        name="restore-mqtt-unacknowledged",
        safeguard="a restored MQTT session gets the messages that its connection had not acknowledged",
        promise="P1",
        profile="backup",
        patch=Patch(Edit(ShardTranslation.translate, "repeat_end=record.tail", "unfinished=()")),
    ),
    _ablation(
        name="restore-queue-grace",
        safeguard="a restored queue that looks unused is kept for the grace period",
        promise="P11",
        expected=frozenset({"routing-deleted-in-use"}),
        patch=Patch(Edit(Lifetimes._follow_closing, "self.doubt(topic_id)", "pass")),
    ),
    _ablation(
        name="restore-needs-letter-route",
        safeguard="a queue with records is not restored without the dead-letter route that it has in the backup",
        promise="P7",
        patch=Patch(Edit(letter_routes.check_letter_routes, "if lacking and", "if False and")),
    ),
    _ablation(
        name="restore-restarts-ttl",
        safeguard="the time to live of a restored message starts again at the restore",
        promise="P11",
        patch=Patch(Edit(MessageExpiry.times, "0 <= timestamp_ms < start_ms", "False")),
    ),
)

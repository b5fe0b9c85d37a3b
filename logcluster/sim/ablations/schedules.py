"""Safeguards of scheduled records: each is delivered once, and never after it was cancelled."""

from __future__ import annotations

from typing import Final

from logcluster.core.coordinators.schedules.coordinator import ScheduleCoordinator
from logcluster.core.coordinators.schedules.timeline import Timeline
from logcluster.sim.ablations.ablation import Ablation
from logcluster.sim.ablations.editing import Edit, Patch

ABLATIONS: Final = (
    Ablation(
        name="schedule-flight",
        safeguard="a new coordinator resends exactly the batch that its predecessor had built",
        promise="P4",
        source="KIP-98: a retry is identified by producer id and sequence",
        expected=frozenset({"schedule-twice"}),
        profile="schedules",
        patch=Patch(
            Edit(
                Timeline.on_loaded,
                "self.read_to = FIRST_KEY",
                "self.flight = None\n    self.read_to = FIRST_KEY",
            )
        ),
    ),
    Ablation(
        name="schedule-memory",
        safeguard="a repeated request does not reschedule a record that was delivered or cancelled",
        promise="P4",
        source="a retry after a lost response that arrives after the record's due time",
        expected=frozenset({"schedule-twice", "schedule-unwanted"}),
        profile="schedules",
        patch=Patch(
            Edit(
                ScheduleCoordinator.schedule,
                "if timeline.recent.resolve(key, stored) is None",
                "if not isinstance(timeline.recent.resolve(key, stored), bytes)",
            )
        ),
    ),
    Ablation(
        name="schedule-on-its-way",
        safeguard="a scheduled record cannot be cancelled while it is being written to its partition",
        promise="P9",
        source="RocketMQ's recall of delayed messages",
        expected=frozenset({"schedule-unwanted", "schedule-lost"}),
        profile="schedules",
        patch=Patch(Edit(ScheduleCoordinator.cancel, "if key in flying:", "if False:")),
    ),
)

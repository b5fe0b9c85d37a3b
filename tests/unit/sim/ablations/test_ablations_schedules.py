"""Each ablation of schedules takes its safeguard away: shown on one timeline."""

from __future__ import annotations

from typing import Any

from support.sim.ablations_support import proves

from logcluster.core.coordinators.machine import Result
from logcluster.core.coordinators.schedules.coordinator import BatchLimits, Look, ScheduleCoordinator, Terms
from logcluster.core.coordinators.schedules.records import CountsRecord, Flight, FlightRecord, schedule_key

KEY = schedule_key(1_000, bytes(16))
TERMS = Terms(2_000, BatchLimits(1_000, lambda _: True), 7)
coordinator = ScheduleCoordinator()


class Timeline:
    """One record, due and on its way."""

    def __init__(self) -> None:
        self.entity = coordinator.new_entity("t-0")
        self.schedule()
        flight = self.accept(coordinator.compose(self.entity, TERMS, 0, 2_000))
        assert isinstance(flight, Flight)
        self.flight = flight

    def accept(self, result: Result[Any, Any]) -> Any:
        for record in result.records:
            self.entity.replay(record)
        if result.on_appended is not None:
            result.on_appended()
        return result.response

    def look(self) -> Look:
        return Look(self.entity.recent.token, {})

    def schedule(self) -> None:
        self.accept(coordinator.schedule(self.entity, [(KEY, b"v")], self.look(), 0, 0))


def test_the_next_coordinator_has_the_same_batch() -> None:
    def is_kept() -> bool:
        old, entity = Timeline(), coordinator.new_entity("t-0")
        for record in (CountsRecord("t-0", old.entity.counts), FlightRecord("t-0", old.flight)):
            entity.replay(record)
        entity.on_loaded(0)
        return coordinator.compose(entity, TERMS, 0, 2_000).response == old.flight

    proves("schedule-flight", is_kept)


def test_a_late_request_begins_nothing_anew() -> None:
    def is_kept() -> bool:
        timeline = Timeline()
        timeline.accept(coordinator.finish(timeline.entity, timeline.flight, TERMS, 0, 0))
        timeline.schedule()
        return timeline.entity.counts.pending == 0

    proves("schedule-memory", is_kept)


def test_what_is_on_its_way_is_not_cancelled() -> None:
    def is_kept() -> bool:
        timeline = Timeline()
        return timeline.accept(coordinator.cancel(timeline.entity, [KEY], timeline.look(), 0, 0)) == [False]

    proves("schedule-on-its-way", is_kept)

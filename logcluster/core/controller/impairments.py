"""Marks the broker that the evidence implicates as impaired, and clears the mark after a pause without symptoms.

An impaired broker stays active, so it still serves what no other broker can. At most one broker is impaired.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from logcluster.core.controller.requests import ImpairBroker, Result
from logcluster.core.controller.state import ControllerState
from logcluster.core.health.culprit import culprit, describe, harmful
from logcluster.core.health.evidence import Symptom
from logcluster.core.metadata.records import BrokerChangeRecord
from logcluster.core.metadata.registrations import replica_hosts

PAUSE_MS_MIN: Final = 5_000
PAUSE_MS_MAX: Final = 320_000
RELAPSE_MS: Final = 600_000
"""The pause doubles if the same process is impaired again within this time after its last symptom."""


class Impairments:
    """Decides for one active term; a new controller starts with the shortest pause."""

    def __init__(self, state: ControllerState, *, now_ms: int) -> None:
        self._state = state
        self._began_ms = now_ms
        self._symptom_ms: dict[int, int] = {}
        self._pause_ms: dict[int, int] = {}
        self._broker_epochs: dict[int, int] = {}

    def due(self, symptoms: Sequence[Symptom], *, controller_id: int, now_ms: int) -> ImpairBroker | None:
        """Return the change that the symptoms call for, if any."""
        brokers = self._state.image.brokers
        impaired_id = next((broker_id for broker_id, broker in brokers.items() if broker.impairment), None)
        named_id = culprit(symptoms, brokers, controller_id)
        if named_id is not None and named_id != impaired_id and self._can_be_replaced(named_id):
            return ImpairBroker(broker_id=named_id, evidence=describe(symptoms, named_id))
        if impaired_id is None:
            return None
        has_symptoms = any(one.involves(impaired_id) for one in harmful(symptoms, brokers, controller_id))
        if has_symptoms or brokers[impaired_id].is_fenced:  # silence is no sign of recovery
            self._symptom_ms[impaired_id] = now_ms
        healthy_ms = now_ms - self._symptom_ms.get(impaired_id, self._began_ms)
        is_over = healthy_ms >= self._pause_ms.get(impaired_id, PAUSE_MS_MIN)
        return ImpairBroker(broker_id=impaired_id, evidence="") if is_over else None

    def handle(self, request: ImpairBroker, *, now_ms: int) -> Result:
        """Mark the broker, and clear any other mark. `BulkChanges.due` then moves its work."""
        broker_id = request.broker_id
        if request.evidence and (broker := self._state.broker(broker_id)) is not None:
            epoch = broker.broker_epoch
            is_relapse = (
                self._broker_epochs.get(broker_id) == epoch and now_ms - self._symptom_ms[broker_id] < RELAPSE_MS
            )
            self._broker_epochs[broker_id] = epoch
            doubled_ms = min(2 * self._pause_ms.get(broker_id, PAUSE_MS_MIN), PAUSE_MS_MAX)
            self._pause_ms[broker_id] = doubled_ms if is_relapse else PAUSE_MS_MIN
            self._symptom_ms[broker_id] = now_ms
        records = tuple(
            BrokerChangeRecord(broker_id=one.broker_id, broker_epoch=one.broker_epoch, impairment=impairment)
            for one in self._state.image.brokers.values()
            if (impairment := request.evidence if one.broker_id == broker_id else "") != one.impairment
        )
        return Result(records=records, response=None)

    def _can_be_replaced(self, broker_id: int) -> bool:
        image = self._state.image
        if broker_id not in image.brokers:
            return False
        return any(one.is_active and one.broker_id != broker_id for one in replica_hosts(image.brokers).values())

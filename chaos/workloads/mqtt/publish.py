"""`mqtt-publish`: one publisher for each protocol version at QoS 1 and 2, each with a topic of its own."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, ClassVar, Final

from chaos.workloads.mqtt.devices import (
    TICK_MS,
    TOPIC_PREFIX,
    VERSIONS,
    Device,
    DeviceOptions,
    DeviceWorker,
    payload_of,
)
from chaos.workloads.worker import Count, Options, Positive, Worker
from logcluster_sim.recording.voice import Operation

if TYPE_CHECKING:
    from paho.mqtt.reasoncodes import ReasonCode

PACKET_ID_NOT_FOUND: Final = 0x92
"""The normal reply to a PUBREL that is resent after its PUBCOMP was lost."""


class MqttPublishOptions(DeviceOptions, frozen=True, kw_only=True):
    """Options of `mqtt-publish`. `rate`: messages per second of each publisher. `size_bytes`: of a payload."""

    rate: Positive = 50
    size_bytes: Count = 0
    unacknowledged_max: Positive = 20


class Publisher(Device):
    """Publishes each message once; only paho resends it."""

    def __init__(self, worker: Worker, version: int, qos: int, options: MqttPublishOptions) -> None:
        super().__init__(worker, f"q{qos}", version)
        self._qos, self._options = qos, options
        self._count = 0
        self._in_flight: dict[int, Operation] = {}
        self.paho.on_publish = self._on_publish

    @property
    def is_done(self) -> bool:
        return self.worker.is_over and not self._in_flight

    def step(self) -> None:
        # Random rounding keeps rates far below one message per tick.
        share = self.worker.pause_ms(self._options.rate * TICK_MS / 1_000)
        due = 0 if self.worker.is_over else int(share + self.worker.rng.random())
        topic = TOPIC_PREFIX + self.client_id
        for _ in range(min(due, self._options.unacknowledged_max - len(self._in_flight))):
            self._count += 1
            operation = self.voice.invoke("mqtt_publish", (topic, self._count), qos=self._qos)
            payload = payload_of(topic, self._count, self._options.size_bytes)
            self._in_flight[self.paho.publish(topic, payload, self._qos).mid] = operation

    def _on_publish(self, _paho: object, _data: object, packet_id: int, reason: ReasonCode, _rest: object) -> None:
        operation = self._in_flight.pop(packet_id)
        if reason.is_failure and reason.value != PACKET_ID_NOT_FOUND:
            self.voice.doubted(operation, str(reason))
        else:
            self.voice.ok(operation, operation.value)


class MqttPublishWorker(DeviceWorker):
    """Runs the publishers."""

    options_type: ClassVar[type[Options]] = MqttPublishOptions
    ends_with_faults: ClassVar[bool] = True

    def devices(self) -> Sequence[Device]:
        options = self._common
        assert isinstance(options, MqttPublishOptions)
        return [Publisher(self, version, qos, options) for version in VERSIONS for qos in (1, 2)]

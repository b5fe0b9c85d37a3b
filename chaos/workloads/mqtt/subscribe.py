"""`mqtt-subscribe`: for each protocol version, subscribers at QoS 1 and 2 and a member of one shared subscription."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, ClassVar, Final

from chaos.workloads.mqtt.devices import TOPIC_PREFIX, VERSIONS, Device, DeviceOptions, DeviceWorker, message_of
from chaos.workloads.worker import Options, Worker

if TYPE_CHECKING:
    from paho.mqtt.client import MQTTMessage
    from paho.mqtt.reasoncodes import ReasonCode

FILTER: Final = f"{TOPIC_PREFIX}#"
SHARE: Final = "devices"
SHARED_FILTER: Final = f"$share/{SHARE}/{FILTER}"


class Subscriber(Device):
    """Never subscribes again after its first SUBACK, so that a lost subscription shows as lost messages."""

    def __init__(self, worker: Worker, version: int, qos: int, *, is_shared: bool = False) -> None:
        super().__init__(worker, "shared" if is_shared else f"q{qos}", version)
        self._filter, self._reader = (SHARED_FILTER, SHARED_FILTER) if is_shared else (FILTER, self.client_id)
        self._qos = qos
        self._subscribing = self.voice.invoke("mqtt_subscribe", self._reader, qos=qos, shared=is_shared)
        self._is_subscribed = False
        self._asked_on: object = None
        self.paho.on_subscribe, self.paho.on_message = self._on_subscribe, self._on_message

    def step(self) -> None:
        if not self._is_subscribed and self._asked_on is not self.paho.socket():
            self._asked_on = self.paho.socket()
            self.paho.subscribe(self._filter, self._qos)

    def _on_subscribe(self, _paho: object, _data: object, _id: int, reasons: list[ReasonCode], _rest: object) -> None:
        if reasons[0].value == self._qos:
            self._is_subscribed = True
            self.voice.ok(self._subscribing, self._reader)
        else:
            self.worker.writer.note("connection", self.client_id, f"SUBACK {reasons[0]}")

    def _on_message(self, _paho: object, _data: object, message: MQTTMessage) -> None:
        value = message_of(message.topic, bytes(message.payload))
        self.marks.mark(
            "mqtt_receive",
            value,
            reader=self._reader,
            packet_id=message.mid,
            dup=bool(message.dup),
            connection=self.connection_count,
        )


class MqttSubscribeWorker(DeviceWorker):
    """Runs the subscribers."""

    options_type: ClassVar[type[Options]] = DeviceOptions

    def devices(self) -> Sequence[Device]:
        plain = [Subscriber(self, version, qos) for version in VERSIONS for qos in (1, 2)]
        return [*plain, *(Subscriber(self, version, 1, is_shared=True) for version in VERSIONS)]

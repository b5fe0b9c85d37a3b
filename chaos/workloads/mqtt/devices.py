"""The life of a device: it keeps one persistent session, and moves to a random broker after an error or a while."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from chaos.workloads.amqp import Address
from chaos.workloads.worker import Count, Options, Positive, Worker
from logcluster.client.client import Client
from logcluster.testing.devcluster.layout import NodePorts

if TYPE_CHECKING:
    from paho.mqtt.reasoncodes import ReasonCode

LOG_TOPIC: Final = "mqtt"
TOPIC_PREFIX: Final = "chaos/"
VERSIONS: Final = (4, 5)
"""Protocol levels: 4 is MQTT 3.1.1."""
TICK_MS: Final = 20
RECONNECT_PAUSE_MS: Final = 100
CONNACK_TIMEOUT_MS: Final = 20_000


class DeviceOptions(Options, frozen=True, kw_only=True):
    """Options of the MQTT clients.

    `port`: of every MQTT listener; 0 selects the ports of a local cluster. `visit_ms`: the mean time until a device
    drops its connection, whatever is in flight. `away_ms`: the mean time for which it then stays away.
    """

    port: Count = 0
    visit_ms: Positive = 8_000
    away_ms: Count = 0


class Device(ABC):
    """One MQTT client of a worker."""

    def __init__(self, worker: Worker, label: str, version: int) -> None:
        from chaos.foreign.paho_session import PahoSession

        self.worker, self.voice = worker, worker.voice()
        self.marks = worker.voice()
        """For events without an invocation, which the checker would pair with an open operation of `voice`."""
        self.client_id = f"{worker.life}-v{version}-{label}"
        self._session = PahoSession(self.client_id, version, self._on_connack, worker.identity)
        self.paho = self._session.paho
        self._address = ""
        self.connection_count = 0

    @abstractmethod
    def step(self) -> None:
        """Do what is due. It is called only after CONNACK, because paho would send new packets before it resends."""

    @property
    def is_done(self) -> bool:
        return self.worker.is_over

    async def run(self, addresses: Sequence[Address], options: DeviceOptions) -> None:
        """Use one connection after another until `is_done`."""
        worker = self.worker
        while not self.is_done:
            host, port = worker.rng.choice(addresses)
            self._address = f"{host}:{port}"
            try:
                self._session.connect(host, port)
                await self._visit(worker.pause_ms(options.visit_ms))
                if options.away_ms:
                    self._session.close()
                    await worker.rest(worker.pause_ms(options.away_ms))
            except OSError as error:
                worker.writer.note("connection", self._address, f"{self.client_id}: {error}")
                await worker.clock.sleep_ms(RECONNECT_PAUSE_MS)
        self._session.close()

    async def _visit(self, duration_ms: float) -> None:
        clock = self.worker.clock
        start_ms = clock.monotonic_ms()
        while not self.is_done:
            self._session.check()
            elapsed_ms = clock.monotonic_ms() - start_ms
            if self.paho.is_connected():
                self.step()
            elif elapsed_ms > CONNACK_TIMEOUT_MS:
                raise TimeoutError("no CONNACK")
            # A short sleep lets the connection end in the middle of an exchange.
            is_last = elapsed_ms > duration_ms
            await clock.sleep_ms(self.worker.rng.randint(1, 5) if is_last else TICK_MS)
            if is_last and self.paho.is_connected():
                return

    def _on_connack(self, reason: ReasonCode, is_present: bool) -> None:
        if reason.is_failure:
            self.worker.writer.note("connection", self._address, f"{self.client_id}: CONNACK {reason}")
        else:
            self.connection_count += 1
            self.marks.mark("mqtt_connect", self.client_id, session_present=is_present, broker=self._address)


class DeviceWorker(Worker, ABC):
    """Runs several devices."""

    @abstractmethod
    def devices(self) -> Sequence[Device]:
        """Create the devices."""

    async def work(self, client: Client) -> None:
        options = self._common
        assert isinstance(options, DeviceOptions)
        addresses = [
            (broker.host, options.port or NodePorts(broker.grpc_port, broker.lane_port, broker.http_port).mqtt)
            for broker in await client.admin.list_brokers()
        ]
        await asyncio.gather(*(device.run(addresses, options) for device in self.devices()))


def payload_of(topic: str, number: int, size_bytes: int) -> bytes:
    """Fill a payload with its own description, so that a truncated or mixed one is detected."""
    line = f"{number} {size_bytes} {topic}\n".encode()
    return line * (size_bytes // len(line) + 1)


def message_of(topic: str, payload: bytes) -> tuple[str, int]:
    """A message as the history names it. A payload that no publisher wrote gets the number -1."""
    match payload.split(b" ", 2):
        case [number, size, _] if number.isdigit() and size.isdigit() and int(size) < len(payload):
            if payload == payload_of(topic, int(number), int(size)):
                return topic, int(number)
    return topic, -1

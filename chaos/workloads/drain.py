"""`drain`: reads every partition once from start to end, then exits.

For the end of a run, when the faults are over. How far a partition must be readable says the log's end at that moment,
and `ends`, what the histories know (`chaos.histories.promised_ends`). A consumer that comes no further is replaced by
another one that begins again, which rules out that only a client is stuck. When time is over before everything is
read, `drain` ends in `fail`, an event `undrained` names what is missing, and the exit code is 1. If
partitions ended below `ends` at the last look, `log_ends` tells the checker where: the rest is lost, not late.
"""

from __future__ import annotations

from typing import Any, ClassVar, Final

import msgspec

from chaos.workloads.mqtt.devices import LOG_TOPIC as MQTT_TOPIC
from chaos.workloads.recurring import TOPIC as RECURRING_TOPIC
from chaos.workloads.schemas import REGISTRY_TOPICS
from chaos.workloads.worker import Count, Options, Positive, Worker
from logcluster.client.client import Client
from logcluster.model.internal_topics import STANDBY_JOURNAL_TOPIC
from logcluster.model.names import DEAD_LETTER_TOPICS
from logcluster_sim.recording.consuming import drain
from logcluster_sim.recording.records import key_of, names_of
from logcluster_sim.recording.voice import Operation

STUCK_MS: Final = 10_000
OTHER_FORMATS: Final = (DEAD_LETTER_TOPICS, "amqp.", "sqs.")
"""Prefixes of topics that have their own checks: dead letters, which are copies, and AMQP and SQS queues."""


class DrainOptions(Options, frozen=True, kw_only=True):
    """Options of `drain`.

    All topics that exist are read; `topics` must be among them, and with `is_only` no others are looked at. `ends`: by
    partition ("topic-0"), the offset up to which it must be readable at least. `trimmed_topics`: their beginnings may
    be gone, by retention or on request. `timeout_ms`: for everything; `--duration-ms` ends it, too.
    """

    topics: tuple[str, ...] = ()
    is_only: bool = False
    ends: dict[str, Count] = msgspec.field(default_factory=dict)
    trimmed_topics: tuple[str, ...] = ()
    timeout_ms: Positive = 60_000


class DrainWorker(Worker):
    """Reads every partition once, from start to end, after the last fault."""

    options_type: ClassVar[type[Options]] = DrainOptions

    def __init__(self, **given: Any) -> None:
        super().__init__(**given)
        self._voice = self.voice()
        self._missing: dict[str, str] = {"everything": "not checked"}
        self._short: dict[str, int] = {}
        self._drain: Operation | None = None
        self._progressed_ms = 0

    @property
    def options(self) -> DrainOptions:
        options = self._common
        assert isinstance(options, DrainOptions)
        return options

    async def work(self, client: Client) -> None:
        if self._drain is None:
            self._drain = self._voice.invoke("drain", {})
        ends = await self._find_ends(client)
        self._progressed_ms = self.clock.monotonic_ms()
        if ends and not await drain(self._voice, client, ends, self._should_continue):
            return
        for topic in self.options.trimmed_topics:
            starts = await client.admin.list_offsets(topic, "earliest")
            value = {key_of(topic, partition): start for partition, start in enumerate(starts)}
            self._voice.ok(self._voice.invoke("delete_records", value, retention=True), value)
        self._voice.ok(self._drain, ends)
        self.is_complete = True

    @property
    def time_limit_ms(self) -> int | None:
        return self.options.timeout_ms

    def stop(self) -> None:
        """It is too late: say what is missing."""
        if not self.is_over:
            reason = "stopped or timed out before everything was read"
            self.exit_code = 1
            self.writer.note("undrained", self._missing, reason)
            if self._short:
                self._voice.mark("log_ends", self._short)
            if self._drain is not None:
                self._voice.refused(self._drain, reason)
        super().stop()

    async def _find_ends(self, client: Client) -> dict[str, int]:
        """Up to where each partition must be readable."""
        topics = [*self.options.topics, *(topic for topic, _ in names_of(list(self.options.ends)))]
        if not self.options.is_only:
            names = [name for name in await client.admin.list_topics() if not name.startswith(OTHER_FORMATS)]
            others = (*REGISTRY_TOPICS, RECURRING_TOPIC, MQTT_TOPIC, STANDBY_JOURNAL_TOPIC)
            topics += [name for name in names if name not in others]
        ends: dict[str, int] = {}
        for topic in dict.fromkeys(topics):
            found = await client.admin.list_offsets(topic, "latest")
            ends |= {key_of(topic, partition): end for partition, end in enumerate(found)}
        self._short = {key: ends[key] for key, end in self.options.ends.items() if ends.get(key, end) < end}
        return ends | {key: max(end, ends.get(key, 0)) for key, end in self.options.ends.items()}

    def _should_continue(self, missing: dict[str, str]) -> bool:
        now_ms = self.clock.monotonic_ms()
        if missing != self._missing:
            self._missing, self._progressed_ms = missing, now_ms
        return not self.is_over and now_ms - self._progressed_ms < STUCK_MS

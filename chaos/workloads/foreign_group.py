"""`foreign-group`: joins, consumes in and leaves a group with a Kafka client.

It joins, reads, handles, commits what it has handled, leaves, and joins again. The client says which partitions came or
went before a poll's records; what was handled of these is then committed by nobody here.
"""

from __future__ import annotations

from typing import Any, ClassVar, Literal

from chaos.foreign.conversation import ForeignClient, ForeignError
from chaos.workloads.foreign import ForeignOptions, ForeignWorker, as_bytes
from chaos.workloads.worker import Count, Options, Positive, Probability
from logcluster.client.client import Client
from logcluster.client.records import ConsumerRecord
from logcluster_sim.recording.consuming import polled
from logcluster_sim.recording.records import key_of
from logcluster_sim.recording.voice import Voice


class ForeignGroupOptions(ForeignOptions, frozen=True, kw_only=True):
    """Options of `foreign-group`. `protocol`: consumer is that of KIP-848. Others as of `group`."""

    group: str = "foreign"
    protocol: Literal["classic", "consumer"] = "classic"
    commit_probability: Probability = 0.5
    handling_ms_max: Count = 20
    membership_ms: Positive = 15_000
    idle_ms_max: Count = 1_000

    def coordinated_groups(self) -> tuple[str, ...]:
        return (self.group,)


class ForeignGroupWorker(ForeignWorker):
    """Consumes as a group member through a Kafka client."""

    options_type: ClassVar[type[Options]] = ForeignGroupOptions

    def __init__(self, **given: Any) -> None:
        super().__init__(**given)
        self._joins = 0

    @property
    def options(self) -> ForeignGroupOptions:
        options = self._common
        assert isinstance(options, ForeignGroupOptions)
        return options

    async def work(self, client: Client) -> None:
        topic = min(await self.find_topics(client))
        async with self.foreign(client) as foreign:
            while not self.is_over:
                voice = self.voice()
                try:
                    await self._take_part(foreign, voice, topic)
                except ForeignError as error:
                    self.writer.note("connection", self.kind, str(error))
                    return
                finally:
                    voice.abandon("the membership is over")
                    self.release(voice)
                await self.rest(self.rng.randint(0, self.options.idle_ms_max))

    async def _take_part(self, foreign: ForeignClient, voice: Voice, topic: str) -> None:
        """One membership."""
        options = self.options
        self._joins += 1
        meta = {"group": options.group, "member": f"{self.life}.{self._joins}"}
        deadline_ms = self.clock.monotonic_ms() + self.pause_ms(options.membership_ms)
        handled: dict[int, int] = {}
        await self.ask(foreign, "join", group=options.group, topic=topic, protocol=options.protocol)
        while not self.is_over and self.clock.monotonic_ms() < deadline_ms:
            records = await self._poll(foreign, voice, topic, meta, handled)
            if records:
                await self.clock.sleep_ms(self.rng.randint(0, options.handling_ms_max))
                handled |= {record.partition: record.offset + 1 for record in records}
            if handled and self.rng.random() < options.commit_probability:
                await self._commit(foreign, voice, topic, meta, handled)
                handled.clear()
        await self.ask(foreign, "leave")

    async def _poll(
        self, foreign: ForeignClient, voice: Voice, topic: str, meta: dict[str, Any], handled: dict[int, int]
    ) -> list[ConsumerRecord]:
        poll = voice.invoke("poll", {}, **meta)
        try:
            told = await self.ask(foreign, "poll")
        except ForeignError as error:
            voice.refused(poll, str(error))
            raise
        for partition in told["moved"]:
            handled.pop(partition, None)
        records = [_record(topic, *record) for record in told["records"]]
        voice.ok(poll, polled(voice, records), rebalance=[key_of(topic, partition) for partition in told["moved"]])
        return records

    async def _commit(
        self, foreign: ForeignClient, voice: Voice, topic: str, meta: dict[str, Any], handled: dict[int, int]
    ) -> None:
        commit = voice.invoke("commit", {key_of(topic, partition): end for partition, end in handled.items()}, **meta)
        try:
            await self.ask(foreign, "commit", offsets=sorted(handled.items()))
        except ForeignError as error:
            voice.doubted(commit, str(error))  # It was balanced again, or its coordinator is gone.
        else:
            voice.ok(commit, commit.value)


def _record(
    topic: str, partition: int, offset: int, key: str | None, value: str | None, headers: Any, timestamp_ms: int
) -> ConsumerRecord:
    pairs = tuple((name, as_bytes(content)) for name, content in headers)
    return ConsumerRecord(topic, partition, offset, timestamp_ms, as_bytes(key), as_bytes(value), pairs)

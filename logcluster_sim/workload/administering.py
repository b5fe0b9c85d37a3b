"""Admin churn: creates, grows, reconfigures, trims and deletes topics while other clients write to them.

It also changes group settings.

Every call is recorded in the history. An operation that may have been applied counts as applied wherever that relaxes
the checks. A topic that may have been deleted is no longer written or read. After a deletion of records
is requested, they need not be found. Topic names are never reused, because the history identifies partitions by name.
"""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Final

from logcluster.client.client import Client
from logcluster.model.errors import LogClusterError
from logcluster.model.rights import (
    CONNECTION_CREATION_RATE,
    CONSUMER_BYTE_RATE,
    CONTROLLER_MUTATION_RATE,
    PRODUCER_BYTE_RATE,
    QuotaKey,
)
from logcluster_sim.recording.administering import change, delete_records, elect_leaders, list_ends
from logcluster_sim.recording.voice import Voice
from logcluster_sim.workload.actor import Actor
from logcluster_sim.workload.ledger import Ledger, TopicState
from logcluster_sim.workload.options import AdminOptions, TopicOptions

if TYPE_CHECKING:
    from logcluster_sim.process import Process
    from logcluster_sim.world import World

SEGMENT_MS_CHOICES: Final = (20, 100, 1_000, 100_000)
GROUPS: Final = ("settings-0", "settings-1", "settings-2")
RETENTION_MS_CHOICES: Final = (300, 1_000, 5_000)
QUOTA_KEYS: Final = (QuotaKey(user=""), QuotaKey(client_id=""), QuotaKey(user="", client_id=""))
QUOTA_CHOICES: Final[Mapping[str, Sequence[float]]] = {
    PRODUCER_BYTE_RATE: (3_000, 30_000),
    CONSUMER_BYTE_RATE: (5_000, 50_000),
    CONTROLLER_MUTATION_RATE: (1, 5),
    CONNECTION_CREATION_RATE: (5, 20),
}


async def create_topic(client: Client, voice: Voice, topic: TopicState, *, exist_ok: bool = False) -> None:
    """Create a topic of the run, and know of it when it is there.

    Raises:
        LogClusterError: it may not have been created.
    """
    options = topic.options
    value = {"topic": topic.name, "partitions": options.partitions, "config": dict(options.config)}
    with voice.attempt(
        "create_topic", value, durable=options.is_durable, trimmed=options.is_trimmed, rf=options.replication_factor
    ) as operation:
        await client.admin.create_topic(
            topic.name,
            partitions=options.partitions,
            replication_factor=options.replication_factor,
            config=options.config,
            exist_ok=exist_ok,
        )
    topic.grow(options.partitions)
    topic.is_created = True
    voice.ok(operation, value)


class QuotaLiftingActor(Actor):
    """Removes quotas, once."""

    def __init__(
        self, world: World, ledger: Ledger, rng: random.Random, quotas: Mapping[QuotaKey, Mapping[str, None]]
    ) -> None:
        super().__init__(world, ledger, rng, "quota-lifter")
        self._quotas = quotas

    async def work(self, client: Client, process: Process) -> None:
        await client.admin.set_quotas(self._quotas)
        self.is_stopping = True


class AdministeringActor(Actor):
    """The client that changes topics."""

    def __init__(
        self, world: World, ledger: Ledger, rng: random.Random, options: AdminOptions, *, brokers: int
    ) -> None:
        super().__init__(world, ledger, rng, options.name)
        self._options = options
        self._brokers = brokers
        self._topic_names = options.topic_names or tuple(
            f"{options.name}-topic-{number + 1}" for number in range(options.topics_max)
        )
        self._unused_names = iter(self._topic_names)
        self.sets_quotas = True
        self.is_setting_quota = False
        self.quota_keys: dict[QuotaKey, dict[str, None]] = {}
        """The quotas that may be in force."""
        self._actions: dict[str, Callable[[Client], Awaitable[None]]] = {
            "create_topic": self._create_topic,
            "delete_topic": self._delete_topic,
            "create_partitions": self._create_partitions,
            "alter_topic": self._alter_topic,
            "alter_group_config": self._alter_group_config,
            "alter_quotas": self._alter_quotas,
            "delete_records": self._delete_records,
            "elect_leaders": self._elect_leaders,
            "list_offsets": self._list_offsets,
        }

    def begin(self) -> None:
        self._voice = self.voice()
        self.is_setting_quota = False

    async def work(self, client: Client, process: Process) -> None:
        while not self.is_stopping:
            await self.rest(process, self.pause_ms(self._options.interval_ms))
            if not self.is_stopping:
                await self._actions[self.pick_weighted(self._options.actions)](client)

    def _pick(self, *, is_trimmed: bool = False) -> TopicState | None:
        topics = [topic for topic in self.ledger.usable_topics() if not is_trimmed or topic.options.is_trimmed]
        return self.rng.choice(topics) if topics else None

    # -- what it does ---------------------------------------------------------------------------------------------

    async def _create_topic(self, client: Client) -> None:
        name = next(self._unused_names, None)
        if name is None:
            return
        options = TopicOptions.draw(self.rng, name, brokers=self._brokers, is_strict=False)
        try:
            await create_topic(client, self._voice, self.ledger.add_topic(options))
        except LogClusterError:
            return  # in the history; nobody uses the topic

    async def _delete_topic(self, client: Client) -> None:
        """One of those that came during the run; the run's own stay."""
        topics = [topic for topic in self.ledger.usable_topics() if topic.name in self._topic_names]
        if topics:
            topic = self.rng.choice(topics)
            topic.is_deleted = True
            try:
                with self._voice.attempt("delete_topic", topic.name) as operation:
                    await client.admin.delete_topic(topic.name)
                self._voice.ok(operation, topic.name)
            except LogClusterError as error:
                topic.is_deleted = not error.definite

    async def _create_partitions(self, client: Client) -> None:
        topic = self._pick()
        if topic is None or len(topic.keys) >= self._options.partitions_max:
            return
        count = self.rng.randint(len(topic.keys) + 1, self._options.partitions_max)
        value = {"topic": topic.name, "partitions": count}
        facts = await change(self._voice, "create_partitions", value, client.admin.create_partitions(topic.name, count))
        if facts is not None:
            topic.grow(len(facts.partitions))

    async def _alter_topic(self, client: Client) -> None:
        topic = self._pick()
        if topic is None:
            return
        config: dict[str, str | None] = {"segment.ms": str(self.rng.choice(SEGMENT_MS_CHOICES))}
        if topic.options.is_trimmed and self.rng.random() < 0.5:
            config["retention.ms"] = self.rng.choice([None, *map(str, RETENTION_MS_CHOICES)])
        if self.rng.random() < 0.2:
            config["max.message.bytes"] = self.rng.choice([None, "4096", "20000"])
        value = {"topic": topic.name, "config": config}
        await change(self._voice, "alter_topic", value, client.admin.alter_topic(topic.name, config))

    async def _alter_group_config(self, client: Client) -> None:
        """Of groups that need not exist; every broker has to know the same of them (metadata-divergence)."""
        group = self.rng.choice(GROUPS)
        config: dict[str, str | None] = {
            "queue.record.lock.duration.ms": self.rng.choice([None, "200", "2000"]),
            "queue.delivery.count.limit": self.rng.choice([None, "1", "3"]),
        }
        value = {"group": group, "config": config}
        await change(self._voice, "alter_group_config", value, client.admin.alter_group_config(group, config))

    async def _alter_quotas(self, client: Client) -> None:
        """Of everybody: low enough to slow clients down now and then, and high enough for all to get through."""
        if not self.sets_quotas:
            return
        name, choices = self.rng.choice(list(QUOTA_CHOICES.items()))
        key = QuotaKey(address="") if name == CONNECTION_CREATION_RATE else self.rng.choice(QUOTA_KEYS)
        quota = {name: self.rng.choice([None, *choices])}
        self.quota_keys.setdefault(key, {})[name] = None
        value = {"for": key._asdict(), "quota": quota}
        self.is_setting_quota = True
        await change(self._voice, "alter_quotas", value, client.admin.set_quotas({key: quota}))
        self.is_setting_quota = False

    async def _delete_records(self, client: Client) -> None:
        topic = self._pick(is_trimmed=True)
        if topic is None:
            return
        state = self.rng.choice(topic.keys)
        if state.read_next_offset == 0:
            return
        offset = self.rng.randint(1, state.read_next_offset)
        state.trimmed_offset = max(state.trimmed_offset, offset)
        await delete_records(self._voice, client, topic.name, state.partition, offset)

    async def _elect_leaders(self, client: Client) -> None:
        if (topic := self._pick()) is not None:
            await elect_leaders(self._voice, client, topic.name, len(topic.keys))

    async def _list_offsets(self, client: Client) -> None:
        if (topic := self._pick()) is not None:
            await list_ends(self._voice, client, topic.name, len(topic.keys))

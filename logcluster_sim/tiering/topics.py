"""Makes the topics of a run tiered, and changes them while clients use them."""

from __future__ import annotations

import random
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from logcluster.client.client import Client
from logcluster.model.errors import LogClusterError
from logcluster_sim.recording.administering import change
from logcluster_sim.workload.administering import AdministeringActor, create_topic
from logcluster_sim.workload.ledger import KeyState, Ledger
from logcluster_sim.workload.options import AdminOptions, TopicOptions, WorkloadOptions

if TYPE_CHECKING:
    from logcluster_sim.world import World

ENABLE: Final = "remote.storage.enable"
PAUSE: Final = "remote.log.copy.disable"
LOCAL_RETENTIONS: Final = (
    {"local.retention.ms": "1"},
    {"local.retention.ms": "300"},
    {"local.retention.ms": "1500"},
    {"local.retention.bytes": "1"},
    {"local.retention.bytes": "4000"},
)
RETENTIONS: Final[tuple[dict[str, str], ...]] = (
    {},
    {},
    {"retention.ms": "2000"},
    {"retention.ms": "4000"},
    {"retention.bytes": "8000"},
)


def tiered(topic: TopicOptions, rng: random.Random) -> TopicOptions:
    """Return the topic with short segments and local retention. One in five is not tiered at first."""
    config = {key: value for key, value in topic.config.items() if key != "retention.ms"}
    config |= {ENABLE: "true" if rng.random() < 0.8 else "false", "segment.ms": str(rng.choice((50, 200, 500)))}
    config |= rng.choice(LOCAL_RETENTIONS)
    if topic.is_trimmed:
        config |= rng.choice(RETENTIONS)
    return replace(topic, config=config)


def trimmed_topic(rng: random.Random, name: str, *, brokers: int) -> TopicOptions:
    """Draw a tiered topic with the strongest guarantees, whose oldest records may be deleted."""
    drawn = TopicOptions.draw(rng, name, brokers=brokers, is_strict=True)
    return tiered(replace(drawn, partitions=rng.choice((1, 2)), is_trimmed=True), rng)


def with_tiered_topics(options: WorkloadOptions, rng: random.Random, *, brokers: int) -> WorkloadOptions:
    """Return the workload with tiered topics in place of its own, and one more that is trimmed.

    It has no crowd, which would lock out the readers.
    """
    topics = (*(tiered(topic, rng) for topic in options.topics[:2]), trimmed_topic(rng, "trimmed", brokers=brokers))
    transactions = options.transactions
    if transactions is not None:
        source, target = tiered(transactions.source, rng), tiered(transactions.target, rng)
        transactions = replace(transactions, source=source, target=target)
    return replace(options, topics=topics, transactions=transactions, crowd_delay_ms=None)


class TieringAdmin(AdministeringActor):
    """Creates, trims and deletes tiered topics, and turns tiering on and off.

    Args:
        on_deleted: called when the deletion of a partition's records below an offset is acknowledged.
    """

    def __init__(
        self, world: World, ledger: Ledger, rng: random.Random, on_deleted: Callable[[KeyState, int], None]
    ) -> None:
        weights = {
            "create_topic": rng.choice((0, 2, 2)),
            "delete_topic": 1,
            "delete_records": rng.choice((1, 3)),
            "elect_leaders": rng.choice((0, 1)),
            "switch": rng.choice((0, 1, 3)),
        }
        options = AdminOptions(name="tiering-admin", interval_ms=rng.choice((200, 600)), actions=weights)
        super().__init__(world, ledger, rng, options, brokers=len(world.nodes))
        self._actions["switch"] = self._switch
        self._on_deleted = on_deleted

    async def _create_topic(self, client: Client) -> None:
        if (name := next(self._unused_names, None)) is not None:
            options = trimmed_topic(self.rng, name, brokers=self._brokers)
            with suppress(LogClusterError):  # the history has the error
                await create_topic(client, self._voice, self.ledger.add_topic(options))

    async def _switch(self, client: Client) -> None:
        topic = self._pick()
        if topic is not None:
            key, value = self.rng.choice([(ENABLE, "true")] * 3 + [(ENABLE, "false"), (PAUSE, "true"), (PAUSE, None)])
            config = {key: value}
            await change(
                self._voice,
                "alter_topic",
                {"topic": topic.name, "config": config},
                client.admin.alter_topic(topic.name, config),
            )

    async def _delete_records(self, client: Client) -> None:
        topic = self._pick(is_trimmed=True)
        state = None if topic is None else self.rng.choice(topic.keys)
        if state is None or state.committed_next_offset <= state.trimmed_offset:
            return
        offset = state.trimmed_offset = self.rng.randint(state.trimmed_offset + 1, state.committed_next_offset)
        call = client.admin.delete_records({(state.topic.name, state.partition): offset})
        if await change(self._voice, "delete_records", {state.key: offset}, call) is not None:
            self._on_deleted(state, offset)

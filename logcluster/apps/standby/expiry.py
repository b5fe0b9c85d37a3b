"""Keeps a late promotion from expiring the messages that nobody could consume meanwhile, as a restore does."""

from __future__ import annotations

from collections.abc import Mapping

from logcluster.apps.backup.expiry import listed
from logcluster.apps.backup.targets import CALLS_MAX
from logcluster.apps.standby.plans import Existing
from logcluster.apps.standby.topics import alter_topic
from logcluster.client.client import Client
from logcluster.core.metadata.topic_config import TTL_START_KEY, TopicConfig
from logcluster.runtime.window import for_each


async def restart_times_to_live(client: Client, topics: Mapping[str, Existing], outage_ms: int) -> list[str]:
    """Restart them in the queues among these closed topics. Returns warnings about what expires nevertheless."""
    start = {TTL_START_KEY: str(client._open().cluster_time_ms())}
    configs = {name: TopicConfig.from_overrides(topic.config) for name, topic in topics.items()}

    async def restart(name: str) -> None:
        await alter_topic(client, name, start, standby_source=topics[name].standby_source)

    await for_each([name for name, config in configs.items() if config.queue_group], restart, count_max=CALLS_MAX)
    warnings = []
    if outdated := [
        name
        for name, config in configs.items()
        if config.is_deleted and config.retention_ms is not None and config.retention_ms < outage_ms
    ]:
        warnings.append(
            f"the copy is older than retention.ms, so its records will soon be deleted: {listed(outdated)}; to keep "
            f"them, run `logcluster topic alter {outdated[0]} -c retention.ms=-1` now"
        )
    return warnings

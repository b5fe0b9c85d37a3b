"""Keeps a late promotion from expiring the records that nobody could consume meanwhile, as a restore does."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import Final

from logcluster.apps.backup.targets import CALLS_MAX
from logcluster.apps.standby.plans import Existing
from logcluster.apps.standby.topics import alter_topic
from logcluster.client.client import Client
from logcluster.core.metadata.topic_config import RETENTION_START_KEY, TTL_START_KEY, TopicConfig
from logcluster.model.errors import UnsupportedVersion
from logcluster.runtime.window import for_each

LONG_OUTAGE_SHARE: Final = 0.1
"""Of the retention. A shorter outage counts as it does in any cluster."""


async def postpone_expiry(client: Client, topics: Mapping[str, Existing], outage_ms: int) -> None:
    """Restart the times to live of these closed topics, and pause their retention for as long as the outage lasted.

    A pause, unlike a restart of the retention, needs disk space only in proportion to the outage.
    """
    now_ms = client._open().cluster_time_ms()

    async def postpone(name: str) -> None:
        config = TopicConfig.from_overrides(topics[name].config)
        change = partial(alter_topic, client, name, standby_source=topics[name].standby_source)
        if config.queue_group:
            await change({TTL_START_KEY: str(now_ms)})
        retention_ms = int((await client.admin.describe_config(name))["retention.ms"].value)
        if config.has_delete_policy and 0 <= retention_ms * LONG_OUTAGE_SHARE < outage_ms:
            with suppress(UnsupportedVersion):  # brokers of 0.14.0 may still be running
                await change({RETENTION_START_KEY: str(now_ms - max(0, retention_ms - outage_ms))})

    await for_each(topics, postpone, count_max=CALLS_MAX)

"""The ways in which a recording ends. Every release runs this module, so it uses only what 0.1.0 had.

| Ending | The brokers |
|---|---|
| `stopped` | Shut down cleanly |
| `killed` | Get SIGKILL |
| `snapshot` | Shut down cleanly, after a snapshot has covered their metadata |
| `unplugged` | Get SIGKILL, and `power_loss.py` removes what only their journals had made durable |
| `backup` | Shut down cleanly, and only their backups are kept |
"""

from __future__ import annotations

from typing import Any

import logcluster

SNAPSHOT_INTERVAL_ENTRIES = 10


def is_kill(ending: str) -> bool:
    return ending in {"killed", "unplugged"}


def settings_for(ending: str, settings: dict[str, Any]) -> dict[str, Any]:
    """The settings of a cluster that will end in this way."""
    if ending == "snapshot":
        return {**settings, "quorum": {"snapshot_interval_entries": SNAPSHOT_INTERVAL_ENTRIES}}
    return settings


async def prepare(ending: str, bootstrap: str, **login: str) -> None:
    """If the ending needs a snapshot, write enough metadata entries to cause one."""
    if ending == "snapshot":
        async with logcluster.connect(bootstrap, **login) as client:
            for _ in range(SNAPSHOT_INTERVAL_ENTRIES):
                await client.admin.create_topic("padding", partitions=1, replication_factor=1)
                await client.admin.delete_topic("padding")

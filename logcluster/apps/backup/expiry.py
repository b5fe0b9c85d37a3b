"""Keeps restored messages from expiring before their consumers are back, because no consumer can read a backup.

Retention and a topic's time to live count from the append, so they start again by themselves. This module moves the
expiry times that are part of the data: those in the messages' headers, and in the state of their queues.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final

from logcluster.apps.backup.state.sections import TRANSACTIONS, ReadSection, read_records
from logcluster.apps.backup.targets import CALLS_MAX, Target
from logcluster.client.client import Client
from logcluster.core.coordinators.transactions.records import ContentRecord
from logcluster.core.metadata.config_keys import DAY_MS
from logcluster.core.metadata.topic_config import QUEUE_GROUP_KEY, TTL_START_KEY
from logcluster.model.errors import LogClusterError
from logcluster.model.routing.holding import (
    is_holding_topic,
)
from logcluster.record.compression import Compression
from logcluster.record.expiry import may_expire
from logcluster.record.header import iterate_headers
from logcluster.record.queue_records import cut_batch
from logcluster.runtime.window import for_each
from logcluster.wire.gen.logcluster.v1.transactions_pb2 import PreparedRecords
from logcluster.wire.transaction_records import TransactionRecordCodec

MARGIN_MS: Final = DAY_MS
"""A queue whose messages all have this much time left is restored unchanged."""
NAMES_SHOWN_MAX: Final = 10
_TTL_KEY: Final = "queue.message.ttl.ms"


class RestoredAges:
    """The ages of the restored records.

    Args:
        config: the settings that the operator gave for all topics.
    """

    def __init__(self, client: Client, config: Mapping[str, str], warnings: list[str]) -> None:
        self._client, self._config, self._warnings = client, config, warnings
        self._oldest_ms: dict[str, int] = {}
        self._first_expiry_ms: dict[str, int] = {}
        """The earliest time in an expiry header, for the topics that are queues."""

    def note(self, target: Target, data: bytes) -> None:
        """These batches are being restored."""
        if is_holding_topic(target.name) or not self._is_queue(target):  # expiry delivers the records of the first
            return
        for position, header in iterate_headers(data):
            _lower(self._oldest_ms, target.name, min(header.base_timestamp_ms, header.max_timestamp_ms))
            batch = data[position : position + header.size_bytes]
            if header.codec is not Compression.NONE or may_expire(batch):
                with suppress(LogClusterError):  # a batch that cannot be parsed is restored all the same
                    for _, time_ms in cut_batch(batch, header).expiries:
                        _lower(self._first_expiry_ms, target.name, time_ms)

    async def note_prepared(self, targets: Sequence[Target], read_section: ReadSection) -> None:
        """The records of undecided prepared transactions reach their queues later, with their old timestamps."""
        queues = {target.name: target for target in targets if self._is_queue(target)}
        async for record in read_records(read_section, TRANSACTIONS, TransactionRecordCodec()):
            if isinstance(record, ContentRecord) and record.value:
                for item in PreparedRecords.FromString(record.value).batches:
                    if item.topic in queues:
                        self.note(queues[item.topic], item.batch)

    def _is_queue(self, target: Target) -> bool:
        return bool(self._config.get(QUEUE_GROUP_KEY, target.source.config.get(QUEUE_GROUP_KEY)))

    async def apply(self) -> dict[str, int]:
        """Restart the times to live while the topics are closed. Return the most that each topic's messages gain."""
        admin, now_ms = self._client.admin, self._client._open().cluster_time_ms()
        gains_ms: dict[str, int] = {}
        overdue: list[str] = []

        async def look(name: str) -> None:
            config, oldest_ms = await admin.describe_config(name), self._oldest_ms[name]
            expiry_ms = self._first_expiry_ms.get(name, now_ms + MARGIN_MS)
            if (ttl_ms := int(config[_TTL_KEY].value)) >= 0:
                expiry_ms = min(expiry_ms, oldest_ms + ttl_ms)
            if expiry_ms < now_ms:
                overdue.append(name)
            if expiry_ms < now_ms + MARGIN_MS and await self._restart(name, now_ms):
                gains_ms[name] = max(0, now_ms - oldest_ms)

        await for_each(self._oldest_ms, look, count_max=CALLS_MAX)
        if kept := sorted(gains_ms.keys() & overdue):
            self._warnings.append(
                f"messages that have outlived their time to live or SQS retention period are kept, and that time "
                f"starts again: {listed(kept)}; if they must not be delivered, purge the queues before consumers start"
            )
        return gains_ms

    async def _restart(self, name: str, now_ms: int) -> bool:
        if TTL_START_KEY in self._config:
            return False
        await self._client.admin.alter_topic(name, {TTL_START_KEY: now_ms})
        return True


def _lower(times_ms: dict[str, int], name: str, time_ms: int) -> None:
    if time_ms > 0:
        times_ms[name] = min(time_ms, times_ms.get(name, time_ms))


def listed(names: Sequence[str]) -> str:
    """Join the first names, and count the rest."""
    more = len(names) - NAMES_SHOWN_MAX
    return ", ".join(names[:NAMES_SHOWN_MAX]) + (f" and {more} more" if more > 0 else "")

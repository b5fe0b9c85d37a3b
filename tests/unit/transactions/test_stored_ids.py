"""Reading through the ids of a shard: whole ones, each once, however they are spread over pages."""

from __future__ import annotations

from typing import Any

import pytest
from support.core.transaction_bench import parts

from logcluster.broker.coordinators.transactions import stored_ids
from logcluster.broker.coordinators.transactions.stored_ids import StoredIds
from logcluster.core.coordinators.transactions.records import (
    IdRecord,
    IdValue,
    OpenRecord,
    OpenValue,
    ProducerKey,
    TransactionRecord,
)
from logcluster.storage.kv_store import MemoryKeyValueStore
from logcluster.storage.shard_store import ShardStore
from logcluster.wire.transaction_records import TransactionRecordCodec


class Store:
    """A `StateStore` that reads at once."""

    def __init__(self) -> None:
        self.shards = ShardStore(MemoryKeyValueStore())

    async def read(self, work: Any) -> Any:
        return work(self.shards)


@pytest.mark.parametrize("keys_max", [1, 2, 3, 1_000])
async def test_every_id_comes_once_and_whole(monkeypatch: pytest.MonkeyPatch, keys_max: int) -> None:
    monkeypatch.setattr(stored_ids, "PAGE_KEYS_MAX", keys_max)
    store: Any = Store()
    codec = TransactionRecordCodec()
    (shard, other) = parts(0, 1, topic="__state")
    records: list[TransactionRecord] = []
    for number in range(7):
        producer = ProducerKey(number, 0)
        records.append(IdRecord(f"id-{number}", IdValue(producer, 0, "a", "", 1_000, 5, None)))
        records.append(OpenRecord(f"id-{number}", OpenValue("ongoing", producer, parts(0), (), 5)))
    store.shards.apply(shard, [codec.encode(record) for record in records], next_offset=1, leader_epoch=1)
    store.shards.apply(other, [codec.encode(IdRecord("other", None))], next_offset=1, leader_epoch=1)
    pages = [page async for page in StoredIds(store, codec).pages(shard)]
    found = [entity for page in pages for entity in page]
    assert [entity.name for entity in found] == [f"id-{number}" for number in range(7)]
    assert all(entity.value is not None and entity.is_ongoing for entity in found)
    assert len(pages) == (1 if keys_max == 1_000 else 4 if keys_max == 3 else 7)
    assert [page async for page in StoredIds(store, codec).pages(other)] == []

"""Uploads make progress over a link that never lasts for a whole segment."""

from support.sim.backups import log_of
from support.sim.tiered_cluster import play_tiered, values

from logcluster.broker.tiering import upload
from logcluster.model.errors import RemoteStorageUnavailable
from logcluster_sim.tiering.store import StoreClient


def test_uploads_shrink_until_they_fit_between_the_failures_of_the_link(monkeypatch):
    put = StoreClient.put

    async def put_little(store, name, parts):
        data = [part async for part in parts]
        if sum(map(len, data)) > 2_000:
            raise RemoteStorageUnavailable("the connection was reset")

        async def again():
            yield b"".join(data)

        await put(store, name, again())

    async def script(cluster):
        await cluster.fill(10)
        assert [record[3] for record in (await log_of(cluster.client, "t"))[2]] == values(10)

    monkeypatch.setattr(StoreClient, "put", put_little)
    monkeypatch.setattr(upload, "OBJECT_SIZE_BYTES", 16_000)
    monkeypatch.setattr(upload, "BLOCK_SIZE_BYTES", 1_000)
    play_tiered(script)

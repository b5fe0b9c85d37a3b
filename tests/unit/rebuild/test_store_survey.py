"""Which manifest a rebuild finds in the object store, and how it learns where the store is."""

from __future__ import annotations

from pathlib import Path

import pytest

from logcluster.broker.rebuild.store_location import read_location, reported_location, write_location
from logcluster.broker.rebuild.stored_logs import survey_store
from logcluster.core.rebuild.remote_logs import StoredLog
from logcluster.core.rebuild.reports import BrokerReport, NodeReport, StoreLocation
from logcluster.core.tiering.manifest import Extent, encode_listing, page_of
from logcluster.core.tiering.names import Kind, object_name, partition_folder
from logcluster.model.errors import InvalidRequest
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.model.tiering.remote_log import RemoteLog
from logcluster.objects.files import partial_path
from logcluster.objects.folder_store import FolderStore
from logcluster.storage.posix_filesystem import PosixFilesystem

KEY = TopicIdPartition(TopicId(b"t" * 16), 3)


class Folder:
    """The folder of one partition. Its segments cover ten offsets each, and have no valid contents."""

    def __init__(self, root: Path) -> None:
        self.root, self.path = root, root / partition_folder("c", KEY)
        self.path.mkdir(parents=True)

    def put(self, kind: Kind, revision: int, data: bytes, leader_epoch: int = 0) -> str:
        name = object_name(kind, revision=revision, leader_epoch=leader_epoch, random_id=bytes(8))
        (self.path / name).write_bytes(data)
        return name

    def segment(self, number: int) -> Extent:
        return Extent(
            self.put("segment", number, b"?"), 10 * number, 10 * number + 10, 100, 1, 50 - number, 0, index_size_bytes=1
        )

    def manifest(self, revision: int, *extents: Extent, leader_epoch: int = 0) -> str:
        return self.put("manifest", revision, encode_listing(extents), leader_epoch)

    async def survey(self) -> StoredLog:
        store = FolderStore(self.root)
        try:
            (key, stored), *others = (await survey_store(store, "c")).items()
        finally:
            await store.close()
        assert (key, others) == (KEY, [])
        return stored


async def test_the_newest_complete_manifest_is_found(tmp_path: Path) -> None:
    folder = Folder(tmp_path)
    first, second, third, fourth = map(folder.segment, range(1, 5))
    page = page_of(folder.put("page", 2, encode_listing([first, second])), [first, second])
    folder.manifest(2, page)
    folder.manifest(3, page, third, fourth)  # of a deposed leader
    committed = folder.manifest(3, page, third, leader_epoch=1)
    expected = RemoteLog(
        start_offset=10,
        revision=3,
        end_offset=40,
        size_bytes=300,
        segment_count=3,
        manifest=committed,
        max_timestamp_ms=49,
    )
    assert await folder.survey() == StoredLog(expected)

    newest = folder.manifest(4, page, third, fourth, leader_epoch=1)
    (folder.path / fourth.name).unlink()
    folder.put("manifest", 5, b"damaged", leader_epoch=1)
    assert await folder.survey() == StoredLog(expected)

    for missing in (first, page):
        (folder.path / missing.name).unlink()
        stored = await folder.survey()
        assert stored.remote_log is not None
        assert (stored.remote_log.manifest, stored.missing_count) == (newest, 2)


async def test_a_damaged_manifest_is_a_problem_but_an_unfinished_one_is_not(tmp_path: Path) -> None:
    folder = Folder(tmp_path)
    folder.segment(0)
    path = folder.path / folder.put("manifest", 1, b"half")
    assert "does not match its checksum" in (await folder.survey()).problem
    path.rename(partial_path(path))
    assert await folder.survey() == StoredLog()


def test_a_broker_notes_its_store_for_as_long_as_it_has_one(tmp_path: Path) -> None:
    filesystem, location = PosixFilesystem(), StoreLocation(url="s3://bucket", endpoint="http://127.0.0.1:9")
    for noted in (None, location, None):
        write_location(filesystem, str(tmp_path), noted)
        assert read_location(filesystem, str(tmp_path)) == noted


def test_the_reported_brokers_must_agree_on_the_store() -> None:
    def node(*urls: str) -> NodeReport:
        stores = (None, *(StoreLocation(url=url) for url in urls))
        brokers = tuple(BrokerReport(broker_id=0, directory_id="", store=store) for store in stores)
        return NodeReport(cluster_id="c", node_id=0, directory_id="", metadata=None, brokers=brokers)

    assert reported_location([node()]) is None
    assert reported_location([node("s3://a"), node("s3://a/")]) == StoreLocation(url="s3://a")
    with pytest.raises(InvalidRequest, match=r"different values of tiering\.url"):
        reported_location([node("s3://a"), node("s3://b")])

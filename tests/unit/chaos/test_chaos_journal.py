"""The emulated power loss and the corruption of tails also reach records that are flushed through the journal."""

import shutil
from types import SimpleNamespace

import pytest

from chaos.node_damage import flip_tail_bits
from chaos.node_lazy_disk import LazyFilesystem
from logcluster.model.ids import TopicId, TopicPartition
from logcluster.record.batch import stamp
from logcluster.record.builder import build_batch
from logcluster.storage.log_manager import LogManager
from logcluster.storage.posix_filesystem import PosixFilesystem


def boot(directory, boot_id):
    disk = LazyFilesystem(PosixFilesystem(), str(directory), boot_id=boot_id)
    manager = LogManager.open(
        disk,
        str(directory),
        cluster_id="c",
        node_id=1,
        new_directory_id=lambda: b"d" * 16,
        journal_bytes=10**5,
        reserve_bytes=10**6,
    )
    return manager, manager.get_or_create(TopicPartition("orders", 0), TopicId(b"t" * 16))


@pytest.mark.parametrize(
    ("damage", "end_offset"),
    [
        (lambda _: None, 7),
        (lambda directory: flip_tail_bits(directory, seed=1), 3),
        (lambda directory: shutil.rmtree(directory / "journal"), 1),
    ],
    ids=["intact", "corrupt", "removed"],
)
def test_a_power_loss_leaves_what_the_journal_has_synced(tmp_path, damage, end_offset):
    manager, log = boot(tmp_path, "first")
    for offset in range(8):
        log.append(stamp(build_batch([(1, None, b"v", [])]), base_offset=offset, leader_epoch=0))
        written = manager.journal.write([SimpleNamespace(log=log)])
        if written.rejected:
            log.flush()
        elif offset < 7:
            written.sync()
            log.mark_flushed(*written.accepted[0][1:])
    manager.close(clean=False)
    damage(tmp_path)
    manager, log = boot(tmp_path, "second")
    manager.close(clean=False)
    assert log.log_end_offset == end_offset

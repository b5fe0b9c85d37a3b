"""The scrub of one log: what it finds, and what it must not mistake for damage."""

from __future__ import annotations

import errno
import os

import pytest
from support.broker.stored_logs import BATCH_SIZE_BYTES, append, open_directory, segment_path

from logcluster.core.compaction.plan import CompactionPolicy
from logcluster.storage.compaction import Turn
from logcluster.storage.scrub.direct_read import open_direct
from logcluster.storage.scrub.log_scrub import STEP_SIZE_BYTES, LogScrub
from logcluster.testing.simulated_disk import SimulatedDisk


class Scene:
    def __init__(self) -> None:
        self.disk = SimulatedDisk()
        self.manager, self.log = open_directory(self.disk, "/data")
        append(self.log, 6, epoch=1)
        append(self.log, 4, epoch=3)
        self.read_bytes = self.index_count = 0

    def scrub(self, before_read=lambda: None, **options) -> LogScrub:
        scrub = LogScrub(self.log, self.disk, self.disk.open, **options)
        for _ in range(100):
            step = scrub.next_step()
            if step is None or scrub.damage is not None:
                return scrub
            before_read()
            step.run()
            self.read_bytes += step.read_bytes
            self.index_count += scrub.complete(step)
        raise AssertionError("the scrub does not end")

    def compact(self) -> None:
        policy = CompactionPolicy(min_cleanable_dirty_ratio=0)
        work = self.log.compaction.begin(
            policy,
            self.log.config,
            start_offset=0,
            below_offset=10,
            now_ms=lambda: 10**12,
            needed_batches=frozenset(),
            key_map_bytes_max=1 << 20,
        )
        while work is not None and work.next_turn is not Turn.ENDED:
            work.take_turn()


@pytest.fixture
def scene() -> Scene:
    return Scene()


def test_an_intact_log_is_read_completely(scene: Scene) -> None:
    append(scene.log, 2, epoch=3, value=bytes(STEP_SIZE_BYTES + 1))
    scene.log.advance_log_start(2)
    scrub = scene.scrub()
    assert (scrub.damage, scrub.offset, scene.index_count) == (None, 12, 0)
    assert scene.read_bytes >= scene.log.size_bytes


@pytest.mark.parametrize("segment", [1, 2])
def test_a_flipped_bit_in_any_byte_of_a_batch_is_found(scene: Scene, segment: int) -> None:
    path = segment_path(scene.log, segment)
    for byte in range(BATCH_SIZE_BYTES):
        bit = 8 * (BATCH_SIZE_BYTES + byte)
        scene.disk.flip_bit(path, bit)
        damage = scene.scrub().damage
        assert damage is not None, byte
        assert (damage.segment.path, damage.position, damage.offset) == (path, BATCH_SIZE_BYTES, 4 * segment + 1)
        scene.disk.flip_bit(path, bit)
    assert scene.log.failure is None


@pytest.mark.parametrize("harm", [lambda disk, path: disk.cut_file(path, BATCH_SIZE_BYTES), SimulatedDisk.remove])
def test_a_truncated_or_missing_segment_is_found(scene: Scene, harm) -> None:
    harm(scene.disk, segment_path(scene.log, 1))
    assert scene.scrub().damage.segment.base_offset == 4


@pytest.mark.parametrize(("number", "count"), [(errno.EIO, 1), (errno.ENOMEM, 5)])
def test_a_transient_error_is_not_damage(scene: Scene, number: int, count: int) -> None:
    scene.disk.fail_next("read", number, count=count)
    scrub = scene.scrub()
    assert (scrub.damage, scrub.offset) == (None, 10)


def test_files_that_a_thread_is_truncating_are_not_damaged(scene: Scene) -> None:
    truncation = scene.log.begin_truncation(1)
    scene.manager.prepare_truncations([truncation]).run()
    scrub = LogScrub(scene.log, scene.disk, scene.disk.open)
    for number in range(6):
        if number == 3:
            scene.log.complete_truncation(truncation)
        if (step := scrub.next_step()) is not None:
            step.run()
            scrub.complete(step)
        assert scrub.damage is None


def truncate_and_rewrite(scene: Scene) -> None:
    scene.log.truncate_to(1)
    append(scene.log, 9, epoch=5, value=bytes(33))


@pytest.mark.parametrize("step_number", range(3))
@pytest.mark.parametrize(
    "change",
    [
        lambda scene: scene.log.apply_retention(10**13, high_watermark=10, retention_ms=None, retention_bytes=1),
        truncate_and_rewrite,
        lambda scene: scene.log.truncate_fully_and_start_at(50),
        Scene.compact,
        lambda scene: scene.manager.delete(scene.log.topic_id_partition),
    ],
    ids=["retention", "truncation", "restart", "compaction", "deletion"],
)
def test_a_concurrent_change_is_not_damage(scene: Scene, change, step_number: int) -> None:
    steps = iter(range(100))
    size_bytes = scene.log.size_bytes
    assert scene.scrub(lambda: next(steps) == step_number and change(scene)).damage is None
    assert scene.log.size_bytes != size_bytes or scene.log.failure is not None
    assert scene.index_count == 0


def test_a_change_during_the_second_read_is_not_damage(scene: Scene) -> None:
    scene.disk.fail_next("read", errno.EIO, count=2)
    scrub = LogScrub(scene.log, scene.disk, scene.disk.open)
    for is_second in (False, True):
        step = scrub.next_step()
        step.run()
        if is_second:
            with scene.log.files.segments.changing_files():
                pass
        scrub.complete(step)
    assert scrub.damage is None


def test_a_pass_ends_although_the_log_keeps_growing(scene: Scene) -> None:
    assert scene.scrub(lambda: append(scene.log, 1, epoch=3)).offset <= 12


def test_a_pass_resumes_with_the_segment_of_its_offset(scene: Scene) -> None:
    scene.disk.flip_bit(segment_path(scene.log, 0), 800)
    assert scene.scrub(start_offset=5).damage is None
    assert scene.scrub(start_offset=3).damage is not None


@pytest.mark.parametrize("harm", [lambda disk, path: disk.flip_bit(path, 500), SimulatedDisk.remove])
def test_a_damaged_index_is_rebuilt(scene: Scene, harm) -> None:
    path = scene.log.files.segments.segments[1].index_path
    intact = scene.disk.content(path)
    harm(scene.disk, path)
    assert scene.scrub().damage is None
    assert (scene.index_count, scene.disk.content(path)) == (1, intact)


def test_an_index_is_not_replaced_while_compaction_rewrites_its_segment(scene: Scene) -> None:
    segment = scene.log.files.segments.segments[0]
    scene.disk.remove(segment.index_path)
    scene.log.files.create_beside(segment.base_offset)
    scene.scrub()
    assert not [name for name in scene.disk.list(scene.log.directory) if name.startswith(f"{0:020}.index")]


def test_direct_reads_return_any_range(tmp_path) -> None:
    data = os.urandom(10_000)
    (tmp_path / "file").write_bytes(data)
    file = open_direct(str(tmp_path / "file"))
    for position, size in [(0, 10_000), (1, 4_095), (4_095, 2), (8_192, 4_096), (9_999, 5), (10_000, 5), (20_000, 1)]:
        assert file.read_at(position, size) == data[position : position + size]
    file.close()

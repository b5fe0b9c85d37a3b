"""Who may read and write the state of a queue, and when it is forgotten."""

from __future__ import annotations

import pytest
from state_bench import RETENTION_MS, Bench, change, failed

from logcluster.core.coordinators.queues import parts
from logcluster.core.coordinators.queues.parts import Part, split_change
from logcluster.model.errors import FencedQueueState, NonEmptyGroup
from logcluster.model.queues import StoredQueue


def test_a_leader_reads_what_the_one_before_wrote_also_from_another_broker() -> None:
    bench = Bench()
    first = bench.read(1)
    assert first == StoredQueue(version=1)
    bench.write(2, change(5, *failed(3, 4)))
    bench.write(3, change(6, *failed(4, count=2), removed=(3, 99)))
    for epoch in (2, 2, 3):
        bench.load()
        stored = bench.read(epoch)
        assert (stored.progress, stored.records) == (change(6).progress, failed(4, count=2))
    assert stored.version == 6


def test_a_later_leader_fences_earlier_ones_and_their_reads() -> None:
    bench = Bench()
    bench.read(1)
    bench.write(2, change(1))
    stored = bench.read(4)
    for attempt in (lambda: bench.write(3, change(9)), lambda: bench.write(4, change(9)), lambda: bench.read(3)):
        with pytest.raises(FencedQueueState):
            attempt()
    bench.write(stored.version + 1, change(2), leader_epoch=4)
    assert bench.read(4).progress == change(2).progress


def test_a_write_that_is_repeated_is_done_once_and_others_are_refused() -> None:
    bench = Bench()
    bench.read()
    bench.write(2, change(1, *failed(0)))
    bench.write(2, change(1, *failed(0)))
    assert bench.batch == ()
    for version in (1, 4):
        with pytest.raises(FencedQueueState):
            bench.write(version, change(9))
    with pytest.raises(FencedQueueState):
        bench.write(3, change(9), leader_epoch=2)  # it has not read
    bench.write(3, change(2))


def test_a_write_that_comes_after_a_read_does_not_take_the_place_of_the_next_one() -> None:
    bench = Bench()
    bench.read()
    bench.write(2, change(1))
    # Write 3 is under way; its leader has given it up, and reads.
    assert bench.read().version == 3
    with pytest.raises(FencedQueueState):
        bench.write(3, change(7, *failed(7)))
    bench.write(4, change(2))
    assert bench.read() == StoredQueue(version=5, progress=change(2).progress)


def test_a_queue_is_not_deleted_while_it_has_workers() -> None:
    bench = Bench()
    bench.read(3)
    bench.write(2, change(1, *failed(0), sessions=2), leader_epoch=3)
    with pytest.raises(NonEmptyGroup):
        bench.delete(3)
    with pytest.raises(NonEmptyGroup):
        bench.delete(2)  # the metadata here is behind
    bench.write(3, change(1, sessions=0), leader_epoch=3)
    assert bench.delete(3) == 1
    assert bench.store == {}
    with pytest.raises(FencedQueueState):
        bench.write(4, change(1), leader_epoch=3)
    assert bench.read(3) == StoredQueue(version=1)


def test_workers_of_a_leader_that_died_do_not_count_unless_the_next_one_has_taken_them_over() -> None:
    bench = Bench()
    bench.read(3)
    bench.write(2, change(1, sessions=2), leader_epoch=3)
    taken_over = Bench()
    taken_over.store = dict(bench.store)
    taken_over.load()
    taken_over.read(4)
    with pytest.raises(NonEmptyGroup):
        taken_over.delete(4)
    bench.delete(4)
    assert bench.store == {}


def test_progress_is_kept_however_long_a_queue_is_unused() -> None:
    bench = Bench()
    bench.read(1)
    bench.write(2, change(1, *failed(0)))
    bench.wall_ms += 10 * RETENTION_MS
    bench.ask(bench.coordinator.forget_unused, False)
    assert bench.read(2).progress == change(1).progress


def test_a_queue_without_progress_is_removed_after_the_retention_time() -> None:
    bench = Bench()
    forget = bench.coordinator.forget_unused
    assert bench.ask(forget, False) is False
    bench.read(1)
    bench.wall_ms += RETENTION_MS - 1
    bench.ask(forget, False)
    assert bench.store
    bench.wall_ms += 1
    bench.ask(forget, False)
    assert not bench.store


def test_a_queue_goes_with_its_topic_whoever_was_there() -> None:
    bench = Bench()
    bench.read()
    bench.write(2, change(1, *failed(0), sessions=1))
    bench.ask(bench.coordinator.forget_unused, True)
    assert not bench.store


# -- more than one batch holds -----------------------------------------------------------------------------------------


@pytest.fixture
def small(monkeypatch: pytest.MonkeyPatch) -> None:
    """A part has three histories without a text, or six removals."""
    monkeypatch.setattr(parts, "PART_SIZE_BYTES_MAX", 2_400)


@pytest.mark.usefixtures("small")
def test_a_large_change_goes_ahead_in_parts_and_says_the_same() -> None:
    whole = change(30, *failed(*range(5)), *failed(5, reason="x" * 1_000), *failed(6, 7), removed=tuple(range(10, 25)))
    ahead, rest = split_change(whole)
    assert [len(part.records) for part in ahead] == [3, 2, 1, 0, 0]
    assert [len(part.removed_offsets) for part in ahead] == [0, 0, 0, 6, 6]
    assert sum((part.records for part in ahead), ()) + rest.records == whole.records
    assert sum((part.removed_offsets for part in ahead), ()) + rest.removed_offsets == whole.removed_offsets
    assert rest.progress == whole.progress
    small = change(1, *failed(1, 2, 3), removed=(4, 5))
    assert split_change(small) == ([], small)


@pytest.mark.usefixtures("small")
def test_parts_belong_to_the_write_that_they_go_ahead_of() -> None:
    bench = Bench()
    ahead = bench.coordinator.write_ahead
    bench.read()
    bench.write(2, change(1, *failed(0)))
    for _ in range(2):
        bench.ask(ahead, 1, 3, Part(failed(1), ()))
    bench.write(3, change(2))
    bench.ask(ahead, 1, 3, Part(failed(9), (0,)))
    assert bench.batch == (), "late, and said already"
    assert bench.read().records == failed(0, 1)
    for epoch, version in ((1, 4), (1, 6), (0, 5)):
        with pytest.raises(FencedQueueState):
            bench.ask(ahead, epoch, version, Part(failed(9), ()))


@pytest.mark.usefixtures("small")
def test_what_is_left_of_a_queue_that_never_began_is_not_taken_for_one() -> None:
    bench = Bench()
    bench.read()
    bench.ask(bench.coordinator.write_ahead, 1, 2, Part(failed(*range(20)), ()))
    stored = bench.read(2)
    assert stored.records == () and stored.progress is None
    assert len(bench.store) == 1


@pytest.mark.usefixtures("small")
def test_a_large_queue_is_deleted_in_steps_and_is_none_from_the_first_on() -> None:
    bench = Bench()
    bench.read()
    bench.write(2, change(50, *failed(*range(20))))
    other = Bench()
    other.store = dict(bench.store)
    other.load()
    assert bench.delete() == 4
    assert bench.store == {}
    assert other.ask(other.coordinator.delete, 1) is True
    with pytest.raises(FencedQueueState):
        other.write(3, change(51))
    stored = other.read()
    assert stored.progress is None and stored.records == ()
    other.write(stored.version + 1, change(1))


def test_what_was_read_can_be_gone_on_with_until_it_changes() -> None:
    bench = Bench()
    bench.read()
    bench.write(2, change(50, *failed(7, 5, 9)))
    version = bench.read().version
    assert bench.ask(bench.coordinator.read_on, 1, version, 6) == failed(7, 9)
    bench.write(version + 1, change(51))
    with pytest.raises(FencedQueueState):
        bench.ask(bench.coordinator.read_on, 1, version, 6)

"""The record of deliveries: what is committed is never ahead of what the application has processed."""

from __future__ import annotations

import random
from collections.abc import Iterator
from itertools import islice

import pytest
from support.client.made_columns import some_columns

from logcluster.client.fetching.deliveries import Deliveries, SingleDeliveries
from logcluster.client.fetching.subscription import PartitionState
from logcluster.client.records import ConsumerRecord


def partition(number: int = 0, *, position: int = 0) -> PartitionState:
    state = PartitionState("t", number, start="earliest")
    state.move(position)
    state.is_bound = True
    return state


def fill(deliveries: Deliveries, state: PartitionState, *offsets: int, next_offset: int | None = None) -> None:
    """Buffer records of these offsets."""
    columns = some_columns(state.topic, state.partition, offsets)
    deliveries.buffer(state, columns, (offsets[-1] + 1 if offsets else 0) if next_offset is None else next_offset)


def offsets(records: object) -> list[int]:
    return [record.offset for record in records]  # type: ignore[attr-defined]


# -- in a row ------------------------------------------------------------------------------------------------------


def test_of_a_loop_everything_is_processed_below_the_record_that_came_last() -> None:
    deliveries, state = Deliveries(), partition(position=5)
    fill(deliveries, state, 5, 6, 9, next_offset=12)
    assert deliveries.commit_limit(state) == 5
    loop = deliveries.loop(2, now_ms=70)
    limits = []
    for record in loop:
        limits.append((record.offset, deliveries.commit_limit(state), state.position))
        assert offsets(deliveries.current) == [record.offset] and deliveries.is_busy(state)
    assert limits == [(5, 5, 6), (6, 6, 9)]
    assert deliveries.commit_limit(state) == 6, "nobody has asked for more"
    assert deliveries.since_ms == 70
    deliveries.processed()
    assert deliveries.commit_limit(state) == 9 and not deliveries.is_busy(state)
    assert deliveries.since_ms is None and deliveries.current == ()
    assert offsets(deliveries.loop(10, now_ms=80)) == [9]
    deliveries.processed()
    assert deliveries.commit_limit(state) == 12, "nothing lies between the last record and the next batch"
    assert not deliveries.has_ready


def test_a_loop_that_continues_after_another_request_still_holds_its_record() -> None:
    deliveries, state = Deliveries(), partition()
    fill(deliveries, state, 0, 1, 2)
    loop = deliveries.loop(9, now_ms=0)
    next(loop)
    deliveries.processed()
    assert next(loop).offset == deliveries.commit_limit(state) == 1


def test_of_columns_nothing_is_processed_before_more_is_asked_for() -> None:
    deliveries, state = Deliveries(records_left=5), partition(position=5)
    fill(deliveries, state, 5, 6, 7, 9, next_offset=12)
    first, second = deliveries.take_columns(2), deliveries.take_columns(None)
    assert (list(first.offsets), list(second.offsets)) == ([5, 6], [7, 9])
    assert not deliveries.has_ready and not deliveries.take_columns(None)
    deliveries.arrived(70, second)
    assert deliveries.is_busy(state) and deliveries.commit_limit(state) == 5
    assert offsets(deliveries.current) == [7, 9] and deliveries.since_ms == 70
    deliveries.give_back(second)
    assert (state.position, deliveries.records_left, deliveries.commit_limit(state)) == (7, 3, 5)
    deliveries.processed()
    assert deliveries.commit_limit(state) == 7 and not deliveries.is_busy(state)


def test_what_was_given_out_as_columns_does_not_come_as_records() -> None:
    """Nor the other way round; a pause ends both."""
    deliveries, state = Deliveries(), partition(position=5)
    fill(deliveries, state, 5, 6, 7, 9, next_offset=12)
    assert list(deliveries.take_columns(1).offsets) == [5]
    assert offsets(deliveries.loop(1, now_ms=70)) == [6] and offsets(deliveries.current) == [6]
    assert list(deliveries.take_columns(1).offsets) == [7]
    deliveries.discard(state)
    assert state.position == 9 and not deliveries.has_ready
    fill(deliveries, state, 9, 10)
    assert list(deliveries.take_columns(1).offsets) == [9]
    deliveries.discard(state)
    assert state.position == 10 and not deliveries.take_columns(None) and not deliveries.take(None)


def test_of_a_list_nothing_is_processed_before_more_is_asked_for() -> None:
    deliveries, state, other = Deliveries(), partition(position=5), partition(1, position=50)
    fill(deliveries, state, 5, 6, 7)
    assert offsets(deliveries.take(2)) == [5, 6]
    assert deliveries.commit_limit(state) == 5, "from the moment it is taken"
    assert deliveries.since_ms is None, "but the application has it only when it has arrived"
    assert offsets(deliveries.take(None)) == [7]
    fill(deliveries, other, 50)
    assert offsets(deliveries.take(9)) == [50]
    deliveries.arrived(now_ms=3)
    assert (deliveries.commit_limit(state), deliveries.commit_limit(other)) == (5, 50)
    assert deliveries.is_busy(state) and deliveries.is_busy(other) and deliveries.since_ms == 3
    deliveries.processed()
    assert (deliveries.commit_limit(state), deliveries.commit_limit(other)) == (8, 51)


def test_a_batch_without_records_moves_the_position_at_once() -> None:
    deliveries, state = Deliveries(), partition(position=5)
    fill(deliveries, state, next_offset=9)
    assert state.position == deliveries.commit_limit(state) == 9
    assert deliveries.take(1) == [] and not deliveries.is_busy(state)


def test_who_says_where_it_is_in_a_list_has_processed_what_lies_before() -> None:
    deliveries, state, other = Deliveries(), partition(), partition(1)
    fill(deliveries, state, 0, 1, 2, 3)
    records = deliveries.take(4)
    deliveries.is_at(records[2], now_ms=9)
    assert deliveries.commit_limit(state) == 2 and offsets(deliveries.current) == [2]
    deliveries.give_back(records[3:])
    assert (state.position, deliveries.commit_limit(state)) == (3, 2)
    deliveries.processed()
    fill(deliveries, other, 0)
    deliveries.take(1)
    deliveries.is_at(records[2], now_ms=10)
    assert (deliveries.commit_limit(state), deliveries.commit_limit(other)) == (3, 0), "it has asked for more since"


def test_whoever_waits_is_called_when_the_application_asks_for_more() -> None:
    called: list[str] = []
    deliveries, state = Deliveries(), partition()
    deliveries.on_processed = lambda: called.append("now")
    fill(deliveries, state, 0)
    deliveries.take(1)
    assert called == []
    deliveries.processed()
    assert called == ["now"]


# -- delivered again -----------------------------------------------------------------------------------------------


def test_what_never_arrived_comes_again() -> None:
    deliveries, state, other = Deliveries(records_left=10), partition(position=5), partition(1, position=50)
    fill(deliveries, state, 5, 6, 7)
    fill(deliveries, state, 5, 6, 7)
    assert deliveries.records_left == 4
    deliveries = Deliveries(records_left=10)
    fill(deliveries, state, 5, 6, 7)
    deliveries.take(3)
    fill(deliveries, other, 50, 51, 52)
    deliveries.take(1)
    deliveries.undo(4)
    assert (state.position, other.position) == (5, 50)
    assert deliveries.records_left == 10 and not deliveries.has_ready
    assert (deliveries.commit_limit(state), deliveries.is_busy(state)) == (5, False)


def test_going_back_does_not_undo_a_seek_and_skips_nothing_behind_it() -> None:
    deliveries, state = Deliveries(), partition(position=40)
    fill(deliveries, state, 40, 41)
    deliveries.take(2)
    state.move(3)
    deliveries.undo(2)
    assert state.position == 3
    fill(deliveries, state, 3, 4)
    deliveries.take(1)
    state.move(20)
    fill(deliveries, state, 20, 21)
    deliveries.take(2)
    assert deliveries.commit_limit(state) == 3, "the application gets record 3, too"
    deliveries.undo(3)
    assert state.position == 20


def test_what_is_discarded_comes_again_and_ends_the_loop_that_was_to_have_it() -> None:
    deliveries, state = Deliveries(records_left=9), partition(position=5)
    fill(deliveries, state, 5, 6, 7, 8)
    loop = deliveries.loop(10, now_ms=0)
    assert [next(loop).offset, next(loop).offset] == [5, 6]
    deliveries.discard(state)
    assert (state.position, state.fetch_offset, deliveries.records_left) == (7, 7, 7)
    assert offsets(loop) == []
    assert offsets(deliveries.current) == [6] and deliveries.commit_limit(state) == 6, "this one it has still"


def test_no_more_is_delivered_than_was_asked_for() -> None:
    deliveries, state = Deliveries(records_left=3), partition()
    fill(deliveries, state, 0, 1)
    assert offsets(deliveries.take(None)) == [0, 1]
    fill(deliveries, state, 2, 3, 4)
    assert offsets(deliveries.take(None)) == [2]
    deliveries.processed()
    assert (deliveries.records_left, deliveries.commit_limit(state)) == (0, 3), "what was cut off is not processed"


# -- singly --------------------------------------------------------------------------------------------------------


def test_a_partition_is_processed_below_its_first_record_that_is_not() -> None:
    deliveries, state, other = Deliveries(), partition(position=3), partition(1, position=50)
    called: list[None] = []
    deliveries.on_processed = lambda: called.append(None)
    fill(deliveries, state, 3, 4, 7)
    assert [record.offset for record in deliveries.take_singly(9)[1]] == [3, 4, 7]
    fill(deliveries, other, 50)
    assert deliveries.take_singly(9)[0] is other
    limits = []
    for offset in (4, 3, 7):
        limits.append(deliveries.commit_limit(state))
        deliveries.singly.processed(state, offset)
    assert [*limits, deliveries.commit_limit(state)] == [3, 3, 7, 8]
    assert not deliveries.is_busy(state) and deliveries.is_busy(other) and len(called) == 3
    assert deliveries.take_singly(9) is None


def test_asking_for_more_processes_nothing_that_was_delivered_singly() -> None:
    deliveries, state = Deliveries(), partition()
    fill(deliveries, state, 0, 1)
    deliveries.take_singly(9)
    deliveries.processed()
    assert deliveries.commit_limit(state) == 0


def test_what_is_processed_twice_or_was_never_delivered_does_no_harm() -> None:
    singly, state = SingleDeliveries(lambda: None), partition()
    singly.delivered(state, 1)
    singly.processed(state, 9)
    assert singly.first_unprocessed(state) == 1
    singly.processed(state, 1)
    singly.processed(state, 1)
    singly.released(state, 1)
    assert singly.clear() == (0, {})


def test_what_no_handler_has_processed_comes_again() -> None:
    deliveries, state = Deliveries(records_left=10), partition(position=5)
    fill(deliveries, state, 5, 6, 7, 8)
    deliveries.take_singly(3)
    deliveries.singly.processed(state, 5)
    deliveries.singly.released(state, 6)
    deliveries.release_all()
    assert state.position == deliveries.commit_limit(state) == 6
    assert deliveries.records_left == 9 and not deliveries.is_busy(state)


def test_a_seek_by_one_handler_does_not_pass_the_record_of_another() -> None:
    deliveries, state = Deliveries(), partition()
    fill(deliveries, state, 0, 1, 2)
    deliveries.take_singly(3)
    deliveries.discard(state)
    state.move(1)
    deliveries.release_all()
    assert state.position == 0


# -- commits -------------------------------------------------------------------------------------------------------


def test_the_word_of_the_application_counts_until_it_goes_elsewhere() -> None:
    deliveries, state = Deliveries(), partition()
    fill(deliveries, state, 0, 1, 2)
    deliveries.take(None)
    deliveries.confirm(state, 2)
    assert deliveries.commit_limit(state) == 2
    deliveries.confirm(state, 1)
    assert deliveries.commit_limit(state) == 1, "the last word"
    deliveries.processed()
    assert deliveries.commit_limit(state) == 3
    deliveries.confirm(state, 9)
    state.move(0)
    assert deliveries.commit_limit(state) == 0


def test_only_news_is_committed() -> None:
    deliveries, state = Deliveries(), partition(position=7)
    deliveries.note_committed(state, 7)
    assert deliveries.to_commit(state, deliveries.commit_limit(state)) is None
    fill(deliveries, state, 7)
    deliveries.take(1)
    assert deliveries.to_commit(state, deliveries.commit_limit(state)) is None
    deliveries.processed()
    assert deliveries.to_commit(state, deliveries.commit_limit(state)) == 8
    deliveries.note_committed(state, 8)
    assert (deliveries.to_commit(state, deliveries.commit_limit(state)), deliveries.committed(state)) == (None, 8)


@pytest.mark.parametrize(("position", "is_bound", "to_commit"), [(0, False, None), (0, True, 0), (5, False, 5)])
def test_a_beginning_that_was_only_looked_up_is_not_committed(
    position: int, is_bound: bool, to_commit: int | None
) -> None:
    state = partition(position=position)
    state.is_bound = is_bound
    assert Deliveries().to_commit(state, position) == to_commit


def test_without_a_position_nothing_is_committed() -> None:
    assert Deliveries().commit_limit(PartitionState("t", 0, start="earliest")) is None


def test_a_partition_that_was_removed_leaves_nothing_behind() -> None:
    deliveries, state = Deliveries(), partition(position=5)
    fill(deliveries, state, 5)
    deliveries.take(1)
    deliveries.note_committed(state, 5)
    deliveries.confirm(state, 5)
    deliveries.remove(state)
    assert not deliveries.is_busy(state) and deliveries.committed(state) is None
    deliveries.undo(1)
    assert state.position == 6, "its position is nobody's concern any more"


# -- all of it together --------------------------------------------------------------------------------------------


class Model:
    """Two partitions whose records are delivered in all ways; knows what the application has processed, by itself."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.deliveries = Deliveries()
        self.states = [partition(0), partition(1)]
        self.processed: set[tuple[int, int]] = set()
        self.in_a_row: list[tuple[int, int]] = []
        self.singly: list[tuple[int, int]] = []

    def step(self) -> None:
        self.deliveries.settle()
        if not self.deliveries.has_ready:
            state = self.random.choice(self.states)
            assert state.position is not None
            fill(self.deliveries, state, *range(state.position, state.position + self.random.randint(0, 6)))
        self.random.choice(
            [
                self.loop,
                self.take,
                self.take,
                self.cancel,
                self.handle,
                self.handle,
                self.finish_one,
                self.stop_handlers,
            ]
        )()

    def ask_for_more(self) -> None:
        self.deliveries.processed()
        self.processed.update(self.in_a_row)
        self.in_a_row = []

    def loop(self) -> None:
        self.ask_for_more()
        for record in self.deliveries.loop(self.random.randint(1, 4), now_ms=0):
            self.processed.update(self.in_a_row)
            self.in_a_row = [(record.partition, record.offset)]
            self.check()

    def take(self) -> None:
        self.ask_for_more()
        self.in_a_row += [(r.partition, r.offset) for r in self.deliveries.take(self.random.choice([None, 1, 3]))]

    def cancel(self) -> None:
        self.ask_for_more()
        self.deliveries.undo(len(self.deliveries.take(self.random.randint(1, 4))))

    def handle(self) -> None:
        self.ask_for_more()
        self.singly += [
            (record.partition, record.offset) for record in (self.deliveries.take_singly(3) or (None, []))[1]
        ]

    def finish_one(self) -> None:
        if self.singly:
            number, offset = self.singly.pop(self.random.randrange(len(self.singly)))
            self.deliveries.singly.processed(self.states[number], offset)
            self.processed.add((number, offset))

    def stop_handlers(self) -> None:
        self.deliveries.release_all()
        self.singly = []

    def check(self) -> None:
        for number, state in enumerate(self.states):
            limit = self.deliveries.commit_limit(state)
            assert limit is not None
            assert all((number, offset) in self.processed for offset in range(limit)), "ahead of the application"
            with_application = [offset for place, offset in self.in_a_row + self.singly if place == number]
            assert state.position is not None and limit == min([*with_application, state.position]), "nor behind it"


@pytest.mark.parametrize("seed", range(40))
def test_the_commit_limit_is_the_first_record_that_the_application_has_not_processed(seed: int) -> None:
    model = Model(seed)
    for _ in range(300):
        model.step()
        model.check()
    assert len(model.processed) > 50


# -- a loop in another thread --------------------------------------------------------------------------------------


def test_a_record_that_was_taken_and_not_seen_comes_again() -> None:
    deliveries, state = Deliveries(records_left=10), partition()
    fill(deliveries, state, 0, 1, 2, 3, 4, 5)
    next(deliveries.loop(9, now_ms=0))
    records = deliveries.loop_elsewhere(9, now_ms=0)
    assert [next(records).offset for _ in range(3)] == [1, 2, 3]
    deliveries.seen_elsewhere(3)
    assert deliveries.has_ready
    deliveries.seen_elsewhere(2)
    assert (state.position, deliveries.records_left, list(records)) == (3, 7, [])
    deliveries.seen_elsewhere(2)
    assert state.position == 3


def test_an_interrupted_loop_moves_no_partition_to_an_offset_of_a_later_batch() -> None:
    deliveries, state, other = Deliveries(), partition(), partition(1, position=500)
    fill(deliveries, state, 0)
    next(deliveries.loop_elsewhere(9, now_ms=0))
    deliveries.processed()
    fill(deliveries, state, 1, 2, 3)
    deliveries.take(3)
    deliveries.seen_elsewhere(1)
    assert deliveries.commit_limit(state) == 1 and state.position == 4
    fill(deliveries, other, 500, 501, 502)
    deliveries.take(3)
    deliveries.seen_elsewhere(1)
    deliveries.settle()
    assert (state.position, other.position) == (4, 503)


class Contested(PartitionState):
    """While its position is noted, the loop in the other thread goes on."""

    def __init__(self) -> None:
        super().__init__("t", 0, start="earliest")
        self.records: Iterator[ConsumerRecord] = iter(())
        self.taken: list[int] = []
        self.move(0)

    def delivered(self, next_offset: int) -> None:
        self.taken += [record.offset for record in islice(self.records, 1)]
        super().delivered(next_offset)


def test_what_is_discarded_under_a_running_loop_was_delivered_or_comes_again() -> None:
    deliveries, state = Deliveries(), Contested()
    fill(deliveries, state, 0, 1, 2, 3)
    state.records = deliveries.loop_elsewhere(9, now_ms=0)
    state.taken = [next(state.records).offset]
    deliveries.discard(state)
    assert (state.taken, state.position) == ([0], 1)


# -- transactions --------------------------------------------------------------------------------------------------


def test_an_abort_leads_to_where_reading_began_or_to_what_is_committed() -> None:
    deliveries, state = Deliveries(), partition(position=5)
    fill(deliveries, state, 5, 6, 9, next_offset=12)
    deliveries.begin_transaction()
    assert deliveries.uncommitted() == {}
    assert offsets(deliveries.take(2)) == [5, 6]
    deliveries.arrived(0)
    assert deliveries.uncommitted() == {state: 9}
    deliveries.end_transaction("abort")
    assert (state.position, deliveries.has_ready, deliveries.uncommitted()) == (5, False, {})
    fill(deliveries, state, 5, 6)
    deliveries.take(2)
    deliveries.note_committed(state, 6)
    deliveries.end_transaction("abort")
    assert state.position == 6


def test_what_is_ready_stays_ready_when_nothing_has_to_come_again() -> None:
    deliveries, state = Deliveries(), partition()
    fill(deliveries, state, 0, 1, 2)
    deliveries.take(1)
    deliveries.note_committed(state, 1)
    deliveries.end_transaction("abort")
    assert offsets(deliveries.take(None)) == [1, 2]


def test_an_abort_leads_to_no_place_that_is_gone() -> None:
    deliveries, state = Deliveries(), partition(position=50)
    deliveries.note_committed(state, 50)
    fill(deliveries, state, 50, 51)
    deliveries.begin_transaction()
    deliveries.take(2)
    deliveries.discard(state)
    state.move(48)  # the log was cut there
    fill(deliveries, state, 48, 49, 50, 51)
    deliveries.take(4)
    deliveries.end_transaction("abort")
    assert state.position == 48
    deliveries.begin_transaction()
    deliveries.discard(state)
    deliveries.left_place(state, is_gone=True)
    state.move(90)
    fill(deliveries, state, 90)
    deliveries.take(1)
    deliveries.end_transaction("abort")
    assert state.position == 90


def test_an_error_that_was_met_behind_the_committed_place_is_met_again() -> None:
    deliveries, state = Deliveries(), partition()
    fill(deliveries, state, 0)
    deliveries.take(1)
    state.not_before_ms = 1 << 62
    deliveries.end_transaction("abort")
    assert state.not_before_ms == 0


@pytest.mark.parametrize("way", ["given back", "cancelled", "interrupted"])
def test_what_is_given_back_after_an_abort_skips_nothing(way: str) -> None:
    deliveries, state = Deliveries(), partition()
    fill(deliveries, state, 0, 1, 2, 3)
    list(deliveries.loop_elsewhere(2, now_ms=0))
    deliveries.processed()
    records = deliveries.take(2)
    deliveries.end_transaction("abort")
    if way == "given back":
        deliveries.give_back(records)
    elif way == "cancelled":
        deliveries.undo(2)
    else:
        deliveries.seen_elsewhere(2)
    assert state.position == 0

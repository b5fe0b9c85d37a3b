"""Exponential backoff."""

from logcluster.model.backoff import Backoff, doubled_ms


def test_pauses_double_up_to_the_maximum_and_start_again_after_a_reset():
    backoff = Backoff(10, 50)
    assert [backoff.next_ms() for _ in range(5)] == [10, 20, 40, 50, 50]
    backoff.reset()
    assert [backoff.next_ms() for _ in range(2)] == [10, 20]


def test_any_number_of_failures_gives_the_maximum():
    assert doubled_ms(1, 2**40 + 1, times=10**30) == 2**40 + 1


def test_the_maximum_also_limits_the_first_pause():
    assert Backoff(100, 30).next_ms() == 30

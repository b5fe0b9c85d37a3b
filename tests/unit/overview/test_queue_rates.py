"""The rates of a queue."""

from types import SimpleNamespace

from logcluster.apps.overview.queue_rates import measure


def queue(*partitions, failures=()):
    found = [
        SimpleNamespace(topic="t", partition=number, end_offset=end_offset, depth=depth)
        for number, (end_offset, depth) in enumerate(partitions)
    ]
    return SimpleNamespace(partitions=found, failures=failures)


FIRST = measure(queue((100, 50), (0, 0)), 0, None)


def test_rates_need_two_samples_of_the_same_partitions():
    assert FIRST[:2] == (None, None)
    assert measure(queue((140, 70), (20, 0)), 2_000, FIRST)[:2] == (30, 20)
    assert measure(queue((140, 70), failures=["t-1"]), 2_000, FIRST)[:2] == (None, None)


def test_records_that_become_unfinished_again_give_no_negative_rate():
    assert measure(queue((100, 90), (0, 0)), 1_000, FIRST)[:2] == (0, 0)


def test_samples_that_are_too_close_are_ignored():
    assert measure(queue((101, 50), (0, 0)), 1, FIRST) is FIRST

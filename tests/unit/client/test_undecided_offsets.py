"""The bit set of undecided dead letters agrees with a plain set."""

from __future__ import annotations

import random

import pytest

from logcluster.client.records import ConsumerRecord
from logcluster.client.redrive.undecided import UndecidedOffsets
from logcluster.record.dead_letters import SETTLED_HEADER, LetterHistory, letter_headers

MARK = [(SETTLED_HEADER, b"redriven")]
LETTER = letter_headers([], LetterHistory("jobs", 0, 0, 1, "g", "failed", "x", 1, 1, 1, 1))


def record(offset, headers, value=b""):
    return ConsumerRecord("dlq.g", 0, offset, 0, None, value, headers)


@pytest.mark.parametrize("seed", range(10))
def test_it_agrees_with_a_set(seed):
    generator = random.Random(seed)
    span = range(100, 15_000)
    found, expected = UndecidedOffsets(span), set()
    for offset in sorted(generator.sample(range(100, 20_000), 400)):
        if generator.random() < 0.9:
            found.add(record(offset, LETTER))
            expected |= {offset} if offset in span else set()
        else:
            first = generator.randrange(offset)
            last = max(0, first + generator.choice([-5, 0, 100, 5_000]))
            found.add(record(offset, MARK, b"%d-%d" % (first, last)))
            expected -= set(range(first, last + 1))
    assert {offset for offset in range(20_000) if offset in found.offsets} == expected
    assert found.offsets.bounds() == (range(min(expected), max(expected) + 1) if expected else range(0))


def test_a_vast_mark_is_quick_and_settles_only_earlier_letters():
    found = UndecidedOffsets(range(10))
    for one in (record(0, LETTER), record(1, MARK, b"0-99999999999999999"), record(2, LETTER)):
        found.add(one)
    assert found.offsets.bounds() == range(2, 3)


def test_a_letter_with_the_header_of_a_mark_settles_nothing():
    found = UndecidedOffsets(range(1))
    found.add(record(0, LETTER))
    found.add(record(1, MARK + LETTER, b"0"))
    assert 0 in found.offsets

"""The console's grouping and index of dead letters."""

from __future__ import annotations

import random
from collections import Counter

import pytest

from logcluster.apps.console.pages.dead_letters import index as index_module
from logcluster.apps.console.pages.dead_letters.index import ERROR_GROUPS_MAX, OTHER_KEY, UNKNOWN_ORIGIN, LetterIndex
from logcluster.apps.console.pages.dead_letters.patterns import error_key, error_pattern
from logcluster.client.records import ConsumerRecord
from logcluster.record.dead_letters import SETTLED_HEADER, LetterHistory, letter_headers


@pytest.mark.parametrize(
    ("one", "other"),
    [
        ("TimeoutError: no answer after 30.5 s", "TimeoutError: no answer after 7 s"),
        ("order 550e8400-e29b-41d4-a716-446655440000 is unknown", "order ord_7Hq is unknown"),
        ("no mailbox ann@example.net", "no mailbox bob.b@example.org"),
        ("cannot reach ('10.0.0.1', 5432)", "cannot reach ('10.0.3.17', 5433)"),
        ("<Job object at 0x7f3a>", "<Job object at 0x7fff00>"),
        ("bad code 12-77a", "bad code 99-1"),
    ],
)
def test_errors_that_differ_in_ids_are_one_group(one, other):
    assert error_key("failed", one) == error_key("failed", other)


@pytest.mark.parametrize(
    ("one", "other"),
    [
        ("KeyError: 'id'", "KeyError: 'email'"),
        ("S3Error: failed", "Http404: failed"),
        ("ApiError: HTTP 429 from the bank", "ApiError: HTTP 503 from the bank"),
        ("OSError: [Errno 28]", "OSError: [Errno 13]"),
    ],
)
def test_different_failures_stay_apart(one, other):
    assert error_key("failed", one) != error_key("failed", other)


def test_only_the_start_of_an_endless_error_is_examined():
    assert error_pattern("a" * 10_000_000) == "a" * 1_000


def history(error="boom", *, group="g", topic="jobs", offset=0, time_ms=1):
    return LetterHistory(topic, 0, offset, 1, group, "failed", error, 1, 1, 1, time_ms)


class Log:
    """A dead-letter topic that feeds an index."""

    def __init__(self, **options):
        self.index = LetterIndex("g", **options)
        self.records = {0: [], 1: []}

    def _append(self, partition, value, headers):
        records = self.records[partition]
        records.append(ConsumerRecord("dlq.g", partition, len(records), 77, None, value, headers))
        self.catch_up()
        return len(records) - 1

    def catch_up(self):
        self.index.rewind_if_there_is_room()
        for partition, records in self.records.items():
            for record in records[self.index.positions.get(partition, 0) :]:
                list(self.index.add(record))

    def letter(self, *arguments, partition=0, **fields):
        return self._append(partition, b"", letter_headers([], history(*arguments, **fields)))

    def mark(self, first, last, *, partition=0, how=b"redriven"):
        self._append(partition, b"%d-%d" % (first, last), [(SETTLED_HEADER, how)])


def word(number):
    return "".join(chr(ord("a") + int(digit)) for digit in str(number))


@pytest.mark.parametrize("seed", range(8))
def test_the_index_agrees_with_a_dictionary(seed, monkeypatch):
    monkeypatch.setattr(index_module, "_BLOCK_LETTERS", 8)
    generator, log, expected = random.Random(seed), Log(), {}
    for time_ms in range(500):
        partition, choice = generator.randrange(2), generator.random()
        if choice < 0.8:
            name = generator.choice(["red", "green", "blue"])
            offset = log.letter(f"{name} {time_ms}", partition=partition, time_ms=time_ms, offset=time_ms)
            expected[time_ms, partition, offset] = name
        elif choice < 0.9:
            log.letter(group="another", partition=partition)
        else:
            first = generator.randrange(len(log.records[partition]) + 1)
            last = first + generator.randrange(15)
            log.mark(first, last, partition=partition)
            expected = {at: name for at, name in expected.items() if at[1] != partition or not first <= at[2] <= last}
    index = log.index
    assert index.count == len(expected)
    assert index.entries(None, 0, 999, newest_first=False) == sorted(expected)
    for name, count in Counter(expected.values()).items():
        error = index.errors[error_key("failed", f"{name} 1")]
        members = sorted((at for at in expected if expected[at] == name), reverse=True)
        assert (error.count, error.is_varied, index.origins(error)) == (count, True, {("jobs", 0): count})
        assert index.entries(error, 5, 20, newest_first=True) == members[5:25]
        before = sum(index.originals_before(error, {("jobs", 0): 300}), Counter())
        assert before.total() == sum(at[0] < 300 for at in members)
    places = {at[1:] for at in expected}
    for partition, records in log.records.items():
        assert all(index.is_undecided(partition, one.offset) == ((partition, one.offset) in places) for one in records)
        assert index.is_undecided(partition, len(records)) is None


def test_errors_beyond_the_limit_share_one_group_until_it_is_empty():
    log = Log()
    for number in range(ERROR_GROUPS_MAX + 5):
        log.letter(word(number))
    assert (len(log.index.errors), log.index.errors[OTHER_KEY].count) == (ERROR_GROUPS_MAX + 1, 5)
    log.mark(0, 9)
    log.letter(word(ERROR_GROUPS_MAX))
    assert log.index.errors[OTHER_KEY].count == 6, "one error must not be in two groups"
    log.mark(ERROR_GROUPS_MAX, 999)
    log.letter(word(ERROR_GROUPS_MAX))
    assert OTHER_KEY not in log.index.errors


def test_a_full_index_covers_the_oldest_letters_and_continues_when_they_are_settled():
    log = Log(letters_max=4)
    for _ in range(7):
        log.letter()
    assert (log.index.count, log.index.covered(), log.index.is_undecided(0, 5)) == (4, {0: 4}, None)
    log.mark(5, 5)
    log.mark(0, 3)
    log.catch_up()
    assert [entry.offset for entry in log.index.entries(None, 0, 9, newest_first=False)] == [4, 6]
    assert not log.index.skipped


def test_origins_and_remembered_redrives_are_bounded(monkeypatch):
    monkeypatch.setattr(index_module, "ORIGINS_MAX", 2)
    monkeypatch.setattr(index_module, "REDRIVES_MAX", 1)
    log = Log()
    for topic in "abcd":
        log.letter(topic=topic)
    assert log.index.origins(None) == {("a", 0): 1, ("b", 0): 1, UNKNOWN_ORIGIN: 2}
    log.mark(0, 1)
    assert (log.index.redrives(history(topic="a")), log.index.redrives(history(topic="b"))) == ((), ((77, 0, 1),))


def test_a_purge_is_not_remembered_as_a_redrive():
    log = Log()
    log.letter()
    log.mark(0, 0, how=b"purged")
    assert (log.index.count, log.index.errors, log.index.redrives(history())) == (0, {}, ())


def test_a_discarded_letter_is_told_from_one_that_was_sent_back():
    log = Log()
    for _ in range(3):
        log.letter()
    log.mark(0, 0)
    log.mark(0, 1, how=b"purged")
    assert [log.index.is_discarded(0, offset) for offset in range(3)] == [False, True, False]

"""The state of an AMQP channel that needs no I/O."""

from __future__ import annotations

import pytest

from logcluster.model.errors import CoordinatorNotAvailable, RequestTimedOut
from logcluster.protocols.amqp.confirms import Confirms
from logcluster.protocols.amqp.errors import AmqpError, amqp_error
from logcluster.protocols.amqp.gate import DISK_RETRY_MS, PublishGate
from logcluster.protocols.amqp.methods import Connection, decode
from logcluster.protocols.amqp.prefetch import Prefetch
from logcluster.protocols.amqp.unsettled import Unsettled


def test_confirms_are_coalesced_but_never_cover_an_open_message() -> None:
    confirms: Confirms[str] = Confirms()
    assert [confirms.add(list(writes)) for writes in ("a", "a", "b", "ac", "c", "")] == [
        ["a"],
        (),
        ["b"],
        ["c"],
        [],
        (),
    ]
    confirms.resolve("a", is_stored=True)
    assert confirms.take() == ([(2, True, True), (6, False, True)], 3, 0)
    confirms.resolve("c", is_stored=False)
    confirms.resolve("b", is_stored=True)
    assert confirms.take() == ([(3, False, True), (5, True, False)], 1, 2)


def test_tags_are_taken_once_and_restored_in_order() -> None:
    unsettled: Unsettled[str] = Unsettled()
    assert [unsettled.add(entry) for entry in ("a", None, "b", "c")] == [1, 2, 3, 4]
    taken = unsettled.take(3, is_multiple=True)
    assert taken == [(1, "a"), (3, "b")]
    with pytest.raises(AmqpError, match="unknown delivery tag 3"):
        unsettled.take(3, is_multiple=True)
    unsettled.restore(taken)
    assert [tag for tag, _ in unsettled.take(0, is_multiple=True)] == [1, 3, 4]


def test_repeated_prefetch_counts_of_celery_apply_at_once() -> None:
    prefetch = Prefetch(may_adjust=True)
    prefetch.set_limit(4)
    window = prefetch.add(is_no_ack=False)
    for limit in (4, 5, 6, 5):
        prefetch.set_limit(limit)
        assert prefetch.room(window) == limit


def test_a_prefetch_count_for_consumers_ends_the_shared_one() -> None:
    prefetch = Prefetch()
    prefetch.shared_limit = 3
    prefetch.set_limit(5)
    assert prefetch.room(prefetch.add(is_no_ack=False)) == 5


def test_large_messages_get_little_credit_without_a_prefetch() -> None:
    prefetch = Prefetch()
    window = prefetch.add(is_no_ack=True)
    window.received(2, 4 << 20)
    assert window.credit_max == 2


class SteppingClock:
    time_ms = 0

    def now_ms(self) -> int:
        return self.time_ms

    monotonic_ms = now_ms

    async def sleep_ms(self, delay_ms: int) -> None:
        self.time_ms += delay_ms


async def test_a_full_disk_blocks_and_a_quota_only_delays() -> None:
    clock, sent = SteppingClock(), list[bytes]()
    gate = PublishGate(clock, sent.append, lambda: False)
    gate.throttle(300)
    assert not gate.is_open()
    await gate.wait()
    assert (clock.time_ms, len(sent), gate.is_open()) == (300, 0, True)
    gate.disk_was_full()
    await gate.wait()
    assert clock.time_ms == 300 + DISK_RETRY_MS
    assert [type(decode(frame[7:-1])) for frame in sent] == [Connection.Blocked, Connection.Unblocked]


def test_an_unavailable_cluster_closes_the_connection_with_a_code_that_clients_retry():
    assert [amqp_error(error).code for error in (CoordinatorNotAvailable(), RequestTimedOut())] == [320, 320]

"""All or nothing: torn transactions, zombies, hanging ones, chains that count a record twice or never, sums."""

from __future__ import annotations

from typing import Any

from hand_made import KEY, HandMade

OTHER = "u-0"


def transfer(outcome: str = "ok", **meta: Any) -> HandMade:
    """A transaction of "a" in one partition and "b" in another."""
    return HandMade().txn(("send", [KEY, 0, "a"]), ("send", [OTHER, 0, "b"]), outcome=outcome, **meta)


# -- all or nothing ---------------------------------------------------------------------------------------------------


def test_half_of_a_transaction() -> None:
    made = transfer("info").drain((0, "a")).drain(key=OTHER)
    report = made.report()
    assert report.names == ["torn-transaction"]
    assert "in one transaction, 'a' in t-0 can be read but 'b' in u-0 cannot" in report.anomalies[0].detail
    # Of a committed one each record is owed by itself.
    assert transfer().drain((0, "a")).drain(key=OTHER).names() == ["torn-transaction", "unseen"]


def test_an_unknown_outcome_may_be_either() -> None:
    assert transfer("info").drain((0, "a")).drain((0, "b"), key=OTHER).names() == []
    assert transfer("info").drain().drain(key=OTHER).names() == []


def test_a_transaction_may_appear_in_one_partition_first() -> None:
    made = transfer().poll((0, "a")).poll(key=OTHER).poll((0, "b"), key=OTHER)
    assert made.names() == []
    assert made.drain((0, "a")).drain((0, "b"), key=OTHER).names() == []


def test_what_nobody_read_to_the_end_proves_nothing() -> None:
    assert transfer("info").drain((0, "a")).names() == []
    assert transfer("info").drain((0, "a")).drain(key=OTHER, isolation="read_uncommitted").names() == []
    assert transfer("info").drain((0, "a")).drain(key=OTHER).names(compacted_topics=frozenset({"u"})) == []
    assert transfer("info").drain((0, "a")).drain(key=OTHER).do("delete_records", {OTHER: 1}).names() == []
    assert transfer("info").drain((0, "a")).drain(key=OTHER).do("delete_topic", "u").names() == []


def test_an_aborted_record_was_read() -> None:
    assert transfer("fail").drain((0, "a")).drain(key=OTHER).names() == ["G1a"]
    assert transfer("fail").poll((0, "a"), isolation="read_uncommitted").drain().drain(key=OTHER).names() == []


def test_a_committed_record_is_lost_though_readers_of_uncommitted_ones_saw_it() -> None:
    made = transfer().poll((0, "a"), isolation="read_uncommitted").send("z", 2)
    assert made.drain((2, "z")).drain((0, "b"), key=OTHER).names() == ["lost-write", "torn-transaction"]
    # Where only such readers read to the end, that it is there must do.
    made = HandMade().txn(("send", [KEY, 0, "a"]))
    assert made.drain((0, "a"), isolation="read_uncommitted").names() == []


def test_readers_agree_on_a_place_whatever_they_asked_for() -> None:
    made = HandMade().txn(("send", [KEY, 0, "a"]), outcome="fail").send("z", None, outcome="info")
    made.poll((0, "a"), isolation="read_uncommitted", process="e").poll((0, "z"))
    assert made.names() == ["inconsistent-offsets"]


def test_a_record_was_read_before_its_commit_was_asked_for() -> None:
    def history(*, reads_first: bool, **reader: Any) -> HandMade:
        made = HandMade()
        begun = made.invoke("x", "txn", [["send", [KEY, None, "a"]]])
        if reads_first:
            made.poll((0, "a"), **reader)
        commit_at = len(made.recorder.events)
        if not reads_first:
            made.poll((0, "a"), **reader)
        return made.end(begun, "ok", [["send", [KEY, 0, "a"]]], commit_at=commit_at)

    assert history(reads_first=True).names() == ["G1c-realtime"]
    assert history(reads_first=True, isolation="read_uncommitted").names() == []
    assert history(reads_first=False).names() == []  # Its answer is still on the way.


def test_sends_may_be_named_at_the_end_only() -> None:
    made = HandMade()
    begun = made.invoke("x", "txn", [])
    made.send("z", 1).end(begun, "ok", [["send", [KEY, 0, "a"]]])
    assert made.drain((0, "a"), (1, "z")).names() == []


# -- instances --------------------------------------------------------------------------------------------------------


def begin(made: HandMade, instance: str) -> HandMade:
    return made.do("init_transactions", "billing", process=instance, instance=instance)


def of(made: HandMade, instance: str, value: str, offset: int, **meta: Any) -> HandMade:
    about = {"transactional_id": "billing", "instance": instance, **meta}
    return made.txn(("send", [KEY, offset, value]), process=instance, **about)


def test_a_zombie_commits() -> None:
    made = begin(begin(HandMade(), "one"), "two")
    assert of(made, "two", "a", 0).names() == []
    assert of(made, "one", "b", 1).names() == ["zombie-transaction"]
    made = begin(begin(HandMade(), "one"), "two")
    assert of(made, "one", "a", 0, outcome="fail").names() == []
    made = begin(begin(HandMade(), "one"), "two")
    assert of(made, "one", "a", 0, outcome="info").names() == []
    assert made.poll((0, "a")).names() == ["zombie-transaction"]


def test_an_instance_may_end_what_it_asked_for_before_it_was_replaced() -> None:
    for asks_first in (True, False):
        made = begin(HandMade(), "one")
        begun = made.invoke("one", "txn", [], transactional_id="billing", instance="one")
        commit_at = len(made.recorder.events)
        begin(made, "two")
        if not asks_first:
            commit_at = len(made.recorder.events)
        made.end(begun, "ok", [["send", [KEY, 0, "a"]]], commit_at=commit_at)
        assert made.names() == ([] if asks_first else ["zombie-transaction"])


def test_of_two_instances_that_begin_at_once_either_may_be_the_later_one() -> None:
    made = HandMade()
    one = made.invoke("one", "init_transactions", "billing", instance="one")
    begin(made, "two").end(one, "ok", "billing")
    assert of(made, "one", "a", 0).names() == []


def test_an_instance_that_goes_on_after_an_error_replaces_nobody() -> None:
    made = begin(begin(HandMade(), "one"), "one")
    assert of(made, "one", "a", 0).names() == []


# -- stable offsets ---------------------------------------------------------------------------------------------------


def test_a_hanging_transaction() -> None:
    def asked(end: int) -> HandMade:
        made = HandMade().send("z", 5).wait_ms(3000)
        return made.do("list_offsets", {KEY: end}, isolation="read_committed")

    report = asked(5).report(unstable_max_ms=2000)
    assert report.names == ["hanging-transaction"]
    assert report.metrics["unstable_max_ms"] == {KEY: 3001}
    assert asked(5).names(unstable_max_ms=4000) == []
    assert asked(5).names() == []
    assert asked(6).names(unstable_max_ms=2000) == []


# -- chains -----------------------------------------------------------------------------------------------------------


def process(made: HandMade, output: str, *offsets: int, outcome: str = "ok", chain: str = "totals") -> HandMade:
    """A transaction that writes `output` to another topic for the records "v…" at these offsets."""
    steps = [("process", {KEY: [[offset, f"v{offset}"] for offset in offsets]})]
    place = len(made.recorder.events)
    sent = ("send", [OTHER, place if outcome == "ok" else None, output])
    return made.txn(*steps, sent, process=made.recorder.new_process("x"), outcome=outcome, chain=chain)


def source() -> HandMade:
    return HandMade().sends("v0", "v1", "v2").poll((0, "v0"), (1, "v1"), (2, "v2"))


def test_a_chain_processes_each_record_once() -> None:
    assert process(process(source(), "a", 0, 1), "b", 2).names() == []
    assert process(process(process(source(), "a", 0), "x", 1, outcome="fail"), "b", 1, 2).names() == []
    assert process(process(source(), "a", 0, 1, 2), "b", 0, 1, 2, chain="other").names() == []


def test_a_chain_processes_a_record_twice() -> None:
    report = process(process(source(), "a", 0, 1), "b", 1, 2).report()
    assert report.names == ["chain-duplicate"]
    assert report.anomalies[0].offsets == (1,)


def test_a_chain_leaves_a_record_out() -> None:
    report = process(process(source(), "a", 0), "b", 2).report()
    assert report.names == ["chain-gap"]
    assert report.anomalies[0].offsets == (1,)
    assert process(process(process(source(), "a", 0), "x", 1, outcome="fail"), "b", 2).names() == ["chain-gap"]


def test_a_link_of_unknown_outcome_counts_as_its_output_says() -> None:
    made = process(process(source(), "a", 0, 1, outcome="info"), "b", 2)
    assert made.names() == []  # Nobody has looked.
    output = len(made.recorder.events)
    made.poll((output, "a"), key=OTHER)
    assert process(made, "c", 1).names() == ["chain-duplicate"]
    assert process(process(source(), "a", 0, 1, outcome="info"), "b", 1, 2).names() == []
    made = process(process(process(source(), "s", 0), "a", 1, outcome="info"), "b", 2)
    first, last = (event.value[1][1][1] for event in made.recorder.events if event.type == "ok" and event.f == "txn")
    assert made.drain((first, "s"), (last, "b"), key=OTHER).names() == ["chain-gap"]


# -- sums -------------------------------------------------------------------------------------------------------------


def test_a_sum_changes_when_half_of_a_transfer_counts() -> None:
    amounts = {"a": -5, "b": 5}
    assert transfer(amounts=amounts).drain((0, "a")).drain((0, "b"), key=OTHER).names() == []
    assert transfer("info", amounts=amounts).drain().drain(key=OTHER).names() == []
    names = transfer("info", amounts=amounts).drain((0, "a")).drain(key=OTHER).names()
    assert names == ["sum-changed", "torn-transaction"]


def test_a_sum_changes_when_a_part_counts_twice() -> None:
    made = transfer(amounts={"a": -5, "b": 5}).drain((0, "a"), (1, "a")).drain((0, "b"), key=OTHER)
    assert made.names() == ["duplicate", "sum-changed"]

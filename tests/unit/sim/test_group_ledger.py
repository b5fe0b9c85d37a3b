"""What the ledger of a group say of records that come again."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

import pytest

from logcluster.client.records import ConsumerRecord
from logcluster_sim.workload.group_ledger import GroupLedger


class Group:
    """A topic that keeps everything, and members that are given records of it."""

    def __init__(self) -> None:
        self.found: list[str] = []
        ledger = SimpleNamespace(
            topics={"t": SimpleNamespace(name="t", options=SimpleNamespace(is_trimmed=False))},
            excused_topics=set,
            find=lambda name, detail, source, topic: self.found.append(f"{name}: {detail}"),
        )
        self.ledger = GroupLedger("g", cast(Any, ledger))

    def give(self, member: str, *offsets: int) -> None:
        self.ledger.note_given(member, {}, [ConsumerRecord("t", 0, offset, 0, None, b"", ()) for offset in offsets])


def test_a_record_that_comes_again_after_a_peaceful_goodbye_is_found() -> None:
    group = Group()
    group.give("a", 0, 1, 2)
    group.give("b", 2, 3)
    assert group.found == []
    group.ledger.note_left("a")
    assert group.found == []
    group.ledger.note_left("b")
    assert group.found == ["handled-again: g: t-0: b received offset 2, but a had received all offsets below 3"]
    group.ledger.note_left("a")
    assert len(group.found) == 1


@pytest.mark.parametrize("is_told_before", [True, False])
def test_who_was_lost_excuses_what_comes_again(is_told_before: bool) -> None:
    group = Group()
    group.give("a", 0, 1, 2)
    if is_told_before:
        group.ledger.note_lost("a")
    group.give("b", 0, 1)
    if not is_told_before:
        group.ledger.note_lost("a")
    group.ledger.note_left("a")
    group.ledger.note_left("b")
    assert group.found == []


def test_who_stood_still_while_another_member_read_on_may_hand_out_what_it_had_fetched() -> None:
    group = Group()
    group.give("a", 0, 1, 2)
    group.give("b", 1)
    group.ledger.note_left("a")
    group.ledger.note_lost("b")
    group.ledger.note_left("b")
    assert group.found == []


def test_going_on_where_another_member_stopped_is_right() -> None:
    group = Group()
    group.give("a", 0, 1)
    group.give("b", 2)
    group.give("a", 3)
    for member in "ab":
        group.ledger.note_left(member)
    assert group.found == []

"""Sends whose partition the broker chooses."""

from __future__ import annotations

from hand_made import HandMade


def confirmed_in(key: str) -> HandMade:
    made = HandMade()
    return made.end(made.invoke("p", "send", ["t-?", None, "a"]), "ok", [key, 0, "a"])


def test_a_confirmation_names_the_partition() -> None:
    assert confirmed_in("t-0").drain((0, "a")).names() == []
    assert confirmed_in("t-0").send("b", 1).drain((1, "b")).names() == ["lost-write"]
    assert confirmed_in("t-1").poll((0, "a")).names() == ["phantom"]


def test_an_unconfirmed_record_may_be_in_one_partition_of_its_topic() -> None:
    made = HandMade().send("a", None, key="t-?", outcome="info")
    assert made.names() == []
    assert made.poll((0, "a"), key="t-1").names() == []
    assert made.poll((0, "a"), key="t-2").names() == ["phantom"]
    assert HandMade().send("a", None, key="u-?", outcome="info").poll((0, "a")).names() == ["phantom"]


def test_a_refused_record_may_be_in_no_partition() -> None:
    assert HandMade().send("a", None, key="t-?", outcome="fail").poll((0, "a")).names() == ["G1a"]


def test_only_a_record_that_its_key_has_placed_may_move() -> None:
    def moved(**meta: bool) -> HandMade:
        made = HandMade()
        return made.end(made.invoke("p", "send", ["t-1", None, "a"], **meta), "ok", ["t-0", 0, "a"]).drain((0, "a"))

    assert moved(by_key=True).names() == []
    assert "phantom" in moved().names()

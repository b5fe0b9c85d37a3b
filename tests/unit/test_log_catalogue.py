"""docs/reference/events.md is generated from the logging calls, whose form `scripts/conventions.py` checks."""

from __future__ import annotations

import ast

import pytest
from compatibility import public_names

from scripts.reference import ROOT
from scripts.reference._event_calls import Event, events_in, package_modules
from scripts.reference.events import render


def events_of(source):
    return events_in([ast.parse(f"log = get_logger('x')\nother = get_logger('y')\n{source}")])


def test_an_event_has_the_fields_of_all_its_calls():
    events = events_of("log.each('led', of=2, partition='t-0')\ndef f(): log.each('led', of=1, leader_epoch=1)")
    assert events == {"led": Event("x", "info/debug", frozenset({"partition", "leader_epoch"}))}
    assert render(events, {"x": {"_intro": "Roles.", "led": "It leads."}}) == (
        "### x\n\nRoles.\n\n| Event | Level | Fields | Description |\n|---|---|---|---|\n"
        "| `led` | info/debug | `leader_epoch`, `partition` | It leads. |"
    )


@pytest.mark.parametrize(
    ("second_call", "error"),
    [("log.warning('led')", "as warning in x"), ("other.info('led')", "as info in y"), ("log.info(name)", "literal")],
)
def test_an_event_has_one_level_one_area_and_a_literal_name(second_call, error):
    with pytest.raises(ValueError, match=error):
        events_of(f"log.info('led')\n{second_call}")


@pytest.mark.parametrize(
    ("descriptions", "error"),
    [
        ({"x": {}}, "add a description .* x.led"),
        ({"x": {"led": " "}}, "add a description .* x.led"),
        ({"y": {"led": "It leads."}}, "add a description .* x.led"),
        ({"x": {"led": "It leads.", "left": "It left."}}, "never logged: x.left"),
    ],
)
def test_events_and_descriptions_must_match(descriptions, error):
    with pytest.raises(ValueError, match=error):
        render(events_of("log.info('led')"), descriptions)


def test_the_compatibility_check_reads_every_event_from_the_page():
    events = events_in(package_modules().values())
    assert len(events) > 50
    assert public_names.events(ROOT) == {name: sorted(event.fields) for name, event in events.items()}

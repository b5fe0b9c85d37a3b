"""The tables of docs/reference/events.md, from the package's logging calls and the descriptions in `events.toml`."""

from __future__ import annotations

import tomllib
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from scripts.reference import table
from scripts.reference._event_calls import Event, events_in, package_modules

_DESCRIPTIONS: Final = Path(__file__).with_suffix(".toml")
_INTRO: Final = "_intro"
_HEADER: Final = ("Event", "Level", "Fields", "Description")


def sections() -> dict[str, str]:
    """One section with all events."""
    descriptions = tomllib.loads(_DESCRIPTIONS.read_text(encoding="utf-8"))
    return {"events": render(events_in(package_modules().values()), descriptions)}


def render(events: Mapping[str, Event], descriptions: Mapping[str, Mapping[str, str]]) -> str:
    """A heading and a table for each area. tests/compatibility/public_names.py parses this format.

    Raises:
        ValueError: an event has no description in its area, or a description has no event.
    """
    logged = {f"{event.area}.{name}" for name, event in events.items()}
    described = {
        f"{area}.{name}"
        for area, texts in descriptions.items()
        for name, text in texts.items()
        if name != _INTRO and text.strip()
    }
    if missing := sorted(logged - described):
        raise ValueError(f"add a description to scripts/reference/events.toml for {', '.join(missing)}")
    if unused := sorted(described - logged):
        raise ValueError(f"scripts/reference/events.toml describes events that are never logged: {', '.join(unused)}")
    blocks: list[str] = []
    for area, texts in descriptions.items():
        rows = [_row(name, events[name], texts[name]) for name in sorted(events) if events[name].area == area]
        blocks += [f"### {area}", texts.get(_INTRO, ""), table(_HEADER, rows)]
    return "\n\n".join(filter(None, blocks))


def _row(name: str, event: Event, description: str) -> tuple[str, ...]:
    return f"`{name}`", event.level, ", ".join(f"`{field}`" for field in sorted(event.fields)), description

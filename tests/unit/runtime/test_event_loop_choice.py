"""Which event loop a configuration gets, with uvloop installed and without."""

from __future__ import annotations

import asyncio
import sys

import pytest

from logcluster.model.errors import InvalidConfig
from logcluster.runtime.event_loop import loop_kind
from logcluster.runtime.process import run_event_loop


def kind_that_runs(kind: str) -> str:
    found: list[str] = []

    async def main() -> int:
        found.append(loop_kind(asyncio.get_running_loop()))
        return 7

    assert run_event_loop(main, kind=kind) == 7
    return found[0]


def test_the_loop_that_is_asked_for_runs() -> None:
    assert [kind_that_runs(kind) for kind in ("asyncio", "uvloop", "auto")] == ["asyncio", "uvloop", "uvloop"]


def test_without_uvloop_only_who_asks_for_it_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "uvloop", None)
    assert [kind_that_runs(kind) for kind in ("asyncio", "auto")] == ["asyncio", "asyncio"]
    with pytest.raises(InvalidConfig, match="uvloop, which is not installed"):
        kind_that_runs("uvloop")

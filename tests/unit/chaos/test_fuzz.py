"""`python -m chaos.fuzz` notices what a parser should not do, and keeps the input."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from chaos.fuzz import engine
from chaos.fuzz.target import Target, in_loop

ROOT = Path(__file__).resolve().parents[3]


def fail_at_capitals(data: bytes) -> None:
    if data != data.lower():
        raise IndexError("a capital")


TARGET = Target("letters", "for this test", fail_at_capitals, lambda: (b"abc", b"xyz"))


def test_a_finding_is_kept_and_fails_again(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    corpus, findings = tmp_path / "corpus", tmp_path / "findings"
    engine.write_corpus(TARGET, corpus)
    assert not engine.run_by_chance(TARGET, corpus, findings, seconds=60, seed=1)
    (found,) = findings.iterdir()
    assert "IndexError: a capital" in capsys.readouterr().err
    assert not engine.run_once(TARGET, found.read_bytes())
    assert engine.run_once(TARGET, b"abc")


def test_an_input_that_takes_for_ever_is_a_finding(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def hang(_data: bytes) -> None:
        while True:
            pass

    monkeypatch.setattr(engine, "TIME_MAX_S", 1)
    assert not engine.run_once(TARGET._replace(run=hang), b"")
    assert "TooSlow" in capsys.readouterr().err


def test_what_a_callback_raises_is_a_finding() -> None:
    async def leave_behind() -> None:
        import asyncio

        asyncio.get_running_loop().call_soon(fail_at_capitals, b"A")
        await asyncio.sleep(0)

    with pytest.raises(IndexError):
        in_loop(leave_behind())


def test_an_unknown_target_is_refused_with_the_known_ones() -> None:
    command = [sys.executable, "-m", "chaos.fuzz", "nonsense", "--input", "any"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 2
    assert "lane-frames" in done.stderr

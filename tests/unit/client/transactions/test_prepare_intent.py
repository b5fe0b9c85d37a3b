"""Whether the block of a transaction calls `prepare()`, for programs that do not pass `prepare=True`."""

from __future__ import annotations

import sys
from typing import Any

import pytest

from logcluster.client.legacy import calls_prepare


class Probe:
    def __init__(self) -> None:
        self.found: list[bool] = []

    def __enter__(self) -> Probe:
        self.found.append(calls_prepare(sys._getframe(1)))
        return self

    def __exit__(self, *_: object) -> None: ...

    def prepare(self) -> None: ...


@pytest.mark.parametrize("is_function", [False, True])
@pytest.mark.parametrize(
    ("lines", "expected"),
    [
        (["with probe as txn: txn.prepare()"], [True]),
        (["with probe as txn: x = 1; txn.prepare()"], [True]),
        (["with probe as txn: pass"], [False]),
        (["with probe as txn: other.prepare()"], [False]),
        (["txn = other", "with probe: txn.prepare()"], [False]),
        (["with probe as txn: pass", "with probe as txn: txn.prepare()"], [False, True]),
        (["with probe as txn: txn.prepare()", "with probe as txn: pass"], [True, False]),
    ],
)
def test_only_a_call_on_the_transaction_itself_counts(
    lines: list[str], expected: list[bool], is_function: bool
) -> None:
    if is_function:
        lines = ["def run():", *(f"    {line}" for line in lines), "run()"]
    names: dict[str, Any] = {"probe": Probe(), "other": Probe()}
    exec("\n".join(lines), names)
    assert names["probe"].found == expected


def test_the_guess_names_the_explicit_form_once_per_place(caplog: pytest.LogCaptureFixture) -> None:
    for _ in range(3):
        with Probe() as txn:
            txn.prepare()
    assert caplog.text.count("transaction(prepare=True)") == 1

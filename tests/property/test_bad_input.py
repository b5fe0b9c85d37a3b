"""Changed input for every target of `python -m chaos.fuzz`: each parser reads it, or refuses it as expected."""

from __future__ import annotations

from functools import cache

import pytest
from hypothesis import given, settings, strategies as st

from chaos.fuzz.targets import TARGETS

EXAMPLES = {"config": 20, "first-bytes": 20}
"""Those that take longer than the others."""
EXAMPLES_DEFAULT = 80

edits = st.lists(st.tuples(st.integers(0, 300), st.integers(0, 8), st.binary(max_size=8)), max_size=4)


@cache
def known(name: str) -> tuple[bytes, ...]:
    return tuple(TARGETS[name].seeds())


@pytest.mark.parametrize("name", TARGETS)
def test_good_input_is_no_finding(name: str) -> None:
    assert known(name)
    for data in known(name):
        TARGETS[name].run(data)


@pytest.mark.parametrize("name", TARGETS)
def test_changed_input_is_read_or_refused(name: str) -> None:
    @settings(max_examples=EXAMPLES.get(name, EXAMPLES_DEFAULT))
    @given(index=st.integers(0, len(known(name)) - 1), edits=edits)
    def run(index: int, edits: list[tuple[int, int, bytes]]) -> None:
        data = known(name)[index]
        for start, length, new in edits:
            data = data[:start] + new + data[start + length :]
        TARGETS[name].run(data)

    run()

"""Gives every test exactly one size, so that `--size small`, `medium` and `long` together run each test once.

A test of real clusters is medium unless it is marked small, and any other test is small unless it is marked medium.
The mark nearest to the test decides, except that `long` always does.
"""

from __future__ import annotations

import argparse
import zlib
from collections.abc import Iterable
from pathlib import Path

import pytest

TESTS = Path(__file__).resolve().parent
MEDIUM_FOLDERS = (TESTS / "integration", TESTS / "e2e")
SIZES = ("small", "medium", "long")


def sized(*, small: Iterable[object], medium: Iterable[object] = (), long: Iterable[object] = ()) -> list[object]:
    """Parameters of one test in several sizes, such as its seeds."""
    marked = ((pytest.mark.small, small), (pytest.mark.medium, medium), (pytest.mark.long, long))
    return [pytest.param(value, marks=mark) for mark, values in marked for value in values]


def size_of(item: pytest.Item) -> str:
    marked = [mark.name for mark in item.iter_markers() if mark.name in SIZES]
    if marked:
        return "long" if "long" in marked else marked[0]
    return "medium" if any(folder in item.path.parents for folder in MEDIUM_FOLDERS) else "small"


def _shard(text: str) -> tuple[int, int]:
    number, _, count = text.partition("/")
    if not (number.isdecimal() and count.isdecimal() and 1 <= int(number) <= int(count)):
        raise argparse.ArgumentTypeError(f"{text!r} is not K/N with K from 1 to N")
    return int(number), int(count)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--size", choices=SIZES, action="append", help="run only the tests of this size")
    parser.addoption("--shard", type=_shard, default="1/1", metavar="K/N", help="run only the Kth of N shares")


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    sizes, (number, count) = config.getoption("size") or SIZES, config.getoption("shard")
    kept, dropped = [], []
    for item in items:
        is_kept = size_of(item) in sizes and zlib.crc32(item.nodeid.encode()) % count == number - 1
        (kept if is_kept else dropped).append(item)
    config.hook.pytest_deselected(items=dropped)
    items[:] = kept

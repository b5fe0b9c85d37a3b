"""Texts that users type: durations, sizes, settings, separators."""

from __future__ import annotations

import pytest
import typer

from logcluster.cli.positions import position
from logcluster.cli.values import (
    duration_ms,
    header_pairs,
    separator_bytes,
    settings_map,
    size_bytes,
    unescape,
    wait_ms,
)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("500ms", 500),
        ("10s", 10_000),
        ("2m", 120_000),
        ("1.5h", 5_400_000),
        ("7d", 604_800_000),
        ("0", 0),
        ("1 Day 12 hours", 129_600_000),
        ("1H", 3_600_000),
        ("1w", 604_800_000),
        ("1h30m", 5_400_000),
        ("1m1s1ms", 61_001),
    ],
)
def test_durations_have_units(text: str, expected: int) -> None:
    assert duration_ms(text) == expected


@pytest.mark.parametrize("text", ["", "ten", "-5s", "5 months", "1,500s", "s", "1e3", "1h30", "1h-30m"])
def test_duration_that_cannot_be_read_is_a_usage_error(text: str) -> None:
    with pytest.raises(typer.BadParameter, match="not a duration"):
        duration_ms(text)


@pytest.mark.parametrize(
    ("text", "reason"),
    [("7", "has no unit"), ("6M", "months"), ("1m2w", "descending"), ("1s1s", "descending"), ("0.1ms", "less than")],
)
def test_an_ambiguous_duration_is_refused(text: str, reason: str) -> None:
    with pytest.raises(typer.BadParameter, match=reason):
        duration_ms(text)


def test_a_timeout_without_a_unit_is_seconds() -> None:
    assert [wait_ms(text) for text in ("3", "0.5", "2m")] == [3_000, 500, 120_000]


def test_a_position_does_not_take_months_for_minutes() -> None:
    assert position("-6m", now_ms=400_000).value == 40_000
    with pytest.raises(typer.BadParameter, match="months"):
        position("-6M", now_ms=400_000)


@pytest.mark.parametrize(("text", "reason"), [("10Mb", "bits"), ("1.5", "whole number"), ("0.0001kB", "whole number")])
def test_an_ambiguous_size_is_refused(text: str, reason: str) -> None:
    with pytest.raises(typer.BadParameter, match=reason):
        size_bytes(text)


def test_sizes_know_binary_and_decimal_units() -> None:
    assert [size_bytes(text) for text in ("100", "64KiB", "10MB", "1.5k")] == [100, 65_536, 10_000_000, 1_500]


@pytest.mark.parametrize("text", ["", "64 parsecs", "-1"])
def test_size_that_cannot_be_read_is_a_usage_error(text: str) -> None:
    with pytest.raises(typer.BadParameter, match="not a size"):
        size_bytes(text)


def test_settings_keep_everything_after_the_first_equals_sign() -> None:
    assert settings_map(["a.b=1", "c=x=y", "d="]) == {"a.b": "1", "c": "x=y", "d": ""}


@pytest.mark.parametrize("pairs", [["retention.ms"], ["=1"], ["a=1", "a=2"]])
def test_settings_that_are_no_pairs_or_repeat_are_usage_errors(pairs: list[str]) -> None:
    with pytest.raises(typer.BadParameter):
        settings_map(pairs)


def test_headers_may_repeat_and_keep_their_order() -> None:
    assert header_pairs(["b=1", "a=x=y", "b="]) == [("b", b"1"), ("a", b"x=y"), ("b", b"")]


@pytest.mark.parametrize("text", ["source", "=1"])
def test_header_without_name_or_value_is_a_usage_error(text: str) -> None:
    with pytest.raises(typer.BadParameter, match="NAME=VALUE"):
        header_pairs([text])


def test_escapes_become_bytes_and_other_text_stays() -> None:
    assert unescape(r"a\tb\n\x00\xFFé\\") == b"a\tb\n\x00\xff\xc3\xa9\\"


@pytest.mark.parametrize("text", [r"\q", r"\x4", "\\"])
def test_unknown_or_cut_escape_is_a_usage_error(text: str) -> None:
    with pytest.raises(typer.BadParameter, match="unknown escape"):
        unescape(text)


def test_empty_separator_is_refused() -> None:
    with pytest.raises(typer.BadParameter, match="empty"):
        separator_bytes("")

"""Tells the warnings about lost records or state from those that only inform."""

from __future__ import annotations

from collections.abc import Iterable


class Omission(str):
    """A warning of something that is left out. It stops a restore or planned promotion, unless loss is allowed."""

    __slots__ = ()


def omissions_in(warnings: Iterable[str]) -> tuple[str, ...]:
    return tuple(warning for warning in warnings if isinstance(warning, Omission))

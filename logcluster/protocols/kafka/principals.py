"""Principals in the notation of Kafka's tools."""

from __future__ import annotations

from logcluster.model.caller import ANONYMOUS, KAFKAS_ANONYMOUS
from logcluster.model.rights import USER


def name_from_kafka(name: str) -> str:
    """A user's name as we have it."""
    return ANONYMOUS if name == KAFKAS_ANONYMOUS else name


def name_to_kafka(name: str) -> str:
    """A user's name as Kafka has it."""
    return KAFKAS_ANONYMOUS if name == ANONYMOUS else name


def from_kafka(principal: str) -> str:
    """A principal as we have it."""
    return USER + ANONYMOUS if principal == USER + KAFKAS_ANONYMOUS else principal


def to_kafka(principal: str) -> str:
    """A principal as Kafka has it."""
    return USER + KAFKAS_ANONYMOUS if principal == USER + ANONYMOUS else principal

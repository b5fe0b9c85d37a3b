"""Short names of members and sets of partitions, which the command line and the console share."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from logcluster.client.admin.group_descriptions import GroupEvent, MemberFacts

_MEMBER_ID_LETTERS: Final = 8
_NAMED_MEMBER_ID: Final = re.compile(r"(.+)-([0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12})")
_STREAM_MEMBER_ID: Final = re.compile(r"subscribe-[0-9a-f]{12}-([0-9a-f]{12})")


def partitions_text(partitions: Iterable[tuple[str, int]]) -> str:
    """Partitions by topic, runs drawn together: `orders:0-3,5 payments:1`; `-` when there are none."""
    by_topic: dict[str, list[int]] = {}
    for topic, partition in sorted(partitions):
        by_topic.setdefault(topic, []).append(partition)
    return " ".join(f"{topic}:{_runs(numbers)}" for topic, numbers in by_topic.items()) or "-"


def _runs(numbers: Sequence[int]) -> str:
    runs: list[list[int]] = []
    for number in numbers:
        if runs and number == runs[-1][1] + 1:
            runs[-1][1] = number
        else:
            runs.append([number, number])
    return ",".join(str(first) if first == last else f"{first}-{last}" for first, last in runs)


def member_name(member_id: str, instance_id: str | None = None, client_id: str = "", process: str = "") -> str:
    """Return a member's short name: its instance or client id, and the first characters of its member id.

    In classic groups, the member id starts with the client id, so the unique part after it is used. The instance id of
    a library's subscription is random, so its client id and process are used.
    """
    if stream := _STREAM_MEMBER_ID.fullmatch(member_id):
        label, unique = client_id, stream[1]
    elif named := _NAMED_MEMBER_ID.fullmatch(member_id):
        label, unique = instance_id or client_id or named[1], named[2]
    else:
        label, unique = instance_id or client_id, member_id
    label, short = "@".join(filter(None, (label, process))), unique[:_MEMBER_ID_LETTERS]
    return f"{label}/{short}" if label else short


def name_of_member(member: MemberFacts) -> str:
    return member_name(member.member_id, member.instance_id, member.client_id, member.process)


def name_in_event(event: GroupEvent) -> str:
    """Return the name of the member that an event concerns."""
    return member_name(event.member_id or "", event.instance_id, process=event.process)

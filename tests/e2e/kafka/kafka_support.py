"""What tests of foreign clients share: who they are, records that have everything, members of a group."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterable
from typing import Any

import pytest

from chaos.foreign.clients import IN_PYTHON, KINDS
from chaos.foreign.conversation import ForeignClient, ForeignError

PATIENCE_S = 60
STARTED_MS = int(time.time() * 1_000)
"""Records with an old timestamp would be deleted by the next retention check."""
Start = Callable[..., ForeignClient]


def clients(*without: str, protocol: str = "classic") -> list[Any]:
    """The kinds of clients for a test's parameters; those that have to be built or fetched first take long."""
    return [
        pytest.param(name, marks=[] if name in IN_PYTHON else [pytest.mark.long])
        for name, kind in KINDS.items()
        if name not in without and protocol in kind.protocols
    ]


def new_name(what: str) -> str:
    """A name that no other test uses."""
    return f"{what}-{os.urandom(4).hex()}"


def until[Found](look: Callable[[], Found], is_right: Callable[[Found], bool]) -> Found:
    """Look again and again: what one broker was told, the others learn a moment later."""
    deadline_s = time.monotonic() + PATIENCE_S
    while True:
        told: object
        try:
            told = found = look()
            if is_right(found):
                return found
        except ForeignError as error:
            told = error
        assert time.monotonic() < deadline_s, f"still {told!r}"
        time.sleep(0.05)


def create(client: ForeignClient, what: str, partitions: int) -> str:
    """A topic with a name of its own, known everywhere."""
    topic = new_name(what)
    client.ask("create", topic=topic, partitions=partitions)
    until(lambda: client.ask("partitions", topic=topic), lambda found: found == partitions)
    return topic


def some_records(count: int, *, partitions: int = 2, tag: str = "v") -> list[list[Any]]:
    """Records as programs take them, in turn for each partition."""
    return [
        [number % partitions, None, f"k{number}", f"{tag}{number}", [], STARTED_MS + number] for number in range(count)
    ]


def values(records: Iterable[list[Any]]) -> list[str]:
    """Their values, sorted."""
    return sorted(record[3] for record in records)


class Member:
    """A client in a group, and what it was given.

    Args:
        client: only this member uses it.
    """

    def __init__(self, client: ForeignClient, group: str, topic: str, **options: Any) -> None:
        self.client = client
        self.records: list[list[Any]] = []
        self.assigned: list[int] = []
        client.ask("join", group=group, topic=topic, **options)

    def poll(self) -> None:
        """Take what has come."""
        told = self.client.ask("poll")
        self.records += told["records"]
        self.assigned = sorted(told["assigned"])

    def read(self, count: int) -> list[list[Any]]:
        """Poll until so many have come; all are taken away."""

        def progress() -> dict[str, Any]:
            self.poll()
            return {"assigned": self.assigned, "next_offsets": next_offsets(self.records)}

        until(progress, lambda _: len(self.records) >= count)
        taken, self.records = self.records, []
        return taken

    def commit(self, records: list[list[Any]]) -> None:
        """Commit that these are done."""
        self.client.ask("commit", offsets=next_offsets(records))

    def leave(self) -> None:
        """Say goodbye to the group."""
        self.client.ask("leave")


def next_offsets(records: Iterable[list[Any]]) -> list[tuple[int, int]]:
    """Where each partition goes on."""
    found: dict[int, int] = {}
    for record in records:
        found[record[0]] = max(found.get(record[0], 0), record[1] + 1)
    return sorted(found.items())

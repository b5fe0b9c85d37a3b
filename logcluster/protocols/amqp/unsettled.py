"""The delivery tags of a channel."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable, Iterator

from logcluster.protocols.amqp.errors import precondition_failed


class Unsettled[Entry]:
    """The deliveries that the client has not acknowledged or rejected yet, by tag."""

    def __init__(self) -> None:
        self._last_tag = 0
        self._entries: OrderedDict[int, Entry] = OrderedDict()

    def __len__(self) -> int:
        return len(self._entries)

    def __iter__(self) -> Iterator[Entry]:
        """Iterate from the oldest delivery on."""
        return iter(self._entries.values())

    def add(self, entry: Entry | None) -> int:
        """Return the next tag. None stands for a delivery that needs no acknowledgement."""
        self._last_tag = tag = self._last_tag + 1
        if entry is not None:
            self._entries[tag] = entry
        return tag

    def take(self, tag: int, is_multiple: bool) -> list[tuple[int, Entry]]:
        """Remove one delivery, or all up to it. With `is_multiple`, tag 0 means all.

        Raises:
            AmqpError: the tag is not outstanding. Nothing was removed.
        """
        entries = self._entries
        if is_multiple and not tag:
            taken = list(entries.items())
            entries.clear()
            return taken
        if tag not in entries:
            raise precondition_failed(f"unknown delivery tag {tag}")
        if not is_multiple:
            return [(tag, entries.pop(tag))]
        taken = [entries.popitem(last=False)]
        while taken[-1][0] != tag:
            taken.append(entries.popitem(last=False))
        return taken

    def restore(self, taken: Iterable[tuple[int, Entry]]) -> None:
        """Undo `take`."""
        self._entries = OrderedDict(sorted([*self._entries.items(), *taken], key=lambda pair: pair[0]))

"""Reads dead letters by their position."""

from __future__ import annotations

from collections.abc import AsyncIterator, Collection, Iterable, Sequence
from typing import Final

from logcluster.apps.console.fields import InvalidInput
from logcluster.apps.console.pages.dead_letters.index import Entry
from logcluster.apps.console.pages.dead_letters.scans import Scan, open_reader
from logcluster.apps.console.records.properties import listable
from logcluster.apps.console.records.rows import LISTED_SIZE_BYTES_MAX
from logcluster.client.client import Client
from logcluster.client.redrive.values import DeadLetter
from logcluster.model.limits import QUEUE_TEXT_LENGTH_MAX, TOPIC_NAME_LENGTH_MAX
from logcluster.schemas.wire_format import find_schema_id

EXCERPTS_MAX: Final = 200
_EXCERPT_BYTES: Final = 1_024
_GAP_MAX: Final = 300
"""Reading past this many records takes about as long as another request."""


def spans_of(offsets: Iterable[int]) -> list[range]:
    """Cover the offsets with ranges that are each worth one read."""
    spans: list[range] = []
    for offset in sorted(offsets):
        start = spans.pop().start if spans and offset - spans[-1].stop <= _GAP_MAX else offset
        spans.append(range(start, offset + 1))
    return spans


async def _read(client: Client, scan: Scan, partition: int, offsets: Collection[int]) -> AsyncIterator[DeadLetter]:
    for span in spans_of(offsets):
        async with open_reader(client, scan.topic, {partition: span}) as consumer:
            async for record in consumer:
                if record.offset in offsets and (letter := scan.letter_of(record)) is not None:
                    yield letter


async def read_letter(client: Client, scan: Scan | None, partition: int, offset: int) -> DeadLetter:
    """The whole dead letter, whether or not it is settled.

    Raises:
        InvalidInput: the group has no dead letter there.
    """
    if scan is not None and offset in scan.spans.get(partition, range(0)):
        for letter in [letter async for letter in _read(client, scan, partition, {offset})]:
            return letter
    raise InvalidInput(
        f"this group has no dead letter at offset {offset} of partition {partition}",
        hint="it may have been discarded",
        status=404,
    )


async def read_excerpts(client: Client, scan: Scan, entries: Sequence[Entry]) -> list[DeadLetter]:
    """The dead letters for a list, with shortened contents. They are kept, so that a refresh reads nothing."""
    kept = scan.excerpts
    places = [(entry.partition, entry.offset) for entry in entries]
    found = {place: kept[place] for place in places if place in kept}
    missing = [place for place in places if place not in found]
    for partition in sorted({partition for partition, _ in missing}):
        offsets = {offset for other, offset in missing if other == partition}
        async for letter in _read(client, scan, partition, offsets):
            found[partition, letter.record.offset] = excerpt(letter)
    kept.update(found)
    for place in list(kept)[:-EXCERPTS_MAX]:
        del kept[place]
    return [found[place] for place in places if place in found]


def _shortened(data: bytes) -> bytes:
    """Data that may name a schema stays whole, or else too long to be mistaken for a whole value."""
    return data[: _EXCERPT_BYTES if find_schema_id(data) is None else LISTED_SIZE_BYTES_MAX + 1]


def excerpt(letter: DeadLetter) -> DeadLetter:
    """Return a dead letter with shortened contents."""
    record, history = letter.record, letter.history
    key, value = (data and _shortened(data) for data in (record.key, record.value))
    message = listable(record)
    return DeadLetter(
        record=record._replace(key=key, value=value, headers=[] if message is None else message.headers),
        history=history._replace(
            topic=history.topic[:TOPIC_NAME_LENGTH_MAX],
            reason=history.reason[:QUEUE_TEXT_LENGTH_MAX],
            error=history.error[:QUEUE_TEXT_LENGTH_MAX],
        ),
        redrive_count=letter.redrive_count,
    )

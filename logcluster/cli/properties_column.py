"""The column with which a table of records shows the properties of AMQP, MQTT and SQS messages."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from logcluster.core.message.reading import Stored

LENGTH_MAX: Final = 80


def properties_cell(record: Stored) -> str | None:
    """The beginning of a message's headers and properties. None for a record that has only plain headers."""
    from logcluster.core.message.forms import protocol_properties, summary

    found = protocol_properties(record)
    return None if found is None else summary(found, LENGTH_MAX) or None


def with_properties(columns: Sequence[str], rows: Iterable[Mapping[str, object]]) -> list[str]:
    """The columns, followed by `properties` if a row has any."""
    return [*columns, "properties"] if any(row.get("properties") for row in rows) else list(columns)

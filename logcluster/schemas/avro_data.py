"""Reads and writes Avro's binary encoding with fastavro, within the limits of `avro_limits`."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import cached_property, partial
from io import BytesIO
from typing import Any, Final

import fastavro
from fastavro.read import LOGICAL_READERS
from fastavro.validation import ValidationError

from logcluster.schemas.avro_defaults import with_defaults
from logcluster.schemas.avro_limits import AvroLimits
from logcluster.schemas.avro_promotion import keep_text_types
from logcluster.schemas.avro_writing import Step, WritingSteps
from logcluster.schemas.classes import to_plain
from logcluster.schemas.formats.avro_logical import checked
from logcluster.schemas.formats.avro_schema import ParsedAvro
from logcluster.schemas.wire_format import PREFIX_SIZE_BYTES

_INSTANCE: Final = "logcluster.instance"
"""A private logical type, through which fastavro builds a class while it still knows the name of the type."""


def _read_instance(plain: Any, writer: Any, _reader: Any) -> Any:
    return writer["build"](plain)


LOGICAL_READERS.update({f"{kind}-{_INSTANCE}": _read_instance for kind in ("record", "enum")})


class AvroData:
    """The data of one writer's schema.

    Args:
        keeps_stored: Whether a value that its logical type cannot hold is read as it is stored, instead of raising.
        builders: The functions that convert the records and enums of these names, which have no namespace.
    """

    def __init__(
        self,
        writer: ParsedAvro,
        *,
        keeps_stored: bool = False,
        builders: Mapping[str, Callable[[Any], Any]] | None = None,
    ) -> None:
        self._reading_schema, named = writer.for_fastavro(partial(checked, keeps_stored=keeps_stored))
        for name, definition in named.items():
            if builders and definition["type"] != "fixed" and (build := builders.get(name.rpartition(".")[2])):
                definition.update(logicalType=_INSTANCE, build=build)
        self._steps: dict[bool, Step | None] = {}
        self._writer = writer
        self._limits = AvroLimits(writer.root, writer.named_types)

    @cached_property
    def _writing_schema(self) -> Any:
        return with_defaults(self._writer, for_reading=False)

    def keep_text_types(self) -> None:
        """Prepare for a reader's schema that has a union of strings and bytes."""
        keep_text_types(self._reading_schema)

    def read(self, data: bytes, reader_schema: Any = None) -> Any:
        """Decode everything after the prefix, resolved against a reader's schema if there is one."""
        self._limits.check(data, PREFIX_SIZE_BYTES)
        stream = BytesIO(data)
        stream.seek(PREFIX_SIZE_BYTES)
        try:
            value = fastavro.schemaless_reader(stream, self._reading_schema, reader_schema)
        except (EOFError, IndexError, OverflowError) as error:
            reason = str(error) or "it ends too early"
            raise ValueError(f"the data does not match its Avro schema: {reason}") from None
        if left_bytes := len(data) - stream.tell():
            raise ValueError(f"the data does not match its Avro schema: {left_bytes:,} bytes are left over")
        return value

    def write(self, value: Any, *, names_branches: bool, source: object = None) -> bytes:
        """Validate and encode a value.

        Args:
            names_branches: Whether a tuple means `(name of a union's branch, value)`, instead of an array.
            source: The instance that the value came from, whose classes select the branches of unions.
        """
        if self._limits.needs_scan:
            to_plain(value)  # raises on a cycle, on which fastavro would overflow the stack
        stream = BytesIO()
        options: Any = {"disable_tuple_notation": not names_branches}
        try:
            # The writer alone takes anything as a boolean, and any size as an int.
            fastavro.validate(value, self._writing_schema, **options)
        except ValidationError as error:
            raise ValueError(f"the value does not match the Avro schema: {_describe(error)}") from None
        if names_branches not in self._steps:
            schema, named = self._writer.for_fastavro()
            self._steps[names_branches] = WritingSteps(named, names_branches=names_branches).step(schema)
        if (step := self._steps[names_branches]) is not None:
            value, options = step(value, source), {}
        fastavro.schemaless_writer(stream, self._writing_schema, value, strict_allow_default=True, **options)
        payload = stream.getvalue()
        self._limits.check(payload, 0)  # readers would refuse it
        return payload


def _describe(error: ValidationError) -> str:
    return "; ".join(
        f"{one.field or 'the value'} is {type(one.datum).__name__}, expected {_kind(one.schema)}"
        for one in error.errors[:5]
    )


def _kind(schema: Any) -> str:
    if isinstance(schema, dict):
        return str(schema.get("name") or schema.get("logicalType") or schema["type"])
    return str(schema)

"""Decides with Apache Avro's checker whether one Avro schema can read another's data, and explains the result."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final, TypeAlias

from avro.compatibility import (
    CompatibleResult,
    ReaderWriter,
    ReaderWriterCompatibilityChecker,
    SchemaCompatibilityResult,
    SchemaCompatibilityType,
    schema_name_equals,
)
from avro.errors import AvroException
from avro.name import Names
from avro.schema import make_avsc_object

from logcluster.schemas.formats.avro_logical import logical_attributes
from logcluster.schemas.formats.json_text import quote
from logcluster.schemas.formats.limits import Budget

Schema: TypeAlias = tuple[Any, Mapping[str, dict[str, Any]]]
"""The root of a parsed schema, and the definitions of the named types that it refers to."""

_INCOMPATIBLE: Final = SchemaCompatibilityResult(SchemaCompatibilityType.incompatible)
_NAMED: Final = ("record", "enum", "fixed")
_STRUCTURE: Final = {"array": "items", "map": "values", "enum": "symbols", "fixed": "size"}
_MEANING: Final = "meaning"
"""The property that describes a logical type. Apache's checker ignores those, and Java applies the reader's."""


def compare(reader: Schema, writer: Schema, budget: Budget) -> Iterator[str]:
    """Yield why `reader` cannot read data of `writer`, within `budget`."""
    try:
        schemas = [
            make_avsc_object(
                _structure(root, dict(named_types)),
                _FullNames(validate_names=False),
                validate_names=False,
            )
            for root, named_types in (reader, writer)
        ]
    except AvroException as error:
        yield f"the schemas cannot be compared: {error}"
        return
    yield from _Checker(budget).explain(schemas[0], schemas[1], getattr(schemas[0], "name", "the value"))


def _structure(node: Any, unwritten: dict[str, dict[str, Any]]) -> Any:
    """Keep only what schema resolution uses, and define each named type at its first use.

    The checker knows no `error` type, and its parser warns about logical types that it does not know.
    """
    if isinstance(node, str):
        return _structure(unwritten.pop(node), unwritten) if node in unwritten else node
    if isinstance(node, list):
        return [_structure(branch, unwritten) for branch in node]
    kind = "record" if node["type"] == "error" else node["type"]
    kept: dict[str, Any] = {"type": kind}
    if logical := logical_attributes(node):
        kept[_MEANING] = logical["logicalType"] + (f" with scale {logical['scale']}" if "scale" in logical else "")
    if kind in _NAMED:
        kept |= {"name": node["name"], "aliases": node.get("aliases", [])}
    if kind == "record":
        kept["fields"] = [
            {key: field[key] for key in ("name", "default", "aliases") if key in field}
            | {"type": _structure(field["type"], unwritten)}
            for field in node["fields"]
        ]
    elif key := _STRUCTURE.get(kind):
        kept[key] = node[key] if kind in _NAMED else _structure(node[key], unwritten)
    if kind == "enum" and "default" in node:
        kept["default"] = node["default"]
    return kept


class _FullNames(Names):
    """Takes every name as a full name. Apache's parser would move a type without a namespace into the enclosing one."""

    @property
    def default_namespace(self) -> str | None:
        return None

    @default_namespace.setter
    def default_namespace(self, _namespace: str | None) -> None:
        pass


class _Checker(ReaderWriterCompatibilityChecker):
    """Apache's checker with bounded work, and with messages that name the field."""

    def __init__(self, budget: Budget) -> None:
        super().__init__()  # type: ignore[no-untyped-call]
        self._budget = budget
        self._passed: list[ReaderWriter] = []
        self._explained: set[tuple[int, int]] = set()

    def get_compatibility(
        self, reader: Any, writer: Any, reference_token: str = "", location: list[str] | None = None
    ) -> SchemaCompatibilityResult:
        """Return only the verdict: the inherited list of findings doubles with each level of shared types."""
        with self._budget.descend():
            if reader.type == writer.type == "enum":
                self._budget.spend((len(reader.symbols) + len(writer.symbols)) // 100)
            if reader.type == writer.type == "record" and not schema_name_equals(reader, writer):
                return _INCOMPATIBLE
            if _changes_meaning(reader, writer):
                return _INCOMPATIBLE
            pair, start = ReaderWriter(reader, writer), len(self._passed)
            is_new = pair not in self.memoize_map
            result = super().get_compatibility(reader, writer)
        if result.compatibility is not SchemaCompatibilityType.incompatible:
            self._passed += [pair] if is_new else []
            return CompatibleResult
        # The checker assumes that a pair passes when it meets the pair again, and would keep what followed from that.
        while len(self._passed) > start:
            del self.memoize_map[self._passed.pop()]
        return _INCOMPATIBLE

    def check_reader_writer_record_fields(
        self, reader: Any, writer: Any, location: list[str]
    ) -> SchemaCompatibilityResult:
        """Check the fields in linear time, and accept a default only if it has the field's type."""
        if any(self._ambiguities(reader, writer)):
            return _INCOMPATIBLE
        for field, written in self._field_pairs(reader, writer):
            if not (self._has_default(field) if written is None else self._reads(field.type, written.type)):
                return _INCOMPATIBLE
        return CompatibleResult

    def _reads(self, reader: Any, writer: Any) -> bool:
        return self.get_compatibility(reader, writer) is CompatibleResult

    def _field_pairs(self, reader: Any, writer: Any) -> Iterator[tuple[Any, Any]]:
        self._budget.spend((len(reader.fields) + len(writer.fields)) // 10)
        written = writer.fields_dict
        for field in reader.fields:
            yield field, next((written[name] for name in _names(field) if name in written), None)

    def _ambiguities(self, reader: Any, writer: Any) -> Iterator[tuple[str, str]]:
        """Yield the reader's fields that aliases do not pair one to one, each with the reason.

        Java lets an alias take precedence over a name, fastavro does the opposite, and both can fail.
        """
        written = writer.fields_dict
        taken: dict[str, str] = {}
        for field in reader.fields:
            names = _names(field)
            self._budget.spend(len(names) // 10)
            matches = [name for name in names if name in written]
            if len(matches) > 1:
                yield field.name, f"the field matches the writer's fields {' and '.join(matches)}"
            elif matches and (other := taken.setdefault(matches[0], field.name)) != field.name:
                yield field.name, f"the writer's field {matches[0]} also matches the reader's field {other}"

    def _has_default(self, field: Any) -> bool:
        return bool(field.has_default) and self._is_value(field.default, field.type)

    def _is_value(self, value: Any, schema: Any) -> bool:
        """Whether a default, which is JSON, is a value of a type."""
        with self._budget.descend():
            match schema.type:
                case "union":
                    return any(self._is_value(value, branch) for branch in schema.schemas)
                case "array":
                    return isinstance(value, list) and all(self._is_value(item, schema.items) for item in value)
                case "map":
                    return isinstance(value, dict) and all(self._is_value(v, schema.values) for v in value.values())
                case "record":
                    return isinstance(value, dict) and all(
                        self._is_value(value[field.name], field.type) if field.name in value else field.has_default
                        for field in schema.fields
                    )
                case "bytes" | "fixed":
                    return isinstance(value, str)
                case "float" | "double":
                    return type(value) in (int, float) or value in ("NaN", "Infinity", "-Infinity")
            return schema.validate(value) is not None

    def explain(self, reader: Any, writer: Any, path: str) -> Iterator[str]:
        """Yield the reasons why `reader` cannot read `writer`, which are found at `path`."""
        if self._reads(reader, writer) or (id(reader), id(writer)) in self._explained:
            return
        self._explained.add((id(reader), id(writer)))
        with self._budget.descend():
            if writer.type == "union":
                for branch in writer.schemas:
                    yield from self.explain(reader, branch, path)
            elif reader.type == "union":
                similar = next((branch for branch in reader.schemas if _same_kind(branch, writer)), None)
                if similar is None:
                    yield f"{path}: the reader's union has no branch for the writer's {_describe(writer)}"
                else:
                    yield from self.explain(similar, writer, path)
            elif _changes_meaning(reader, writer):
                new, old = reader.props[_MEANING], writer.props[_MEANING]
                yield f"{path}: the reader's {new} would change the writer's {old}; add a new field instead"
            elif _same_kind(reader, writer):
                yield from self._explain_contents(reader, writer, path)
            else:
                hint = f"; add the alias {writer.fullname} to the reader" if reader.type == writer.type else ""
                yield f"{path}: the reader's {_describe(reader)} cannot read the writer's {_describe(writer)}{hint}"

    def _explain_contents(self, reader: Any, writer: Any, path: str) -> Iterator[str]:
        if reader.type == "array":
            yield from self.explain(reader.items, writer.items, f"{path}[]")
        elif reader.type == "map":
            yield from self.explain(reader.values, writer.values, f"{path}{{}}")
        elif reader.type == "fixed":
            yield f"{path}: {_describe(reader)} has {reader.size} bytes in the reader and {writer.size} in the writer"
        elif reader.type == "enum":
            missing = ", ".join(sorted(set(writer.symbols) - set(reader.symbols)))
            yield f"{path}: the reader's {_describe(reader)} has no default and lacks the writer's symbols {missing}"
        else:
            for name, reason in self._ambiguities(reader, writer):
                yield f"{path}.{name}: {reason}; remove an alias"
            for field, written in self._field_pairs(reader, writer):
                where = f"{path}.{field.name}"
                if written is not None:
                    yield from self.explain(field.type, written.type, where)
                elif not field.has_default:
                    yield f"{where}: the writer lacks this field, and the reader has no default for it"
                elif not self._has_default(field):
                    yield (
                        f"{where}: the writer lacks this field, and the reader's default {quote(field.default)} "
                        f"is not a value of its {_describe(field.type)}"
                    )


def _names(field: Any) -> list[str]:
    return list(dict.fromkeys((field.name, *field.props.get("aliases", ()))))


def _changes_meaning(reader: Any, writer: Any) -> bool:
    return _MEANING in reader.props and _MEANING in writer.props and reader.props[_MEANING] != writer.props[_MEANING]


def _same_kind(reader: Any, writer: Any) -> bool:
    return reader.type == writer.type and (reader.type not in _NAMED or schema_name_equals(reader, writer))


def _describe(schema: Any) -> str:
    return f"{schema.type} {schema.fullname}" if schema.type in _NAMED else f"type {schema.type}"

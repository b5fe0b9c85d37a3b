"""Validates Avro schemas and writes their canonical text."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Container, Iterable, Mapping
from functools import cached_property
from typing import Any, Final, Self

from logcluster.schemas.formats.avro_fastavro import Adapter, build
from logcluster.schemas.formats.json_text import dump_json, load_json, quote
from logcluster.schemas.formats.limits import AVRO_FIELDS_MAX, JSON_NESTING_MAX, Budget
from logcluster.schemas.formats.parsed import InvalidSchema, ParsedSchema, requires_extra

PRIMITIVES: Final = frozenset({"null", "boolean", "int", "long", "float", "double", "bytes", "string"})
_CHILD: Final = {"array": "items", "map": "values"}
_BODY: Final = {"record": "fields", "error": "fields", "enum": "symbols", "fixed": "size"}
_FULL_NAME_LENGTH_MAX: Final = 1_000
"""Every name inside a namespace repeats it in memory."""
_NAME: Final = re.compile(r"[^\W\d]\w*")
# A string or a comment may be unterminated here, so that it is scanned only once.
_STRING_OR_COMMENT: Final = re.compile(r'"(?:[^"\\]++|\\.)*+"?|(//[^\r\n]*+|/\*.*?\*/)|/\*.*', re.DOTALL)
# fastavro trusts a schema that has these attributes, and skips its checks.
_FASTAVRO_MARKS: Final = ("__fastavro_parsed", "__named_schemas")


class ParsedAvro(ParsedSchema):
    """An Avro schema."""

    schema_type = "AVRO"
    root: Any
    """The schema, with every named type replaced by its full name."""
    named_types: Mapping[str, dict[str, Any]]
    """The definitions of the named types in the same form, including those of the references."""
    expanded: Any
    """The schema as a JSON value that needs no references: each named type is defined where it is first used."""

    def _parse(self, text: str) -> str:
        imported: dict[str, dict[str, Any]] = {}
        for reference in reversed(list(self.all_references.values())):
            imported.update(reference._own_types)
        parser = _Parser(imported)
        self.root = parser.parse(load_json(_without_comments(text)), "", "the schema")
        parser.require_definitions()
        self._own_types: dict[str, dict[str, Any]] = parser.defined
        self.named_types = imported | parser.defined
        sizes: dict[str, tuple[int, int]] = {}
        for name in parser.defined:
            _smallest_value(name, self.named_types, sizes, [])
        self.expanded = _Writer(self.named_types, self.named_types).write(self.root)
        return dump_json(_Writer(self._own_types, self.named_types).write(self.root))

    @cached_property
    def name(self) -> str | None:
        """The full name, if the schema is a record, an enum or a fixed type."""
        return self.root if isinstance(self.root, str) and self.root not in PRIMITIVES else None

    def for_fastavro(self, adapt: Adapter | None = None) -> tuple[Any, dict[str, Any]]:
        """A new schema for `fastavro.schemaless_reader` and `schemaless_writer`, and its named types."""
        return build(self.root, self.named_types, adapt)

    def _normalize(self) -> str:
        return dump_json(_Writer(self._own_types, self.named_types, sort=True).write(self.root))

    def _compare(self, writer: Self, budget: Budget) -> Iterable[str]:
        with requires_extra("registry", "Comparing Avro schemas"):
            from logcluster.schemas.formats.avro_compatibility import compare
        return compare((self.root, self.named_types), (writer.root, writer.named_types), budget)


def _without_comments(text: str) -> str:
    """Replace the comments that Java accepts with spaces, which keeps the positions in error messages."""
    return _STRING_OR_COMMENT.sub(lambda found: re.sub(r".", " ", found[1]) if found[1] else found[0], text)


def _smallest_value(
    node: Any, types: Mapping[str, dict[str, Any]], known: dict[str, tuple[int, int]], path: list[str]
) -> tuple[int, int]:
    """Return how many values and levels a type always has, or refuse it. A decoder builds them even from no data."""
    if not isinstance(node, str) or node in PRIMITIVES or _BODY[types[node]["type"]] != "fields":
        return 1, 0
    if node in path:
        raise InvalidSchema(f"record {node} always contains itself; put the field in a union with null")
    if node not in known and len(path) <= JSON_NESTING_MAX:
        path.append(node)
        parts = [_smallest_value(field["type"], types, known, path) for field in types[node]["fields"]]
        path.pop()
        known[node] = (1 + sum(n for n, _ in parts), 1 + max((n for _, n in parts), default=0))
    count, depth = known.get(node, (1, 1))
    if len(path) + depth > JSON_NESTING_MAX:
        raise InvalidSchema(f"record {node}: records are nested more than {JSON_NESTING_MAX} levels deep")
    if count > AVRO_FIELDS_MAX:
        raise InvalidSchema(f"record {node} has more than {AVRO_FIELDS_MAX:,} fields, counting its nested records")
    return count, depth


def _full_name(name: str, namespace: str) -> str:
    return name.removeprefix(".") if "." in name or not namespace else f"{namespace}.{name}"


def _checked_name(name: Any, where: str) -> str:
    if not isinstance(name, str) or not _NAME.fullmatch(name):
        raise InvalidSchema(
            f"{where}: {quote(name)} is not a valid name; use letters, digits and underscores, and no digit first"
        )
    return name


def _required(node: dict[str, Any], key: str, where: str) -> Any:
    if key not in node:
        raise InvalidSchema(f'{where}: "{key}" is missing')
    return node[key]


def _strings(value: Any, key: str, where: str) -> list[str]:
    if not isinstance(value, list) or not all(isinstance(item, str) for item in value):
        raise InvalidSchema(f'{where}: "{key}" must be an array of strings')
    return value


def _refuse_duplicates(names: Iterable[str], what: str, where: str) -> None:
    for name, count in Counter(names).items():
        if count > 1:
            raise InvalidSchema(f"{where}: the {what} {name} occurs {count} times")


def _others(node: dict[str, Any], *known: str) -> dict[str, Any]:
    return {key: value for key, value in node.items() if key not in known and key not in _FASTAVRO_MARKS}


def _doc(node: dict[str, Any]) -> dict[str, Any]:
    return {"doc": node["doc"]} if isinstance(node.get("doc"), str) else {}


class _Parser:
    """Checks a schema, resolves its names, and puts its attributes in the order in which Java writes them."""

    def __init__(self, imported: Mapping[str, dict[str, Any]]) -> None:
        self._imported = imported
        self.defined: dict[str, dict[str, Any]] = {}
        self._forward: dict[str, str] = {}
        """The names that were used before any definition, and where."""

    def require_definitions(self) -> None:
        """Refuse a name that was used but never defined."""
        for name, where in self._forward.items():
            if name not in self.defined:
                raise InvalidSchema(f"{where}: the type {quote(name)} is unknown; define it, or add a reference to it")

    def parse(self, node: Any, namespace: str, where: str) -> Any:
        if isinstance(node, str):
            return self._resolve(node, namespace, where)
        if isinstance(node, list):
            return self._union(node, namespace, where)
        if not isinstance(node, dict):
            raise InvalidSchema(f"{where}: a type is a name, an object or an array, not {quote(node)}")
        kind = _required(node, "type", where)
        if not isinstance(kind, str):
            raise InvalidSchema(f'{where}: "type" must be the name of a type, not {quote(kind)}')
        if kind in _BODY:
            return self._define(node, namespace, where)
        if child := _CHILD.get(kind):
            inner = self.parse(_required(node, child, where), namespace, where)
            return {"type": kind, child: inner, **_others(node, "type", child)}
        if kind in PRIMITIVES and (attributes := _others(node, "type")):
            return {"type": kind, **attributes}
        return self._resolve(kind, namespace, where)

    def _resolve(self, name: str, namespace: str, where: str) -> str:
        if name in PRIMITIVES:
            return name
        full_name = _full_name(name, namespace)
        for candidate in (full_name, name):
            if candidate in self.defined or candidate in self._imported:
                return candidate
        self._forward.setdefault(full_name, where)
        return full_name

    def _union(self, node: list[Any], namespace: str, where: str) -> list[Any]:
        if any(isinstance(branch, list) for branch in node):
            raise InvalidSchema(f"{where}: a union cannot contain another union")
        branches = [self.parse(branch, namespace, where) for branch in node]
        names = (branch if isinstance(branch, str) else branch["type"] for branch in branches)
        _refuse_duplicates(names, "union branch", where)
        return branches

    def _define(self, node: dict[str, Any], namespace: str, where: str) -> str:
        name = _required(node, "name", where)
        if node.get("namespace") is not None:
            namespace = node["namespace"]
        if not isinstance(name, str) or not isinstance(namespace, str):
            raise InvalidSchema(f'{where}: "name" and "namespace" must be strings')
        name = _full_name(name, namespace)
        if len(name) > _FULL_NAME_LENGTH_MAX:
            raise InvalidSchema(f"{where}: the name {quote(name)} has more than {_FULL_NAME_LENGTH_MAX:,} characters")
        # Namespaces are not checked: connectors derive them from host names, and Java has long accepted that.
        namespace, _, short_name = name.rpartition(".")
        _checked_name(short_name, where)
        if name in PRIMITIVES or name in self.defined:
            raise InvalidSchema(f"{where}: the type {name} is already defined; refer to it by its name")
        kind = node["type"]
        definition = self.defined[name] = {"type": kind, "name": name, **_doc(node)}
        definition.update(self._body(node, namespace, f"{kind} {name}"))
        definition.update(_others(node, *definition, "namespace", "doc", "aliases"))
        if aliases := _strings(node.get("aliases", []), "aliases", f"{kind} {name}"):
            definition["aliases"] = list(dict.fromkeys(_full_name(alias, namespace) for alias in aliases))
        if self._imported.get(name, definition) != definition:
            raise InvalidSchema(f"{where}: a reference defines the type {name} differently; refer to it by its name")
        return name

    def _body(self, node: dict[str, Any], namespace: str, where: str) -> dict[str, Any]:
        body = _required(node, _BODY[node["type"]], where)
        if node["type"] == "fixed":
            if type(body) is not int or not 0 <= body < 2**31:
                raise InvalidSchema(f'{where}: "size" must be an integer from 0 to {2**31 - 1}, not {quote(body)}')
            return {"size": body}
        if node["type"] == "enum":
            symbols = [_checked_name(symbol, where) for symbol in _strings(body, "symbols", where)]
            if foreign := [symbol for symbol in symbols if not symbol.isascii()]:
                raise InvalidSchema(f"{where}: the symbol {quote(foreign[0])} must have only ASCII characters")
            _refuse_duplicates(symbols, "symbol", where)
            if "default" not in node:
                return {"symbols": symbols}
            if node["default"] not in symbols:
                raise InvalidSchema(f"{where}: the default {quote(node['default'])} is not one of the symbols")
            return {"symbols": symbols, "default": node["default"]}
        if not isinstance(body, list) or not all(isinstance(field, dict) for field in body):
            raise InvalidSchema(f'{where}: "fields" must be an array of objects')
        fields = [self._field(field, namespace, where) for field in body]
        _refuse_duplicates((field["name"] for field in fields), "field", where)
        return {"fields": fields}

    def _field(self, node: dict[str, Any], namespace: str, where: str) -> dict[str, Any]:
        name = _checked_name(_required(node, "name", f"a field of {where}"), where)
        where = f"{where}, field {name}"
        field = {"name": name, "type": self.parse(_required(node, "type", where), namespace, where), **_doc(node)}
        if "default" in node:
            field["default"] = node["default"]
        order = str(node.get("order", "ascending")).lower()
        if order not in ("ascending", "descending", "ignore"):
            raise InvalidSchema(f'{where}: "order" must be ascending, descending or ignore')
        if order != "ascending":
            field["order"] = order
        if aliases := _strings(node.get("aliases", []), "aliases", where):
            field["aliases"] = list(dict.fromkeys(aliases))
        return field | _others(node, *field, "doc", "order", "aliases")


class _Writer:
    """Writes a schema as a JSON value, with each of the given named types defined where it is first used."""

    _ORDER: Final = ("type", "name", "namespace", "doc", "fields", "symbols", "size", "items", "values", "default")

    def __init__(self, definitions: Mapping[str, dict[str, Any]], known: Container[str], *, sort: bool = False) -> None:
        self._known = known
        self._unwritten = dict(definitions)
        self._sort = sort

    def write(self, node: Any, namespace: str = "", depth: int = 1) -> Any:
        if isinstance(node, str) and node not in self._unwritten:
            namesake = f"{namespace}.{node}"
            is_hidden = "." not in node and namesake in self._known and namesake not in self._unwritten
            return f".{node}" if is_hidden and node not in PRIMITIVES else _relative(node, namespace)
        if depth > JSON_NESTING_MAX:
            raise InvalidSchema(f"with its references, the schema is nested more than {JSON_NESTING_MAX} levels deep")
        if isinstance(node, list):
            return [self.write(branch, namespace, depth + 1) for branch in node]
        if isinstance(node, str):
            return self._definition(self._unwritten.pop(node), namespace, depth)
        if child := _CHILD.get(node["type"]):
            node = node | {child: self.write(node[child], namespace, depth + 1)}
        return self._ordered(node)

    def _definition(self, definition: dict[str, Any], enclosing: str, depth: int) -> dict[str, Any]:
        namespace, _, name = definition["name"].rpartition(".")
        written = {"type": definition["type"], "name": name}
        if namespace != enclosing:
            written["namespace"] = namespace
        written |= _others(definition, "name")
        if _BODY[definition["type"]] == "fields":
            written["fields"] = [
                {"name": field["name"]}
                | self._ordered(field | {"type": self.write(field["type"], namespace, depth + 3)})
                for field in definition["fields"]
            ]
        if "aliases" in definition:
            written["aliases"] = [
                _relative(alias, namespace) if "." in alias or not namespace else f".{alias}"
                for alias in definition["aliases"]
            ]
        return self._ordered(written)

    def _ordered(self, node: dict[str, Any]) -> dict[str, Any]:
        if not self._sort:
            return node
        ordered: dict[str, Any] = {key: node[key] for key in self._ORDER if key in node}
        for key in sorted(node.keys() - ordered.keys() | node.keys() & {"default"}):
            ordered[key] = load_json(dump_json(node[key], sort_keys=True))
        if isinstance(node.get("aliases"), list):
            ordered["aliases"] = sorted(node["aliases"], key=str)
        return ordered


def _relative(name: str, namespace: str) -> str:
    own_namespace, _, short_name = name.rpartition(".")
    return short_name if own_namespace == namespace and short_name not in PRIMITIVES else name

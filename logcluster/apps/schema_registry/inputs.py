"""Reads and checks the parts of a request: path segments, query parameters and JSON bodies."""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, TypeVar

from logcluster.apps.schema_registry.errors import Code, RegistryError
from logcluster.apps.schema_registry.records import MODES, Config, Definition, Reference
from logcluster.apps.schema_registry.state import LATEST, NUMBER_MAX
from logcluster.model.json_limits import json_excess
from logcluster.schemas.formats import COMPATIBILITY_LEVELS, SCHEMA_TYPES

SUBJECT_BYTES_MAX: Final = 255
REFERENCES_MAX: Final = 100
ANNOTATION_BYTES_MAX: Final = 64 * 1024
"""For each of `metadata` and `ruleSet`."""
ANNOTATION_DEPTH_MAX: Final = 16
BODY_VALUES_MAX: Final = 50_000
"""More than both annotations and all references can have. The schema is one string."""
BODY_DEPTH_MAX: Final = 100
NO_CONTEXTS: Final = "This registry does not support contexts."
_GUID: Final = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_INTEGER: Final = re.compile(r"-?[0-9]{1,18}")
_SCHEMA_FIELDS: Final = ("schema", "schemaType", "references", "metadata", "ruleSet", "id", "version", "guid")
_DESCRIPTIVE_FIELDS: Final = ("subject", "ts", "deleted")
"""Fields of a response that tools send back when they copy a schema."""
Item = TypeVar("Item")


@dataclass(frozen=True, slots=True)
class Submission:
    """A schema as a client sent it."""

    definition: Definition
    id: int | None = None
    version: int | None = None
    guid: str | None = None
    normalize: bool = False


class Query:
    """The query parameters of a request."""

    def __init__(self, values: Mapping[str, Sequence[str]]) -> None:
        self._values = values

    def texts(self, name: str) -> Sequence[str]:
        """All values of a parameter."""
        return self._values.get(name, ())

    def text(self, name: str) -> str:
        """The value of a parameter, or an empty string."""
        return next(iter(self.texts(name)), "")

    def flag(self, *names: str) -> bool:
        """Whether one of the parameters is true. Python clients send `True`."""
        for name in names:
            if self.text(name).lower() not in ("", "true", "false"):
                raise RegistryError(Code.BAD_REQUEST, f"The parameter {name} must be true or false.")
        return any(self.text(name).lower() == "true" for name in names)

    def prefix(self) -> str:
        """The `subjectPrefix`, without a qualifier for all contexts or the default one."""
        prefix = self.text("subjectPrefix").removeprefix(":*:").removeprefix(":.:")
        if prefix.startswith(":."):
            raise RegistryError(Code.INVALID_SUBJECT, NO_CONTEXTS)
        return prefix

    def page(self, items: list[Item]) -> list[Item]:
        """The items that `offset` and `limit` select. A negative limit is no limit."""
        offset, limit = max(0, self._integer("offset", 0)), self._integer("limit", -1)
        return items[offset:] if limit < 0 else items[offset : offset + limit]

    def _integer(self, name: str, default: int) -> int:
        if not (text := self.text(name)):
            return default
        if not _INTEGER.fullmatch(text):
            raise RegistryError(Code.BAD_REQUEST, f"The parameter {name} must be an integer.")
        return int(text)


def subject_name(text: str) -> str:
    """A valid subject name, without the qualifier of the default context."""
    name = text.removeprefix(":.:")
    if name.startswith((":.", ":*:")):
        raise RegistryError(Code.INVALID_SUBJECT, f"{NO_CONTEXTS} Use a subject name that does not start with ':.'.")
    if not name or not name.isprintable() or len(name.encode()) > SUBJECT_BYTES_MAX:
        raise RegistryError(
            Code.INVALID_SUBJECT, f"A subject name must have 1 to {SUBJECT_BYTES_MAX} bytes of printable characters."
        )
    return name


def version_number(text: str) -> int:
    """A version in a path."""
    if text.lower() in ("latest", "-1"):
        return LATEST
    if _INTEGER.fullmatch(text) and 1 <= int(text) <= NUMBER_MAX:
        return int(text)
    raise RegistryError(
        Code.INVALID_VERSION, f"Invalid version {text[:40]!r}. Use 'latest' or a number from 1 to {NUMBER_MAX}."
    )


def schema_id(text: str) -> int:
    """An id in a path."""
    if not _INTEGER.fullmatch(text):
        raise RegistryError(Code.SCHEMA_NOT_FOUND, f"Schema {text[:40]!r} not found. An id is a number.")
    return int(text)


def _object(body: bytes, allowed: Collection[str]) -> dict[str, Any]:
    """The fields of a body that are not null. A field that the registry would drop is refused."""
    if excess := json_excess(body, values_max=BODY_VALUES_MAX, depth_max=BODY_DEPTH_MAX):
        raise RegistryError(Code.BAD_REQUEST, f"The body has {excess}.")
    try:
        fields = json.loads(body)
        json.dumps(fields, ensure_ascii=False, allow_nan=False).encode()  # refuses NaN and half a surrogate pair
    except ValueError as error:
        raise RegistryError(Code.BAD_REQUEST, f"The body is not valid JSON: {str(error)[:200]}") from None
    if not isinstance(fields, dict):
        raise RegistryError(Code.BAD_REQUEST, "The body must be a JSON object.")
    for name, value in fields.items():
        if name not in allowed and value not in (None, [], {}, "", False):
            raise RegistryError(
                Code.NOT_PERMITTED,
                f"This registry does not support the field {name[:60]!r}. The fields are: {', '.join(allowed)}.",
            )
    return {name: value for name, value in fields.items() if value is not None}


def _invalid(message: str) -> RegistryError:
    return RegistryError(Code.INVALID_SCHEMA, f"Invalid schema: {message}.")


def submission(body: bytes, *, normalize: bool = False) -> Submission:
    """The body of a registration, lookup or compatibility check."""
    fields = _object(body, (*_SCHEMA_FIELDS, *_DESCRIPTIVE_FIELDS))
    text, schema_type, guid = fields.get("schema"), fields.get("schemaType") or "AVRO", fields.get("guid")
    if not isinstance(text, str) or not text.strip():
        raise _invalid("the field 'schema' must be a string that contains the schema")
    if schema_type not in SCHEMA_TYPES:
        raise _invalid("the field 'schemaType' must be AVRO, JSON or PROTOBUF")
    if guid is not None and not (isinstance(guid, str) and _GUID.fullmatch(guid := guid.lower())):
        raise _invalid("the field 'guid' must be a UUID")
    references = _references(fields.get("references", []))
    definition = Definition(
        schema_type, text, references, _annotation(fields, "metadata"), _annotation(fields, "ruleSet")
    )
    return Submission(definition, _number(fields, "id"), _number(fields, "version"), guid, normalize)


def _number(fields: dict[str, Any], name: str) -> int | None:
    """Java clients send 0 or -1 for a number that they leave to the registry."""
    value = fields.get(name, 0)
    if type(value) is not int or not -1 <= value <= NUMBER_MAX:
        raise _invalid(f"the field {name!r} must be a number from 1 to {NUMBER_MAX}")
    return value if value > 0 else None


def _references(given: object) -> tuple[Reference, ...]:
    if not isinstance(given, list) or len(given) > REFERENCES_MAX:
        raise _invalid(f"the field 'references' must be a list of at most {REFERENCES_MAX} references")
    found: dict[str, Reference] = {}
    for item in given:
        match item:
            case {"name": str(name), "subject": str(subject), "version": int(version)} if name and version is not True:
                reference = Reference(name, subject_name(subject), version)
            case _:
                raise _invalid("each reference needs a 'name', a 'subject' and a numeric 'version'")
        if found.setdefault(name, reference) != reference:
            raise _invalid(f"two references have the name {name[:200]!r}")
    return tuple(found.values())


def _annotation(fields: dict[str, Any], name: str) -> dict[str, Any] | None:
    value = fields.get(name)
    if value is None:
        return None
    if not isinstance(value, dict) or not isinstance(value.get("properties") or {}, dict):
        raise _invalid(f"the field {name!r} and its 'properties' must be objects")
    text = json.dumps(value)
    if len(text) > ANNOTATION_BYTES_MAX or json_excess(text, values_max=len(text), depth_max=ANNOTATION_DEPTH_MAX):
        raise _invalid(f"the field {name!r} exceeds {ANNOTATION_BYTES_MAX} bytes or {ANNOTATION_DEPTH_MAX} levels")
    return value


def config(body: bytes, subject: str | None) -> Config:
    """The settings that a body changes."""
    fields = _object(body, ("compatibility", "compatibilityLevel", "normalize"))
    level, normalize = fields.get("compatibility", fields.get("compatibilityLevel")), fields.get("normalize")
    if not isinstance(normalize, bool | None):
        raise RegistryError(Code.BAD_REQUEST, "The field 'normalize' must be true or false.")
    if level is None and normalize is not None:
        return Config(subject, None, normalize)
    if not isinstance(level, str) or level.upper() not in COMPATIBILITY_LEVELS:
        raise RegistryError(
            Code.INVALID_LEVEL, f"Invalid compatibility level. The levels are: {', '.join(COMPATIBILITY_LEVELS)}."
        )
    return Config(subject, level.upper(), normalize)


def mode(body: bytes) -> str:
    """The mode in a body."""
    given = _object(body, ("mode",)).get("mode")
    if not isinstance(given, str) or given.upper() not in MODES:
        raise RegistryError(Code.INVALID_MODE, f"Invalid mode. The modes are: {', '.join(MODES)}.")
    return given.upper()

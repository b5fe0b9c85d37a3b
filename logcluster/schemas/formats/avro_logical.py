"""Converts the stored values of Avro's logical types without changing them.

fastavro's own conversions round a decimal to its declared precision, turn a negative time of day into a valid one, and
do not say which field failed. The replacements are registered under private names, so that other users of fastavro in
the process are not affected.
"""

from __future__ import annotations

import decimal
import math
from collections.abc import Mapping
from typing import Any, Final

from fastavro.read import LOGICAL_READERS

_EXACT: Final = decimal.Context(prec=decimal.MAX_PREC, Emin=decimal.MIN_EMIN, Emax=decimal.MAX_EMAX)
_UNITS_PER_DAY: Final = {"time-millis": 86_400 * 10**3, "time-micros": 86_400 * 10**6}
_DURATION_SIZE_BYTES: Final = 12
_PRIVATE_TYPE: Final = "logcluster.checked"


def logical_attributes(schema: Mapping[str, Any]) -> dict[str, Any]:
    """The attributes of a type's logical type. An unknown or invalid one has none: Avro requires ignoring it."""
    kind, name = schema["type"], schema.get("logicalType")
    if not isinstance(name, str) or f"{kind}-{name}" not in LOGICAL_READERS:
        return {}
    if name == "duration" and schema.get("size") != _DURATION_SIZE_BYTES:
        return {}
    if name != "decimal":
        return {"logicalType": name}
    precision, scale = schema.get("precision"), schema.get("scale", 0)
    if type(precision) is not int or type(scale) is not int or not 0 <= scale <= precision or not 0 < precision < 2**31:
        return {}
    if kind == "fixed" and precision > math.log10(2) * (8 * schema["size"] - 1):
        return {}
    return {"logicalType": name, "precision": precision, "scale": scale}


def logical_value(stored: Any, schema: Mapping[str, Any]) -> Any:
    """Convert a value of a valid logical type. Raises `ValueError` or `OverflowError` if Python has no such value."""
    name = schema["logicalType"]
    if name == "decimal":
        return decimal.Decimal(int.from_bytes(stored, signed=True)).scaleb(-schema["scale"], _EXACT)
    if name in _UNITS_PER_DAY and not 0 <= stored < _UNITS_PER_DAY[name]:
        raise ValueError("the time is not within a day")
    convert: Any = LOGICAL_READERS[f"{schema['type']}-{name}"]
    return convert(stored, schema, None)


def checked(schema: dict[str, Any], field: tuple[str, ...], *, keeps_stored: bool) -> dict[str, Any]:
    """A writer's type whose values fastavro converts with `logical_value`.

    Args:
        field: The names of the record and the field that have this type, if any.
        keeps_stored: Whether a value that cannot be converted is returned as it is stored, instead of raising.
    """
    return schema | {"logicalType": _PRIVATE_TYPE, "original": schema, "field": field, "keeps_stored": keeps_stored}


def _read_checked(stored: Any, writer: Any, _reader: Any) -> Any:
    try:
        return logical_value(stored, writer["original"])
    except ValueError, OverflowError:
        if writer["keeps_stored"]:
            return stored
        where = f"field {'.'.join(writer['field'])}: " if writer["field"] else ""
        name = writer["original"]["logicalType"]
        raise ValueError(f"{where}{stored!r:.80} is not a {name} that Python can represent") from None


LOGICAL_READERS.update(
    {f"{kind}-{_PRIVATE_TYPE}": _read_checked for kind in ("int", "long", "bytes", "string", "fixed")}
)

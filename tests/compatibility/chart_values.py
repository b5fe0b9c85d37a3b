"""The values of the Helm chart. The manual refers to `values.yaml` for all of them."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import yaml
from compatibility.interface_record import Entries

NOT_RESTRICTIONS = {"$schema", "title", "description", "type", "enum", "required", "properties", "items"}


def chart_values(root: Path) -> Entries:
    """The types, the default and the restrictions of each value, by dotted path."""
    chart = root / "deploy" / "helm" / "logcluster"
    schema = json.loads((chart / "values.schema.json").read_text(encoding="utf-8"))
    return dict(values("values", schema, yaml.safe_load((chart / "values.yaml").read_text(encoding="utf-8"))))


def values(path: str, schema: dict[str, Any], default: Any) -> Iterator[tuple[str, list[str]]]:
    """`[]` stands for every item of a list, and `*` for every key that the user chooses."""
    types = schema.get("type", [])
    facts = [*([types] if isinstance(types, str) else types), *(f"={word(one)}" for one in schema.get("enum", ()))]
    if default is not None and "properties" not in schema:
        facts.append(f"default={word(default)}")
    # Helm fills in the defaults before it validates, so only the other keys are required of the user.
    facts += [f"!.{name}" for name in schema.get("required", ()) if name not in (default or {})]
    for keyword, rule in sorted(schema.items()):
        if keyword == "additionalProperties":
            facts += ["!closed"] if rule is False else []
        elif keyword not in NOT_RESTRICTIONS:
            facts.append(f"!{keyword}={word(rule)}")
    yield path, facts
    for name, inner in schema.get("properties", {}).items():
        yield from values(f"{path}.{name}", inner, (default or {}).get(name))
    for keyword, suffix in (("items", "[]"), ("additionalProperties", ".*")):
        if isinstance(schema.get(keyword), dict):
            yield from values(path + suffix, schema[keyword], None)


def word(value: Any) -> str:
    """JSON without spaces."""
    return json.dumps(value, separators=(",", ":"), sort_keys=True).replace(" ", r"\u0020")

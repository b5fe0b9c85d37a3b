"""The values of the Helm chart, as plain data. Run as a program, it prints them for `scripts/record-release`."""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import yaml

NESTED = ("properties", "items", "additionalProperties")


def collect(root: Path) -> dict[str, dict[str, Any]]:
    """The schema's rules and the default of each value in the checkout `root`, by dotted path."""
    chart = root / "deploy" / "helm" / "logcluster"
    schema = json.loads((chart / "values.schema.json").read_text(encoding="utf-8"))
    return dict(values("", schema, yaml.safe_load((chart / "values.yaml").read_text(encoding="utf-8"))))


def values(path: str, schema: dict[str, Any], default: Any) -> Iterator[tuple[str, dict[str, Any]]]:
    """`[]` stands for every item of a list, and `*` for every key that the user chooses."""
    rules = {name: rule for name, rule in schema.items() if name not in NESTED and name[0] != "$"}
    rules.pop("description", None)
    # Helm fills in the defaults before it validates, so only the other keys are required of the user.
    if required := [name for name in rules.pop("required", ()) if name not in (default or {})]:
        rules["required"] = required
    if schema.get("type") == "object" and schema.get("additionalProperties") is False:
        rules["additionalProperties"] = False
    yield path, rules if default is None or "properties" in schema else {**rules, "default": default}
    for name, inner in schema.get("properties", {}).items():
        yield from values(f"{path}.{name}", inner, (default or {}).get(name))
    for keyword, suffix in (("items", "[]"), ("additionalProperties", ".*")):
        if isinstance(schema.get(keyword), dict):
            yield from values(path + suffix, schema[keyword], None)


if __name__ == "__main__":
    print(json.dumps(collect(Path(sys.argv[1])), indent=1, sort_keys=True))

"""Turns the differences between renderings into JSON patches and template placeholders."""

from __future__ import annotations

import difflib
import re
from typing import Any

Operation = dict[str, Any]


def json_patch(old: Any, new: Any, path: str = "") -> list[Operation]:
    """Return the operations that turn `old` into `new`.

    New list items are appended, so that patches can be combined and existing items keep their positions.
    """
    if old == new:
        return []
    operations: list[Operation] = []
    if isinstance(old, dict) and isinstance(new, dict) and old.keys() <= new.keys():
        for key, value in new.items():
            inner = f"{path}/{pointer(key)}"
            operations += json_patch(old[key], value, inner) if key in old else [add(inner, value)]
        return operations
    if isinstance(old, list) and isinstance(new, list):
        before, after = _by_identity(old), _by_identity(new)
        if before.keys() <= after.keys():
            for index, (key, value) in enumerate(before.items()):
                operations += json_patch(value, after[key], f"{path}/{index}")
            return operations + [add(f"{path}/-", value) for key, value in after.items() if key not in before]
    return [{"op": "replace", "path": path, "value": new}]


def add(path: str, value: object) -> Operation:
    """Return the operation that adds a value."""
    return {"op": "add", "path": path, "value": value}


def pointer(key: str) -> str:
    """Escape a key for the path of an operation."""
    return key.replace("~", "~0").replace("/", "~1")


def _by_identity(items: list[Any]) -> dict[object, Any]:
    """Key list items by name, or else by position."""
    return {item.get("name", index) if isinstance(item, dict) else index: item for index, item in enumerate(items)}


def block(variable: str, text: str) -> str:
    """Return a template that repeats `text` for each value of the variable."""
    return f"#for {variable}\n{text}#end {variable}\n" if text else ""


def repeated(variable: str, first: str, second: str, *, start: int) -> str:
    """Return a block that gives `first` when the variable is `start`, `second` for the next value, and so on."""
    parts, others = re.split(r"(\d+)", first), re.split(r"(\d+)", second)
    if parts[::2] != others[::2]:
        raise ValueError(f"these texts must differ only in numbers:\n{first}\n{second}")
    for index in range(1, len(parts), 2):
        if step := int(others[index]) - int(parts[index]):
            offset = int(parts[index]) - step * start
            term = variable if step == 1 else f"{step}*{variable}"
            parts[index] = f"${{{offset}+{term}}}" if offset else f"${{{term}}}"
    return block(variable, "".join(parts))


def optional(variable: str, without: str, complete: str) -> str:
    """Return `complete`, in which the lines that `without` lacks appear only if the variable has a value."""
    lines = complete.splitlines(keepends=True)
    matcher = difflib.SequenceMatcher(None, without.splitlines(keepends=True), lines, autojunk=False)
    parts = []
    for change, _, _, start, end in matcher.get_opcodes():
        if change not in {"equal", "insert"}:
            raise ValueError(f"{variable} must only add lines:\n{without}\n{complete}")
        text = "".join(lines[start:end])
        parts.append(text if change == "equal" else block(variable, text))
    return "".join(parts)

"""The signatures of the API reference use only names that the reference explains."""

from __future__ import annotations

import ast
import builtins
import collections.abc
import pathlib
import re
import typing

import logcluster

ROOT = pathlib.Path(__file__).resolve().parents[3]
# The generated blocking client has a copy of every public method.
SOURCES = [
    text
    for path in sorted((ROOT / "logcluster" / "sync").glob("*.py"))
    if "; do not edit." in (text := path.read_text(encoding="utf-8"))
]


def test_every_name_in_a_signature_is_public_or_explained():
    signatures = [
        part
        for text in SOURCES
        for node in ast.walk(ast.parse(text))
        if isinstance(node, ast.FunctionDef)
        for part in (node.args, node.returns)
    ]
    names = {node.id for part in signatures for node in ast.walk(part) if isinstance(node, ast.Name)}
    modules = (logcluster, builtins, collections.abc, pathlib, typing)
    unknown = {name for name in names if name[0].isupper() and not any(hasattr(module, name) for module in modules)}
    page = (ROOT / "docs" / "reference" / "python.md").read_text(encoding="utf-8")
    explained = set(re.findall(r"^\| `(\w+)` \|", page, flags=re.MULTILINE))
    assert {name for name in unknown if not name.startswith("Blocking")} == explained

"""The public Python API is documented completely, in the Google style that the API reference is built from.

The checks read the source, because compiled modules have no docstrings and fields never have any at run time.
"""

import ast
import importlib
import inspect
import re
from functools import cache
from itertools import pairwise
from pathlib import Path

import pytest

import logcluster

ROOT = Path(logcluster.__file__).parents[1]
NOT_FOR_APPLICATIONS = "not for applications."
"""Marks a method without an underscore that only the client calls."""
MODULES = (
    "logcluster",
    "logcluster.codecs",
    "logcluster.schemas",
    "logcluster.sync",
    "logcluster.testing",
    "logcluster.testing.plugin",
    "logcluster.tracing",
    "logcluster.worker",
)
INTERNAL = {"Batch", "LoopThread", "NodeProcesses", "sharing", "pytest_configure", "pytest_runtest_call"}
"""Reachable from public objects, but not part of the API."""
ONLY_IN_INTERNAL_METHODS = {"Outcome"}


def exported():
    """The classes and functions that the public modules offer, by name."""
    found = {}
    for module in map(importlib.import_module, MODULES):
        for name in getattr(module, "__all__", None) or dir(module):
            value = getattr(module, name)
            if name[0] != "_" and name not in INTERNAL and getattr(value, "__module__", "").startswith("logcluster"):
                found[f"{module.__name__}.{name}"] = value
    return found


@cache
def definitions(module):
    tree = ast.parse((ROOT / f"{module.replace('.', '/')}.py").read_text(encoding="utf-8"))
    return {node.name: node for node in tree.body if hasattr(node, "name")}


def entries(docstring, section):
    """The names in a section such as `Args:`."""
    found = re.search(rf"^{section}:\n((?:    .*(?:\n|$))+)", docstring, re.MULTILINE)
    return re.findall(r"^    (\S[^:\n]*)", found[1], re.MULTILINE) if found else []


def parameters(function):
    arguments = function.args
    names = [argument.arg for argument in (*arguments.posonlyargs, *arguments.args)]
    names += [f"*{arguments.vararg.arg}"] if arguments.vararg else []
    names += [argument.arg for argument in arguments.kwonlyargs]
    names += [f"**{arguments.kwarg.arg}"] if arguments.kwarg else []
    return [name for name in names if name not in {"self", "cls"}]


def function_problems(function):
    docstring = ast.get_docstring(function)
    if not docstring:
        yield f"{function.name} has no docstring"
    elif NOT_FOR_APPLICATIONS not in docstring:
        if entries(docstring, "Args") != parameters(function):
            yield f"{function.name}: Args must list {parameters(function)}"
        if not all(re.fullmatch(r"[\w.]+", name) for name in entries(docstring, "Raises")):
            yield f"{function.name}: each entry of Raises must name one class"
        if re.search(r"^(Args|Returns|Raises|Cancellation): ", docstring, re.MULTILINE):
            yield f"{function.name}: the text of a section must start on the next line"


def class_problems(node):
    docstring = ast.get_docstring(node) or ""
    if not docstring:
        yield f"{node.name} has no docstring"
    for member, following in pairwise([*node.body, None]):
        if isinstance(member, ast.FunctionDef | ast.AsyncFunctionDef):
            if "overload" in map(ast.unparse, member.decorator_list):
                continue
            if member.name == "__init__" and entries(docstring, "Args") not in ([], parameters(member)):
                yield f"{node.name}: Args must list {parameters(member)}"
            if member.name[0] != "_":
                yield from function_problems(member)
        elif isinstance(member, ast.AnnAssign) and member.target.id[0] != "_" and not isinstance(following, ast.Expr):
            yield f"{member.target.id} has no docstring"


def problems(node):
    return list(class_problems(node) if isinstance(node, ast.ClassDef) else function_problems(node))


def test_every_public_name_is_documented():
    found = set()
    for value in exported().values():
        for part in value.__mro__ if inspect.isclass(value) else [value]:
            if part.__module__.startswith("logcluster"):
                node = definitions(part.__module__)[part.__name__]
                found |= {f"{part.__module__}.{part.__name__}: {problem}" for problem in problems(node)}
    assert not found, "\n".join(sorted(found))


def client_classes():
    paths = [
        path
        for name in ("client", "model", "testing/devcluster")
        for path in (ROOT / "logcluster" / name).rglob("*.py")
    ]
    return {name for path in paths for name in re.findall(r"(?m)^class (\w+)", path.read_text(encoding="utf-8"))}


def result_annotations(cls):
    """The types of the public fields, and those that the public methods return."""
    yield from (str(text) for name, text in inspect.get_annotations(cls).items() if name[0] != "_")
    for base in (base for base in cls.__mro__ if base.__module__.startswith("logcluster")):
        for name, value in vars(base).items():
            function = value.fget if isinstance(value, property) else getattr(value, "__func__", value)
            if name[0] != "_" and inspect.isfunction(function):
                yield str(function.__annotations__.get("return", ""))


def test_every_type_that_the_api_returns_is_exported():
    public = {value.__name__: value for value in exported().values() if inspect.isclass(value)}
    returned = set(re.findall(r"\w+", " ".join(text for cls in public.values() for text in result_annotations(cls))))

    assert (returned & client_classes()) - set(public) - INTERNAL == ONLY_IN_INTERNAL_METHODS


def test_type_checkers_see_the_same_names_as_programs():
    tree = ast.parse((ROOT / "logcluster/__init__.py").read_text(encoding="utf-8"))
    imports = [node for node in ast.walk(tree) if isinstance(node, ast.ImportFrom) and "." in node.module]
    assert {alias.asname: node.module for node in imports for alias in node.names if alias.asname} == logcluster._NAMES


@pytest.mark.parametrize(
    ("source", "problem"),
    [
        ("def f(): ...", "f has no docstring"),
        ('def f(a, *b):\n    """F.\n\n    Args:\n        a: A.\n    """', "f: Args must list ['a', '*b']"),
        (
            'def f():\n    """F.\n\n    Raises:\n        A, B: Why.\n    """',
            "f: each entry of Raises must name one class",
        ),
        ('def f():\n    """F.\n\n    Raises: as g.\n    """', "f: the text of a section must start on the next line"),
        ('class C:\n    """C."""\n    field: int', "field has no docstring"),
    ],
)
def test_incomplete_documentation_is_found(source, problem):
    assert problems(ast.parse(source).body[0]) == [problem]

"""Disables a safeguard by following the marks that stand beside its code.

A mark is a comment of the form `ablation NAME: OPERATION` on a line of its own. It applies to the statement that starts
below it, or to the operand or argument if it stands inside an expression. Several names may share a mark, separated by
commas, and one name may have several marks.

    EXPRESSION        replaces the condition, the iterable or the value, as in `False`, `True` or `()`
    skip              removes the statement, or the operand of `and` or `or`
    return [VALUE]    returns before the statement
    first STATEMENT   runs this before the statement
    with NAME=VALUE   replaces a keyword argument
    retry             runs the statement again if it raises

`disabled` compiles the changed functions and assigns the new code to the function objects, so existing imports and
bound methods see the change. Mutation testing calls such a change a mutant.

Invariants: a mark applies only to the source that is running, and must change it. Otherwise `AblationDoesNotFit` is
raised, because an ablation that silently removes nothing would suggest that the safeguard is unnecessary. A function
is changed by at most one `disabled` block at a time.
"""

from __future__ import annotations

import ast
import builtins
import dis
import importlib
import inspect
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import cache, cached_property
from pathlib import Path
from types import CodeType, FunctionType, ModuleType
from typing import Final, NamedTuple

import logcluster
import logcluster_sim
from logcluster.runtime.build import COMPILED, running_build

PACKAGES: Final = (logcluster, logcluster_sim)
_CANDIDATE: Final = re.compile(r"#\s*ablation\b")
_MARK: Final = re.compile(r"\s*#\sablation (?P<names>[a-z0-9-]+(?:, [a-z0-9-]+)*): (?P<operation>\S.*)")

_originals: Final[dict[FunctionType, CodeType]] = {}
"""The functions that are changed at the moment, with the code to restore."""


class AblationDoesNotFit(Exception):
    """A mark is missing or malformed, or cannot be applied to the code that is running."""


class Mark(NamedTuple):
    """One comment in the source.

    Args:
        line: the number of the first line of code below the comment.
    """

    module: str
    path: Path
    line: int
    operation: str

    def __str__(self) -> str:
        return f"{self.path}:{self.line}"


@cache
def find_marks(packages: tuple[ModuleType, ...] = PACKAGES) -> Mapping[str, Sequence[Mark]]:
    """Return the marks in the source of the packages, by name.

    Raises:
        AblationDoesNotFit: a mark is malformed.
    """
    marks: dict[str, list[Mark]] = {}
    for module, path in (source for package in packages for source in _sources(package)):
        source = path.read_text(encoding="utf-8")
        if "ablation" not in source:
            continue
        lines = source.split("\n")
        for number, line in enumerate(lines, 1):
            if not _CANDIDATE.search(line):
                continue
            if (match := _MARK.fullmatch(line)) is None:
                raise AblationDoesNotFit(f"{path}:{number}: expected `ablation NAME: OPERATION` on a line of its own")
            below = number + 1
            while lines[below - 1].lstrip().startswith("#"):
                below += 1
            for name in match["names"].split(", "):
                marks.setdefault(name, []).append(Mark(module, path, below, match["operation"]))
    return marks


def _sources(package: ModuleType) -> Iterator[tuple[str, Path]]:
    root = Path(package.__path__[0])
    for path in sorted(root.rglob("*.py")):
        parts = path.relative_to(root).with_suffix("").parts
        yield ".".join((package.__name__, *parts)).removesuffix(".__init__"), path


@contextmanager
def disabled(*names: str, packages: tuple[ModuleType, ...] = PACKAGES) -> Iterator[None]:
    """Apply the marks with these names, in the whole interpreter, while the block runs.

    Raises:
        AblationDoesNotFit: on entering; nothing is changed then.
    """
    changes = _changes(names, packages)
    if busy := [function.__qualname__ for function in changes if function in _originals]:
        raise AblationDoesNotFit(f"another ablation has already changed {', '.join(busy)}")
    for function, code in changes.items():
        _originals[function], function.__code__ = function.__code__, code
    try:
        yield
    finally:
        for function in changes:
            function.__code__ = _originals.pop(function)


@cache
def _changes(names: tuple[str, ...], packages: tuple[ModuleType, ...]) -> Mapping[FunctionType, CodeType]:
    """Cached, because a search applies the same ablation for each of hundreds of short seeds."""
    by_module: dict[str, dict[Mark, None]] = {}
    for name in names:
        if name not in find_marks(packages):
            raise AblationDoesNotFit(f"the source has no mark for the ablation {name!r}")
        for mark in find_marks(packages)[name]:
            by_module.setdefault(mark.module, {})[mark] = None
    return dict(change for marks in by_module.values() for change in _change_module(list(marks)))


def _change_module(marks: Sequence[Mark]) -> Iterator[tuple[FunctionType, CodeType]]:
    """Compile the whole file, because a function's code depends on its class and imports. Nothing of it is run."""
    module, path = importlib.import_module(marks[0].module), marks[0].path
    tree = _Tree(path.read_text(encoding="utf-8"))
    targets = [(mark, tree.node_below(mark)) for mark in marks]
    functions = {tree.function_around(node, mark): mark for mark, node in targets}
    before = tree.compile(marks[0])
    for mark, node in targets:
        try:
            tree.apply(mark.operation, node)
        except (SyntaxError, ValueError) as error:
            raise AblationDoesNotFit(f"{mark}: cannot apply `{mark.operation}`: {error}") from error
    after = tree.compile(marks[0])
    for name, mark in functions.items():
        function = _function(module, name, mark)
        running = _originals.get(function, function.__code__)
        key = running.co_qualname, running.co_firstlineno
        if key not in before or _behaviour(before[key]) != _behaviour(running):
            raise AblationDoesNotFit(f"{mark}: the file has changed since it was loaded")
        code = after[key]
        if _behaviour(code) == _behaviour(running):
            raise AblationDoesNotFit(f"{mark}: the mark changes nothing")
        if code.co_freevars != running.co_freevars:
            raise AblationDoesNotFit(f"{mark}: a mark must not change the function's closure variables")
        if unknown := _globals(code) - _globals(running) - vars(module).keys() - vars(builtins).keys():
            raise AblationDoesNotFit(f"{mark}: unknown names: {', '.join(sorted(unknown))}")
        yield function, code


class _Tree:
    """The syntax tree of one file, which marks change in place."""

    def __init__(self, source: str) -> None:
        self._root = ast.parse(source)
        self._parents = {child: node for node in ast.walk(self._root) for child in ast.iter_child_nodes(node)}

    def node_below(self, mark: Mark) -> ast.stmt | ast.expr:
        """Return the outermost node that starts first on the mark's line, or its first operand if it is wrapped."""
        nodes = [node for node in self._parents if isinstance(node, ast.stmt | ast.expr) and node.lineno == mark.line]
        if not nodes:
            raise AblationDoesNotFit(f"{mark}: no statement or expression starts below the mark")
        node = min(nodes, key=lambda node: node.col_offset)  # of equals the outermost, as the walk is breadth-first
        while isinstance(node, ast.BoolOp) and node.values[1].lineno > mark.line:
            node = node.values[0]
        return node

    def function_around(self, node: ast.AST, mark: Mark) -> tuple[str, ...]:
        """Return the names that lead from the module to the outermost function around a node."""
        scopes: list[ast.AST] = []
        while node is not self._root:
            node = self._parents[node]
            scopes.insert(0, node)
        names: list[str] = []
        for scope in scopes:
            if isinstance(scope, ast.ClassDef):
                names.append(scope.name)
            elif isinstance(scope, ast.FunctionDef | ast.AsyncFunctionDef):
                return (*names, scope.name)
        raise AblationDoesNotFit(f"{mark}: a mark must be inside a function")

    def apply(self, operation: str, node: ast.stmt | ast.expr) -> None:
        """Raises `SyntaxError` or `ValueError` if the operation is malformed, or does not suit the node."""
        word, _, rest = operation.partition(" ")
        if operation == "skip" and isinstance(parent := self._parents[node], ast.BoolOp):
            self._replace(node, _parse(str(isinstance(parent.op, ast.And)), node))
        elif word == "with":
            name, _, value = rest.partition("=")
            found = [one for one in ast.walk(node) if isinstance(one, ast.keyword) and one.arg == name]
            if len(found) != 1:
                raise ValueError(f"expected one argument named {name!r}, but found {len(found)}")
            found[0].value = _parse(value, node)
        elif word not in ("skip", "retry", "return", "first"):
            self._replace(_value_of(node), _parse(operation, node))
        elif isinstance(node, ast.expr):
            raise ValueError("it needs a statement")
        elif operation == "skip":
            self._replace(node, ast.Pass())
        elif operation == "retry":
            handler = ast.ExceptHandler(ast.Name("Exception", ast.Load()), None, [node])
            self._replace(node, ast.Try([node], [handler], [], []))
        else:
            added = ast.parse(rest if word == "first" else operation)
            self._replace(node, *ast.increment_lineno(added, node.lineno - 1).body, node)

    def _replace(self, old: ast.AST, *new: ast.AST) -> None:
        parent = self._parents[old]
        for field, value in ast.iter_fields(parent):
            if value is old:
                setattr(parent, field, *new)
                return
            if isinstance(value, list) and old in value:
                position = value.index(old)
                value[position : position + 1] = new
                return
        raise ValueError("another mark has replaced this code")

    def compile(self, mark: Mark) -> dict[tuple[str, int], CodeType]:
        """Return the code of every function, by its qualified name and first line."""
        try:
            module = compile(ast.fix_missing_locations(self._root), str(mark.path), "exec", dont_inherit=True)
        except (SyntaxError, ValueError) as error:
            raise AblationDoesNotFit(f"{mark}: the changed source does not compile: {error}") from error
        return {(code.co_qualname, code.co_firstlineno): code for code in _with_nested(module)}


def _parse(expression: str, place: ast.stmt | ast.expr) -> ast.expr:
    return ast.increment_lineno(ast.parse(expression, mode="eval"), place.lineno - 1).body


def _value_of(node: ast.stmt | ast.expr) -> ast.expr:
    if isinstance(node, ast.expr):
        return node
    for field in ("test", "iter", "value"):
        if isinstance(value := getattr(node, field, None), ast.expr):
            return value
    raise ValueError("the statement has no condition or value")


def _function(module: ModuleType, names: Sequence[str], mark: Mark) -> FunctionType:
    found: object = module
    for name in names:
        found = vars(found).get(name)
    if isinstance(found, property):
        found = found.fget
    elif isinstance(found, cached_property):
        found = found.func
    found = getattr(found, "__func__", found)
    if callable(found) and isinstance(function := inspect.unwrap(found), FunctionType):
        return function
    hint = ": start Python with LOGCLUSTER_PURE=1" if running_build() == COMPILED else ""
    raise AblationDoesNotFit(f"{mark}: {'.'.join(names)} is not a function that can be changed{hint}")


def _with_nested(code: CodeType) -> Iterator[CodeType]:
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _with_nested(constant)


def _behaviour(code: CodeType) -> list[object]:
    """Return what the code does, regardless of where it stands."""
    return [
        (one.co_code, one.co_names, [value for value in one.co_consts if not isinstance(value, CodeType)])
        for one in _with_nested(code)
    ]


def _globals(code: CodeType) -> set[str]:
    return {op.argval for one in _with_nested(code) for op in dis.get_instructions(one) if op.opname == "LOAD_GLOBAL"}

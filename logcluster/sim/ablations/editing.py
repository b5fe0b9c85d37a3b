"""Disables a safeguard by temporarily replacing a fragment of a function's source.

An `Edit` names a production function, a fragment of its source, and the replacement. Applying it compiles the edited
source and assigns the new code to the function object. Leaving the block restores the old code. Function objects keep
their identity, so existing imports, bound methods and stored references all see the change.

Invariants: an edit applies only to the source that is running. The fragment must occur in the function exactly once,
and the unedited source must compile to the function's current code. Otherwise `AblationDoesNotFit` is raised, because
an ablation that silently removes nothing would suggest that the safeguard is unnecessary. A function has at most one
edit at a time.

Mutation testing calls such a change a mutant. Here each one is chosen deliberately and has a name.
"""

from __future__ import annotations

import inspect
import textwrap
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from functools import lru_cache
from types import CodeType, FunctionType, MappingProxyType
from typing import Any, Final

from logcluster.runtime.build import COMPILED, running_build

_edited: Final[dict[FunctionType, CodeType]] = {}
"""Functions that are changed at the moment, with the code to give back."""


class AblationDoesNotFit(Exception):
    """The production code does not match the ablation. A change to a safeguard must also update its ablation."""


@dataclass(frozen=True, slots=True)
class Edit:
    """A change to one function.

    Args:
        target: a function, or a method or property as stored in its class.
        old: a fragment of the function's dedented source.
        new: the replacement.
    """

    target: Any
    old: str
    new: str


class Patch:
    """A set of edits. Calling it returns a context manager within which they apply.

    Args:
        names: additional global names that the new fragments use. They must not exist in the edited modules.
    """

    __slots__ = ("edits", "names")

    def __init__(self, *edits: Edit, names: Mapping[str, object] = MappingProxyType({})) -> None:
        self.edits = edits
        self.names = names

    @property
    def functions(self) -> tuple[FunctionType, ...]:
        """What is edited, each once, in the order of the edits."""
        return tuple(dict.fromkeys(_function(edit.target) for edit in self.edits))

    def __call__(self) -> AbstractContextManager[None]:
        """The block in which the edits hold; entering it raises `AblationDoesNotFit` and changes nothing then."""
        return self._applied()

    @contextmanager
    def _applied(self) -> Iterator[None]:
        changed = {function: self._compile(function) for function in self.functions}
        for function in changed:
            clashes = [name for name in self.names if name in function.__globals__]
            if clashes:
                raise AblationDoesNotFit(f"{_label(function)}: its module already defines the names {clashes}")
        try:
            for function, code in changed.items():
                _edited[function] = function.__code__
                function.__globals__.update(self.names)
                function.__code__ = code
            yield
        finally:
            for function in changed:
                if function in _edited:
                    function.__code__ = _edited.pop(function)
                    for name in self.names:
                        function.__globals__.pop(name, None)

    def _compile(self, function: FunctionType) -> CodeType:
        if function in _edited:
            raise AblationDoesNotFit(f"{_label(function)} is already edited")
        source = _Source(function)
        text = source.text
        if not _is_same(source.compile(text), function.__code__):
            raise AblationDoesNotFit(f"{_label(function)}: its file has changed since it was loaded")
        for edit in self.edits:
            if _function(edit.target) is not function:
                continue
            count = text.count(edit.old)
            if count != 1:
                raise AblationDoesNotFit(
                    f"{_label(function)} must contain the fragment once, but contains it {count} times: {edit.old!r}"
                )
            text = text.replace(edit.old, edit.new)
        code = source.compile(text)
        if code.co_freevars != function.__code__.co_freevars:
            raise AblationDoesNotFit(f"{_label(function)}: an edit must not change the function's closure variables")
        return code


def _function(target: Any) -> FunctionType:
    found = target.fget if isinstance(target, property) else getattr(target, "__func__", target)
    if not isinstance(found, FunctionType):
        hint = ": start Python with LOGCLUSTER_PURE=1" if running_build() == COMPILED else ""
        raise AblationDoesNotFit(f"{target!r} is not a function that can be edited{hint}")
    return found


def _label(function: FunctionType) -> str:
    return f"{function.__module__}.{function.__qualname__}"


class _Source:
    """The source file of a function, and the function's lines in it."""

    def __init__(self, function: FunctionType) -> None:
        self._code = function.__code__
        self._label = _label(function)
        try:
            lines, start = inspect.getsourcelines(function)
            self._file, _ = inspect.findsource(function)
        except OSError as error:
            raise AblationDoesNotFit(f"{self._label}: its source cannot be read: {error}") from error
        self._start = start - 1
        self._end = self._start + len(lines)
        self._indent = lines[0][: len(lines[0]) - len(lines[0].lstrip())]
        self.text = textwrap.dedent("".join(lines))

    def compile(self, text: str) -> CodeType:
        """Compile the whole file with `text` in the function's place, as its imports matter; nothing of it is run."""
        lines = [*self._file[: self._start], textwrap.indent(text, self._indent), *self._file[self._end :]]
        original = self._code
        try:
            module = _compile_module("".join(lines), original.co_filename)
        except SyntaxError as error:
            raise AblationDoesNotFit(f"{self._label}: the edited source does not compile: {error}") from error
        for code in _nested(module):
            if code.co_qualname == original.co_qualname and code.co_firstlineno == original.co_firstlineno:
                return code
        raise AblationDoesNotFit(f"{self._label}: its file has changed since it was loaded")


@lru_cache(maxsize=16)
def _compile_module(source: str, filename: str) -> CodeType:
    """Cached, because a search applies the same patch for each of hundreds of short seeds."""
    return compile(source, filename, "exec", dont_inherit=True)


def _nested(code: CodeType) -> Iterator[CodeType]:
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield constant
            yield from _nested(constant)


def _is_same(left: CodeType, right: CodeType) -> bool:
    """Whether two pieces of code do the same; where they stand does not matter."""
    return (
        left.co_code == right.co_code
        and left.co_names == right.co_names
        and _plain_constants(left) == _plain_constants(right)
        and len(list(_nested(left))) == len(list(_nested(right)))
        and all(one.co_code == other.co_code for one, other in zip(_nested(left), _nested(right), strict=True))
    )


def _plain_constants(code: CodeType) -> list[str]:
    return [repr(constant) for constant in code.co_consts if not isinstance(constant, CodeType | frozenset)]

"""The Python names that the manual shows, with their members and arguments.

Names are recorded under the paths that the manual gives, so the modules that define them are free to move.

| Fact | Meaning |
|---|---|
| `.name` | An attribute or property |
| `name` | An argument that can be passed by keyword |
| `2:name` | The second positional argument, or the second field of a tuple |
| `!name` | A required argument |
| `is:Base` | A base class |

`Class()` is a constructor. Default values are not recorded.
"""

from __future__ import annotations

import ast
import dataclasses
import importlib
import inspect
import pkgutil
import re
import sys
import tomllib
from collections.abc import Iterable, Iterator
from functools import cache
from pathlib import Path
from typing import Any

from compatibility import user_docs
from compatibility.interface_record import Entries

NOT_FOR_APPLICATIONS = "not for applications"
"""The API reference omits a member whose docstring says this."""
NOT_PYTHON = re.compile(r"logcluster\.client\b")
"""In the manual, this is a logger and a Java package."""
PROTOCOLS = ("__aenter__", "__aiter__", "__await__", "__enter__", "__getitem__", "__iter__", "__len__")
TOP_LEVEL = {"class", "function", "module"}


def shown(root: Path) -> Entries:
    """What the manual in `root` shows of the imported package."""
    pages = user_docs.pages(root)
    rendered = {name for page in pages for name in re.findall(r"(?m)^::: (\S+)", page)}
    entries = describe(rendered, is_shown=is_rendered)

    # Of a name without a generated reference, only the members that a page mentions count.
    code = "\n".join(map(user_docs.code, pages))
    words = set(re.findall(r"\w+", code))
    mentioned = set(mentioned_names(pages)) - rendered
    entries |= describe(mentioned, is_shown=lambda name, _: name in words)

    functions = [function for name in entries if inspect.isfunction(function := resolve(name.removesuffix("()")))]
    annotations = [item for function in functions for item in function.__annotations__.items()]
    parameters = " ".join(str(annotation) for name, annotation in annotations if name != "return")

    # A function cannot be used without the exported types that it takes and returns.
    types = set(re.findall(r"\w+", " ".join(str(annotation) for _, annotation in annotations)))
    modules = [name for name, facts in entries.items() if facts == ["module"]]
    needed = {f"{name}.{export}" for name in modules for export in exports(resolve(name)) & types} - set(entries)
    entries |= describe(needed, is_shown=is_rendered)

    for name in rendered | mentioned | needed:
        if isinstance(cls := resolve(name), type) and not is_built_by_users(cls, code, parameters):
            entries.pop(f"{name}()", None)
    return entries | {name: [] for name in fixtures(root) if name.split()[-1] in words}


def offered(root: Path, recorded: Entries) -> Entries:
    """What the imported package has under the recorded names."""
    names = [name for name, facts in recorded.items() if TOP_LEVEL & set(facts[:1])]
    entries = describe(names, is_shown=lambda *_: True)
    for facts in entries.values():  # a positional argument can be passed by keyword too
        facts += [fact.partition(":")[2] for fact in facts if fact[0].isdigit()]
    return entries | fixtures(root)


def resolve(name: str) -> Any:
    try:
        return pkgutil.resolve_name(name)
    except AttributeError, ImportError:
        return None


def mentioned_names(pages: list[str]) -> Iterator[str]:
    """The modules that a page names, and those of their exports that it names too."""
    for page in pages:
        words = user_docs.code_words(page) | set(re.findall(r"(?m)^::: \S+\.(\w+)", page))
        paths = re.findall(r"\blogcluster(?:\.\w+)*", NOT_PYTHON.sub("", user_docs.code(page)))
        for name in {*paths, *(path.rpartition(".")[0] for path in paths if "." in path)}:
            if inspect.ismodule(module := resolve(name)) and (exported := exports(module) & words):
                yield from (name, *(f"{name}.{export}" for export in exported))


def exports(module: Any) -> set[str]:
    """The classes and functions that a module offers, as opposed to those that it imports for its own use."""
    homes = {name: getattr(getattr(module, name), "__module__", "") for name in dir(module) if name[0] != "_"}
    if module.__name__ == "logcluster":
        return {name for name, home in homes.items() if home.startswith("logcluster")}
    return set(getattr(module, "__all__", None) or (name for name, home in homes.items() if home == module.__name__))


def is_rendered(_name: str, member: Any) -> bool:
    return NOT_FOR_APPLICATIONS not in " ".join((getattr(member, "__doc__", None) or "").split())


def is_built_by_users(cls: type, code: str, parameters: str) -> bool:
    """Whether the manual documents or calls the constructor, or a documented function takes such a value."""
    is_value = dataclasses.is_dataclass(cls) or hasattr(cls, "_fields") or hasattr(cls, "__struct_fields__")
    return bool(
        "Args:" in (cls.__doc__ or "")
        or re.search(rf"(?m)(^|logcluster\.(\w+\.)*){cls.__name__}\(", code)
        or (is_value and re.search(rf"\b{cls.__name__}\b", parameters))
    )


def fixtures(root: Path) -> Entries:
    """pytest finds the plugin by its entry point, so its module is not part of the interface."""
    project = tomllib.loads((root / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    plugin = importlib.import_module(project["entry-points"]["pytest11"]["logcluster"])
    return {f"fixture {name}": [] for name in dir(plugin) if name.startswith("logcluster_")}


def describe(names: Iterable[str], *, is_shown: Any) -> Entries:
    """The entries of those names that exist. `is_shown(name, member)` selects the members of a class."""
    entries: Entries = {}
    for name in names:
        value = resolve(name)
        if inspect.ismodule(value):
            entries[name] = ["module"]
        elif isinstance(value, type):
            entries |= class_entries(name, value, is_shown)
        elif value is not None:
            entries[name] = ["function", *call_facts(value)]
    return entries


def class_entries(name: str, cls: type, is_shown: Any) -> Entries:
    own = [base for base in reversed(cls.__mro__) if base.__module__.startswith("logcluster")]
    facts = ["class", *(method for method in PROTOCOLS if any(method in methods(base) for base in own))]
    facts += [f"{place}:{field}" for place, field in enumerate(getattr(cls, "_fields", ()), 1)]
    entries = {name: facts}
    if issubclass(cls, BaseException):
        facts += error_facts(cls)
    elif int in cls.__bases__:
        facts.append("is:int")
    if any("__init__" in vars(base) or "__new__" in vars(base) for base in own) or hasattr(cls, "__struct_fields__"):
        entries[f"{name}()"] = call_facts(cls)
    members: dict[str, Any] = {}
    for base in own[-1:] if issubclass(cls, BaseException) else own:  # an error's bases have their own entries
        members |= dict.fromkeys([*inspect.get_annotations(base), *assigned_attributes(base)]) | vars(base)
    for member_name, member in sorted(members.items()):
        function = getattr(member, "__func__", member)
        if member_name[0] == "_" or not is_shown(member_name, function):
            continue
        if inspect.isroutine(function) and callable(function):
            entries[f"{name}.{member_name}"] = call_facts(function)
        elif not any(fact.startswith(f"{member_name}=") or fact.endswith(f":{member_name}") for fact in facts):
            facts.append(f".{member_name}")
    return entries


def methods(cls: type) -> dict[str, ast.AST]:
    """The methods in the source of a class, without the stand-ins that it hides from type checkers."""
    statements = list(getattr(classes_in(cls.__module__).get(cls.__name__), "body", ()))
    for node in statements:
        if isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING":
            statements += node.body
    return {node.name: node for node in statements if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)}


def error_facts(cls: type) -> list[str]:
    """The public classes that catch it, its code and its flags."""
    bases = [base for base in cls.__mro__[1:] if base not in (object, BaseException, Exception)]
    public = [base for base in bases if base.__module__ == "builtins" or is_exported(base)]
    values = {flag: getattr(cls, flag, None) for flag in ("code", "retriable", "definite")}
    return [f"is:{base.__name__}" for base in public] + [f"{k}={v}" for k, v in values.items() if isinstance(v, int)]


def is_exported(base: type) -> bool:
    return resolve(f"logcluster.{base.__name__}") is base or resolve(f"logcluster.schemas.{base.__name__}") is base


def assigned_attributes(cls: type) -> list[str]:
    """The attributes that `__init__` assigns, which the API reference lists too."""
    return [
        node.attr
        for node in ast.walk(methods(cls).get("__init__", ast.Pass()))
        if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store) and ast.unparse(node.value) == "self"
    ]


@cache
def classes_in(module_name: str) -> dict[str, ast.ClassDef]:
    path = Path(sys.modules[module_name].__file__)
    source = path.with_name(path.name.partition(".")[0] + ".py")  # the module itself may be compiled
    return {node.name: node for node in ast.parse(source.read_bytes()).body if isinstance(node, ast.ClassDef)}


def call_facts(function: Any) -> list[str]:
    facts = [] if isinstance(function, type) else ["async" if inspect.iscoroutinefunction(function) else "plain"]
    parameters = [one for one in inspect.signature(function).parameters.values() if one.name not in {"self", "cls"}]
    for place, parameter in enumerate(parameters, 1):
        name, kind = parameter.name, parameter.kind
        if kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
            facts.append("*" if kind is parameter.VAR_POSITIONAL else "**")
            continue
        facts.append(name if kind is parameter.KEYWORD_ONLY else f"{place}:{name}")
        if parameter.default is parameter.empty:
            facts.append(f"!{name}")
    return facts

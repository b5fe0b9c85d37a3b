"""Everything by which programs, scripts, dashboards and configurations hold on to logcluster, as plain data.

`collect()` describes the package that is imported. `scripts/record-release` runs this file over a released commit and
keeps the result; `tests/contract/test_released_names.py` holds that against the package of today. Nothing here imports
test code, so that it runs over any version.
"""

from __future__ import annotations

import importlib
import inspect
import json
import pkgutil
import re
import sys
from enum import Enum
from pathlib import Path
from types import SimpleNamespace
from typing import Any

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
MADE_BY_USERS = {
    *("Tls", "TopicPartition", "Acl", "QuotaKey"),
    *("Exchange", "NamedQueue", "Binding", "Cluster", "InProcessCluster", "CodecContext"),
    *("Avro", "JsonSchema", "Protobuf", "Reference", "Schema", "SchemaRegistry"),
}
"""Whose constructor is public; everything else is made by a method."""
INTERNAL = {"Batch", "LoopThread", "NodeProcesses", "sharing", "pytest_configure", "pytest_runtest_call"}
"""Reachable from public objects without being offered: no document names them."""
EVENT_PAGES = ("docs/reference/events.md", "docs/logs.md")
"""The second is its location in 0.1.0 and 0.2.0."""


def collect(root: Path) -> dict[str, Any]:
    """All public names of the imported package; `root` is its checkout."""
    return {
        "python": python_names(),
        "errors": error_types(),
        "commands": commands(),
        "exit_codes": exit_codes(),
        "node_settings": node_settings(),
        "topic_settings": topic_settings(),
        "group_settings": group_settings(),
        "metrics": metrics() | application_metrics(),
        "environment": environment_variables(root),
        "routes": routes(),
        "events": events(next(page for name in EVENT_PAGES if (page := root / name).exists())),
    }


# -- Python ------------------------------------------------------------------------------------------------------------


def python_names() -> dict[str, Any]:
    """Functions and classes that can be imported, and every class that their methods give."""
    found: dict[str, Any] = {}
    waiting: list[type] = []
    for module_name in MODULES:
        module = importlib.import_module(module_name)
        for name in sorted(dir(module)):
            value = getattr(module, name)
            home = str(getattr(value, "__module__", ""))
            is_offered = home == module_name or module_name == "logcluster" or name in getattr(module, "__all__", ())
            if name.startswith("_") or name in INTERNAL or not home.startswith("logcluster") or not is_offered:
                continue
            if isinstance(value, type):
                if not issubclass(value, BaseException):  # `errors` has those
                    waiting.append(value)
                    found[f"{module_name}.{name}"] = {"class": value.__name__}
            elif callable(value):
                found[f"{module_name}.{name}"] = describe_function(value)
    classes = classes_by_name()
    seen: set[str] = set()
    while waiting:
        cls = waiting.pop()
        if cls.__name__ in seen:
            continue
        seen.add(cls.__name__)
        found[f"class {cls.__name__}"] = describe_class(cls)
        named = {word for text in annotations_of(cls) for word in re.findall(r"[A-Z]\w+", text)}
        waiting.extend(classes[name] for name in sorted(named - INTERNAL) if name in classes)
    return found


def classes_by_name() -> dict[str, type]:
    """Classes that users can be given, by the names that annotations use."""
    found: dict[str, type] = {}
    for package_name in ("logcluster.client", "logcluster.model", "logcluster.devcluster"):
        package = importlib.import_module(package_name)
        for info in pkgutil.walk_packages(package.__path__, package_name + "."):
            module = importlib.import_module(info.name)
            for name, value in vars(module).items():
                if isinstance(value, type) and value.__module__ == info.name and not issubclass(value, BaseException):
                    found.setdefault(name, value)
    return found


def annotations_of(cls: type) -> list[str]:
    """What public methods return, and what public fields hold."""
    texts = [str(text) for name, text in inspect.get_annotations(cls).items() if not name.startswith("_")]
    for name, value in members(cls).items():
        function = value.fget if isinstance(value, property) else value
        function = getattr(function, "__func__", function)
        if not name.startswith("_") and inspect.isfunction(function):
            texts.append(str(function.__annotations__.get("return", "")))
    return texts


def members(cls: type) -> dict[str, Any]:
    """Public members that logcluster defines, inherited ones included."""
    found: dict[str, Any] = {}
    for base in reversed(cls.__mro__):
        if base.__module__.startswith("logcluster"):
            found.update({name: value for name, value in vars(base).items() if not name.startswith("_")})
            found.update({name: None for name in inspect.get_annotations(base) if name not in found and name[0] != "_"})
    return found


def describe_class(cls: type) -> dict[str, Any]:
    """Fields, methods with their parameters, and the constructor where users call it."""
    described: dict[str, Any] = {"members": {}}
    if hasattr(cls, "_fields"):
        described["fields"] = list(cls._fields)  # can be unpacked, so their order counts
    for name, value in sorted(members(cls).items()):
        function = getattr(value, "__func__", value)
        described["members"][name] = describe_function(function) if inspect.isfunction(function) else "attribute"
    if cls.__name__ in MADE_BY_USERS:
        described["constructor"] = describe_function(cls)["parameters"]
    for dunder in ("__aenter__", "__aiter__", "__enter__", "__iter__", "__await__"):
        if any(dunder in vars(base) for base in cls.__mro__ if base.__module__.startswith("logcluster")):
            described["members"][dunder] = "attribute"
    return described


def describe_function(function: Any) -> dict[str, Any]:
    """How it is called: each parameter with its kind and whether it may be left out."""
    if inspect.isasyncgenfunction(function):
        way = "async iterator"
    elif inspect.iscoroutinefunction(function):
        way = "awaitable"
    else:
        way = "plain"
    parameters = [
        [parameter.name, parameter.kind.name, parameter.default is not parameter.empty]
        for parameter in inspect.signature(function).parameters.values()
        if parameter.name not in {"self", "cls"}
    ]
    return {"way": way, "parameters": parameters}


def error_types() -> dict[str, Any]:
    """The error tree: numbers, flags and what each can be caught as."""
    import logcluster

    offered = {name: getattr(logcluster, name) for name in dir(logcluster)}
    for module in map(importlib.import_module, MODULES[1:]):
        offered.update({f"{module.__name__}.{name}": getattr(module, name) for name in getattr(module, "__all__", ())})
    found = {}
    for name, value in offered.items():
        if isinstance(value, type) and issubclass(value, BaseException):
            caught_as = [base.__name__ for base in value.__mro__[1:] if issubclass(base, BaseException)]
            flags = {
                flag: getattr(value, flag)
                for flag in ("code", "retriable", "definite")
                if isinstance(getattr(value, flag, None), int)
            }
            found[name] = {**flags, "caught_as": sorted(caught_as)}
    return found


# -- command line ------------------------------------------------------------------------------------------------------


def commands() -> dict[str, Any]:
    """Every command with its arguments and flags."""
    import typer.main

    from logcluster.cli.app import app

    found: dict[str, Any] = {}

    def walk(path: str, command: Any) -> None:
        found[path] = {"arguments": [], "flags": {}}
        for parameter in command.params:
            if parameter.param_type_name == "argument":
                found[path]["arguments"].append([parameter.name, bool(parameter.required), parameter.nargs])
                continue
            variables = parameter.envvar or []
            description = {
                "variables": [variables] if isinstance(variables, str) else list(variables),
                "takes_value": not getattr(parameter, "is_flag", False),
                "repeatable": bool(getattr(parameter, "multiple", False)),
                "choices": choices(parameter),
            }
            for flag in (*parameter.opts, *parameter.secondary_opts):
                found[path]["flags"][flag] = description
        for name, child in getattr(command, "commands", {}).items():
            walk(f"{path} {name}", child)

    walk("logcluster", typer.main.get_command(app))
    return found


def choices(parameter: Any) -> list[str]:
    """Values that an option is limited to."""
    annotation = getattr(getattr(parameter, "type_descriptor", None), "annotation", None)
    if isinstance(annotation, type) and issubclass(annotation, Enum):
        return sorted(str(member.value) for member in annotation)
    return sorted(map(str, getattr(getattr(parameter, "type", None), "choices", ())))


def exit_codes() -> dict[str, int]:
    """Names and numbers that scripts test for."""
    from logcluster.cli.command import ExitCode

    return {code.name: int(code) for code in ExitCode}


# -- settings, metrics, routes, events ---------------------------------------------------------------------------------


def node_settings() -> dict[str, Any]:
    """`section.key` of node.toml, with the values that a choice allows."""
    import msgspec

    from logcluster.config import NodeConfig

    found: dict[str, Any] = {}
    for section in msgspec.inspect.type_info(NodeConfig).fields:  # type: ignore[attr-defined]
        for key in getattr(section.type, "fields", ()):
            values = getattr(key.type, "values", ())
            found[f"{section.encode_name}.{key.encode_name}"] = sorted(map(str, values))
    return found


def topic_settings() -> dict[str, str]:
    """Each setting of a topic with its default, which must stay a value that can be set."""
    from logcluster.core.metadata.topic_config import CONFIG_KEYS

    return {name: key.default for name, key in CONFIG_KEYS.items()}


def group_settings() -> dict[str, str]:
    """The same of groups."""
    from logcluster.core.metadata.group_config import GROUP_CONFIG_KEYS

    return {name: key.default for name, key in GROUP_CONFIG_KEYS.items()}


def metrics() -> dict[str, Any]:
    """Kind and labels by name."""
    from logcluster.metrics import catalogue

    definitions = [
        definition
        for group in vars(catalogue).values()
        if isinstance(group, tuple)
        for definition in group
        if isinstance(definition, catalogue.Definition)
    ]
    return {item.name: {"kind": item.kind, "labels": list(item.labels)} for item in definitions}


def application_metrics() -> dict[str, Any]:
    """The same of `logcluster worker` and `logcluster standby follow`, which the catalogue does not have."""
    from prometheus_client.parser import text_string_to_metric_families

    from logcluster.apps.worker.status import JobCounts
    from logcluster.cli.standby.watch import FollowerWatch
    from logcluster.cli.worker.metrics import exposition

    follower = SimpleNamespace(_status=SimpleNamespace(problem=None, lag_records=0, cut_time_ms=0))
    text = exposition("group", [], JobCounts(), {}) + FollowerWatch.metrics(follower)[2]
    return {
        family.name: {"kind": family.type, "labels": sorted({label for one in family.samples for label in one.labels})}
        for family in text_string_to_metric_families(text.decode())
    }


def environment_variables(root: Path) -> dict[str, None]:
    """Those that the reference names."""
    pages = (root / "docs" / "reference").glob("*.md")
    return {name: None for page in pages for name in re.findall(r"\bLOGCLUSTER_[A-Z_]+\b", page.read_text("utf-8"))}


def routes() -> dict[str, None]:
    """`APPLICATION METHOD PATH` of the console and the schema registry. Parameters have a type but no name."""
    import logcluster
    from logcluster.apps.console.app import create_app
    from logcluster.apps.console.options import ConsoleOptions
    from logcluster.apps.schema_registry.routes import ROUTES

    found = [f"registry {method} /{path}" for path, handlers in ROUTES.items() for method in handlers]
    for route in create_app(logcluster.connect, ConsoleOptions())._app.routes:
        path = re.sub(r"\{\w+", "{", route.path)
        found += [f"console {method} {path}" for method in getattr(route, "methods", {"GET"}) - {"HEAD"}]
    return dict.fromkeys(found)


def events(document: Path) -> dict[str, Any]:
    """Events of the log; a test keeps the document and the code alike."""
    found: dict[str, Any] = {}
    area = ""
    for line in document.read_text(encoding="utf-8").splitlines():
        if line.startswith("### "):
            area = line.removeprefix("### ").strip()
        row = re.fullmatch(r"\| `([^`]+)` \| ([a-z/]+) \|(.*?)\| (.+) \|", line)
        if row is not None:
            found[row[1]] = {"area": area, "fields": sorted(re.findall(r"`([^`]+)`", row[3]))}
    return found


if __name__ == "__main__":
    print(json.dumps(collect(Path(sys.argv[1])), indent=1, sort_keys=True, ensure_ascii=False))

"""The commands, settings, metrics, events, variables and routes of a checkout, as entries of the record.

Most are read from the generated tables of the reference, which `tests/unit/test_generated_reference.py` keeps equal to
the code. The others come from the imported package.
"""

from __future__ import annotations

import re
from enum import Enum
from functools import cache
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from compatibility.interface_record import Entries
from compatibility.user_docs import SPAN, code, code_words, pages, reference, rows

VARIABLE = r"LOGCLUSTER_[A-Z_]*[A-Z]\b"
PROBE = r"/[a-z]+z\b|/metrics\b"


def commands(_root: Path) -> Entries:
    """`--flag=` takes a value, `--flag=json` takes that one, and `--flag=$NAME` defaults to a variable."""
    import typer.main

    from logcluster.cli.app import app

    entries: Entries = {}

    def walk(path: str, command: Any) -> None:
        entries[path or "logcluster"] = parameter_facts(command)
        for name, child in getattr(command, "commands", {}).items():
            walk(f"{path} {name}".strip(), child)

    walk("", typer.main.get_command(app))
    return entries


def shown_commands(root: Path) -> Entries:
    """The reference shows every command, and the global options once."""
    entries = commands(root)
    global_options = entries["logcluster"]
    own = {name: [fact for fact in facts if fact not in global_options] for name, facts in entries.items()}
    return own | {"logcluster": global_options}


def parameter_facts(command: Any) -> list[str]:
    facts = []
    arguments = [one for one in command.params if one.param_type_name == "argument"]
    for place, argument in enumerate(arguments, 1):
        facts += [f"argument{place}", *(f"argument{place}={value}" for value in choices(argument))]
        facts += [f"argument{place}..."] if argument.nargs != 1 else []
        facts += [f"!argument{place}"] if argument.required else []
    for option in (one for one in command.params if one not in arguments):
        facts += [flag if option.is_flag else f"{flag}=" for flag in (*option.opts, *option.secondary_opts)]
        flag = max(option.opts, key=len)
        facts += [f"{flag}={value}" for value in choices(option)]
        facts += [f"{flag}=${option.envvar}"] if option.envvar else []
        facts += [f"{flag}..."] if option.multiple else []
        facts += [f"!{flag}"] if option.required else []
    return facts


def choices(parameter: Any) -> list[str]:
    """The values that a parameter is limited to."""
    annotation = getattr(getattr(parameter, "type_descriptor", None), "annotation", None)
    if isinstance(annotation, type) and issubclass(annotation, Enum):
        return sorted(str(member.value) for member in annotation)
    return sorted(map(str, getattr(getattr(parameter, "type", None), "choices", ())))


def exit_codes(root: Path) -> Entries:
    """`json_shapes` checks which failures have them."""
    return {number: [] for number, _ in rows(reference(root, "commands"), "Code", "Meaning")}


def json_fields(root: Path) -> Entries:
    """The fields that the reference lists for each command. `json_shapes` checks the real output."""
    entries: Entries = {}
    for names, fields, *_ in rows(reference(root, "json-output"), "Command", "Fields"):
        listed = re.findall(r"`(\w+)`", re.sub(r"(\bof|\b[Aa]s|\bin) `[^`]+`", "", fields))
        command_names = [name for name in SPAN.findall(names) if not name.startswith("-")]
        for name in command_names:
            # In "`cluster quorum replace`, `add`", the second name is short for a command of the same group.
            group = "" if " " in name else command_names[0].rpartition(" ")[0]
            entries.setdefault(f"{group} {name}".strip(), []).extend(listed)
    return entries


def settings(root: Path) -> Entries:
    """The type and the allowed values of each node, topic and group setting, and the names of the topic defaults."""
    node_part, _, rest = reference(root, "settings").partition("\n## Topic settings\n")
    topic_part, _, group_part = rest.partition("\n## Group settings\n")
    entries = {f"cluster {name.strip('`')}": [] for name, _ in rows(node_part, "Cluster setting", "Topic setting")}
    for owner, part in (("node", node_part), ("topic", topic_part), ("group", group_part)):
        for name, kind, default, allowed, *_ in rows(part, "Setting", "Type", "Default", "Allowed values"):
            facts = [kind, *(f"={value}" for value in SPAN.findall(allowed) if " " not in value)]
            bounds = re.fullmatch(r"(?:at least )?(-?[\d.]+)?(?: to |at most )?([\d.]+)?", allowed.replace(",", ""))
            low, high = bounds.groups() if bounds else (None, None)
            facts += [f"!{side}={limit}" for side, limit in (("minimum", low), ("maximum", high)) if limit]
            entries[f"{owner} {name.strip('`')}"] = facts + (["!value"] if default == "required" else [])
    return entries


def metrics(root: Path) -> Entries:
    """The type and the labels of each metric of a node, a worker and a standby's follower."""
    from prometheus_client.parser import text_string_to_metric_families

    from logcluster.apps.worker.status import JobCounts
    from logcluster.cli.standby.watch import FollowerWatch
    from logcluster.cli.worker.metrics import exposition

    table = rows(reference(root, "metrics"), "Metric", "Type", "Labels")
    entries = {name.strip("`"): [f"type={kind}", *SPAN.findall(labels)] for name, kind, labels, *_ in table}
    follower = SimpleNamespace(_status=SimpleNamespace(problem=None, lag_records=0, cut_time_ms=0))
    text = exposition("group", [], JobCounts(), {}) + FollowerWatch.metrics(follower)[2]
    for family in text_string_to_metric_families(text.decode()):
        labels = {label for sample in family.samples for label in sample.labels}
        entries[family.name] = [f"type={family.type}", *sorted(labels)]
    return entries


def events(root: Path) -> Entries:
    table = rows(reference(root, "events"), "Event", "Level", "Fields")
    return {name.strip("`"): SPAN.findall(fields) for name, _, fields, *_ in table}


@cache
def string_literals(root: Path) -> set[str]:
    """The variables and probe paths that the code has as a whole string, or the chart as a variable's name."""
    paths = [root / "hatch_build.py", *root.glob("logcluster*/**/*.py"), *root.glob("deploy/helm/*/templates/*.*")]
    text = "\n".join(path.read_text(encoding="utf-8") for path in paths)
    return set(re.findall(rf'(?:"|name: )({VARIABLE}|{PROBE})["\n,]', text))


def variables(root: Path) -> Entries:
    """The environment variables that the code reads."""
    flags = " ".join(fact for facts in commands(root).values() for fact in facts)
    node_settings = [name.removeprefix("node ") for name in settings(root) if name.startswith("node ")]
    derived = [f"LOGCLUSTER_{name.upper().replace('.', '_')}" for name in node_settings]
    return {name: [] for name in re.findall(VARIABLE, " ".join([flags, *derived, *string_literals(root)]))}


def shown_variables(root: Path) -> Entries:
    named = set(re.findall(VARIABLE, "\n".join(pages(root))))
    return {name: [] for name in variables(root) if name in named}


def routes(root: Path) -> Entries:
    """The methods of each path of the console, the schema registry and the probes. `*` is a parameter."""
    import logcluster
    from logcluster.apps.console.app import create_app
    from logcluster.apps.console.options import ConsoleOptions
    from logcluster.apps.schema_registry.routes import ROUTES

    entries: Entries = {f"probe {path}": [] for path in string_literals(root) if path[0] == "/"}
    entries |= {f"registry /{with_wildcards(path)}": sorted(handlers) for path, handlers in ROUTES.items()}
    for route in create_app(logcluster.connect, ConsoleOptions())._app.routes:
        name = f"console {with_wildcards(route.path)}"
        entries[name] = sorted({*entries.get(name, ()), *getattr(route, "methods", ())} - {"HEAD"})
    return entries


def shown_routes(root: Path) -> Entries:
    """The console's forms are not an interface, but the addresses of its pages are."""
    addresses = {with_wildcards(path) for path in SPAN.findall(reference(root, "console"))}
    probes = set(re.findall(PROBE, "\n".join(map(code, pages(root)))))
    api_page = reference(root, "management-api")
    api_words, registry_words = code_words(api_page), code_words(reference(root, "schema-registry"))
    entries: Entries = {}
    for name, methods in routes(root).items():
        server, path = name.split()
        segments = [segment for segment in path.split("/") if segment not in {"", "*"}]
        if path.startswith("/api/"):
            is_shown = set(segments) <= api_words or (segments[1] in api_words and "bindings" in segments)
        elif server == "registry":
            is_shown = bool(segments) and set(segments) <= registry_words
        elif server == "console":
            is_shown, methods = path in addresses, [method for method in methods if method == "GET"]
        else:
            is_shown = path in probes
        if is_shown:
            entries[name] = methods
    return entries


def with_wildcards(path: str) -> str:
    return re.sub(r"\{[^}]*\}|\b[A-Z]+\b", "*", path)

"""Programs, scripts and dashboards made for a released version work with this one: no name of it is gone or changed.

A failure here is a broken promise, not an outdated list: keep the old name beside the new one. The recorded lists
change only when a release is added (`scripts/record-release`).
"""

from __future__ import annotations

import copy
import json
import shutil
import subprocess
import sys
from functools import cache
from pathlib import Path
from typing import Any

import pytest
from compatibility import public_names
from compatibility.recorded_releases import RELEASES, Release
from google.protobuf.descriptor_pb2 import FileDescriptorProto, FileDescriptorSet

from logcluster.wire.gen.logcluster.internal.v1 import records_pb2

ROOT = Path(__file__).resolve().parents[2]
POSITIONAL = {"POSITIONAL_ONLY", "POSITIONAL_OR_KEYWORD"}


@cache
def today() -> dict[str, Any]:
    # In a process of its own: what other tests imported or patched must not count.
    finished = subprocess.run(
        [sys.executable, public_names.__file__, str(ROOT)], capture_output=True, text=True, check=True, cwd=ROOT
    )
    names: dict[str, Any] = json.loads(finished.stdout)
    return names


def broken(before: dict[str, Any], now: dict[str, Any]) -> list[str]:
    """What a user of `before` would miss in `now`, a line each."""
    found: list[str] = []
    for kind, names in before.items():
        for name, was in names.items():
            if name not in now[kind]:
                found.append(f"{kind}: {name} is gone")
            else:
                found.extend(f"{kind}: {name}: {what}" for what in CHANGES[kind](was, now[kind][name]))
    return found


def python_changes(was: dict[str, Any], now: dict[str, Any]) -> list[str]:
    if "way" in was:
        return call_changes(was, now)
    found = []
    if was.get("fields") != now.get("fields"):
        found.append("unpacks into other fields")
    if "constructor" in was:
        found.extend(parameter_changes(was["constructor"], now["constructor"]))
    for name, member in was.get("members", {}).items():
        if name not in now["members"]:
            found.append(f".{name} is gone")
        elif isinstance(member, dict) and isinstance(now["members"][name], dict):
            found.extend(f".{name}(): {what}" for what in call_changes(member, now["members"][name]))
        elif isinstance(member, dict) != isinstance(now["members"][name], dict):
            found.append(f".{name} was a {'method' if isinstance(member, dict) else 'value'}")
    return found


def call_changes(was: dict[str, Any], now: dict[str, Any]) -> list[str]:
    way = [] if was["way"] == now["way"] else [f"was {was['way']}, is {now['way']}"]
    return way + parameter_changes(was["parameters"], now["parameters"])


def parameter_changes(was: list[list[Any]], now: list[list[Any]]) -> list[str]:
    found = []
    kinds = {kind for _, kind, _ in now}
    now_by_name = {name: (kind, has_default) for name, kind, has_default in now}
    places = [name for name, kind, _ in now if kind in POSITIONAL]
    for place, (name, kind, has_default) in enumerate(was):
        if kind == "VAR_KEYWORD":
            continue  # took whatever another function takes, which has its own record
        if kind == "VAR_POSITIONAL":
            found.extend([] if kind in kinds else [f"takes no more than {len(places)} arguments"])
            continue
        kind_now, has_default_now = now_by_name.get(name, ("KEYWORD_ONLY" if "VAR_KEYWORD" in kinds else None, True))
        if kind_now is None:
            found.append(f"argument {name} is gone")
        elif kind in POSITIONAL and (place >= len(places) or places[place] != name):
            found.append(f"argument {name} has another place")
        elif has_default and not has_default_now:
            found.append(f"argument {name} could be left out")
    known = {name for name, _, _ in was}
    found.extend(
        f"argument {name} is new and has no default"
        for name, kind, has_default in now
        if name not in known and not has_default and not kind.startswith("VAR")
    )
    return found


def error_changes(was: dict[str, Any], now: dict[str, Any]) -> list[str]:
    found = [f"{flag} was {was[flag]}" for flag in ("code", "retriable", "definite") if was.get(flag) != now.get(flag)]
    return found + [f"is no {name} any more" for name in was["caught_as"] if name not in now["caught_as"]]


def command_changes(was: dict[str, Any], now: dict[str, Any]) -> list[str]:
    found = []
    for flag, option in was["flags"].items():
        option_now = now["flags"].get(flag)
        if option_now is None:
            found.append(f"{flag} is gone")
        elif option["takes_value"] != option_now["takes_value"] or option["repeatable"] > option_now["repeatable"]:
            found.append(f"{flag} is used otherwise")
        elif option_now["choices"] and not set(option["choices"]) <= set(option_now["choices"]):
            found.append(f"{flag} takes fewer values")
        elif not set(option.get("variables", ())) <= set(option_now.get("variables", ())):
            found.append(f"{flag} was also read from {option['variables']}")
    for place, (name, is_required, count) in enumerate(was["arguments"]):
        if place >= len(now["arguments"]):
            found.append(f"argument {name} is gone")
        elif (now["arguments"][place][1] and not is_required) or abs(now["arguments"][place][2]) < abs(count):
            found.append(f"argument {name} is used otherwise")
    found.extend(
        f"argument {name} is new" for name, is_required, _ in now["arguments"][len(was["arguments"]) :] if is_required
    )
    return found


def choice_changes(was: list[str], now: list[str]) -> list[str]:
    return [f"does not take {value} any more" for value in was if now and value not in now]


def label_changes(was: dict[str, Any], now: dict[str, Any]) -> list[str]:
    return [] if was["kind"] == now["kind"] and set(was["labels"]) <= set(now["labels"]) else [f"was {was}"]


def event_changes(was: dict[str, Any], now: dict[str, Any]) -> list[str]:
    return [f"field {field} is gone" for field in was["fields"] if field not in now["fields"]]


def exit_code_changes(was: int, now: int) -> list[str]:
    return [] if was == now else [f"was {was}, is {now}"]


CHANGES = {
    "python": python_changes,
    "errors": error_changes,
    "commands": command_changes,
    "exit_codes": exit_code_changes,
    "node_settings": choice_changes,
    "topic_settings": lambda _was, _now: [],  # their defaults are held below, where names are known
    "group_settings": lambda _was, _now: [],
    "metrics": label_changes,
    "events": event_changes,
    "environment": lambda _was, _now: [],
    "routes": lambda _was, _now: [],
}


@pytest.mark.parametrize("release", RELEASES, ids=str)
def test_every_released_name_is_there_and_means_the_same(release: Release) -> None:
    before = release.read("names.json")
    assert len(before["python"]) > 40 and len(before["commands"]) > 40 and len(before["metrics"]) > 50

    assert broken(before, today()) == []


@pytest.mark.parametrize("release", RELEASES, ids=str)
def test_every_released_setting_takes_its_old_default(release: Release) -> None:
    from logcluster.core.metadata.config_keys import check_overrides
    from logcluster.core.metadata.group_config import GROUP_CONFIG_KEYS
    from logcluster.core.metadata.topic_config import validate_overrides

    names = release.read("names.json")
    validate_overrides(names["topic_settings"], feature_level=release.feature_level)
    # The first release had none.
    check_overrides(GROUP_CONFIG_KEYS, "group", names.get("group_settings", {}), feature_level=release.feature_level)


def test_nothing_is_added_to_a_released_feature_level() -> None:
    """A node of the release accepts that level, and could not read the addition. Raise `FEATURE_LEVEL_MAX`."""
    from logcluster.core.metadata.feature_levels import FEATURE_LEVEL_MAX
    from logcluster.core.metadata.group_config import GROUP_CONFIG_KEYS
    from logcluster.core.metadata.topic_config import CONFIG_KEYS

    release = RELEASES[-1]
    names = release.read("names.json")
    added = [
        name
        for kind, keys in (("topic_settings", CONFIG_KEYS), ("group_settings", GROUP_CONFIG_KEYS))
        for name, key in keys.items()
        if name not in names[kind] and key.feature_level <= release.feature_level
    ]
    if release.feature_level == FEATURE_LEVEL_MAX:
        files = FileDescriptorSet.FromString((release.folder / "proto.binpb").read_bytes()).file
        (before,) = [file for file in files if file.name == records_pb2.DESCRIPTOR.name]
        now = FileDescriptorProto.FromString(records_pb2.DESCRIPTOR.serialized_pb)
        added += sorted(field_names(now) - field_names(before))

    assert added == []


def field_names(file: FileDescriptorProto) -> set[str]:
    return {f"{message.name}.{field.name}" for message in file.message_type for field in message.field}


@pytest.mark.parametrize("release", RELEASES, ids=str)
def test_the_protocol_only_grows(release: Release) -> None:
    buf = shutil.which("buf", path=str(Path(sys.executable).parent)) or shutil.which("buf")
    assert buf is not None, "buf is among the development requirements"
    finished = subprocess.run(
        [buf, "breaking", ".", "--against", str(release.folder / "proto.binpb")],
        cwd=ROOT / "proto",
        capture_output=True,
        text=True,
        check=False,
    )
    assert finished.returncode == 0, finished.stdout + finished.stderr


def _at(names: dict[str, Any], *path: str | int) -> Any:
    for step in path:
        names = names[step]  # type: ignore[index]
    return names


@pytest.mark.parametrize(
    ("path", "name", "value"),
    [
        (("python",), "logcluster.connect", None),
        (("python", "class Producer", "members"), "send", None),
        (("python", "class Producer", "members", "send", "parameters", 0), 0, "subject"),
        (("python", "class Consumer", "members", "close"), "way", "plain"),
        (("python", "class RecordAck"), "fields", ["topic"]),
        (("errors", "NotFound"), "code", 7),
        (("errors", "NotFound"), "definite", False),
        (("commands",), "logcluster topic ls", None),
        (("commands", "logcluster produce", "flags"), "--acks", None),
        (("exit_codes",), "TIMEOUT", 8),
        (("node_settings",), "data.dir", None),
        (("node_settings",), "log.format", ["json"]),
        (("topic_settings",), "retention.ms", None),
        (("metrics", "logcluster_build_info"), "labels", []),
        (("events", "broker_fenced"), "fields", []),
        (("python",), "logcluster.worker.producer", None),
        (("python",), "logcluster.testing.plugin.logcluster_cluster", None),
        (("python", "class Avro"), "constructor", []),
        (("errors",), "logcluster.schemas.SchemaNotFound", None),
        (("commands", "logcluster console", "flags", "--port"), "variables", []),
        (("metrics", "logcluster_worker_jobs"), "labels", ["group"]),
        (("metrics",), "logcluster_standby_follower_lag_seconds", None),
        (("environment",), "LOGCLUSTER_PROFILE", None),
        (("routes",), "console GET /topics/{}", None),
        (("routes",), "registry POST /subjects/SUBJECT/versions", None),
    ],
)
def test_a_broken_promise_is_seen(path: tuple[str | int, ...], name: str | int, value: object) -> None:
    before = RELEASES[-1].read("names.json")
    assert broken(before, before) == []
    changed = copy.deepcopy(before)
    place = _at(changed, *path)
    if value is None:
        del place[name]
    else:
        place[name] = value

    assert broken(before, changed) != []

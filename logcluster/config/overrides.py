"""Applies environment variables, the overrides file and `--set` options to `node.toml`, and resolves placeholders."""

from __future__ import annotations

import os
import re
import tomllib
from collections.abc import Mapping
from functools import cache
from pathlib import Path
from typing import Any, Final

import msgspec
from msgspec import inspect

from logcluster.config.file import read_toml
from logcluster.model.errors import InvalidConfig

ENVIRONMENT_PREFIX: Final = "LOGCLUSTER_"
OVERRIDES_VARIABLE: Final = "LOGCLUSTER_OVERRIDES"
HOSTNAME: Final = "hostname"
"""As `node.id`: use the number at the end of the host name, which is the pod's ordinal in a StatefulSet."""
BY_VOTERS: Final = "auto"
"""As `node.roles`: a broker, and a controller too when `quorum.voters` names this node or it is a standby."""

_SERVICE_LINK = re.compile(r"_(SERVICE_(HOST|PORT\w*)|PORT(_\d+_\w+)?)$")
"""Matches the variables that Kubernetes adds for every Service. Only the listeners' ports have similar names."""


@cache
def setting_types(root: type[msgspec.Struct]) -> dict[str, dict[str, inspect.Type]]:
    """Return the type of every setting, by section and key."""
    info = inspect.type_info(root)
    assert isinstance(info, inspect.StructType)
    return {
        section.name: {key.name: key.type for key in section.type.fields}
        for section in info.fields
        if isinstance(section.type, inspect.StructType)
    }


def apply_variable(tree: dict[str, Any], root: type[msgspec.Struct], name: str, text: str) -> None:
    """Apply one environment variable if it refers to a setting. An empty variable is ignored."""
    settings = setting_types(root)
    section, _, key = name.removeprefix(ENVIRONMENT_PREFIX).lower().partition("_")
    if not name.startswith(ENVIRONMENT_PREFIX) or section not in settings or not key or not text:
        return
    _check_text(f"the environment variable {name}", text)
    if key not in settings[section]:
        if _SERVICE_LINK.search(name):
            return
        raise InvalidConfig(
            f"the environment variable {name} refers to the unknown setting {section}.{key}",
            hint="unset the variable, or see docs/reference/settings.md for valid names",
        )
    kind = settings[section][key]
    value: Any = text
    if isinstance(kind, inspect.VarTupleType) and not text.startswith("["):
        value = [part.strip() for part in text.split(",")] if text != BY_VOTERS else text
    elif not isinstance(kind, inspect.StrType | inspect.LiteralType):
        value = _toml_value(text)
    _part(tree, section, name)[key] = value


def apply_overrides_file(tree: dict[str, Any], environment: Mapping[str, str]) -> list[str]:
    """Apply the file that `LOGCLUSTER_OVERRIDES` names, if any, and return its settings as `section.key`."""
    path = environment.get(OVERRIDES_VARIABLE)
    if not path:
        return []
    applied: list[str] = []
    for section, values in read_toml(Path(path), named_by=OVERRIDES_VARIABLE).items():
        if not isinstance(values, dict):
            raise InvalidConfig(
                f"{path}: {section} is not in a section", hint="write the section, such as [node], above the setting"
            )
        _part(tree, section, path).update(values)
        applied += [f"{section}.{key}" for key in values]
    return applied


def resolve_placeholders(tree: dict[str, Any], environment: Mapping[str, str]) -> None:
    """Resolve `node.id = "hostname"` and `node.roles = "auto"`."""
    node, quorum = tree.get("node"), tree.get("quorum")
    if not isinstance(node, dict):
        return
    if node.get("id") == HOSTNAME:
        host = environment.get("HOSTNAME") or os.uname().nodename
        ordinal = re.search(r"-(\d+)$", host.partition(".")[0])
        if ordinal is None:
            raise InvalidConfig(
                f'node.id = "hostname", but {host!r} does not end with a hyphen and a number',
                hint="outside a Kubernetes StatefulSet, set node.id to a number",
            )
        node["id"] = int(ordinal.group(1))
    if node.get("roles") == BY_VOTERS:
        voters = quorum.get("voters", ()) if isinstance(quorum, dict) else ()
        is_voter = any(str(voter).partition("@")[0] == str(node.get("id")) for voter in voters)
        is_standby = isinstance(quorum, dict) and quorum.get("standby") is True
        node["roles"] = ["controller", "broker"] if is_voter or is_standby else ["broker"]


def _toml_value(text: str) -> Any:
    try:
        return tomllib.loads(f"value = {text}")["value"]
    except tomllib.TOMLDecodeError:
        return text.strip()


def _part(tree: dict[str, Any], section: str, source: str) -> dict[str, Any]:
    part = tree.setdefault(section, {})
    if not isinstance(part, dict):
        raise InvalidConfig(
            f"{source}: {section} is not a section", hint=f"write [{section}] on its own line in the file"
        )
    return part


def _check_text(source: str, text: str) -> None:
    """Reject text that a shell has passed in a legacy code page."""
    try:
        text.encode()
    except UnicodeEncodeError:
        raise InvalidConfig(
            f"{source} is not UTF-8: {text!a}", hint="set the locale to UTF-8 and enter the value again"
        ) from None


def apply_override(tree: dict[str, Any], override: str) -> None:
    """Apply one `--set section.key=value`."""
    _check_text("--set", override)
    key, separator, text = override.partition("=")
    section, dot, name = key.strip().partition(".")
    if not separator or not dot or not name:
        raise InvalidConfig(
            f"--set {override!r} must have the form section.key=value",
            hint="for example: --set listeners.grpc_port=7070",
        )
    _part(tree, section, f"--set {override!r}")[name] = _toml_value(text)

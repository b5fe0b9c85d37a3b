"""Translates RabbitMQ's users and permissions into commands, which the operator reviews and runs. Pure."""

from __future__ import annotations

import re
import shlex
from collections.abc import Mapping, Sequence
from typing import Final

from logcluster.apps.routing.rabbitmq_items import Item, Omission
from logcluster.model.routing.entries import resource_name

_OPERATIONS: Final = {"configure": "create,delete", "write": "write", "read": "read"}
_LITERAL: Final = r"(?:[a-zA-Z0-9_-]|\\[.-])*"
_GROUP: Final = re.compile(rf"(\^{_LITERAL})\((?:\?:)?([^()]*)\)([^()|]*)")
_ANCHORED: Final = re.compile(rf"\^({_LITERAL})(\$|\.\*\$?|)")
_EVERYTHING: Final = re.compile(r"\^?\.[*+]\$?|\^")
_ALL_KEYS: Final = re.compile(r"\^?\.\*\$?|\^")
_NOTHING: Final = ("", "^$")


def user_omission(item: Item) -> Omission:
    name, tags = item.text("name"), item.values.get("tags") or []
    tags = [tag.strip() for tag in tags.split(",")] if isinstance(tags, str) else tags
    options = ["--superuser"] if isinstance(tags, list) and "administrator" in tags else []
    words = [*options, "--", name] if name.startswith("-") else [name, *options]
    command = shlex.join(["logcluster", "user", "create", *words])
    return Omission("user", repr(name), "RabbitMQ's password hashes cannot be converted", (command,))


def restricted_rights(item: Item) -> list[str]:
    """The rights that a topic permission limits to some routing keys."""
    return [right for right in ("write", "read") if not _ALL_KEYS.fullmatch(item.text(right, ""))]


def permission_omission(item: Item, virtual_host: str, restricted: Mapping[str, Sequence[str]] = {}) -> Omission:
    """A pattern is translated only if the ACLs match the same names, so that nobody gains a permission.

    Args:
        restricted: for each right, the exchanges on which the user has it only for some routing keys. They are denied.
    """
    user = item.text("user")
    commands: list[str] = []
    untranslated: list[str] = []
    for right, operations in _OPERATIONS.items():
        pattern = item.text(right, "")
        names = _resources(pattern, virtual_host)
        if names is None or user == "*":
            untranslated.append(f"{right} {pattern!r}")
            continue
        for exchange in restricted.get(right, ()):  # first, so that the user never has the whole right
            denied = resource_name(virtual_host, exchange)
            if any(denied.startswith(name) if is_prefix else denied == name for name, is_prefix in names):
                words = ["logcluster", "acl", "add", f"User:{user}", "--operation", right, "--topic", denied, "--deny"]
                commands.append(shlex.join(words))
        for name, is_prefix in names:
            words = ["logcluster", "acl", "add", f"User:{user}", "--operation", operations, "--topic", name]
            words += ["--group", name] if right == "read" else []
            commands.append(shlex.join([*words, "--prefix"] if is_prefix else words))
    reason = "ACLs are not created by an import"
    if untranslated:
        reason = f"ACLs match whole names or prefixes, and cannot express {', '.join(untranslated)}"
    return Omission("permission", f"of {user!r} in virtual host {virtual_host!r}", reason, tuple(commands))


def _resources(pattern: str, virtual_host: str) -> list[tuple[str, bool]] | None:
    """The ACL names for a regular expression, each with whether it is a prefix; None if there are none such."""
    if grouped := _GROUP.fullmatch(pattern):
        choices = [grouped[1] + choice + grouped[3] for choice in grouped[2].split("|")]
    else:
        choices = pattern.split("|")
    found: dict[tuple[str, bool], None] = {}
    for choice in choices if pattern not in _NOTHING else ():
        anchored = _ANCHORED.fullmatch("^" if _EVERYTHING.fullmatch(choice) else choice)
        if anchored is None:
            return None
        if choice != "^$":
            found[resource_name(virtual_host, anchored[1].replace("\\", "")), anchored[2] != "$"] = None
    return list(found)

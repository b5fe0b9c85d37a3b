"""Builds the errors for requests that the ACLs deny, so that all of them have the same wording."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from typing import Final

from logcluster.model.abbreviation import NAME_LENGTH_MAX, abbreviated
from logcluster.model.errors import (
    ClusterAuthorizationFailed,
    GroupAuthorizationFailed,
    LogClusterError,
    TopicAuthorizationFailed,
    TransactionalIdAuthorizationFailed,
)
from logcluster.model.rights import ANY, AclOperation, ResourceType, kind_text
from logcluster.model.rights_checks import mqtt_filter_problem

DENIAL_TYPES: Final[dict[ResourceType, type[LogClusterError]]] = {
    ResourceType.TOPIC: TopicAuthorizationFailed,
    ResourceType.GROUP: GroupAuthorizationFailed,
    ResourceType.TRANSACTIONAL_ID: TransactionalIdAuthorizationFailed,
    ResourceType.CLUSTER: ClusterAuthorizationFailed,
    ResourceType.MQTT_TOPIC: TopicAuthorizationFailed,
}


def denial(principal: str, operation: AclOperation, kind: ResourceType, name: str, **facts: object) -> LogClusterError:
    """Return the error for a denied operation. `name` must come from the caller, because the error repeats it."""
    resource = f"{kind_text(kind)} {abbreviated(name)!r}"
    return DENIAL_TYPES[kind](
        lacks(principal, operation, "the cluster" if kind is ResourceType.CLUSTER else resource),
        hint=grant_hint(principal, operation, kind, name),
        principal=principal,
        operation=operation.name,
        **facts,
    )


def mqtt_denial(principal: str, client_id: str, operation: AclOperation, name: str) -> LogClusterError:
    """Return the error for a denied MQTT topic name or filter."""
    kind = ResourceType.MQTT_TOPIC
    # As the filter of an ACL, such a name would be refused, or would mean other topics.
    is_literal = name != ANY and "${" not in name and not mqtt_filter_problem(name)
    hint = grant_hint(principal, operation, kind, name if is_literal else "", client_id=client_id)
    message = lacks(principal, operation, f"{kind_text(kind)} {abbreviated(name)!r}")
    return DENIAL_TYPES[kind](message, hint=hint, principal=principal, operation=operation.name)


def joint_denial(
    principal: str, missing: Sequence[tuple[AclOperation, ResourceType, str]], *, purpose: str, alternative: str
) -> LogClusterError:
    """Return one error for all permissions that a task lacks. Its class is that of the first."""
    by_resource: dict[str, list[str]] = {}
    for operation, kind, name in missing:
        by_resource.setdefault(f"{_word(kind)} {abbreviated(name)!r}", []).append(_word(operation))
    listed = "; ".join(f"{', '.join(words)} on {resource}" for resource, words in by_resource.items())
    commands = ", ".join(f"`logcluster acl add {_options(principal, *one)}`" for one in missing)
    return DENIAL_TYPES[missing[0][1]](
        f"user {principal!r} lacks permissions to {purpose}: {listed}",
        hint=f"{alternative}, or have an administrator run {commands}",
        principal=principal,
    )


def lacks(principal: str, operation: AclOperation, resource: str) -> str:
    """Return the message of a denial. `resource` is a phrase, such as "topic 'orders'" or "any topic"."""
    return f"user {principal!r} lacks the {_word(operation)} permission on {resource}"


def grant_hint(
    principal: str, operation: AclOperation, kind: ResourceType, name: str = "", *, client_id: str = ""
) -> str:
    """Return the hint of a denial, with commands that can be pasted. An empty name becomes a placeholder."""
    options = _options(principal, operation, kind, name)
    of_client = f" --client-id {_argument(client_id, 'ID')}" if client_id else ""
    return (
        f"an administrator can grant it with `logcluster acl add {options}`; "
        f"`logcluster acl check {options}{of_client}` shows which ACL applies"
    )


def prefix_hint(principal: str, operation: AclOperation, kind: ResourceType, prefix: str) -> str:
    """Return the hint of a denial for a generated name, which only an ACL for its prefix can match."""
    options = _options(principal, operation, kind, prefix)
    return f"an administrator can grant it with `logcluster acl add {options} --prefix`"


def restated(error: LogClusterError, operation: AclOperation, kind: ResourceType, name: str = "") -> LogClusterError:
    """Restate the denial of a preliminary lookup as a denial of the operation that the lookup was for.

    A client looks up a coordinator or a topic before it uses it. The lookup requires only the describe permission, but
    granting that would not be enough. Any other error is returned unchanged, as is a denial whose `allowed` fact shows
    that the user has `operation`: in that case, an ACL denies the describe permission itself.
    """
    facts = error.facts
    if type(error) is not DENIAL_TYPES[kind] or facts.get("operation") != AclOperation.DESCRIBE.name:
        return error
    if "allowed" not in facts or operation.name in str(facts["allowed"]).split(","):
        return error
    return denial(str(facts["principal"]), operation, kind, name)


def producer_denial(error: LogClusterError, topic: str) -> LogClusterError:
    """Name the topic in the denial of a producer id, which the broker cannot do. Other errors are unchanged."""
    if error.facts.get("operation") != AclOperation.IDEMPOTENT_WRITE.name:
        return error
    named = denial(str(error.facts["principal"]), AclOperation.WRITE, ResourceType.TOPIC, topic)
    return type(error)(named.message, hint=named.hint, **error.facts)


def _options(principal: str, operation: AclOperation, kind: ResourceType, name: str) -> str:
    options = f"{_argument(principal, 'USER')} --operation {_word(operation)} --{_word(kind)}"
    return options if kind is ResourceType.CLUSTER else f"{options} {_argument(name, 'NAME')}"


def _word(value: AclOperation | ResourceType) -> str:
    return value.name.lower().replace("_", "-")


def _argument(text: str, placeholder: str) -> str:
    """Quote a name for a shell, or return the placeholder if the name cannot be shown in a command."""
    is_usable = 0 < len(text) <= NAME_LENGTH_MAX and text.isprintable() and "`" not in text and text[0] != "-"
    return shlex.quote(text) if is_usable else placeholder

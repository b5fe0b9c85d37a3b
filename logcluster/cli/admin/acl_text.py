"""Parses ACLs from command-line arguments and formats them for output."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import product
from typing import NamedTuple

import typer

from logcluster.core.rights.wording import CLIENT_OPERATIONS, word
from logcluster.model.errors import InvalidRequest
from logcluster.model.rights import (
    ANY,
    CLUSTER_NAME,
    OPERATIONS_OF,
    ROLE,
    USER,
    Acl,
    AclOperation,
    PatternType,
    ResourceType,
    kind_text,
)
from logcluster.model.rights_checks import full_principal


class Resource(NamedTuple):
    """The resource that an ACL or a permission check refers to."""

    resource_type: ResourceType
    name: str


def principal_of(text: str) -> str:
    """`alice` is `User:alice`; `User:...` and `Role:...` stay.

    Raises:
        typer.BadParameter: there is no name, or the prefix is misspelled.
    """
    try:
        return full_principal(text)
    except InvalidRequest as error:
        raise typer.BadParameter(f"{error.message}; {error.hint}") from None


def principal_filter_of(text: str) -> str:
    """As `principal_of`, but `user:shop` selects the ACLs that release 0.2.0 stored for it, as `User:user:shop`."""
    return principal_of(text if text.startswith((USER, ROLE)) else USER + text)


def operations_of(texts: Iterable[str]) -> list[AclOperation]:
    """Read `read`, `read,write`, and Kafka's `DescribeConfigs`.

    Raises:
        typer.BadParameter: there is no such operation.
    """
    known = {operation.name.replace("_", ""): operation for operation in AclOperation}
    found: dict[AclOperation, None] = {}
    for text in (part.strip() for each in texts for part in each.split(",")):
        operation = known.get(text.upper().replace("_", "").replace("-", ""))
        if operation is None:
            raise typer.BadParameter(
                f"unknown operation {text!r}; valid operations: {', '.join(map(word, CLIENT_OPERATIONS))}"
            )
        found[operation] = None
    return list(found)


def resources_of(
    topics: Sequence[str] | None,
    groups: Sequence[str] | None,
    transactional_ids: Sequence[str] | None,
    mqtt_topics: Sequence[str] | None = None,
    *,
    cluster: bool,
) -> list[Resource]:
    """Everything that was named.

    Raises:
        typer.BadParameter: a name is none.
    """
    found = [Resource(ResourceType.TOPIC, name) for name in topics or ()]
    for resource in found:
        if resource.name.endswith(ANY) and resource.name != ANY:
            start = resource.name.removesuffix(ANY)
            raise typer.BadParameter(
                f"{resource.name!r} is not a valid topic name; to match a prefix, use --topic {start} --prefix"
            )
    found += [Resource(ResourceType.GROUP, name) for name in groups or ()]
    found += [Resource(ResourceType.TRANSACTIONAL_ID, name) for name in transactional_ids or ()]
    found += [Resource(ResourceType.MQTT_TOPIC, name) for name in mqtt_topics or ()]
    if any(not resource.name for resource in found):
        raise typer.BadParameter("a resource name must not be empty; use '*' to match all names")
    return [*found, Resource(ResourceType.CLUSTER, CLUSTER_NAME)] if cluster else found


def pairs_of(operations: Sequence[AclOperation], resources: Sequence[Resource]) -> list[tuple[AclOperation, Resource]]:
    """Each operation with each resource that knows it, so that one line can name a consumer's topic and group.

    Raises:
        typer.BadParameter: an operation or a resource is left over.
    """
    pairs = [
        (operation, resource)
        for resource, operation in product(resources, operations)
        if operation is AclOperation.ALL or operation in OPERATIONS_OF[resource.resource_type]
    ]
    for operation in operations:
        if all(used is not operation for used, _ in pairs):
            kinds = " or ".join(kind_text(resource.resource_type, with_article=True) for resource in resources)
            raise typer.BadParameter(f"--operation {word(operation)} does not apply to {kinds}")
    for resource in resources:
        if all(used is not resource for _, used in pairs):
            known = ", ".join(word(one) for one in CLIENT_OPERATIONS if one in OPERATIONS_OF[resource.resource_type])
            raise typer.BadParameter(
                f"none of the operations applies to {kind_text(resource.resource_type, with_article=True)}; "
                f"valid operations: {known}, all"
            )
    return pairs


def pattern_of(resource: Resource, *, is_prefix: bool) -> PatternType:
    """How a rule names the resource.

    Raises:
        typer.BadParameter: it cannot be a beginning.
    """
    if not is_prefix or resource.resource_type is ResourceType.CLUSTER:
        return PatternType.LITERAL
    if resource.resource_type is ResourceType.MQTT_TOPIC:
        raise typer.BadParameter("--prefix does not apply to --mqtt-topic; end the filter with /# instead")
    if resource.name == ANY:
        raise typer.BadParameter("'*' already matches all names; omit --prefix")
    return PatternType.PREFIXED


def rule_json(rule: Acl) -> dict[str, object]:
    """One rule with its stable field names."""
    return {
        "principal": rule.principal,
        "permission": word(rule.permission),
        "operation": word(rule.operation),
        "resource_type": word(rule.resource_type),
        "resource_name": rule.resource_name,
        "pattern_type": word(rule.pattern_type),
        "host": rule.host,
    }

"""Rules of the access list as people type and read them."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import product
from typing import Final, NamedTuple

import typer

from logcluster.model.rights import (
    ANY,
    CLUSTER_NAME,
    EVERYBODY,
    OPERATIONS_OF,
    ROLE,
    USER,
    Acl,
    AclOperation,
    PatternType,
    Permission,
    ResourceType,
)

_OF_CLUSTER_FOR_CLIENTS: Final = (
    AclOperation.DESCRIBE,
    AclOperation.CREATE,
    AclOperation.DESCRIBE_CONFIGS,
    AclOperation.IDEMPOTENT_WRITE,
)


class Thing(NamedTuple):
    """What a rule or a question is about."""

    resource_type: ResourceType
    name: str


def word(value: AclOperation | ResourceType | PatternType | Permission) -> str:
    """A value as it is typed and printed: `describe-configs`."""
    return value.name.lower().replace("_", "-")


def principal_of(text: str) -> str:
    """`alice` is `User:alice`; `User:...` and `Role:...` stay.

    Raises:
        typer.BadParameter: there is no name.
    """
    full = text if text.startswith((USER, ROLE)) else USER + text
    if full in (USER, ROLE):
        raise typer.BadParameter(f"{text!r} is not a principal; use a value such as alice, Role:billing or 'User:*'")
    if full == ROLE + ANY:
        raise typer.BadParameter("'Role:*' is not supported; use 'User:*' for everyone")
    return full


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
                f"unknown operation {text!r}; valid operations: {', '.join(map(word, AclOperation))}"
            )
        found[operation] = None
    return list(found)


def things_of(
    topics: Sequence[str] | None,
    groups: Sequence[str] | None,
    transactional_ids: Sequence[str] | None,
    *,
    cluster: bool,
) -> list[Thing]:
    """Everything that was named.

    Raises:
        typer.BadParameter: a name is none.
    """
    found = [Thing(ResourceType.TOPIC, name) for name in topics or ()]
    for thing in found:
        if thing.name.endswith(ANY) and thing.name != ANY:
            start = thing.name.removesuffix(ANY)
            raise typer.BadParameter(
                f"{thing.name!r} is not a valid topic name; to match a prefix, use --topic {start} --prefix"
            )
    found += [Thing(ResourceType.GROUP, name) for name in groups or ()]
    found += [Thing(ResourceType.TRANSACTIONAL_ID, name) for name in transactional_ids or ()]
    if any(not thing.name for thing in found):
        raise typer.BadParameter("a resource name must not be empty; use '*' to match all names")
    return [*found, Thing(ResourceType.CLUSTER, CLUSTER_NAME)] if cluster else found


def pairs_of(operations: Sequence[AclOperation], things: Sequence[Thing]) -> list[tuple[AclOperation, Thing]]:
    """Each operation with each thing that knows it, so that one line can name a consumer's topic and group.

    Raises:
        typer.BadParameter: an operation or a thing is left over.
    """
    pairs = [
        (operation, thing)
        for thing, operation in product(things, operations)
        if operation is AclOperation.ALL or operation in OPERATIONS_OF[thing.resource_type]
    ]
    for operation in operations:
        if all(used is not operation for used, _ in pairs):
            kinds = " or ".join(f"a {kind_text(thing.resource_type)}" for thing in things)
            raise typer.BadParameter(f"--operation {word(operation)} does not apply to {kinds}")
    for thing in things:
        if all(used is not thing for _, used in pairs):
            known = ", ".join(word(one) for one in AclOperation if one in OPERATIONS_OF[thing.resource_type])
            raise typer.BadParameter(
                f"none of the operations applies to a {kind_text(thing.resource_type)}; valid operations: {known}, all"
            )
    return pairs


def pattern_of(thing: Thing, *, is_prefix: bool) -> PatternType:
    """How a rule names the thing.

    Raises:
        typer.BadParameter: it cannot be a beginning.
    """
    if not is_prefix or thing.resource_type is ResourceType.CLUSTER:
        return PatternType.LITERAL
    if thing.name == ANY:
        raise typer.BadParameter("'*' already matches all names; omit --prefix")
    return PatternType.PREFIXED


def kind_text(resource_type: ResourceType) -> str:
    """`transactional id`."""
    return resource_type.name.lower().replace("_", " ")


def thing_text(resource_type: ResourceType, name: str, pattern_type: PatternType = PatternType.LITERAL) -> str:
    """For example "topic orders", "topics billing.*", "every topic", "the cluster"."""
    if resource_type is ResourceType.CLUSTER:
        return "the cluster"
    if name == ANY:
        return f"every {kind_text(resource_type)}"
    if pattern_type is PatternType.PREFIXED:
        return f"{kind_text(resource_type)}s {name}*"
    return f"{kind_text(resource_type)} {name}"


def rule_text(rule: Acl) -> str:
    """`allow User:alice read of topic orders`."""
    what = thing_text(rule.resource_type, rule.resource_name, rule.pattern_type)
    where = "" if rule.host == ANY else f" from {rule.host}"
    return f"{word(rule.permission)} {rule.principal} {word(rule.operation)} on {what}{where}"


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


def rules_for_everybody() -> list[Acl]:
    """What keeps clients going that do not say who they are: all but altering the cluster."""
    things = (ResourceType.TOPIC, ResourceType.GROUP, ResourceType.TRANSACTIONAL_ID)
    of_all = [(AclOperation.ALL, resource_type, ANY) for resource_type in things]
    of_cluster = [(operation, ResourceType.CLUSTER, CLUSTER_NAME) for operation in _OF_CLUSTER_FOR_CLIENTS]
    return [
        Acl(EVERYBODY, ANY, Permission.ALLOW, operation, resource_type, PatternType.LITERAL, name)
        for operation, resource_type, name in (*of_all, *of_cluster)
    ]

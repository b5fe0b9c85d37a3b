"""Reads ACLs from form fields and links, and predicts whether a change locks the caller out. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from logcluster.client.admin.rights import CallerFacts
from logcluster.core.metadata.rights_image import RightsImage
from logcluster.core.rights.authorizer import Authorizer, Question
from logcluster.core.rights.wording import CLIENT_OPERATIONS, word
from logcluster.model.abbreviation import abbreviated
from logcluster.model.errors import InvalidRequest
from logcluster.model.rights import (
    ANY,
    CLUSTER_NAME,
    OPERATIONS_OF,
    Acl,
    AclOperation,
    PatternType,
    Permission,
    ResourceType,
    User,
    kind_text,
)
from logcluster.model.rights_checks import canonical_address, check_new_acl, full_principal


def value_of[Value: (AclOperation, ResourceType, PatternType, Permission)](
    kind: type[Value], text: str, what: str
) -> Value:
    """The reverse of `word`."""
    for value in kind:
        if word(value) == text:
            return value
    raise InvalidRequest(f"{abbreviated(text)!r} is not a valid {what}", hint="choose one from the list")


def operations_for(resource_type: ResourceType) -> list[AclOperation]:
    """The operations that an ACL can name for a type of resource, without `all`."""
    return [operation for operation in OPERATIONS_OF[resource_type] if operation in CLIENT_OPERATIONS]


def resource_of(fields: Mapping[str, str], operations: Iterable[AclOperation]) -> tuple[ResourceType, str]:
    """The resource in a form, which must support the operations."""
    kind = value_of(ResourceType, fields.get("resource_type", ""), "resource type")
    for operation in operations:
        if operation is not AclOperation.ALL and operation not in operations_for(kind):
            raise InvalidRequest(
                f"the operation {word(operation)} does not apply to {kind_text(kind, with_article=True)}",
                hint=f"choose from {', '.join(map(word, operations_for(kind)))}",
            )
    name = CLUSTER_NAME if kind is ResourceType.CLUSTER else fields.get("resource_name", "").strip()
    if not name:
        raise InvalidRequest(f"the name of the {kind_text(kind)} is missing", hint="enter a name, or * for all")
    return kind, name


def new_rules(fields: Mapping[str, str], operation_words: Sequence[str]) -> list[Acl]:
    """One valid ACL for each operation in the form."""
    principal = full_principal(fields.get("principal", "").strip())
    operations = [value_of(AclOperation, text, "operation") for text in dict.fromkeys(operation_words)]
    if not operations:
        raise InvalidRequest("no operation is selected", hint="select at least one")
    kind, name = resource_of(fields, operations)
    pattern = value_of(PatternType, fields.get("pattern_type", ""), "way to match")
    if kind in (ResourceType.CLUSTER, ResourceType.MQTT_TOPIC):  # the form hides the choice
        pattern = PatternType.LITERAL
    permission = value_of(Permission, fields.get("permission", ""), "permission")
    host = canonical_address(fields.get("host", "").strip() or ANY)
    rules = [Acl(principal, host, permission, operation, kind, pattern, name) for operation in operations]
    for rule in rules:
        check_new_acl(rule)
    return rules


def rule_fields(rule: Acl) -> dict[str, str]:
    """An ACL as the fields of a link or form."""
    return {name: value if isinstance(value, str) else word(value) for name, value in rule._asdict().items()}


def exact_rule(fields: Mapping[str, str]) -> Acl:
    """The reverse of `rule_fields`. Every field is required, because an omitted one would match other ACLs."""
    for name in Acl._fields:
        if not fields.get(name):
            raise InvalidRequest(f"the {name.replace('_', ' ')} of the ACL is missing", hint="choose it from the list")
    return Acl(
        fields["principal"],
        fields["host"],
        value_of(Permission, fields["permission"], "permission"),
        value_of(AclOperation, fields["operation"], "operation"),
        value_of(ResourceType, fields["resource_type"], "resource type"),
        value_of(PatternType, fields["pattern_type"], "way to match"),
        fields["resource_name"],
    )


def manages_access(caller: CallerFacts, rules: Iterable[Acl]) -> bool:
    """Whether these ACLs would let the caller list and change users and ACLs, and so undo a change."""
    if caller.is_super or not caller.rights_apply:
        return True
    of_cluster = dict.fromkeys(rule for rule in rules if rule.resource_type is ResourceType.CLUSTER)
    authorizer = Authorizer(RightsImage(users={caller.principal: User(name=caller.principal)}, acls=of_cluster))
    return all(
        authorizer.decide(
            Question(caller.principal, caller.roles, caller.address, operation, ResourceType.CLUSTER, CLUSTER_NAME)
        ).is_allowed
        for operation in (AclOperation.ALTER, AclOperation.DESCRIBE)
    )

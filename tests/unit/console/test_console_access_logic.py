"""The pure parts of the pages for ACLs and quotas."""

from __future__ import annotations

from dataclasses import replace

import pytest

from logcluster.apps.console.pages.acls.rules import exact_rule, manages_access, new_rules, rule_fields
from logcluster.client.admin.rights import CallerFacts
from logcluster.model.errors import InvalidRequest
from logcluster.model.rights import Acl, AclOperation, ResourceType

FORM = {
    "principal": " shop ",
    "permission": "allow",
    "resource_type": "topic",
    "resource_name": "orders",
    "pattern_type": "literal",
}
OPERATOR = CallerFacts(principal="olga", roles=("ops",), is_super=False, address="127.0.0.1", rights_apply=True)
MANAGE = Acl.allow("Role:ops", AclOperation.ALTER, ResourceType.CLUSTER)


def test_a_form_gives_one_rule_for_each_operation() -> None:
    assert new_rules(FORM, ["read", "write", "read"]) == [
        Acl.allow("User:shop", operation, ResourceType.TOPIC, "orders")
        for operation in (AclOperation.READ, AclOperation.WRITE)
    ]
    of_cluster = FORM | {"principal": "Role:ops", "resource_type": "cluster", "pattern_type": "prefixed"}
    assert new_rules(of_cluster, ["alter"]) == [MANAGE]


@pytest.mark.parametrize(
    ("fields", "operations", "said"),
    [
        ({"principal": "user:shop"}, ["read"], "misspelled prefix"),
        ({"principal": ""}, ["read"], "not a principal"),
        ({}, [], "no operation"),
        ({}, ["read", "idempotent-write"], "does not apply to a topic"),
        ({"resource_name": "orders.*"}, ["read"], "not a valid topic name"),
        ({"resource_name": " "}, ["read"], "is missing"),
        ({"permission": ""}, ["read"], "not a valid permission"),
        ({"host": "localhost"}, ["read"], "not a valid IP address"),
    ],
)
def test_a_rule_that_would_not_do_what_it_says_is_refused(
    fields: dict[str, str], operations: list[str], said: str
) -> None:
    with pytest.raises(InvalidRequest, match=said):
        new_rules(FORM | fields, operations)


@pytest.mark.parametrize("name", Acl._fields)
def test_a_rule_is_removed_only_if_it_is_named_completely(name: str) -> None:
    assert exact_rule(rule_fields(MANAGE)) == MANAGE
    with pytest.raises(InvalidRequest, match="is missing"):
        exact_rule(rule_fields(MANAGE) | {name: ""})


def test_losing_the_right_to_manage_access_is_predicted() -> None:
    assert manages_access(OPERATOR, [MANAGE])
    assert not manages_access(OPERATOR, [])
    assert not manages_access(replace(OPERATOR, roles=()), [MANAGE])
    assert not manages_access(OPERATOR, [MANAGE, Acl.deny("User:*", AclOperation.DESCRIBE, ResourceType.CLUSTER)])
    assert manages_access(OPERATOR, [MANAGE, Acl.deny("User:*", AclOperation.ALL, ResourceType.CLUSTER, host="::1")])
    assert manages_access(replace(OPERATOR, is_super=True), [])

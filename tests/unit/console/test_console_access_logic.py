"""The pure parts of the pages for ACLs and quotas."""

from __future__ import annotations

from dataclasses import replace

import pytest

from logcluster.apps.console.fields import Fields, InvalidInput
from logcluster.apps.console.pages.acls.rules import exact_rule, manages_access, new_rules, rule_fields
from logcluster.apps.console.pages.quotas import KINDS, Quota, named_quota, quota_value
from logcluster.client.admin.rights import CallerFacts
from logcluster.model.errors import InvalidRequest
from logcluster.model.rights import QUOTA_NAMES, Acl, AclOperation, QuotaKey, ResourceType
from logcluster.model.rights_checks import check_quota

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
        ({"resource_name": "orders.*"}, ["read"], "not a wildcard"),
        ({"resource_type": "group", "resource_name": "bill*"}, ["read"], "not a wildcard"),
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


@pytest.mark.parametrize("name", QUOTA_NAMES)
def test_a_quota_uses_only_the_fields_of_its_kind_and_its_link_names_it_again(name: str) -> None:
    form = {"quota": name, "user": "*", "client_id": "app", "address": "0:0::1", "topic_prefix": "logs."}
    key, _ = named_quota(Fields(list(form.items())))
    check_quota(key, name, 1.0)
    assert key in (QuotaKey(user="", client_id="app"), QuotaKey(address="::1"), QuotaKey(topic_prefix="logs."))
    quota = Quota(key, name, 1_234_567.0)
    assert named_quota(Fields([(field, text or "") for field, text in quota.fields.items()])) == (key, name)
    assert quota_value(name, quota.number) == quota.value
    assert quota.limit.endswith(KINDS[name].unit)


@pytest.mark.parametrize("user", ["", "User:shop", "role:ops"])
def test_a_quota_for_nobody_is_refused(user: str) -> None:
    with pytest.raises(InvalidInput):
        named_quota(Fields([("user", user), ("topic_prefix", "logs.")]))


@pytest.mark.parametrize("name", ["producer_byte_rate", "request_percentage"])
@pytest.mark.parametrize("text", ["", "0", "-1", "nan", "inf", "fast", pytest.param("9" * 400, id="overflow")])
def test_a_limit_is_a_positive_number(name: str, text: str) -> None:
    with pytest.raises(InvalidInput, match=r"greater than 0|is not a size"):
        quota_value(name, text)

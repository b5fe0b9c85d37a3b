"""`logcluster acl`: what is typed becomes rules, and rules become what is read."""

from __future__ import annotations

import json
from types import SimpleNamespace

import pytest
from fake_rights import FakeRights, use_rights
from typer.testing import CliRunner, Result

from logcluster.cli.app import app
from logcluster.client.admin.rights import AclDecision
from logcluster.model.rights import AclOperation, PatternType, Permission, ResourceType


@pytest.fixture
def rights(monkeypatch: pytest.MonkeyPatch) -> FakeRights:
    found = use_rights(monkeypatch)
    admin = SimpleNamespace(name="admin", is_super=True, roles=(), mechanisms=())
    alice = SimpleNamespace(name="alice", is_super=False, roles=("billing",), mechanisms=())
    found.accounts = {"admin": admin, "alice": alice}
    return found


def run(*words: str) -> Result:
    return CliRunner().invoke(app, ["acl", *words])


def test_one_line_gives_a_consumer_all_that_it_needs(rights: FakeRights) -> None:
    shown = run("add", "alice", "Role:sales", "--operation", "read", "--topic", "orders", "--group", "billing")
    assert shown.exit_code == 0
    assert {(rule.principal, rule.resource_type, rule.resource_name) for rule in rights.rules} == {
        (who, *thing)
        for who in ("User:alice", "Role:sales")
        for thing in ((ResourceType.TOPIC, "orders"), (ResourceType.GROUP, "billing"))
    }
    assert shown.stderr == ""


def test_operations_go_with_the_things_that_know_them(rights: FakeRights) -> None:
    run("add", "alice", "--operation", "read,Write", "--topic", "t.", "--group", "g.", "--prefix", "--deny")
    assert {(rule.operation, rule.resource_type) for rule in rights.rules} == {
        (AclOperation.READ, ResourceType.TOPIC),
        (AclOperation.WRITE, ResourceType.TOPIC),
        (AclOperation.READ, ResourceType.GROUP),
    }
    assert {rule.pattern_type for rule in rights.rules} == {PatternType.PREFIXED}
    assert {rule.permission for rule in rights.rules} == {Permission.DENY}


def test_a_name_that_no_user_has_is_mentioned(rights: FakeRights) -> None:
    shown = run("add", "alise", "User:*", "--operation", "DescribeConfigs", "--cluster", "--host", "10.0.0.7")
    assert shown.exit_code == 0
    assert "no user is named alise;" in shown.stderr
    assert {(rule.operation, rule.host) for rule in rights.rules} == {(AclOperation.DESCRIBE_CONFIGS, "10.0.0.7")}


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (["add", "alice", "--topic", "orders"], "an operation is required"),
        (["add", "alice", "--operation", "read"], "a resource is required"),
        (["add", "alice", "--operation", "raed", "--topic", "x"], "unknown operation 'raed'"),
        (["add", "alice", "--operation", "read", "--topic", "billing.*"], "--topic billing. --prefix"),
        (["add", "alice", "--operation", "read", "--topic", "*", "--prefix"], "already matches all names"),
        (["add", "alice", "--operation", "read", "--topic", ""], "empty"),
        (
            ["add", "alice", "--operation", "read", "--topic", "x", "--transactional-id", "y"],
            "applies to a transactional id",
        ),
        (["add", "alice", "--operation", "idempotent-write", "--topic", "x"], "does not apply to a topic"),
        (["add", "User:", "--operation", "read", "--topic", "x"], "is not a principal"),
        (["add", "user:shop", "--operation", "read", "--topic", "x"], "misspelled prefix; write 'User:shop'"),
        (["add", "ROLE:sales", "--operation", "read", "--topic", "x"], "misspelled prefix; write 'Role:sales'"),
        (["check", "user:shop", "--operation", "read", "--topic", "x"], "misspelled prefix"),
        (["rm"], "at least one filter"),
        (["check", "alice", "--operation", "read"], "an operation and a resource"),
    ],
)
def test_what_means_nothing_is_refused_with_what_to_write(rights: FakeRights, words: list[str], said: str) -> None:
    shown = run(*words)
    assert shown.exit_code == 2
    assert said in " ".join(shown.stderr.split())
    assert not rights.rules


def test_rules_of_a_thing_are_all_that_hold_for_it_and_removing_takes_its_own(rights: FakeRights) -> None:
    for name, more in (("orders", ()), ("or", ("--prefix",)), ("*", ()), ("other", ())):
        run("add", "alice", "--operation", "read", "--topic", name, *more)
    names = [rule["resource_name"] for rule in json.loads(run("ls", "--topic", "orders", "-o", "json").stdout)]
    assert sorted(names) == ["*", "or", "orders"]
    assert run("rm", "--topic", "orders", "--dry-run").exit_code == 0
    assert len(rights.rules) == 4
    assert run("rm", "--topic", "orders").exit_code == 0
    assert sorted(rule.resource_name for rule in rights.rules) == ["*", "or", "other"]
    assert run("rm", "--topic", "orders").exit_code == 3
    assert run("rm", "alice").exit_code == 0
    assert not rights.rules


def test_removing_a_permission_of_all_users_takes_it_from_anonymous_clients_too(rights: FakeRights) -> None:
    run("add", "User:*", "anonymous", "--operation", "read", "--topic", "news")
    run("add", "User:*", "anonymous", "--operation", "write", "--topic", "news", "--deny")
    run("add", "anonymous", "--operation", "read", "--topic", "prices")
    assert run("rm", "User:*", "--yes").exit_code == 0
    assert {(rule.principal, rule.permission.name, rule.resource_name) for rule in rights.rules} == {
        ("User:anonymous", "DENY", "news"),
        ("User:anonymous", "ALLOW", "prices"),
    }


def test_check_says_which_rule_decides(rights: FakeRights) -> None:
    run("add", "Role:billing", "--operation", "read,write", "--topic", "bill", "--prefix")
    allowed = run("check", "alice", "--operation", "read", "--topic", "bills")
    assert allowed.exit_code == 0
    assert "allow Role:billing read on topics bill*" in allowed.stdout
    refused = run("check", "alice", "--operation", "read,delete", "--topic", "bills")
    assert refused.exit_code == 1
    assert "acl add User:alice --operation delete --topic bills" in refused.stderr
    run("add", "User:*", "--operation", "read", "--topic", "bills", "--deny")
    denied = run("check", "alice", "--operation", "read", "--topic", "bills", "-o", "json")
    assert denied.exit_code == 1
    (answer,) = json.loads(denied.stdout)
    assert answer["allowed"] is False
    assert answer["rule"] == {
        "principal": "User:*", "permission": "deny", "operation": "read", "resource_type": "topic",
        "resource_name": "bills", "pattern_type": "literal", "host": "*",
    }  # fmt: skip


def test_check_suggests_no_acl_for_a_denial_that_has_another_reason(rights, monkeypatch):
    async def check_acl(*_, **__):
        return AclDecision(
            is_allowed=False, rule=None, reason="this node requires authentication", has_other_cause=True
        )

    monkeypatch.setattr(type(rights), "check_acl", check_acl)
    shown = run("check", "anonymous", "--operation", "read", "--topic", "orders")
    assert shown.exit_code == 1 and "requires authentication" in shown.stdout and "acl add" not in shown.stderr


def test_check_of_the_current_user_names_that_user(rights):
    shown = run("check", "--operation", "write", "--topic", "orders")
    assert "bob lacks the write permission on topic orders" in shown.stderr
    assert "acl add User:bob --operation write --topic orders" in shown.stderr


@pytest.mark.parametrize("words", [["consume", "--topic", "x"], ["read", "--topic", "x", "--cluster"]])
def test_only_operations_that_an_acl_can_name_are_offered(rights, words):
    said = run("add", "alice", "--operation", *words).stderr
    assert "valid operations" in said and "cluster-action" not in said


def test_a_rule_that_was_added_with_a_misspelled_prefix_is_removed_as_it_was_typed(rights: FakeRights) -> None:
    assert run("add", "User:user:shop", "--operation", "read", "--topic", "x").exit_code == 0
    assert len(json.loads(run("ls", "user:shop", "-o", "json").stdout)) == 1
    assert run("rm", "user:shop", "--yes").exit_code == 0
    assert not rights.rules


def test_mqtt_filters_are_added_checked_listed_and_removed(rights: FakeRights) -> None:
    own = "d/${client_id}/#"
    assert run("add", "alice", "--operation", "read", "--mqtt-topic", own, "--mqtt-topic", "other").exit_code == 0
    asked = ("check", "alice", "--operation", "read", "--mqtt-topic", "d/lamp/+")
    assert f"on MQTT topic {own}" in run(*asked, "--client-id", "lamp").stdout
    assert run(*asked, "--client-id", "door").exit_code == 1
    listed = json.loads(run("ls", "--mqtt-topic", "d/lamp/x", "-o", "json").stdout)
    assert [(row["resource_type"], row["resource_name"]) for row in listed] == [("mqtt-topic", own)]
    assert run("add", "alice", "--operation", "read", "--mqtt-topic", "d/", "--prefix").exit_code == 2
    assert run("rm", "--mqtt-topic", own, "--yes").exit_code == 0
    assert [rule.resource_name for rule in rights.rules] == ["other"]

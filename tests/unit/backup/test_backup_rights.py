"""Restored rights take effect together, and never leave a cluster without its administrator."""

from __future__ import annotations

from dataclasses import replace

import pytest
from support.core.controller_bench import Bench

from logcluster.apps.backup.state import rights
from logcluster.core.controller.rights_requests import CreateUser, ImportRights, QuotaChange
from logcluster.core.metadata.records import AclRecord, UserRecord
from logcluster.model.errors import ClusterAuthorizationFailed, InvalidRequest, Overloaded
from logcluster.model.rights import (
    Acl,
    AclOperation,
    OldPassword,
    PatternType,
    Permission,
    QuotaKey,
    ResourceType,
    ScramVerifier,
    User,
)

READ = Acl("User:alice", "*", Permission.ALLOW, AclOperation.READ, ResourceType.TOPIC, PatternType.PREFIXED, "orders.")


def password(salt):
    keys = {"stored_key": bytes(32), "server_key": bytes(32)}
    return (ScramVerifier(mechanism="SCRAM-SHA-256", salt=salt, iterations=4096, **keys),)


ALICE = CreateUser(name="alice", verifiers=password(b"alice"), roles=("reader",))
BACKUP = ImportRights(
    users=(ALICE, CreateUser(name="root", verifiers=password(b"old"), is_super=True)),
    acls=(READ,),
    quotas=(QuotaChange(QuotaKey(user="alice"), "producer_byte_rate", 1024.0),),
    certificates={"ab" * 32: 0},
)


@pytest.fixture
def bench():
    return Bench(demands_proof_of_nodes=True)


def rights_of(bench):
    return bench.controller.state.image.rights


def test_everything_is_added_once(bench):
    assert bench.do(replace(BACKUP, validate_only=True)).was_open
    assert rights_of(bench).is_open
    bench.do(BACKUP)
    restored = rights_of(bench)
    assert replace(restored.users["alice"], credentials_epoch=0) == User(
        name="alice", verifiers=ALICE.verifiers, roles=("reader",)
    )
    assert (list(restored.acls), len(restored.quotas), restored.blocked_certificates) == (
        [READ],
        1,
        BACKUP.certificates,
    )
    assert bench.do(BACKUP).kept_users == ()
    assert rights_of(bench) is restored


def test_the_operator_keeps_password_and_privileges(bench):
    bench.do(CreateUser(name="alice", verifiers=password(b"operator")))
    before = rights_of(bench).users["alice"]
    assert bench.do(BACKUP).kept_users == ("alice",)
    assert rights_of(bench).users["alice"] == before
    assert rights_of(bench).users["root"].is_super


def test_the_first_users_need_a_super_user_and_node_authentication(bench):
    with pytest.raises(InvalidRequest, match="super user"):
        bench.do(replace(BACKUP, users=(ALICE,)))
    with pytest.raises(InvalidRequest, match="authentication is disabled"):
        Bench(demands_proof_of_nodes=False).do(replace(BACKUP, validate_only=True))


def test_limits_apply(bench, monkeypatch):
    monkeypatch.setattr("logcluster.core.controller.rights.USERS_MAX", 1)
    with pytest.raises(Overloaded, match="2 users"):
        bench.do(BACKUP)


def test_users_share_the_last_of_several_requests(monkeypatch):
    monkeypatch.setattr(rights, "METADATA_BATCH_RECORDS_MAX", 3)
    users = [UserRecord(user=User(name=name, is_super=name == "root")) for name in ("alice", "root")]
    acls = [AclRecord(acl=READ._replace(resource_name=name)) for name in "ab"]
    requests = rights.RightsRestore(None, [*users, *acls])._requests
    assert [(len(item.acls), [user.name for user in item.users]) for item in requests] == [
        (1, []),
        (1, ["root", "alice"]),
    ]


def test_mqtt_acls_are_imported(bench):
    acl = Acl.allow("User:alice", AclOperation.READ, ResourceType.MQTT_TOPIC, "d/${user}/#")
    bench.do(ImportRights(acls=(acl,)))
    assert list(rights_of(bench).acls) == [acl]


MIRRORED = replace(BACKUP, standby_source="east", principal="operator")


@pytest.fixture
def standby(bench):
    """A cluster with a read-only topic, and without users."""
    for broker_id in range(3):
        bench.join(broker_id, demands_proof_of_nodes=True)
        bench.beat(broker_id, demands_proof_of_nodes=True)
    bench.topic(**{"standby.source": "east"})
    return bench


def test_a_standby_keeps_the_connections_of_an_old_password(standby):
    standby.do(CreateUser(name="operator", verifiers=password(b"operator")))
    standby.do(MIRRORED)
    before = rights_of(standby).users["alice"]
    new = (replace(ALICE.verifiers[0], stored_key=b"n" * 32),)
    rotated = replace(ALICE, verifiers=new, old_password=OldPassword(verifiers=ALICE.verifiers, until_ms=5))
    for _ in range(2):
        standby.do(replace(MIRRORED, users=(rotated, replace(rotated, name="bob"))))
        alice, bob = (rights_of(standby).users[name] for name in ("alice", "bob"))
        assert alice.old_password.credentials_epoch == before.credentials_epoch != alice.credentials_epoch
        assert bob.old_password.credentials_epoch != bob.credentials_epoch
    standby.do(replace(MIRRORED, users=(replace(rotated, old_password=None),)))
    assert rights_of(standby).users["alice"] == replace(alice, old_password=None)


def test_a_standby_replaces_and_removes_mirrored_rights(standby):
    standby.do(CreateUser(name="operator", verifiers=password(b"operator")))
    standby.do(MIRRORED)
    first = rights_of(standby)
    standby.do(MIRRORED)
    assert rights_of(standby) is first

    standby.do(replace(MIRRORED, users=(replace(ALICE, roles=()),), quotas=(BACKUP.quotas[0]._replace(value=5.0),)))
    assert rights_of(standby).users["alice"] == replace(first.users["alice"], roles=())  # still logged in
    assert list(rights_of(standby).quotas.values()) == [{"producer_byte_rate": 5.0}]
    standby.do(replace(MIRRORED, users=(replace(ALICE, verifiers=password(b"new")),)))
    assert rights_of(standby).users["alice"].credentials_epoch > first.users["alice"].credentials_epoch

    removal = ImportRights(
        standby_source="east",
        principal="operator",
        deleted_users=("alice", "root", "absent"),
        deleted_acls=(READ,),
        quotas=(BACKUP.quotas[0]._replace(value=None),),
        unblocked_fingerprints=tuple(BACKUP.certificates),
    )
    with pytest.raises(InvalidRequest, match="only a standby"):
        standby.do(replace(removal, standby_source=""))
    standby.do(removal)
    left = rights_of(standby)
    assert list(left.users) == ["operator"]
    assert not (left.acls or left.quotas or left.blocked_certificates)


def test_mirrored_rights_cannot_lock_the_follower_out(standby):
    with pytest.raises(InvalidRequest, match="lock its follower out"):
        standby.do(MIRRORED)
    standby.do(CreateUser(name="operator", verifiers=password(b"operator")))
    standby.do(ALICE)
    before = rights_of(standby).users["operator"]
    with pytest.raises(ClusterAuthorizationFailed, match="super user"):
        standby.do(replace(MIRRORED, principal="alice"))
    namesake = CreateUser(name="operator", verifiers=password(b"source"))
    assert standby.do(replace(MIRRORED, users=(namesake,))).kept_users == ("operator",)
    standby.do(replace(MIRRORED, deleted_users=("operator",)))
    assert rights_of(standby).users["operator"] == before


def test_a_stale_follower_mirrors_no_rights(standby):
    with pytest.raises(InvalidRequest, match="no topic has"):
        standby.do(replace(MIRRORED, users=(), standby_source="east.old"))

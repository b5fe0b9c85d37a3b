"""Kafka's tools read and change the rules, the users and the quotas of the cluster."""

from __future__ import annotations

import hashlib
from typing import Any

import pytest
from kafka_cluster import Cluster
from kafka_messages import ask

from logcluster.broker.requests.access import Access
from logcluster.broker.requests.rights import RightsRequests
from logcluster.core.controller.rights_requests import CreateAcls
from logcluster.core.rights import scram
from logcluster.model.caller import THIS_NODE
from logcluster.model.rights import Acl, AclOperation, PatternType, Permission, QuotaKey, ResourceType
from logcluster.protocols.kafka.admin.acls import CREATE_ACLS, DELETE_ACLS, DESCRIBE_ACLS, AclRequests
from logcluster.protocols.kafka.admin.client_quotas import (
    ALTER_CLIENT_QUOTAS,
    DESCRIBE_CLIENT_QUOTAS,
    ClientQuotaRequests,
)
from logcluster.protocols.kafka.admin.scram_users import ALTER_SCRAM, DESCRIBE_SCRAM, ScramUserRequests

ANY, MATCH = 1, 2
ALL, READ, WRITE, DESCRIBE = 2, 3, 4, 8
DENY, ALLOW = 2, 3
LITERAL, PREFIXED = 3, 4
TOPIC, GROUP, CLUSTER, TOKEN = 2, 3, 4, 6

Creation = CREATE_ACLS.request.AclCreation
Filter = DELETE_ACLS.request.DeleteAclsFilter


class Rights:
    """A cluster, and what is served of its rights."""

    def __init__(self) -> None:
        self.cluster = Cluster()
        rights = RightsRequests(lambda: self.cluster.image, access=Access())
        kinds = (AclRequests, ScramUserRequests, ClientQuotaRequests)
        self.served = tuple(one for kind in kinds for one in kind(self.cluster.requests, rights).served())

    async def ask(self, api: Any, version: int, **fields: Any) -> Any:
        return await ask(api, self.served, version, **fields)

    async def described(self, version: int = 3, **wanted: Any) -> list[tuple[Any, ...]]:
        fields = {
            "resource_type_filter": ANY,
            "resource_name_filter": None,
            "pattern_type_filter": ANY,
            "principal_filter": None,
            "host_filter": None,
            "operation": ANY,
            "permission_type": ANY,
        }
        answer = await self.ask(DESCRIBE_ACLS, version, **fields | wanted)
        assert (answer.error_code, answer.error_message) == (0, None)
        return [
            (one.resource_type, one.resource_name, acl.principal, acl.host, acl.operation, acl.permission_type)
            for one in answer.resources
            for acl in one.acls
        ]

    async def alter_user(self, deletions: Any = (), upsertions: Any = ()) -> list[tuple[str, int]]:
        answer = await self.ask(ALTER_SCRAM, 0, deletions=list(deletions), upsertions=list(upsertions))
        return [(one.user, one.error_code) for one in answer.results]


@pytest.fixture
def rights() -> Rights:
    return Rights()


def creation(principal: str, name: str, operation: int, kind: int = TOPIC, pattern: int = LITERAL) -> Any:
    return Creation(
        resource_type=kind,
        resource_name=name,
        resource_pattern_type=pattern,
        principal=principal,
        host="*",
        operation=operation,
        permission_type=ALLOW,
    )


@pytest.mark.parametrize("version", range(1, 4))
async def test_rules_are_made_found_and_removed(rights: Rights, version: int) -> None:
    wanted = [
        creation("User:alice", "orders", READ),
        creation("User:alice", "orders", CLUSTER_ACTION := 9),
        creation("User:ANONYMOUS", "pub", READ, pattern=PREFIXED),
        creation("User:bob", "shop", READ, TOKEN),
        creation("User:bob", "shop", READ, GROUP),
    ]
    assert CLUSTER_ACTION
    answer = await rights.ask(CREATE_ACLS, version, creations=wanted)
    assert [one.error_code for one in answer.results] == [0, 42, 0, 42, 0]
    assert answer.results[0].error_message is None and "node" in answer.results[1].error_message
    anonymous = Acl(
        "User:anonymous", "*", Permission.ALLOW, AclOperation.READ, ResourceType.TOPIC, PatternType.PREFIXED, "pub"
    )
    assert anonymous in rights.cluster.image.rights.acls

    alice = (TOPIC, "orders", "User:alice", "*", READ, ALLOW)
    nobody = (TOPIC, "pub", "User:ANONYMOUS", "*", READ, ALLOW)
    bob = (GROUP, "shop", "User:bob", "*", READ, ALLOW)
    assert sorted(await rights.described(version)) == [alice, nobody, bob]
    assert await rights.described(version, principal_filter="User:ANONYMOUS") == [nobody]
    assert await rights.described(version, resource_type_filter=GROUP) == [bob]
    assert await rights.described(version, resource_type_filter=TOKEN) == []
    by_name: dict[str, Any] = {"resource_type_filter": TOPIC, "resource_name_filter": "public"}
    assert await rights.described(version, **by_name, pattern_type_filter=MATCH) == [nobody]
    assert await rights.described(version, **by_name, pattern_type_filter=LITERAL) == []

    def wanted_gone(principal: str, kind: int = ANY) -> Any:
        return Filter(
            resource_type_filter=kind,
            resource_name_filter=None,
            pattern_type_filter=ANY,
            principal_filter=principal,
            host_filter=None,
            operation=ANY,
            permission_type=ANY,
        )

    filters = [wanted_gone("User:ANONYMOUS"), wanted_gone("User:bob", 99), wanted_gone("User:alice")]
    answer = await rights.ask(DELETE_ACLS, version, filters=filters)
    found = [(one.error_code, [acl.principal for acl in one.matching_acls]) for one in answer.filter_results]
    assert found == [(0, ["User:ANONYMOUS"]), (42, []), (0, ["User:alice"])]
    assert await rights.described(version) == [bob]


def upsertion(name: str, mechanism: int = 1, password: str = "pass") -> Any:
    salt, digest = b"salt" * 4, {1: "sha256", 2: "sha512"}.get(mechanism, "sha256")
    return ALTER_SCRAM.request.ScramCredentialUpsertion(
        name=name,
        mechanism=mechanism,
        iterations=4096,
        salt=salt,
        salted_password=hashlib.pbkdf2_hmac(digest, password.encode(), salt, 4096),
    )


def deletion(name: str, mechanism: int = 1) -> Any:
    return ALTER_SCRAM.request.ScramCredentialDeletion(name=name, mechanism=mechanism)


async def test_users_get_passwords_and_lose_them(rights: Rights) -> None:
    assert await rights.alter_user(upsertions=[upsertion("root"), upsertion("root", 2)]) == [("root", 0)]
    (root,) = rights.cluster.image.rights.users.values()
    assert root.is_super, "the first one is"
    assert list(root.verifiers) == [
        scram.verifier_of("pass", mechanism, salt=b"salt" * 4, iterations=4096) for mechanism in scram.MECHANISMS
    ]
    assert await rights.alter_user(upsertions=[upsertion("eve")]) == [("eve", 0)]
    assert await rights.alter_user([deletion("root", 2)], [upsertion("eve", password="other")]) == [
        ("root", 0),
        ("eve", 0),
    ]

    async def described(*names: str) -> list[tuple[Any, ...]]:
        users = [DESCRIBE_SCRAM.request.UserName(name=name) for name in names] or None
        answer = await rights.ask(DESCRIBE_SCRAM, 0, users=users)
        return [
            (one.user, one.error_code, [(info.mechanism, info.iterations) for info in one.credential_infos])
            for one in answer.results
        ]

    assert await described() == [("eve", 0, [(1, 4096)]), ("root", 0, [(1, 4096)])]
    assert await described("eve", "nobody", "root", "root") == [
        ("eve", 0, [(1, 4096)]),
        ("nobody", 91, []),
        ("root", 92, []),
    ]
    assert await rights.alter_user([deletion("eve")]) == [("eve", 0)]
    assert [name for name, *_ in await described()] == ["root"]


async def test_what_is_wrong_with_one_user_harms_no_other(rights: Rights) -> None:
    wanted = [upsertion("root"), upsertion("twice"), upsertion("twice"), upsertion("odd", 7), upsertion("")]
    answer = await rights.alter_user([deletion("nobody")], wanted)
    assert answer == [("nobody", 91), ("root", 0), ("twice", 92), ("odd", 33), ("", 93)]
    assert list(rights.cluster.image.rights.users) == ["root"]


def entity(kind: Any, **names: str | None) -> list[Any]:
    return [kind(entity_type=name.replace("_", "-"), entity_name=value) for name, value in names.items()]


@pytest.mark.parametrize("version", range(2))
async def test_quotas_are_set_found_and_removed(rights: Rights, version: int) -> None:
    entry = ALTER_CLIENT_QUOTAS.request.EntryData

    async def alter(names: dict[str, str | None], key: str, value: float | None, **more: Any) -> int:
        operation = entry.OpData(key=key, value=value or 0.0, remove=value is None)
        asked = entry(entity=entity(entry.EntityData, **names), ops=[operation])
        answer = await rights.ask(ALTER_CLIENT_QUOTAS, version, entries=[asked], validate_only=False, **more)
        (result,) = answer.entries
        assert {one.entity_type.replace("-", "_"): one.entity_name for one in result.entity} == names
        return int(result.error_code)

    assert await alter({"user": "alice"}, "producer_byte_rate", 1e6) == 0
    assert await alter({"user": "alice", "client_id": None}, "consumer_byte_rate", 2e6) == 0
    assert await alter({"user": None}, "request_percentage", 50.0) == 0
    assert await alter({"ip": "10.0.0.7"}, "connection_creation_rate", 5.0) == 0
    assert await alter({"user": "ANONYMOUS"}, "producer_byte_rate", 1.0) == 0
    assert await alter({"user": "alice"}, "no_such_rate", 1.0) == 42
    assert await alter({"planet": "earth"}, "producer_byte_rate", 1.0) == 42
    quotas = rights.cluster.image.rights.quotas
    assert quotas[QuotaKey(user="alice", client_id="")] == {"consumer_byte_rate": 2e6}
    assert quotas[QuotaKey(user="anonymous")] == {"producer_byte_rate": 1.0}

    async def described(*components: tuple[str, int, str | None], strict: bool = False) -> list[Any]:
        kind = DESCRIBE_CLIENT_QUOTAS.request.ComponentData
        wanted = [kind(entity_type=name, match_type=how, match=match) for name, how, match in components]
        answer = await rights.ask(DESCRIBE_CLIENT_QUOTAS, version, components=wanted, strict=strict)
        assert answer.error_code == 0
        found = [
            ({one.entity_type: one.entity_name for one in each.entity}, {one.key: one.value for one in each.values})
            for each in answer.entries
        ]
        return sorted(found, key=str)

    alice = {"user": "alice"}, {"producer_byte_rate": 1e6}
    each_client = {"user": "alice", "client-id": None}, {"consumer_byte_rate": 2e6}
    everybody = {"user": None}, {"request_percentage": 50.0}
    nobody = {"user": "ANONYMOUS"}, {"producer_byte_rate": 1.0}
    address = {"ip": "10.0.0.7"}, {"connection_creation_rate": 5.0}
    assert len(await described()) == 5
    assert await described(("user", 0, "alice")) == sorted([alice, each_client], key=str)
    assert await described(("user", 0, "alice"), strict=True) == [alice]
    assert await described(("user", 1, None), strict=True) == [everybody]
    assert await described(("user", 2, None), strict=True) == sorted([alice, everybody, nobody], key=str)
    assert await described(("ip", 2, None)) == [address]

    assert await alter({"user": "alice"}, "producer_byte_rate", None) == 0
    assert await described(("user", 0, "alice"), strict=True) == []


async def test_a_filter_that_means_nothing_is_refused(rights: Rights) -> None:
    kind = DESCRIBE_CLIENT_QUOTAS.request.ComponentData
    for component in (kind("planet", 2, None), kind("user", 7, None), kind("user", 0, None), kind("user", 1, "x")):
        answer = await rights.ask(DESCRIBE_CLIENT_QUOTAS, 1, components=[component], strict=False)
        assert answer.error_code == 42


async def test_kafkas_tools_neither_see_nor_change_mqtt_acls(rights: Rights) -> None:
    of_mqtt = Acl.deny("User:alice", AclOperation.READ, ResourceType.MQTT_TOPIC, "*")
    wanted = [creation("User:alice", "orders", READ), creation("User:alice", "a", READ, int(ResourceType.MQTT_TOPIC))]
    answer = await rights.ask(CREATE_ACLS, 3, creations=wanted)
    assert [one.error_code for one in answer.results] == [0, 42]
    assert await rights.cluster.requests.change(THIS_NODE, CreateAcls(acls=(of_mqtt,))) == (None,)
    assert [one[1] for one in await rights.described()] == ["orders"]
    anything = {"pattern_type_filter": ANY, "operation": ANY, "permission_type": ANY}
    anything_else = {"resource_name_filter": None, "principal_filter": None, "host_filter": None}
    filters = [Filter(resource_type_filter=kind, **anything, **anything_else) for kind in (ANY, 100)]
    answer = await rights.ask(DELETE_ACLS, 3, filters=filters)
    assert [(one.error_code, len(one.matching_acls)) for one in answer.filter_results] == [(0, 1), (42, 0)]
    assert list(rights.cluster.image.rights.acls) == [of_mqtt]

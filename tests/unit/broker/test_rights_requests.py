"""Requests about users and rights: how they travel, when they are known, and what callers are told."""

from __future__ import annotations

from typing import Any

import pytest
from support.broker.admin_node import read_request

from logcluster.broker.requests.access import Access
from logcluster.broker.requests.admin import forwarding
from logcluster.broker.requests.admin.catalog import operation_of
from logcluster.broker.requests.admin.rights import CREATE_ACLS
from logcluster.broker.requests.rights import Explanation, RightsRequests
from logcluster.core.controller.rights_requests import (
    AlterQuotas,
    AlterUser,
    BlockCertificates,
    CreateAcls,
    CreateUser,
    CreateUserResult,
    DeleteAcls,
    DeletedAcls,
    DeleteUser,
    QuotaChange,
)
from logcluster.core.metadata.image import EMPTY
from logcluster.core.metadata.records import (
    AclRecord,
    BlockedCertificateRecord,
    FeatureLevelRecord,
    QuotaRecord,
    UserRecord,
)
from logcluster.model.acl_filters import AclFilter
from logcluster.model.caller import NOBODY, Caller
from logcluster.model.errors import InvalidRequest, NotReady, UserNotFound
from logcluster.model.rights import (
    Acl,
    AclOperation,
    PatternType,
    Permission,
    QuotaKey,
    ResourceType,
    ScramVerifier,
    User,
)
from logcluster.wire.gen.logcluster.v1 import rights_pb2 as pb

VERIFIER = ScramVerifier(mechanism="SCRAM-SHA-256", salt=b"s", iterations=4096, stored_key=b"k", server_key=b"v")
READ = Acl("User:alice", "*", Permission.ALLOW, AclOperation.READ, ResourceType.TOPIC, PatternType.PREFIXED, "orders.")
DENIED = READ._replace(permission=Permission.DENY, principal="Role:guests", resource_name="orders.secret")
KEY = QuotaKey(user="alice", client_id="")
FINGERPRINT = "a" * 64
RULED, _ = EMPTY.apply(
    [
        FeatureLevelRecord(feature_level=2),
        UserRecord(user=User(name="root", is_super=True)),
        UserRecord(user=User(name="alice", verifiers=(VERIFIER,), roles=("guests",))),
        AclRecord(acl=READ),
        AclRecord(acl=DENIED),
        QuotaRecord(key=KEY, name="producer_byte_rate", value=5.0),
        BlockedCertificateRecord(fingerprint=FINGERPRINT, expires_ms=7),
    ],
    offset=1,
    term=1,
)
ALICE = Caller("alice", "lane", "10.0.0.7", "test")
ROOT = ALICE._replace(principal="root")


def is_visible(image: Any, request: Any, result: Any) -> bool:
    return operation_of(request).is_visible(request, result, image)


TRIPS: list[tuple[Any, Any]] = [
    (CreateUser(name="a", verifiers=(VERIFIER,), is_super=True, roles=("r",)), CreateUserResult(is_super=True)),
    (
        AlterUser(
            name="a",
            verifiers=(VERIFIER,),
            remove_mechanisms=("SCRAM-SHA-512",),
            is_super=False,
            add_roles=("a",),
            remove_roles=("b",),
        ),
        None,
    ),
    (AlterUser(name="a"), None),
    (DeleteUser(name="a", opens_cluster=True), None),
    (CreateAcls(acls=(READ, DENIED)), (None, None)),
    (
        DeleteAcls(filters=(AclFilter(), AclFilter(*READ), AclFilter(resource_name="x", is_match=True))),
        (DeletedAcls((READ, DENIED)), DeletedAcls(()), DeletedAcls(())),
    ),
    (
        AlterQuotas(changes=(QuotaChange(KEY, "a", 5.0), QuotaChange(QuotaKey(), "b", None)), validate_only=True),
        None,
    ),
    (BlockCertificates(certificates={FINGERPRINT: 7}, unblock=True), None),
]


@pytest.mark.parametrize(("request_", "result"), TRIPS)
async def test_what_is_passed_on_stays_what_it_is(request_: Any, result: Any) -> None:
    asked = []

    class Channel:
        def unary_unary(self, path: str, **_codec: Any) -> Any:
            async def call(message: Any, **_options: Any) -> Any:
                asked.append((path, read_request(message)))
                return operation_of(request_).codec.write_result(result)

            return call

    channel: Any = Channel()
    assert await forwarding.send(channel, request_, timeout_s=1) == result
    assert asked == [(f"/logcluster.v1.RightsService/{type(request_).__name__}", request_)]


def test_a_refused_rule_is_refused_where_it_was_passed_on_from() -> None:
    message = CREATE_ACLS.codec.write_result((None, InvalidRequest("no")))
    nothing, error = CREATE_ACLS.codec.read_result(message)
    assert nothing is None and isinstance(error, InvalidRequest) and error.message == "no"


@pytest.mark.parametrize(
    "message",
    [
        pb.CreateAclsRequest(acls=[pb.Acl(principal="User:a")]),
        pb.CreateAclsRequest(acls=[pb.Acl(**{**READ._asdict(), "operation": 1})]),
        pb.DeleteAclsRequest(filters=[pb.AclFilter(operation=99)]),  # type: ignore[arg-type]
        pb.BlockCertificatesRequest(
            certificates=[
                pb.BlockedCertificate(fingerprint="a"),
                pb.BlockedCertificate(fingerprint="a", expires_ms=1),
            ]
        ),
    ],
)
def test_messages_that_say_nothing_are_refused(message: Any) -> None:
    with pytest.raises(InvalidRequest):
        read_request(message)


@pytest.mark.parametrize(
    ("request_", "result", "before", "after"),
    [
        (CreateUser(name="alice"), None, False, True),
        (DeleteUser(name="alice"), None, True, False),
        (AlterUser(name="alice", verifiers=(VERIFIER,), add_roles=("guests",), is_super=False), None, False, True),
        (AlterUser(name="alice", remove_mechanisms=("SCRAM-SHA-256",)), None, False, False),
        (AlterUser(name="alice", remove_roles=("guests",)), None, False, False),
        (AlterUser(name="alice", is_super=True), None, False, False),
        (CreateAcls(acls=(READ, READ._replace(host=""))), (None, InvalidRequest("no")), False, True),
        (DeleteAcls(filters=(AclFilter(),)), (DeletedAcls((READ,)),), True, False),
        (AlterQuotas(changes=(QuotaChange(KEY, "producer_byte_rate", 5.0),)), None, False, True),
        (AlterQuotas(changes=(QuotaChange(KEY, "producer_byte_rate", None),)), None, True, False),
        (BlockCertificates(certificates={FINGERPRINT: 7}), None, False, True),
        (BlockCertificates(certificates={FINGERPRINT: 0}, unblock=True), None, True, False),
    ],
)
def test_a_change_is_answered_when_it_is_known_here(request_: Any, result: Any, before: bool, after: bool) -> None:
    assert [is_visible(image, request_, result) for image in (EMPTY, RULED)] == [before, after]


def asked(image: Any = RULED) -> RightsRequests:
    return RightsRequests(lambda: image, access=Access(rights=lambda: image.rights))


def test_rules_are_found_by_filter() -> None:
    assert asked().acls(ROOT, AclFilter()) == [DENIED, READ]
    assert asked().acls(ROOT, AclFilter(resource_name="orders.new", is_match=True)) == [READ]


@pytest.mark.parametrize(
    ("caller", "principal", "name", "answer"),
    [
        (ALICE, "", "orders.new", (True, READ, "an ACL for User:alice allows it")),
        (ALICE, "", "orders.secret", (False, DENIED, "an ACL for Role:guests denies it")),
        (ALICE, "", "bills", (False, None, "no ACL allows it")),
        (ROOT, "User:alice", "orders.new", (True, READ, "an ACL for User:alice allows it")),
        (ROOT, "Role:guests", "orders.secret", (False, DENIED, "an ACL for Role:guests denies it")),
        (ROOT, "Role:guests", "orders.new", (False, None, "no ACL allows it")),
        (
            ALICE,
            "",
            "__timers",
            (False, None, "the topic contains records of all topics, and no ACL allows reading topic '*'", True),
        ),
        (ROOT, "User:root", "bills", (True, None, "root is a super user")),
        (
            NOBODY,
            "",
            "bills",
            (False, None, "no ACL allows it for anonymous clients; `User:*` admits only authenticated ones"),
        ),
        (
            ALICE._replace(is_node=True),
            "",
            "bills",
            (True, None, "the caller is a cluster node, and nodes have full access"),
        ),
    ],
)
def test_it_says_who_may_do_what_and_why(caller: Caller, principal: str, name: str, answer: Any) -> None:
    found = asked().explain(caller, AclOperation.READ, ResourceType.TOPIC, name, principal=principal)
    assert found == Explanation(*answer)


def test_the_address_of_the_caller_counts_when_it_asks_about_itself() -> None:
    image, _ = RULED.apply([AclRecord(acl=READ._replace(host="10.0.0.8", resource_name="b"))], offset=2, term=1)
    question = (AclOperation.READ, ResourceType.TOPIC, "b")
    assert not asked(image).explain(ALICE, *question).is_allowed
    assert asked(image).explain(ALICE._replace(address="10.0.0.8"), *question).is_allowed
    assert asked(image).explain(ALICE, *question, host="10.0.0.8").is_allowed


def test_without_users_everybody_may_do_everything() -> None:
    image, _ = EMPTY.apply([FeatureLevelRecord(feature_level=2)], offset=1, term=1)
    answer = asked(image).explain(NOBODY, AclOperation.READ, ResourceType.TOPIC, "x")
    assert answer.is_allowed and "no users" in answer.reason


@pytest.mark.parametrize("principal", ["alice", "User:", "Role:"])
def test_a_principal_that_is_none(principal: str) -> None:
    with pytest.raises(InvalidRequest, match="not a valid principal"):
        asked().explain(ROOT, AclOperation.READ, ResourceType.TOPIC, "x", principal=principal)


def test_a_node_without_metadata_says_so() -> None:
    with pytest.raises(NotReady):
        asked(EMPTY).users(ROOT)


async def test_users_are_described_without_what_verifies_them() -> None:
    from types import SimpleNamespace

    from logcluster.protocols.grpc.rights_service import RightsServicer

    nothing: Any = None
    service = RightsServicer(nothing, asked(), lambda: 0)
    context: Any = SimpleNamespace(caller=ROOT)
    described = await service.DescribeUsers(pb.DescribeUsersRequest(), context)
    assert [user.name for user in described.users] == ["alice", "root"]
    assert described.users[0].mechanisms == [pb.UserMechanism(mechanism="SCRAM-SHA-256", iterations=4096)]
    with pytest.raises(UserNotFound):
        await service.DescribeUsers(pb.DescribeUsersRequest(names=["root", "bob"]), context)
    quotas = await service.DescribeQuotas(pb.DescribeQuotasRequest(), context)
    (quota,) = quotas.quotas
    assert (quota.entity.user, quota.entity.HasField("client_id"), quota.entity.HasField("address")) == (
        "alice",
        True,
        False,
    )
    blocked = await service.ListBlockedCertificates(pb.ListBlockedCertificatesRequest(), context)
    assert blocked.certificates == [pb.BlockedCertificate(fingerprint=FINGERPRINT, expires_ms=7)]


@pytest.mark.parametrize("has_user", [False, True])
def test_rules_stored_in_kafkas_spelling_never_allow_anonymous_callers_anything(has_user: bool) -> None:
    stored = READ._replace(principal="User:ANONYMOUS")
    records: list[Any] = [
        AclRecord(acl=stored),
        AclRecord(acl=READ._replace(principal="User:anonymous", resource_name="public")),
        AclRecord(acl=stored._replace(permission=Permission.DENY, resource_name="public")),
        *[UserRecord(user=User(name="ANONYMOUS"))] * has_user,
    ]
    requests = asked(RULED.apply(records, offset=2, term=1)[0])
    read = (AclOperation.READ, ResourceType.TOPIC)
    assert not requests.explain(NOBODY, *read, "orders.new").is_allowed
    assert requests.explain(NOBODY, *read, "public").is_allowed is has_user
    assert requests.explain(ROOT, *read, "orders.new", principal="User:ANONYMOUS").is_allowed is has_user


def test_a_change_in_kafkas_spelling_is_found_as_it_was_stored() -> None:
    stored, given = READ._replace(principal="User:anonymous"), READ._replace(principal="User:ANONYMOUS")
    quota = QuotaRecord(key=QuotaKey(user="anonymous"), name="producer_byte_rate", value=5.0)
    image, _ = RULED.apply([AclRecord(acl=stored), quota], offset=2, term=1)
    assert asked(image).acls(ROOT, AclFilter(principal=given.principal)) == [stored]
    assert is_visible(image, CreateAcls(acls=(given,)), (None,))
    change = QuotaChange(QuotaKey(user="ANONYMOUS"), quota.name, quota.value)
    assert is_visible(image, AlterQuotas(changes=(change,)), None)

"""Admin calls for users and rights: what travels, and what a repeated one means after an unknown outcome."""

from __future__ import annotations

from typing import Any

import pytest
from support.client.fake_cluster import FakeCluster, lost

from logcluster.client.admin.rights import open_for_everybody
from logcluster.model import errors
from logcluster.model.rights import Acl, QuotaKey, ResourceType
from logcluster.wire.gen.logcluster.v1 import rights_pb2 as pb


class Answering(FakeCluster):
    """Answers requests about rights in this order, with messages or errors."""

    def __init__(self, *outcomes: Any) -> None:
        super().__init__()
        self.outcomes = list(outcomes)
        self.asked: list[Any] = []

    def __getattr__(self, name: str) -> Any:
        if not hasattr(pb, f"{name[1:]}Request"):
            raise AttributeError(name)
        return self._answer

    def _answer(self, _broker_id: int, request: Any) -> Any:
        self.asked.append(request)
        outcome = self.outcomes.pop(0)
        if isinstance(outcome, Exception):
            raise outcome
        return outcome


async def test_the_password_does_not_travel_and_its_salt_is_new_each_time() -> None:
    cluster = Answering(pb.CreateUserResponse(is_super=True), pb.AlterUserResponse())
    async with cluster.client() as client:
        assert await client.admin.create_user("root", "correct horse", roles=["a"])
        await client.admin.set_password("root", "correct horse")
    assert b"correct" not in cluster.asked[0].SerializeToString() + cluster.asked[1].SerializeToString()
    assert [verifier.mechanism for verifier in cluster.asked[0].verifiers] == ["SCRAM-SHA-256", "SCRAM-SHA-512"]
    assert len({verifier.salt for request in cluster.asked for verifier in request.verifiers}) == 4


async def test_a_user_without_password_who_is_there_after_an_unknown_outcome_was_created() -> None:
    described = pb.DescribeUsersResponse(users=[pb.UserDescription(name="a", is_super=True)])
    cluster = Answering(lost(), errors.UserExists(), described)
    async with cluster.client() as client:
        assert await client.admin.create_user("a")


async def test_a_user_with_another_password_is_somebody_elses() -> None:
    cluster = Answering(lost(), errors.UserExists())
    async with cluster.client() as client:
        with pytest.raises(errors.UserExists):
            await client.admin.create_user("a", "b")


async def test_rights_that_apply_after_an_unknown_outcome_tell_of_the_first_user() -> None:
    cluster = Answering(lost(), errors.ClusterAuthorizationFailed())
    async with cluster.client() as client:
        with pytest.raises(errors.RequestTimedOut) as caught:
            await client.admin.create_user("a", "b")
    assert "connect as that user" in caught.value.hint


async def test_a_user_who_is_gone_after_an_unknown_outcome_was_deleted() -> None:
    cluster = Answering(lost(), errors.UserNotFound(), errors.UserNotFound())
    async with cluster.client() as client:
        await client.admin.delete_user("a")
        with pytest.raises(errors.UserNotFound):
            await client.admin.delete_user("a")


async def test_fingerprints_are_taken_as_openssl_writes_them() -> None:
    cluster = Answering(pb.BlockCertificatesResponse())
    async with cluster.client() as client:
        await client.admin.block_certificates({"AA:0B": 5})
    assert cluster.asked[0].certificates == [pb.BlockedCertificate(fingerprint="aa0b", expires_ms=5)]


@pytest.mark.parametrize(
    "ask",
    [
        lambda admin: admin.create_acls([Acl.allow("User:a", "READ", ResourceType.TOPIC, "x")]),
        lambda admin: admin.create_acls([{"principal": "User:a"}]),
        lambda admin: admin.acls(operation="READ"),
        lambda admin: admin.delete_acls(resource_type="TOPIC"),
        lambda admin: admin.check_acl("READ", ResourceType.TOPIC, "x"),
        lambda admin: admin.set_quotas({QuotaKey(user="a"): {"producer_byte_rate": "5"}}),
        lambda admin: admin.set_quotas({"a": {"producer_byte_rate": 5}}),
    ],
)
async def test_values_of_a_wrong_type_are_named_before_anybody_is_asked(ask: Any) -> None:
    cluster = Answering()
    async with cluster.client() as client:
        with pytest.raises(errors.InvalidRequest, match="invalid ACL, ACL filter or quota"):
            await ask(client.admin)
    assert cluster.asked == []


async def test_one_role_is_a_list_of_one() -> None:
    cluster = Answering(pb.CreateUserResponse())
    async with cluster.client() as client:
        await client.admin.create_user("a", roles="billing")
    assert cluster.asked[0].roles == ["billing"]


async def test_keeping_a_cluster_open_covers_every_resource_type() -> None:
    created: list[Acl] = []

    async def create(acls: list[Acl]) -> None:
        created.extend(acls)

    assert await open_for_everybody(create, []) == created
    assert {acl.resource_type for acl in created} == set(ResourceType)

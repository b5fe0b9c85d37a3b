"""Access keys: how the controller stores them, and how they are encrypted."""

from __future__ import annotations

from dataclasses import replace

import pytest
from support.core.controller_bench import Bench

from logcluster.broker.authentication.key_seals import NO_SEALS, KeySeals, key_id_of
from logcluster.core.controller.rights_requests import (
    AddAccessKey,
    AlterUser,
    CreateUser,
    DeleteAccessKey,
    DeleteUser,
    ImportRights,
    ResealAccessKeys,
)
from logcluster.model.errors import InvalidRequest, UserNotFound
from logcluster.model.limits import ACCESS_KEYS_PER_USER_MAX
from logcluster.model.rights import AccessKey
from logcluster.runtime.entropy import SystemEntropy

OLD, NEW = "o" * 32, "n" * 32


def seals(*secrets: str) -> KeySeals:
    return KeySeals(secrets, SystemEntropy().random_id)


def key(number: int) -> AccessKey:
    return seals(OLD).new_key("alice", key_id_of(bytes([number])), 0)


def cluster() -> Bench:
    bench = Bench(demands_proof_of_nodes=True)
    bench.do(CreateUser(name="root"))
    bench.do(CreateUser(name="alice"))
    return bench


def keys_of(bench: Bench, name: str = "alice") -> tuple[AccessKey, ...]:
    return bench.image.rights.users[name].access_keys


def test_a_retried_creation_finds_the_key_of_the_first_attempt() -> None:
    bench, first = cluster(), key(1)
    assert bench.do(AddAccessKey(user="alice", key=first)) == first
    assert bench.do(AddAccessKey(user="alice", key=key(1))) == first
    assert keys_of(bench) == (first,)
    with pytest.raises(InvalidRequest, match="already exists"):
        bench.do(AddAccessKey(user="root", key=key(1)))
    with pytest.raises(UserNotFound):
        bench.do(AddAccessKey(user="nobody", key=key(2)))


def test_a_user_has_a_limited_number_of_keys_which_end_with_the_user() -> None:
    bench, keys = cluster(), [key(number) for number in range(ACCESS_KEYS_PER_USER_MAX)]
    for one in keys:
        bench.do(AddAccessKey(user="alice", key=one))
    with pytest.raises(InvalidRequest, match="at most 5"):
        bench.do(AddAccessKey(user="alice", key=key(99)))
    assert bench.do(DeleteAccessKey(user="root", key_id=keys[0].key_id)) is None
    assert bench.do(DeleteAccessKey(user="alice", key_id=keys[0].key_id)) == keys[0]
    bench.do(AlterUser(name="alice", add_roles=("billing",)))
    assert keys_of(bench) == tuple(keys[1:])
    bench.do(DeleteUser(name="alice"))
    bench.do(CreateUser(name="alice", access_keys=(keys[1],)))
    assert keys_of(bench) == ()


def test_an_import_brings_the_valid_keys_of_new_users_only() -> None:
    bench, first = cluster(), key(1)
    users = (CreateUser(name="alice", access_keys=(key(2),)), CreateUser(name="bob", access_keys=(first,)))
    assert bench.do(ImportRights(users=users)).kept_users == ()
    assert (keys_of(bench), keys_of(bench, "bob")) == ((), (first,))
    other = key(3)
    for wrong in (first, replace(other, key_id="a/b"), replace(other, seals=()), replace(other, seals=(bytes(2_000),))):
        with pytest.raises(InvalidRequest, match=r"already exists|malformed"):
            bench.do(ImportRights(users=(CreateUser(name="carol", access_keys=(wrong,)),)))


def test_resealing_does_not_bring_a_deleted_key_back() -> None:
    bench, kept, deleted = cluster(), key(1), key(2)
    bench.do(AddAccessKey(user="alice", key=kept))
    replacements = {one: replace(one, seals=(b"new",)) for one in (kept, deleted)}
    bench.do(ResealAccessKeys(keys={"alice": replacements, "gone": replacements}))
    assert keys_of(bench) == (replacements[kept],)


def test_a_resealed_key_opens_with_either_cluster_secret() -> None:
    first = key(1)
    secret = seals(OLD).secret_of("alice", first)
    assert secret is not None
    assert (len(secret), secret.isalnum()) == (40, True)
    assert (seals(NEW).secret_of("alice", first), seals(NEW).resealed("alice", first)) == (None, None)
    both = seals(NEW, OLD).resealed("alice", first)
    assert both is not None
    assert {seals(OLD).secret_of("alice", both), seals(NEW).secret_of("alice", both)} == {secret}
    assert seals(NEW, OLD).resealed("alice", both) is None


def test_a_seal_opens_only_unchanged_and_for_its_own_key_and_user() -> None:
    first = key(1)
    (seal,) = first.seals
    assert seals(OLD).secret_of("root", first) is None
    for changed in (replace(first, key_id=key(2).key_id), *(replace(first, seals=(seal[:end],)) for end in (9, -1))):
        assert seals(OLD).secret_of("alice", changed) is None


def test_a_cluster_without_a_secret_refuses_access_keys_with_a_hint() -> None:
    with pytest.raises(InvalidRequest) as refused:
        NO_SEALS.new_key("alice", key_id_of(b""), 0)
    assert "security.secret_file" in refused.value.hint

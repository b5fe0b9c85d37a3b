"""A client whose cluster knows users, rules, quotas and blocked certificates, and nothing else."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from types import SimpleNamespace
from typing import Any, Self

import pytest

from logcluster.cli import connection
from logcluster.client.admin.rights import AclDecision
from logcluster.core.metadata.rights_image import RightsImage
from logcluster.core.rights.authorizer import Authorizer, Question
from logcluster.model.acl_filters import AclFilter
from logcluster.model.errors import UserExists, UserNotFound
from logcluster.model.rights import USER, Acl, AclOperation, QuotaKey, ResourceType, User


class FakeRights:
    """`client.admin` as far as it is about rights; `calls` names what changed something, in order."""

    def __init__(self) -> None:
        self.accounts: dict[str, SimpleNamespace] = {}
        self.passwords: dict[str, str | None] = {}
        self.rules: dict[Acl, None] = {}
        self.limits: dict[QuotaKey, dict[str, float]] = {}
        self.blocked: dict[str, int] = {}
        self.calls: list[str] = []
        self.refusal: Exception | None = None
        """Of the next user."""

    async def who_am_i(self) -> SimpleNamespace:
        return SimpleNamespace(principal="bob", rights_apply=True, is_super=False)

    async def users(self) -> list[SimpleNamespace]:
        return list(self.accounts.values())

    async def create_user(
        self, name: str, password: str | None = None, *, superuser: bool = False, roles: tuple[str, ...] = ()
    ) -> bool:
        self.calls.append("create_user")
        if self.refusal is not None:
            raise self.refusal
        if name in self.accounts:
            raise UserExists(f"there is a user {name!r}")
        is_super = superuser or not self.accounts
        mechanisms = () if password is None else ("SCRAM-SHA-256",)
        self.accounts[name] = SimpleNamespace(
            name=name, is_super=is_super, roles=roles, mechanisms=mechanisms, old_password_until_ms=None
        )
        self.passwords[name] = password
        return is_super

    async def set_password(self, name: str, password: str, *, keep_old_ms: int = 0) -> None:
        self._account(name).old_password_until_ms = keep_old_ms or None
        self.passwords[name] = password

    async def alter_user(
        self,
        name: str,
        *,
        superuser: bool | None = None,
        add_roles: tuple[str, ...] = (),
        remove_roles: tuple[str, ...] = (),
    ) -> None:
        user = self._account(name)
        user.is_super = user.is_super if superuser is None else superuser
        user.roles = tuple(role for role in dict.fromkeys((*user.roles, *add_roles)) if role not in remove_roles)

    async def delete_user(self, name: str, *, open_cluster: bool = False) -> None:
        self._account(name)
        self.calls.append(f"delete_user open_cluster={open_cluster}")
        del self.accounts[name]

    def _account(self, name: str) -> SimpleNamespace:
        if name not in self.accounts:
            raise UserNotFound(f"there is no user {name!r}")
        return self.accounts[name]

    async def create_acls(self, acls: Iterable[Acl]) -> None:
        self.calls.append("create_acls")
        self.rules |= dict.fromkeys(acls)

    async def acls(self, *, is_match: bool = False, **wanted: Any) -> list[Acl]:
        return [rule for rule in self.rules if _fits(rule, wanted, is_match=is_match)]

    async def delete_acls(self, **wanted: Any) -> list[Acl]:
        gone = [rule for rule in self.rules if _fits(rule, wanted, is_match=False)]
        for rule in gone:
            del self.rules[rule]
        return gone

    async def check_acl(
        self,
        operation: AclOperation,
        resource_type: ResourceType,
        resource_name: str,
        *,
        principal: str = "",
        host: str = "",
        client_id: str = "",
    ) -> AclDecision:
        users = {
            user.name: User(name=user.name, is_super=user.is_super, roles=user.roles) for user in self.accounts.values()
        }
        question = Question(principal.removeprefix(USER), (), host, operation, resource_type, resource_name, client_id)
        decision = Authorizer(RightsImage(users=users, acls=self.rules)).decide(question)
        return AclDecision(is_allowed=decision.is_allowed, rule=decision.rule, reason="the rules say so")

    async def set_quotas(
        self, changes: Mapping[QuotaKey, Mapping[str, float | None]], *, validate_only: bool = False
    ) -> None:
        for key, values in () if validate_only else changes.items():
            merged = {**self.limits.get(key, {}), **values}
            self.limits[key] = {name: value for name, value in merged.items() if value is not None}

    async def quotas(self) -> dict[QuotaKey, dict[str, float]]:
        return {key: values for key, values in self.limits.items() if values}

    async def block_certificates(self, fingerprints: Mapping[str, int]) -> None:
        self.blocked |= fingerprints

    async def unblock_certificates(self, fingerprints: Iterable[str]) -> None:
        for fingerprint in fingerprints:
            del self.blocked[fingerprint]

    async def blocked_certificates(self) -> dict[str, int]:
        return dict(self.blocked)


def _fits(rule: Acl, wanted: Mapping[str, Any], *, is_match: bool) -> bool:
    return AclFilter(**wanted, is_match=is_match).matches(rule)


class FakeClient(SimpleNamespace):
    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        pass


def use_rights(monkeypatch: pytest.MonkeyPatch) -> FakeRights:
    """Let commands meet this cluster, whoever they say they are."""
    fake = FakeRights()
    monkeypatch.setattr(connection, "open_client", lambda settings: FakeClient(admin=fake))
    return fake

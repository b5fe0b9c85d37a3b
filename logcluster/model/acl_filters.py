"""Which rules of the access list are meant."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from logcluster.model.principals import acl_principal_key, resolved_principal
from logcluster.model.rights import ANY, Acl, AclOperation, PatternType, Permission, ResourceType, User


class AclFilter(NamedTuple):
    """A filter for ACLs. A field that is None matches any value."""

    principal: str | None = None
    host: str | None = None
    permission: Permission | None = None
    operation: AclOperation | None = None
    resource_type: ResourceType | None = None
    pattern_type: PatternType | None = None
    resource_name: str | None = None
    is_match: bool = False
    """Every rule that holds for a thing called `resource_name`, instead of those that have just that name."""

    def matches(self, acl: Acl) -> bool:
        """Is the rule meant?"""
        return (
            (self.principal is None or acl_principal_key(self.principal) == acl_principal_key(acl.principal))
            and self.host in (None, acl.host)
            and self.permission in (None, acl.permission)
            and self.operation in (None, acl.operation)
            and self.resource_type in (None, acl.resource_type)
            and self.pattern_type in (None, acl.pattern_type)
            and self._is_named(acl)
        )

    def select(self, acls: Iterable[Acl], users: Mapping[str, User]) -> list[Acl]:
        """The rules that match, by the principal as given or as resolved."""
        resolved = self._replace(principal=self.principal and resolved_principal(self.principal, users))
        is_alias = resolved != self
        return [acl for acl in acls if self.matches(acl) or (is_alias and resolved.matches(acl))]

    def _is_named(self, acl: Acl) -> bool:
        name = self.resource_name
        if name is None or acl.resource_name == name:
            return True
        if not self.is_match:
            return False
        if acl.pattern_type is PatternType.PREFIXED:
            return name.startswith(acl.resource_name)
        return acl.resource_name == ANY

"""The blocking `RightsAdmin`, written by `scripts/generate-sync`; never edited."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from logcluster.client.admin.rights import AclDecision, CallerFacts, RightsAdmin as _RightsAdmin, UserFacts
from logcluster.model.rights import Acl, AclOperation, PatternType, Permission, QuotaKey, ResourceType
from logcluster.sync.blocking import Blocking


class BlockingRightsAdmin(Blocking, of=_RightsAdmin):
    """Users, access lists, quotas, blocked certificates."""

    _target: _RightsAdmin

    def who_am_i(self) -> CallerFacts:
        """Who this client is to the cluster.

        Raises:
            UnsupportedVersion: the broker is of a version without users.
        """
        return self._wait(self._target.who_am_i())

    def create_user(
        self, name: str, password: str | None = None, *, superuser: bool = False, roles: Iterable[str] = ()
    ) -> bool:
        """Create a user; returns whether it is a super user, as the first one always is.

        From the first user on, who has no right gets nothing in: connect as that user to go on.

        Args:
            password: None for somebody who comes in by certificate or token.
            roles: rules for `Role:NAME` hold for the user.

        Raises:
            UserExists, UnacceptableCredential: it was not created.
            InvalidRequest: the first user, and some node cannot tell nodes from others yet; says what to set.
        """
        return self._wait(self._target.create_user(name, password, superuser=superuser, roles=roles))

    def set_password(self, name: str, password: str) -> None:
        """Give a user another password; whoever came in by the old one has to come in again.

        Raises:
            UserNotFound, UnacceptableCredential: nothing was changed.
        """
        self._wait(self._target.set_password(name, password))

    def alter_user(
        self,
        name: str,
        *,
        superuser: bool | None = None,
        add_roles: Iterable[str] = (),
        remove_roles: Iterable[str] = (),
    ) -> None:
        """Change what a user is.

        Raises:
            UserNotFound: there is none.
            InvalidRequest: it is the last super user, and was not to be one any more.
        """
        self._wait(self._target.alter_user(name, superuser=superuser, add_roles=add_roles, remove_roles=remove_roles))

    def delete_user(self, name: str, *, open_cluster: bool = False) -> None:
        """Delete a user, and end its connections; rules for it stay.

        Args:
            open_cluster: also the last user, after which everybody may do everything again.

        Raises:
            UserNotFound: there is none.
            InvalidRequest: it is the last super user.
        """
        self._wait(self._target.delete_user(name, open_cluster=open_cluster))

    def users(self, names: Iterable[str] = ()) -> list[UserFacts]:
        """All users in order of name, or those that are named.

        Raises:
            UserNotFound: one that is named is not there.
        """
        return self._wait(self._target.users(names))

    def create_acls(self, acls: Iterable[Acl]) -> None:
        """Add rules; one that is there already is no error.

        Raises:
            InvalidRequest: one of them could never hold. The others are added.
        """
        self._wait(self._target.create_acls(acls))

    def delete_acls(
        self,
        *,
        principal: str | None = None,
        host: str | None = None,
        permission: Permission | None = None,
        operation: AclOperation | None = None,
        resource_type: ResourceType | None = None,
        pattern_type: PatternType | None = None,
        resource_name: str | None = None,
        is_match: bool = False,
    ) -> list[Acl]:
        """Remove all rules that are so, and return them; arguments as for `acls`. Without any, all rules go."""
        return self._wait(
            self._target.delete_acls(
                principal=principal,
                host=host,
                permission=permission,
                operation=operation,
                resource_type=resource_type,
                pattern_type=pattern_type,
                resource_name=resource_name,
                is_match=is_match,
            )
        )

    def acls(
        self,
        *,
        principal: str | None = None,
        host: str | None = None,
        permission: Permission | None = None,
        operation: AclOperation | None = None,
        resource_type: ResourceType | None = None,
        pattern_type: PatternType | None = None,
        resource_name: str | None = None,
        is_match: bool = False,
    ) -> list[Acl]:
        """All rules that are so; what is None does not matter.

        Args:
            is_match: every rule that holds for a thing called `resource_name`, not only those of just that name.
        """
        return self._wait(
            self._target.acls(
                principal=principal,
                host=host,
                permission=permission,
                operation=operation,
                resource_type=resource_type,
                pattern_type=pattern_type,
                resource_name=resource_name,
                is_match=is_match,
            )
        )

    def check_acl(
        self,
        operation: AclOperation,
        resource_type: ResourceType,
        resource_name: str,
        *,
        principal: str = "",
        host: str = "",
    ) -> AclDecision:
        """Say whether somebody may do something, and which rule decides.

        Args:
            principal: `User:NAME` or `Role:NAME`; by default who is asking.
            host: the address it would come from.
        """
        return self._wait(
            self._target.check_acl(operation, resource_type, resource_name, principal=principal, host=host)
        )

    def set_quotas(
        self, changes: Mapping[QuotaKey, Mapping[str, float | None]], *, validate_only: bool = False
    ) -> None:
        """Change quotas, together; None takes one back.

        Raises:
            InvalidRequest: one of them makes no sense; nothing was changed.
        """
        self._wait(self._target.set_quotas(changes, validate_only=validate_only))

    def quotas(self) -> dict[QuotaKey, dict[str, float]]:
        """All quotas, by whom they are for."""
        return self._wait(self._target.quotas())

    def block_certificates(self, fingerprints: Mapping[str, int]) -> None:
        """Shut out certificates, and end the connections of whoever showed them.

        Args:
            fingerprints: SHA-256, each with the time in ms since 1970 at which the certificate ends; 0: unknown.
        """
        self._wait(self._target.block_certificates(fingerprints))

    def unblock_certificates(self, fingerprints: Iterable[str]) -> None:
        """Let certificates in again."""
        self._wait(self._target.unblock_certificates(fingerprints))

    def blocked_certificates(self) -> dict[str, int]:
        """When they end, by fingerprint; 0: unknown."""
        return self._wait(self._target.blocked_certificates())

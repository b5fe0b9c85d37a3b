"""Reads users, ACLs, quotas and blocked certificates from this node's metadata. Changes go through `admin`."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import NamedTuple

from logcluster.broker.requests.access import Access, Operation
from logcluster.core.controller.old_passwords import OLD_PASSWORD_FEATURE_LEVEL
from logcluster.core.metadata.image import MetadataImage
from logcluster.core.metadata.rights_image import RightsImage
from logcluster.core.mqtt.reasons import MqttError
from logcluster.core.mqtt.topics import check_filter
from logcluster.core.rights.authorizer import Question, reads_waiting_records
from logcluster.model.acl_filters import AclFilter
from logcluster.model.caller import ANONYMOUS, Caller
from logcluster.model.errors import InvalidRequest, NotReady
from logcluster.model.principals import resolved_principal
from logcluster.model.rights import (
    PLACEHOLDERS,
    ROLE,
    USER,
    Acl,
    AclOperation,
    Permission,
    QuotaKey,
    ResourceType,
    User,
)


class Explanation(NamedTuple):
    """Whether a principal may perform an operation, and why."""

    is_allowed: bool
    rule: Acl | None
    reason: str
    has_other_cause: bool = False
    """The denial does not come from the ACLs on this resource."""


class RightsRequests:
    """Authorizes and runs the requests that describe users, ACLs, quotas and blocked certificates.

    Args:
        image: returns this node's current metadata.
    """

    def __init__(self, image: Callable[[], MetadataImage], *, access: Access) -> None:
        self._image = image
        self._access = access

    def users(self, caller: Caller) -> Mapping[str, User]:
        """All users, by name."""
        return self._readable(caller).users

    @property
    def keeps_old_passwords(self) -> bool:
        """Whether every controller knows `AlterUser.keep_old_password_ms`. An older one would ignore it."""
        return self._image().feature_level >= OLD_PASSWORD_FEATURE_LEVEL

    def acls(self, caller: Caller, acl_filter: AclFilter) -> list[Acl]:
        """The rules that a filter matches, in order."""
        rights = self._readable(caller)
        return sorted(acl_filter.select(rights.acls, rights.users))

    def quotas(self, caller: Caller) -> Mapping[QuotaKey, Mapping[str, float]]:
        """All quotas."""
        return self._readable(caller, Operation.DESCRIBE_CLUSTER_CONFIG).quotas

    def blocked_certificates(self, caller: Caller) -> Mapping[str, int]:
        """When they end, by fingerprint; 0: unknown."""
        return self._readable(caller).blocked_certificates

    def explain(
        self,
        caller: Caller,
        operation: AclOperation,
        resource_type: ResourceType,
        resource_name: str,
        *,
        principal: str = "",
        host: str = "",
        client_id: str = "",
    ) -> Explanation:
        """Say whether somebody may do something; everybody may ask about itself.

        Args:
            principal: `User:NAME` or `Role:NAME`; empty: the caller.
            host: the address it would come from; empty: that of the caller, or for others one that no rule names.
            client_id: the value of `${client_id}` in ACLs on MQTT topics.

        Raises:
            InvalidRequest: the principal is none, or the MQTT topic filter is not valid.
        """
        if resource_type is ResourceType.MQTT_TOPIC:
            _check_mqtt_filter(resource_name)
        if principal:
            principal = resolved_principal(principal, self._image().rights.users)
        if principal and principal != USER + caller.principal:
            rights = self._readable(caller)
            name, roles = _parts(principal)
        else:
            self._access.check(caller, Operation.AUTHENTICATE)
            rights = self._known()
            name, roles, host = caller.principal, caller.roles, host or caller.address
            if caller.is_node:
                return Explanation(True, None, "the caller is a cluster node, and nodes have full access")
        question = Question(name, roles, host, operation, resource_type, resource_name, client_id)
        is_allowed, rule = self._access.explain(question)
        if self._access.must_authenticate(name):
            return Explanation(False, None, "this node requires authentication", has_other_cause=True)
        if rights.is_open:
            return Explanation(True, None, "the cluster has no users yet, so all clients have full access")
        if is_allowed and (operation, resource_type) == (AclOperation.READ, ResourceType.TOPIC):
            reader = Caller(name, "", host, "", roles=roles)
            if (lockout := self._access.lockout(reader, resource_name)) is not None:
                return Explanation(False, None, lockout.message, has_other_cause=True)
        if not is_allowed and rule is None and reads_waiting_records(question):
            reason = "the topic contains records of all topics, and no ACL allows reading topic '*'"
            return Explanation(False, None, reason, has_other_cause=True)
        return Explanation(is_allowed, rule, _reason(question, is_allowed, rule))

    def _readable(self, caller: Caller, operation: Operation = Operation.DESCRIBE_CLUSTER) -> RightsImage:
        self._access.check(caller, operation)
        return self._known()

    def _known(self) -> RightsImage:
        image = self._image()
        if not image.offset:
            raise NotReady(
                "this node has not loaded the cluster metadata yet", hint="retry later, or connect to another broker"
            )
        return image.rights


def _check_mqtt_filter(name: str) -> None:
    try:
        check_filter(name.encode())
    except MqttError as error:
        raise InvalidRequest(error.message, hint="give a topic name, or a filter without $share/NAME/") from None
    if any(level in PLACEHOLDERS for level in name.split("/")):
        raise InvalidRequest("a check cannot contain a placeholder", hint="give the topic as a client would send it")


def _parts(principal: str) -> tuple[str, tuple[str, ...]]:
    """Name and roles of a principal; a role is asked about as somebody who has nothing else."""
    if principal.startswith(USER) and principal != USER:
        return principal.removeprefix(USER), ()
    if principal.startswith(ROLE) and principal != ROLE:
        return "", (principal.removeprefix(ROLE),)
    raise InvalidRequest(f"{principal!r} is not a valid principal", hint="use the form 'User:NAME' or 'Role:NAME'")


def _reason(question: Question, is_allowed: bool, rule: Acl | None) -> str:
    if rule is not None:
        verb = "denies" if rule.permission is Permission.DENY else "allows"
        return f"an ACL for {rule.principal} {verb} it"
    if is_allowed:
        return f"{question.principal} is a super user"
    if question.principal == ANONYMOUS:
        return "no ACL allows it for anonymous clients; `User:*` admits only authenticated ones"
    return "no ACL allows it"

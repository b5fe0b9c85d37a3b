"""DescribeAcls, CreateAcls and DeleteAcls. The cluster's ACLs have the same form as Kafka's.

Kafka's clients know no ACLs on MQTT topics, so these requests neither show nor change them.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from enum import IntEnum
from typing import Any, Final, cast

from logcluster.broker.requests.admin import AdminRequests
from logcluster.broker.requests.rights import RightsRequests
from logcluster.core.controller.rights_requests import CreateAcls, DeleteAcls, DeletedAcls
from logcluster.model.acl_filters import AclFilter
from logcluster.model.caller import Caller
from logcluster.model.errors import InvalidRequest, LogClusterError
from logcluster.model.rights import Acl, AclOperation, PatternType, Permission, ResourceType
from logcluster.protocols.kafka.codec.messages import MessageApi
from logcluster.protocols.kafka.errors import error_fields
from logcluster.protocols.kafka.principals import from_kafka, to_kafka
from logcluster.protocols.kafka.requests import Served

DESCRIBE_ACLS: Final = MessageApi("DescribeAcls", (1, 3))
CREATE_ACLS: Final = MessageApi("CreateAcls", (1, 3))
DELETE_ACLS: Final = MessageApi("DeleteAcls", (1, 3))
ANY: Final = 1
"""In a filter, as a type, an operation or a permission."""
MATCH: Final = 2
"""In a filter, as a type of pattern: every rule that holds for a thing of this name."""
OTHER_RESOURCES: Final = frozenset({6, 7})
"""Delegation tokens and users, which no rule is about here."""


class AclRequests:
    """Handles Kafka's ACL requests.

    Args:
        changes: sends changes to the active controller.
        rights: reads the current ACLs.
    """

    def __init__(self, changes: AdminRequests, rights: RightsRequests) -> None:
        self._changes = changes
        self._rights = rights

    def served(self) -> tuple[Served, ...]:
        """What is answered here."""
        return (
            DESCRIBE_ACLS.served(self.describe),
            CREATE_ACLS.served(self.create),
            DELETE_ACLS.served(self.delete),
        )

    async def describe(self, request: Any, caller: Caller) -> Any:
        """The rules that a filter matches, by what they are about."""
        wanted = _filter(request, request.resource_type_filter)
        found = self._rights.acls(caller, wanted or AclFilter())
        resource = DESCRIBE_ACLS.response.DescribeAclsResource
        things: dict[tuple[ResourceType, str, PatternType], list[Any]] = {}
        for acl in found if wanted is not None else ():
            thing = acl.resource_type, acl.resource_name, acl.pattern_type
            things.setdefault(thing, []).append(
                resource.AclDescription(
                    principal=to_kafka(acl.principal),
                    host=acl.host,
                    operation=int(acl.operation),
                    permission_type=int(acl.permission),
                )
            )
        return DESCRIBE_ACLS.response(
            **error_fields(None),
            resources=[
                resource(resource_type=int(kind), resource_name=name, pattern_type=int(pattern), acls=acls)
                for (kind, name, pattern), acls in things.items()
            ],
        )

    async def create(self, request: Any, caller: Caller) -> Any:
        """Add rules; one that cannot be harms no other."""
        wanted = [_try_acl(asked) for asked in request.creations]
        acls = [acl for acl in wanted if isinstance(acl, Acl)]
        errors = iter(await self._change(caller, CreateAcls(acls=tuple(acls)), len(acls)))
        result = CREATE_ACLS.response.AclCreationResult
        return CREATE_ACLS.response(
            results=[result(**error_fields(next(errors) if isinstance(acl, Acl) else acl)) for acl in wanted]
        )

    async def delete(self, request: Any, caller: Caller) -> Any:
        """Remove every rule that a filter matches."""
        result = DELETE_ACLS.response.DeleteAclsFilterResult
        wanted = [_try_filter(asked) for asked in request.filters]
        filters = [one for one in wanted if isinstance(one, AclFilter)]
        deleted = iter(await self._change(caller, DeleteAcls(filters=tuple(filters)), len(filters)))
        results: list[Any] = []
        for one in wanted:
            found = next(deleted) if isinstance(one, AclFilter) else one
            error = found if isinstance(found, LogClusterError) else None
            acls = found.acls if isinstance(found, DeletedAcls) else ()
            results.append(result(**error_fields(error), matching_acls=[_deleted(acl) for acl in acls]))
        return DELETE_ACLS.response(filter_results=results)

    async def _change(self, caller: Caller, change: CreateAcls | DeleteAcls, count: int) -> Sequence[Any]:
        """What became of each part; an answer has no room for an error of the whole request."""
        if not count:
            return ()
        try:
            return cast(tuple[Any, ...], await self._changes.change(caller, change))
        except LogClusterError as error:
            return [error] * count


def _deleted(acl: Acl) -> Any:
    return DELETE_ACLS.response.DeleteAclsFilterResult.DeleteAclsMatchingAcl(
        **error_fields(None),
        resource_type=int(acl.resource_type),
        resource_name=acl.resource_name,
        pattern_type=int(acl.pattern_type),
        principal=to_kafka(acl.principal),
        host=acl.host,
        operation=int(acl.operation),
        permission_type=int(acl.permission),
    )


def _try_acl(asked: Any) -> Acl | LogClusterError:
    try:
        return Acl(
            principal=from_kafka(asked.principal),
            host=asked.host,
            permission=_number(Permission, asked.permission_type),
            operation=_number(AclOperation, asked.operation),
            resource_type=_number(ResourceType, asked.resource_type),
            pattern_type=_number(PatternType, asked.resource_pattern_type),
            resource_name=asked.resource_name,
        )
    except LogClusterError as error:
        return error


def _try_filter(asked: Any) -> AclFilter | LogClusterError | None:
    try:
        return _filter(asked, asked.resource_type_filter)
    except LogClusterError as error:
        return error


def _filter(asked: Any, resource_type: int) -> AclFilter | None:
    """What a request asks for; None: rules that are never there.

    Raises:
        InvalidRequest: it asks for what does not exist.
    """
    if resource_type in OTHER_RESOURCES:
        return None
    pattern_type = asked.pattern_type_filter
    return AclFilter(
        principal=None if asked.principal_filter is None else from_kafka(asked.principal_filter),
        host=asked.host_filter,
        permission=_filter_number(Permission, asked.permission_type),
        operation=_filter_number(AclOperation, asked.operation),
        resource_type=_filter_number(ResourceType, resource_type),
        pattern_type=None if pattern_type == MATCH else _filter_number(PatternType, pattern_type),
        resource_name=asked.resource_name_filter,
        is_match=pattern_type == MATCH,
        omits_mqtt=True,
    )


def _filter_number[Number: IntEnum](kind: type[Number], number: int) -> Number | None:
    return None if number == ANY else _number(kind, number)


def _number[Number: IntEnum](kind: type[Number], number: int) -> Number:
    """Raises InvalidRequest."""
    with suppress(ValueError):
        if (value := kind(number)) is not ResourceType.MQTT_TOPIC:
            return value
    raise InvalidRequest(f"unknown or unsupported {kind.__name__} code {number}")

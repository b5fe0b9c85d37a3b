"""Messages of the rights API <-> values of `model.rights`; for nodes and clients."""

from __future__ import annotations

from collections.abc import Iterable
from enum import IntEnum
from typing import Final

from logcluster.model.acl_filters import AclFilter
from logcluster.model.errors import InvalidRequest
from logcluster.model.rights import (
    AccessKey,
    Acl,
    AclOperation,
    PatternType,
    Permission,
    QuotaKey,
    ResourceType,
    ScramVerifier,
    User,
)
from logcluster.model.rights_checks import canonical_address
from logcluster.wire.gen.logcluster.v1 import rights_pb2 as pb

_ANY_NUMBERS: Final = (0, 1)
"""Unspecified, and Kafka's ANY."""


def access_keys_to_pb(keys: Iterable[AccessKey]) -> list[pb.SealedAccessKey]:
    """For an import."""
    return [pb.SealedAccessKey(key_id=key.key_id, created_ms=key.created_ms, seals=key.seals) for key in keys]


def access_keys_from_pb(messages: Iterable[pb.SealedAccessKey]) -> tuple[AccessKey, ...]:
    """From an import."""
    return tuple(AccessKey(key_id=key.key_id, created_ms=key.created_ms, seals=tuple(key.seals)) for key in messages)


def user_to_pb(user: User) -> pb.CreateUserRequest:
    """For a creation or an import."""
    old = user.old_password
    return pb.CreateUserRequest(
        name=user.name,
        verifiers=verifiers_to_pb(user.verifiers),
        is_super=user.is_super,
        roles=user.roles,
        access_keys=access_keys_to_pb(user.access_keys),
        old_verifiers=verifiers_to_pb(old.verifiers if old else ()),
        old_password_until_ms=old.until_ms if old else 0,
    )


def verifiers_to_pb(verifiers: Iterable[ScramVerifier]) -> list[pb.ScramVerifier]:
    """For a request."""
    return [
        pb.ScramVerifier(
            mechanism=verifier.mechanism,
            salt=verifier.salt,
            iterations=verifier.iterations,
            stored_key=verifier.stored_key,
            server_key=verifier.server_key,
            verbatim_stored_key=verifier.verbatim_stored_key,
            verbatim_server_key=verifier.verbatim_server_key,
        )
        for verifier in verifiers
    ]


def verifiers_from_pb(messages: Iterable[pb.ScramVerifier]) -> tuple[ScramVerifier, ...]:
    """From a request."""
    return tuple(
        ScramVerifier(
            mechanism=message.mechanism,
            salt=message.salt,
            iterations=message.iterations,
            stored_key=message.stored_key,
            server_key=message.server_key,
            verbatim_stored_key=message.verbatim_stored_key,
            verbatim_server_key=message.verbatim_server_key,
        )
        for message in messages
    )


def acl_to_pb(acl: Acl) -> pb.Acl:
    """Convert one rule."""
    return pb.Acl(**acl._asdict())


def acl_from_pb(message: pb.Acl) -> Acl:
    """Convert one rule.

    Raises:
        InvalidRequest: a part of it is missing, or not known here.
    """
    return Acl(
        principal=message.principal,
        host=canonical_address(message.host),
        permission=known(Permission, message.permission, "permission"),
        operation=known(AclOperation, message.operation, "operation"),
        resource_type=known(ResourceType, message.resource_type, "resource type"),
        pattern_type=known(PatternType, message.pattern_type, "pattern type"),
        resource_name=message.resource_name,
    )


def filter_to_pb(acl_filter: AclFilter) -> pb.AclFilter:
    """Convert one filter."""
    pattern_type = pb.ACL_PATTERN_TYPE_MATCH if acl_filter.is_match else acl_filter.pattern_type or 0
    return pb.AclFilter(
        principal=acl_filter.principal,
        host=acl_filter.host,
        permission=acl_filter.permission or 0,  # type: ignore[arg-type]
        operation=acl_filter.operation or 0,  # type: ignore[arg-type]
        resource_type=acl_filter.resource_type or 0,  # type: ignore[arg-type]
        pattern_type=pattern_type,  # type: ignore[arg-type]
        resource_name=acl_filter.resource_name,
        includes_mqtt=not acl_filter.omits_mqtt,
    )


def filter_from_pb(message: pb.AclFilter) -> AclFilter:
    """Convert one filter.

    Raises:
        InvalidRequest: a part of it is not known here.
    """
    is_match = message.pattern_type == pb.ACL_PATTERN_TYPE_MATCH
    return AclFilter(
        principal=message.principal if message.HasField("principal") else None,
        host=canonical_address(message.host) if message.HasField("host") else None,
        permission=_known_or_any(Permission, message.permission, "permission"),
        operation=_known_or_any(AclOperation, message.operation, "operation"),
        resource_type=_known_or_any(ResourceType, message.resource_type, "resource type"),
        pattern_type=None if is_match else _known_or_any(PatternType, message.pattern_type, "pattern type"),
        resource_name=message.resource_name if message.HasField("resource_name") else None,
        is_match=is_match,
        omits_mqtt=not message.includes_mqtt and message.resource_type != pb.ACL_RESOURCE_TYPE_MQTT_TOPIC,
    )


def quota_to_pb(key: QuotaKey, name: str, value: float | None) -> pb.QuotaChange:
    """Convert one quota, or its change."""
    return pb.QuotaChange(entity=pb.QuotaEntity(**key._asdict()), name=name, value=value)


def quota_from_pb(message: pb.QuotaChange) -> tuple[QuotaKey, str, float | None]:
    """Convert one quota, or its change."""
    entity = message.entity
    key = QuotaKey(
        user=entity.user if entity.HasField("user") else None,
        client_id=entity.client_id if entity.HasField("client_id") else None,
        address=canonical_address(entity.address) if entity.HasField("address") else None,
        topic_prefix=entity.topic_prefix if entity.HasField("topic_prefix") else None,
    )
    return key, message.name, message.value if message.HasField("value") else None


def known[Value: IntEnum](kind: type[Value], number: int, what: str) -> Value:
    """A value by its number.

    Raises:
        InvalidRequest: there is none.
    """
    try:
        return kind(number)
    except ValueError:
        named = ", ".join(value.name for value in kind)
        raise InvalidRequest(f"this version does not support {what} {number}", hint=f"use one of {named}") from None


def _known_or_any[Value: IntEnum](kind: type[Value], number: int, what: str) -> Value | None:
    return None if number in _ANY_NUMBERS else known(kind, number, what)

"""Users, access lists and quotas as values: in Kafka's model, and with its numbers."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import IntEnum
from typing import Final, NamedTuple


class ResourceType(IntEnum):
    """What kind of thing a rule is about."""

    TOPIC = 2
    GROUP = 3
    CLUSTER = 4
    TRANSACTIONAL_ID = 5


class PatternType(IntEnum):
    """How a rule names things."""

    LITERAL = 3
    PREFIXED = 4


class AclOperation(IntEnum):
    """What a rule is about; what a request needs is said by `broker.requests.access.Operation`."""

    ALL = 2
    READ = 3
    WRITE = 4
    CREATE = 5
    DELETE = 6
    ALTER = 7
    DESCRIBE = 8
    CLUSTER_ACTION = 9
    DESCRIBE_CONFIGS = 10
    ALTER_CONFIGS = 11
    IDEMPOTENT_WRITE = 12


OPERATIONS_OF: Final[dict[ResourceType, tuple[AclOperation, ...]]] = {
    ResourceType.TOPIC: (
        AclOperation.READ, AclOperation.WRITE, AclOperation.CREATE, AclOperation.DELETE, AclOperation.ALTER,
        AclOperation.DESCRIBE, AclOperation.DESCRIBE_CONFIGS, AclOperation.ALTER_CONFIGS,
    ),
    ResourceType.GROUP: (
        AclOperation.READ, AclOperation.DELETE, AclOperation.DESCRIBE, AclOperation.DESCRIBE_CONFIGS,
        AclOperation.ALTER_CONFIGS,
    ),
    ResourceType.CLUSTER: (
        AclOperation.CREATE, AclOperation.ALTER, AclOperation.DESCRIBE, AclOperation.CLUSTER_ACTION,
        AclOperation.DESCRIBE_CONFIGS, AclOperation.ALTER_CONFIGS, AclOperation.IDEMPOTENT_WRITE,
    ),
    ResourceType.TRANSACTIONAL_ID: (AclOperation.WRITE, AclOperation.DESCRIBE),
}  # fmt: skip
"""What can be done with things of each type; the same as in Kafka."""


class Permission(IntEnum):
    """What a rule says; one that denies comes before all that allow."""

    DENY = 2
    ALLOW = 3


ANY: Final = "*"
"""As the name of a thing or a host: each of them."""
CLUSTER_NAME: Final = "kafka-cluster"
"""The name of the only thing of its type, as Kafka's tools write it."""
USER: Final = "User:"
ROLE: Final = "Role:"
EVERYBODY: Final = USER + ANY


class Acl(NamedTuple):
    """One rule of the access list."""

    principal: str
    """`User:alice`, `Role:billing`, or `User:*`."""
    host: str
    """The address of the caller; `*`: any."""
    permission: Permission
    operation: AclOperation
    resource_type: ResourceType
    pattern_type: PatternType
    resource_name: str
    """With `PREFIXED` what the name begins with; as a literal, `*` stands for every name."""

    @classmethod
    def allow(
        cls,
        principal: str,
        operation: AclOperation,
        resource_type: ResourceType,
        resource_name: str = CLUSTER_NAME,
        *,
        prefixed: bool = False,
        host: str = ANY,
    ) -> Acl:
        """A rule that allows something, from any address unless `host` is given.

        Args:
            prefixed: `resource_name` is what the names begin with.
        """
        pattern_type = PatternType.PREFIXED if prefixed else PatternType.LITERAL
        return cls(principal, host, Permission.ALLOW, operation, resource_type, pattern_type, resource_name)

    @classmethod
    def deny(
        cls,
        principal: str,
        operation: AclOperation,
        resource_type: ResourceType,
        resource_name: str = CLUSTER_NAME,
        *,
        prefixed: bool = False,
        host: str = ANY,
    ) -> Acl:
        """A rule that denies something; arguments as for `allow`."""
        allowing = cls.allow(principal, operation, resource_type, resource_name, prefixed=prefixed, host=host)
        return allowing._replace(permission=Permission.DENY)


@dataclass(frozen=True, slots=True, kw_only=True)
class ScramVerifier:
    """What a password is verified with (RFC 5802); the password cannot be had from it."""

    mechanism: str
    """`SCRAM-SHA-256` or `SCRAM-SHA-512`."""
    salt: bytes = field(repr=False)
    iterations: int
    stored_key: bytes = field(repr=False)
    server_key: bytes = field(repr=False)
    verbatim_stored_key: bytes = field(default=b"", repr=False)
    """Of the password without SASLprep, as Kafka's clients hash it; empty if that makes no difference."""
    verbatim_server_key: bytes = field(default=b"", repr=False)

    @property
    def key_pairs(self) -> tuple[tuple[bytes, bytes], ...]:
        """The stored key and the server key, for each form of the password."""
        first = self.stored_key, self.server_key
        return (first, (self.verbatim_stored_key, self.verbatim_server_key)) if self.verbatim_stored_key else (first,)


@dataclass(frozen=True, slots=True, kw_only=True)
class User:
    """Somebody who is known by name. Principals of certificates and tokens need no entry, but may have one."""

    name: str
    verifiers: tuple[ScramVerifier, ...] = ()
    """At most one for each mechanism; none: no password opens."""
    is_super: bool = False
    """May do everything; no rule is asked."""
    roles: tuple[str, ...] = ()
    """Rules for `Role:NAME` hold for the user."""
    credentials_epoch: int = 0
    """Grows when the verifiers change: who came in by an old password has to come in again."""


class QuotaKey(NamedTuple):
    """Whom a quota is for. None: that does not matter; empty: each one that has no quota of its own."""

    user: str | None = None
    client_id: str | None = None
    address: str | None = None
    """Only for `connection_creation_rate`."""
    topic_prefix: str | None = None
    """Only for `storage_bytes`."""


PRODUCER_BYTE_RATE: Final = "producer_byte_rate"
CONSUMER_BYTE_RATE: Final = "consumer_byte_rate"
REQUEST_PERCENTAGE: Final = "request_percentage"
CONTROLLER_MUTATION_RATE: Final = "controller_mutation_rate"
CONNECTION_CREATION_RATE: Final = "connection_creation_rate"
STORAGE_BYTES: Final = "storage_bytes"
QUOTA_NAMES: Final = (
    PRODUCER_BYTE_RATE,
    CONSUMER_BYTE_RATE,
    REQUEST_PERCENTAGE,
    CONTROLLER_MUTATION_RATE,
    CONNECTION_CREATION_RATE,
    STORAGE_BYTES,
)
"""All but the last have Kafka's names, and are for each broker; the last is for the whole cluster."""

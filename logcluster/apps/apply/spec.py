"""What a file declares (`Spec`) and what a cluster has (`State`)."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import TYPE_CHECKING, Final

from logcluster.apps.routing.entries import CatalogEntry, EntryKey
from logcluster.core.metadata.expansions import COPIED_BOUNDARIES_KEY
from logcluster.core.metadata.throttled_replicas import FOLLOWER_REPLICAS_KEY, LEADER_REPLICAS_KEY
from logcluster.core.metadata.topic_config import RETENTION_START_KEY, STANDBY_SOURCE_KEY, TTL_START_KEY
from logcluster.model.rights import Acl, QuotaKey
from logcluster.model.routing.entries import Definitions

if TYPE_CHECKING:
    from logcluster.client.admin.rights import CallerFacts, UserFacts
    from logcluster.client.metadata_cache import TopicFacts
    from logcluster.model.errors import LogClusterError

RESTORE_KEY: Final = "restore.id"
OPERATIONAL_KEYS: Final = frozenset(
    {
        COPIED_BOUNDARIES_KEY,
        FOLLOWER_REPLICAS_KEY,
        LEADER_REPLICAS_KEY,
        RESTORE_KEY,
        RETENTION_START_KEY,
        STANDBY_SOURCE_KEY,
        TTL_START_KEY,
        "queue.paused",
    }
)
"""Settings of an operation in progress. They are neither exported nor pruned."""


class Kind(StrEnum):
    """A kind of object, by its top-level key."""

    TOPICS = "topics"
    USERS = "users"
    ACLS = "acls"
    QUOTAS = "quotas"
    QUEUES = "queues"
    AMQP = "amqp"


@dataclass(frozen=True, slots=True, kw_only=True)
class Declared:
    """An object in the file."""

    line: int
    lines: Mapping[str, int] = field(default_factory=dict)
    """The lines of its keys and settings."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicSpec(Declared):
    """A topic. None stands for a count that the file does not give, and for a setting that it resets."""

    partitions: int | None
    replication_factor: int | None
    config: Mapping[str, str | None]


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueSpec(Declared):
    """The queue policy of a group."""

    config: Mapping[str, str | None]


@dataclass(frozen=True, slots=True, kw_only=True)
class UserSpec(Declared):
    """A user. None stands for what the file does not give."""

    password: str | None = field(repr=False)
    no_password: bool
    super_user: bool | None
    roles: tuple[str, ...] | None
    is_complete: bool
    """False if a key was rejected. What seems to be missing is then not reported as another mistake."""


@dataclass(frozen=True, slots=True, kw_only=True)
class QuotaSpec(Declared):
    """The quotas of one entity."""

    values: Mapping[str, float]


@dataclass(frozen=True, slots=True, kw_only=True)
class AmqpSpec(Declared):
    """A virtual host, exchange, queue or binding."""

    entry: CatalogEntry


@dataclass(slots=True)
class Spec:
    """The valid parts of a file."""

    kinds: dict[Kind, int] = field(default_factory=dict)
    """The top-level keys that have a value, with their lines. Only these kinds are pruned."""
    partial_line: int | None = None
    """The line of `partial: true`, which forbids pruning."""
    topics: dict[str, TopicSpec] = field(default_factory=dict)
    users: dict[str, UserSpec] = field(default_factory=dict)
    acls: dict[Acl, int] = field(default_factory=dict)
    """With their lines."""
    quotas: dict[QuotaKey, QuotaSpec] = field(default_factory=dict)
    queues: dict[str, QueueSpec] = field(default_factory=dict)
    amqp: dict[EntryKey, AmqpSpec] = field(default_factory=dict)
    amqp_lists: set[tuple[str, str]] = field(default_factory=set)
    """The kinds of entries whose key has a value, by virtual host. In a declared one, only these are pruned."""


@dataclass(slots=True)
class State:
    """The parts of a cluster that a file concerns, as far as the caller may see them."""

    caller: CallerFacts
    topics: dict[str, TopicFacts] = field(default_factory=dict)
    topic_configs: dict[str, dict[str, str]] = field(default_factory=dict)
    """Without defaults."""
    users: dict[str, UserFacts] = field(default_factory=dict)
    changed_passwords: set[str] = field(default_factory=set)
    """The users, as the cluster spells them, whose password is not the declared one."""
    acls: list[Acl] = field(default_factory=list)
    quotas: dict[QuotaKey, dict[str, float]] = field(default_factory=dict)
    queues: dict[str, dict[str, str]] = field(default_factory=dict)
    """Without defaults."""
    amqp: Definitions = field(default_factory=Definitions)
    amqp_topics: frozenset[str] = frozenset()
    """The topics of the queues in `amqp`, which are also their groups."""
    denied: dict[tuple[Kind, str | None], LogClusterError] = field(default_factory=dict)
    """The objects that the caller may not read. The name None stands for the whole kind."""
    incomplete: set[Kind] = field(default_factory=set)
    """The kinds of which objects may be hidden from the caller."""

"""The blocking `Admin`, written by `scripts/generate-sync`; never edited."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from logcluster.client.admin.cluster import Admin as _Admin
from logcluster.client.admin.descriptions import (
    ClusterFacts,
    ConfigValue,
    ElectionResult,
    QuorumFacts,
    ReplicaFacts,
    UpgradeFacts,
)
from logcluster.client.admin.rights import AclDecision, CallerFacts, UserFacts
from logcluster.client.metadata_cache import BrokerFacts, TopicFacts
from logcluster.client.records import Point
from logcluster.model.ids import TopicPartition
from logcluster.model.rights import Acl, AclOperation, PatternType, Permission, QuotaKey, ResourceType
from logcluster.sync.blocking import Blocking
from logcluster.sync.group_admin import BlockingGroupAdmin
from logcluster.sync.queue_admin import BlockingQueueAdmin
from logcluster.sync.schedule_admin import BlockingScheduleAdmin
from logcluster.sync.transaction_admin import BlockingTransactionAdmin
from logcluster.wire.gen.logcluster.v1 import metadata_pb2


class BlockingAdmin(Blocking, of=_Admin):
    """Admin calls; `client.admin`."""

    _target: _Admin

    @property
    def groups(self) -> BlockingGroupAdmin:
        """Consumer groups: list, describe, lag, reset, delete."""
        return BlockingGroupAdmin(self._usable_target.groups)

    @property
    def transactions(self) -> BlockingTransactionAdmin:
        """Transactions: list, describe, abort."""
        return BlockingTransactionAdmin(self._usable_target.transactions)

    @property
    def schedules(self) -> BlockingScheduleAdmin:
        """Records that come later: count, list, cancel."""
        return BlockingScheduleAdmin(self._usable_target.schedules)

    @property
    def queues(self) -> BlockingQueueAdmin:
        """Queues: list, describe, peek, decide, delete."""
        return BlockingQueueAdmin(self._usable_target.queues)

    def create_topic(
        self,
        name: str,
        *,
        partitions: int | None = None,
        replication_factor: int | None = None,
        config: Mapping[str, object] | None = None,
        assignments: Sequence[Sequence[int]] | None = None,
        exist_ok: bool = False,
        validate_only: bool = False,
        timeout_ms: int | None = None,
    ) -> TopicFacts:
        """Create a topic and wait until its partitions have leaders.

        Args:
            partitions, replication_factor: by default the cluster's.
            config: settings under Kafka's names.
            assignments: the replicas of each partition, the preferred leader first; instead of the two numbers.
            exist_ok: a topic of this name is no error, whatever it looks like.

        Raises:
            TopicAlreadyExists, InvalidTopic, InvalidConfig, InvalidReplicationFactor, ...: it was not created.
        """
        return self._wait(
            self._target.create_topic(
                name,
                partitions=partitions,
                replication_factor=replication_factor,
                config=config,
                assignments=assignments,
                exist_ok=exist_ok,
                validate_only=validate_only,
                timeout_ms=timeout_ms,
            )
        )

    def delete_topic(self, name: str, *, missing_ok: bool = False, timeout_ms: int | None = None) -> None:
        """Delete a topic and its records.

        Raises:
            UnknownTopicOrPartition: there is none.
        """
        self._wait(self._target.delete_topic(name, missing_ok=missing_ok, timeout_ms=timeout_ms))

    def list_topics(self, *, include_internal: bool = False) -> dict[str, TopicFacts]:
        """All topics by name, in order of name."""
        return self._wait(self._target.list_topics(include_internal=include_internal))

    def describe_topic(self, name: str) -> TopicFacts:
        """One topic, with replicas and leaders.

        Raises:
            UnknownTopicOrPartition: there is none.
        """
        return self._wait(self._target.describe_topic(name))

    def alter_topic(
        self,
        name: str,
        config: Mapping[str, object] | None = None,
        *,
        unset: Sequence[str] = (),
        validate_only: bool = False,
    ) -> None:
        """Change settings; a value of None, or a name in `unset`, goes back to the default.

        Raises:
            InvalidConfig: a key or value is not allowed; nothing was changed.
            UnknownTopicOrPartition: there is no such topic.
        """
        self._wait(self._target.alter_topic(name, config, unset=unset, validate_only=validate_only))

    def describe_config(self, name: str) -> dict[str, ConfigValue]:
        """All settings of a topic by key, defaults included."""
        return self._wait(self._target.describe_config(name))

    def create_partitions(
        self,
        name: str,
        partitions: int,
        *,
        assignments: Sequence[Sequence[int]] | None = None,
        validate_only: bool = False,
    ) -> TopicFacts:
        """Grow a topic to `partitions` in all, and wait until they have leaders.

        Keys change their partition with the count.

        Raises:
            InvalidPartitions: the topic has as many, or more.
        """
        return self._wait(
            self._target.create_partitions(name, partitions, assignments=assignments, validate_only=validate_only)
        )

    def alter_group_config(
        self,
        group: str,
        set: Mapping[str, object] | None = None,
        *,
        unset: Sequence[str] = (),
        validate_only: bool = False,
    ) -> None:
        """Change settings of a group's queues; a value of None, or a name in `unset`, goes back to the default.

        There need be no such group yet.

        Raises:
            InvalidConfig: a key or value is not allowed, or the cluster's feature level; nothing was changed.
            InvalidGroupId: nothing can be called so.
            UnsupportedVersion: the cluster runs a version without them.
        """
        self._wait(self._target.alter_group_config(group, set, unset=unset, validate_only=validate_only))

    def describe_group_config(self, group: str) -> dict[str, ConfigValue]:
        """All settings of a group by key, defaults included; raises as `alter_group_config`."""
        return self._wait(self._target.describe_group_config(group))

    def delete_records(self, before: Mapping[tuple[str, int], int | None]) -> dict[TopicPartition, int]:
        """Delete all records below an offset (None: up to the first open transaction); returns each log's new start.

        Raises:
            OffsetOutOfRange: an offset lies beyond the high watermark.
            ConcurrentTransactions: a transaction below an offset stayed open for the whole request timeout.
        """
        return self._wait(self._target.delete_records(before))

    def list_offsets(self, topic: str, point: Point = "latest", *, isolation: str = "read_uncommitted") -> list[int]:
        """For each partition in order, the offset of a place in the log."""
        return self._wait(self._target.list_offsets(topic, point, isolation=isolation))

    def list_brokers(self) -> list[BrokerFacts]:
        """All registered brokers, in order of id."""
        return self._wait(self._target.list_brokers())

    def describe_cluster(self) -> ClusterFacts:
        """Cluster id, controller and brokers, as one broker knows them."""
        return self._wait(self._target.describe_cluster())

    def describe_quorum(self) -> QuorumFacts:
        """The metadata quorum as the active controller sees it."""
        return self._wait(self._target.describe_quorum())

    def node_status(self, broker_id: int) -> metadata_pb2.GetNodeStatusResponse:
        """What one broker says of itself; asked directly, once.

        Raises:
            BrokerNotAvailable: it is not registered, or does not answer.
        """
        return self._wait(self._target.node_status(broker_id))

    def describe_replicas(self, topics: Sequence[str] = (), *, broker_id: int | None = None) -> list[ReplicaFacts]:
        """Replicas with their offsets and sizes, on one broker or on all active ones; all topics by default."""
        return self._wait(self._target.describe_replicas(topics, broker_id=broker_id))

    def elect_leaders(
        self, partitions: Sequence[tuple[str, int]] = (), *, unclean: bool = False
    ) -> list[ElectionResult]:
        """Give leadership to the preferred replicas, or, unclean, to any live one, which may lose records.

        Args:
            partitions: by default all that are not led by their preferred replica.
        """
        return self._wait(self._target.elect_leaders(partitions, unclean=unclean))

    def drain_broker(self, broker_id: int, *, drain: bool = True, until_restart: bool = False) -> int:
        """Move leaderships away from a broker, or (False) allow them again; returns how many it still leads.

        Args:
            until_restart: the drain ends when the broker registers again. Neither this nor its taking back changes a
                drain that was asked for without it.
        """
        return self._wait(self._target.drain_broker(broker_id, drain=drain, until_restart=until_restart))

    def unregister_broker(self, broker_id: int) -> None:
        """Forget a broker that is gone for good.

        Raises:
            LogClusterError: it is alive, or hosts replicas.
        """
        self._wait(self._target.unregister_broker(broker_id))

    def upgrade_cluster(self, *, validate_only: bool = False) -> UpgradeFacts:
        """Raise the cluster's feature level to the newest that every node knows; there is no way back.

        Args:
            validate_only: change nothing, and say what stands in the way instead of raising it.

        Raises:
            InvalidRequest: a node knows no newer level, or is away.
            UnsupportedVersion: the active controller itself, or the broker that was asked, is too old.
        """
        return self._wait(self._target.upgrade_cluster(validate_only=validate_only))

    def add_voter(
        self, node_id: int, *, address: str | None = None, wait: bool = True, timeout_ms: int | None = None
    ) -> bool:
        """Let a node vote in the metadata quorum, once it holds the log; False if it still catches up.

        Args:
            address: of its lane, `HOST:PORT`; needed for a node that is neither a broker nor in `quorum.voters`.
            wait: until it votes.

        Raises:
            InvalidRequest, NotFound, RequestTimedOut: it does not, and the reason says what to do.
        """
        return self._wait(self._target.add_voter(node_id, address=address, wait=wait, timeout_ms=timeout_ms))

    def remove_voter(self, node_id: int, *, timeout_ms: int | None = None) -> None:
        """Take a voter out of the metadata quorum, be it there or not.

        Raises:
            NotFound: there is no such voter.
            InvalidRequest: too few of the others are there and up to date.
        """
        self._wait(self._target.remove_voter(node_id, timeout_ms=timeout_ms))

    def replace_voter(
        self, node_id: int, *, address: str | None = None, wait: bool = True, timeout_ms: int | None = None
    ) -> bool:
        """Let a voter that lost its disk vote with the one that it runs on now; arguments and errors as `add_voter`."""
        return self._wait(self._target.replace_voter(node_id, address=address, wait=wait, timeout_ms=timeout_ms))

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

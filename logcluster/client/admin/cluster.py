"""`Admin`, the public admin client: its methods and their documentation.

A method that sends a single request is implemented here. Longer calls are in `topics`, `rights` and `voter_changes`.
Groups, queues, schedules and transactions have their own classes, which `Admin` exposes as properties.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from functools import partial

from logcluster.client.admin import rights, topics as topic_calls
from logcluster.client.admin.calls import ATTEMPT_MS, AdminCalls
from logcluster.client.admin.config_values import config_changes, config_values, of_groups
from logcluster.client.admin.descriptions import (
    ClusterFacts,
    ConfigValue,
    ElectionResult,
    QuorumFacts,
    ReplicaFacts,
    UpgradeFacts,
    quorum_facts,
    replica_facts,
    upgrade_facts,
)
from logcluster.client.admin.group_descriptions import detail_error
from logcluster.client.admin.groups import GroupAdmin
from logcluster.client.admin.queues import QueueAdmin
from logcluster.client.admin.rights import AclDecision, CallerFacts, UserFacts
from logcluster.client.admin.schedules import ScheduleAdmin
from logcluster.client.admin.transactions import TransactionAdmin
from logcluster.client.admin.voter_changes import VoterChange, change_voter
from logcluster.client.connections import call
from logcluster.client.context import Context
from logcluster.client.metadata import answer_from_wire
from logcluster.client.metadata_cache import BrokerFacts, TopicFacts
from logcluster.client.records import Point
from logcluster.model.acl_filters import AclFilter
from logcluster.model.errors import (
    UnsupportedVersion,
)
from logcluster.model.ids import TopicPartition
from logcluster.model.rights import Acl, AclOperation, PatternType, Permission, QuotaKey, ResourceType
from logcluster.wire.gen.logcluster.v1 import admin_pb2, metadata_pb2


class Admin:
    """Admin calls; `client.admin`."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._calls = AdminCalls(context)
        self._groups = GroupAdmin(context)
        self._transactions = TransactionAdmin(context)
        self._schedules = ScheduleAdmin(context)
        self._queues = QueueAdmin(context)

    @property
    def groups(self) -> GroupAdmin:
        """Consumer groups: list, describe, lag, reset, delete."""
        return self._groups

    @property
    def transactions(self) -> TransactionAdmin:
        """Transactions: list, describe, abort."""
        return self._transactions

    @property
    def schedules(self) -> ScheduleAdmin:
        """Records that come later: count, list, cancel."""
        return self._schedules

    @property
    def queues(self) -> QueueAdmin:
        """Queues: list, describe, peek, decide, delete."""
        return self._queues

    # Topics.

    async def create_topic(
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
        return await topic_calls.create_topic(
            self._calls,
            name,
            partitions=partitions,
            replication_factor=replication_factor,
            config=config,
            assignments=assignments,
            exist_ok=exist_ok,
            validate_only=validate_only,
            timeout_ms=timeout_ms,
        )

    async def delete_topic(self, name: str, *, missing_ok: bool = False, timeout_ms: int | None = None) -> None:
        """Delete a topic and its records.

        Raises:
            UnknownTopicOrPartition: there is none.
        """
        await topic_calls.delete_topic(self._calls, name, missing_ok=missing_ok, timeout_ms=timeout_ms)

    async def list_topics(self, *, include_internal: bool = False) -> dict[str, TopicFacts]:
        """All topics by name, in order of name."""
        request = metadata_pb2.GetMetadataRequest(all_topics=True, include_internal=include_internal)
        response = await self._calls.ask(lambda stubs: stubs.metadata.GetMetadata, request)
        answer = answer_from_wire(response)
        return {topic.name: topic for topic in sorted(answer.topics, key=lambda topic: topic.name)}

    async def describe_topic(self, name: str) -> TopicFacts:
        """One topic, with replicas and leaders.

        Raises:
            UnknownTopicOrPartition: there is none.
        """
        return await topic_calls.describe_topic(self._calls, name)

    async def alter_topic(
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
        set_values, unset_keys = config_changes(config, unset)
        request = admin_pb2.AlterTopicConfigRequest(
            topic=name, set=set_values, unset=unset_keys, validate_only=validate_only
        )
        await self._calls.ask(lambda stubs: stubs.admin.AlterTopicConfig, request)

    async def describe_config(self, name: str) -> dict[str, ConfigValue]:
        """All settings of a topic by key, defaults included."""
        request = admin_pb2.DescribeTopicConfigRequest(topic=name)
        response = await self._calls.ask(lambda stubs: stubs.admin.DescribeTopicConfig, request)
        return config_values(response.entries)

    async def create_partitions(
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
        return await topic_calls.create_partitions(
            self._calls, name, partitions, assignments=assignments, validate_only=validate_only
        )

    # Group settings. The other group calls are in `groups`.

    async def alter_group_config(
        self,
        group: str,
        set: Mapping[str, object] | None = None,  # noqa: A002 - as in the request, and beside `unset`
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
        set_values, unset_keys = config_changes(set, unset)
        request = admin_pb2.AlterGroupConfigRequest(
            group=group, set=set_values, unset=unset_keys, validate_only=validate_only
        )
        await of_groups(self._calls.ask(lambda stubs: stubs.admin.AlterGroupConfig, request))

    async def describe_group_config(self, group: str) -> dict[str, ConfigValue]:
        """All settings of a group by key, defaults included; raises as `alter_group_config`."""
        request = admin_pb2.DescribeGroupConfigRequest(group=group)
        response = await of_groups(self._calls.ask(lambda stubs: stubs.admin.DescribeGroupConfig, request))
        return config_values(response.entries)

    # Records.

    async def delete_records(self, before: Mapping[tuple[str, int], int | None]) -> dict[TopicPartition, int]:
        """Delete all records below an offset (None: up to the first open transaction); returns each log's new start.

        Raises:
            OffsetOutOfRange: an offset lies beyond the high watermark.
            ConcurrentTransactions: a transaction below an offset stayed open for the whole request timeout.
        """
        return await topic_calls.delete_records(self._calls, before)

    async def list_offsets(
        self, topic: str, point: Point = "latest", *, isolation: str = "read_uncommitted"
    ) -> list[int]:
        """For each partition in order, the offset of a place in the log."""
        return await topic_calls.list_offsets(self._calls, topic, point, isolation=isolation)

    # Brokers and the cluster.

    async def list_brokers(self) -> list[BrokerFacts]:
        """All registered brokers, in order of id."""
        return sorted((await self.describe_cluster()).brokers, key=lambda broker: broker.broker_id)

    async def describe_cluster(self) -> ClusterFacts:
        """Cluster id, controller and brokers, as one broker knows them."""
        response = await self._calls.ask(lambda stubs: stubs.metadata.GetMetadata, metadata_pb2.GetMetadataRequest())
        answer = answer_from_wire(response)
        self._context.cache.apply(answer)
        return ClusterFacts(
            cluster_id=answer.cluster_id,
            controller_id=answer.controller_id,
            metadata_offset=answer.metadata_offset,
            brokers=answer.brokers,
        )

    async def describe_quorum(self) -> QuorumFacts:
        """The metadata quorum as the active controller sees it."""
        response = await self._calls.ask(
            lambda stubs: stubs.metadata.DescribeQuorum, metadata_pb2.DescribeQuorumRequest()
        )
        return quorum_facts(response)

    async def node_status(self, broker_id: int) -> metadata_pb2.GetNodeStatusResponse:
        """What one broker says of itself; asked directly, once.

        Raises:
            BrokerNotAvailable: it is not registered, or does not answer.
        """
        await self.describe_cluster()
        stub = self._context.connections.stubs(broker_id).metadata
        response: metadata_pb2.GetNodeStatusResponse = await call(
            stub.GetNodeStatus, metadata_pb2.GetNodeStatusRequest(), timeout_ms=self._calls.timeout_ms(None, ATTEMPT_MS)
        )
        return response

    async def describe_replicas(
        self, topics: Sequence[str] = (), *, broker_id: int | None = None
    ) -> list[ReplicaFacts]:
        """Replicas with their offsets and sizes, on one broker or on all active ones; all topics by default."""
        brokers = await self.list_brokers()
        ids = [broker.broker_id for broker in brokers if broker.is_active] if broker_id is None else [broker_id]
        found: list[ReplicaFacts] = []
        for asked_id in ids:
            stub = self._context.connections.stubs(asked_id).admin
            response = await call(
                stub.DescribeReplicas,
                admin_pb2.DescribeReplicasRequest(topics=topics),
                timeout_ms=self._calls.timeout_ms(None, ATTEMPT_MS),
            )
            found += [replica_facts(asked_id, replica) for replica in response.replicas]
        return found

    async def elect_leaders(
        self, partitions: Sequence[tuple[str, int]] = (), *, unclean: bool = False
    ) -> list[ElectionResult]:
        """Give leadership to the preferred replicas, or, unclean, to any live one, which may lose records.

        Args:
            partitions: by default all that are not led by their preferred replica.
        """
        request = admin_pb2.ElectLeadersRequest(
            partitions=[admin_pb2.ElectPartition(topic=topic, partition=partition) for topic, partition in partitions],
            unclean=unclean,
        )
        response = await self._calls.ask(lambda stubs: stubs.admin.ElectLeaders, request)
        self._context.metadata.request_refresh()
        return [
            ElectionResult(
                topic=result.topic,
                partition=result.partition,
                leader_id=result.leader_id if result.HasField("leader_id") else None,
                error=detail_error(result),
            )
            for result in response.partitions
        ]

    async def drain_broker(self, broker_id: int, *, drain: bool = True, until_restart: bool = False) -> int:
        """Move leaderships away from a broker, or (False) allow them again; returns how many it still leads.

        Args:
            until_restart: the drain ends when the broker registers again. Neither this nor its taking back changes a
                drain that was asked for without it.
        """
        request = admin_pb2.DrainBrokerRequest(broker_id=broker_id, drain=drain, until_restart=until_restart)
        response = await self._calls.ask(lambda stubs: stubs.admin.DrainBroker, request)
        return int(response.leaders_remaining)

    async def unregister_broker(self, broker_id: int) -> None:
        """Forget a broker that is gone for good.

        Raises:
            LogClusterError: it is alive, or hosts replicas.
        """
        request = admin_pb2.UnregisterBrokerRequest(broker_id=broker_id)
        await self._calls.ask(lambda stubs: stubs.admin.UnregisterBroker, request)

    async def upgrade_cluster(self, *, validate_only: bool = False) -> UpgradeFacts:
        """Raise the cluster's feature level to the newest that every node knows; there is no way back.

        Args:
            validate_only: change nothing, and say what stands in the way instead of raising it.

        Raises:
            InvalidRequest: a node knows no newer level, or is away.
            UnsupportedVersion: the active controller itself, or the broker that was asked, is too old.
        """
        request = admin_pb2.UpgradeClusterRequest(validate_only=validate_only)
        try:
            return upgrade_facts(await self._calls.ask(lambda stubs: stubs.admin.UpgradeCluster, request))
        except UnsupportedVersion as error:
            raise UnsupportedVersion(
                "the cluster stays at feature level 1: the active controller runs a version that supports no higher "
                "level",
                hint="upgrade every node, then try again",
            ) from error

    async def add_voter(
        self, node_id: int, *, address: str | None = None, wait: bool = True, timeout_ms: int | None = None
    ) -> bool:
        """Let a node vote in the metadata quorum, once it holds the log; False if it still catches up.

        Args:
            address: of its lane, `HOST:PORT`; needed for a node that is neither a broker nor in `quorum.voters`.
            wait: until it votes.

        Raises:
            InvalidRequest, NotFound, RequestTimedOut: it does not, and the reason says what to do.
        """
        return await self._change_voter("add", node_id, address, wait, timeout_ms)

    async def remove_voter(self, node_id: int, *, timeout_ms: int | None = None) -> None:
        """Take a voter out of the metadata quorum, be it there or not.

        Raises:
            NotFound: there is no such voter.
            InvalidRequest: too few of the others are there and up to date.
        """
        await self._change_voter("remove", node_id, None, True, timeout_ms)

    async def replace_voter(
        self, node_id: int, *, address: str | None = None, wait: bool = True, timeout_ms: int | None = None
    ) -> bool:
        """Let a voter that lost its disk vote with the one that it runs on now; arguments and errors as `add_voter`."""
        return await self._change_voter("replace", node_id, address, wait, timeout_ms)

    async def _change_voter(
        self, change: VoterChange, node_id: int, address: str | None, wait: bool, timeout_ms: int | None
    ) -> bool:
        return await change_voter(
            partial(self._calls.ask, lambda stubs: stubs.admin.ChangeVoter, repeats_ok=False),
            change,
            node_id,
            address=address,
            wait=wait,
            timeout_ms=self._calls.timeout_ms(timeout_ms, self._context.options.request_timeout_ms),
            clock=self._context.clock,
        )

    # Users.

    async def who_am_i(self) -> CallerFacts:
        """Who this client is to the cluster.

        Raises:
            UnsupportedVersion: the broker is of a version without users.
        """
        return await rights.who_am_i(self._calls)

    async def create_user(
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
        return await rights.create_user(self._calls, name, password, superuser=superuser, roles=roles)

    async def set_password(self, name: str, password: str) -> None:
        """Give a user another password; whoever came in by the old one has to come in again.

        Raises:
            UserNotFound, UnacceptableCredential: nothing was changed.
        """
        await rights.set_password(self._calls, name, password)

    async def alter_user(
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
        await rights.alter_user(self._calls, name, superuser=superuser, add_roles=add_roles, remove_roles=remove_roles)

    async def delete_user(self, name: str, *, open_cluster: bool = False) -> None:
        """Delete a user, and end its connections; rules for it stay.

        Args:
            open_cluster: also the last user, after which everybody may do everything again.

        Raises:
            UserNotFound: there is none.
            InvalidRequest: it is the last super user.
        """
        await rights.delete_user(self._calls, name, open_cluster=open_cluster)

    async def users(self, names: Iterable[str] = ()) -> list[UserFacts]:
        """All users in order of name, or those that are named.

        Raises:
            UserNotFound: one that is named is not there.
        """
        return await rights.users(self._calls, names)

    # ACLs.

    async def create_acls(self, acls: Iterable[Acl]) -> None:
        """Add rules; one that is there already is no error.

        Raises:
            InvalidRequest: one of them could never hold. The others are added.
        """
        await rights.create_acls(self._calls, acls)

    async def delete_acls(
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
        acl_filter = AclFilter(
            principal, host, permission, operation, resource_type, pattern_type, resource_name, is_match
        )
        return await rights.delete_acls(self._calls, acl_filter)

    async def acls(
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
        acl_filter = AclFilter(
            principal, host, permission, operation, resource_type, pattern_type, resource_name, is_match
        )
        return await rights.acls(self._calls, acl_filter)

    async def check_acl(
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
        return await rights.check_acl(
            self._calls, operation, resource_type, resource_name, principal=principal, host=host
        )

    # Quotas.

    async def set_quotas(
        self, changes: Mapping[QuotaKey, Mapping[str, float | None]], *, validate_only: bool = False
    ) -> None:
        """Change quotas, together; None takes one back.

        Raises:
            InvalidRequest: one of them makes no sense; nothing was changed.
        """
        await rights.set_quotas(self._calls, changes, validate_only=validate_only)

    async def quotas(self) -> dict[QuotaKey, dict[str, float]]:
        """All quotas, by whom they are for."""
        return await rights.quotas(self._calls)

    # Certificates.

    async def block_certificates(self, fingerprints: Mapping[str, int]) -> None:
        """Shut out certificates, and end the connections of whoever showed them.

        Args:
            fingerprints: SHA-256, each with the time in ms since 1970 at which the certificate ends; 0: unknown.
        """
        await rights.set_blocked(self._calls, fingerprints, unblock=False)

    async def unblock_certificates(self, fingerprints: Iterable[str]) -> None:
        """Let certificates in again."""
        await rights.set_blocked(self._calls, dict.fromkeys(rights.name_list(fingerprints), 0), unblock=True)

    async def blocked_certificates(self) -> dict[str, int]:
        """When they end, by fingerprint; 0: unknown."""
        return await rights.blocked_certificates(self._calls)

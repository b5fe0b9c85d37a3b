"""`Admin`, the public admin client: its methods and their documentation.

A method that sends a single request is implemented here. Longer calls are in `topics` and `voter_changes`.
The methods for users, ACLs, quotas and certificates are defined in `security_methods`.
Groups, queues, routing, MQTT, schedules and transactions have their own classes, which `Admin` exposes as properties.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial

from logcluster.client.admin import (
    balance,
    emptying,
    moves as move_calls,
    node_settings,
    replicas,
    security_methods,
    topics as topic_calls,
)
from logcluster.client.admin.calls import ATTEMPT_MS, AdminCalls
from logcluster.client.admin.config_values import config_changes, config_values
from logcluster.client.admin.descriptions import (
    ClusterFacts,
    ConfigValue,
    ElectionResult,
    QuorumFacts,
    ReplicaFacts,
    UpgradeFacts,
    quorum_facts,
    upgrade_facts,
)
from logcluster.client.admin.emptying import EmptiedTopic
from logcluster.client.admin.group_descriptions import LastRecords
from logcluster.client.admin.groups import GroupAdmin
from logcluster.client.admin.moves import MoveFacts
from logcluster.client.admin.mqtt import MqttAdmin
from logcluster.client.admin.node_settings import ClusterSettings
from logcluster.client.admin.queues import QueueAdmin
from logcluster.client.admin.replica_choice import choose_replicas
from logcluster.client.admin.routing import RoutingAdmin
from logcluster.client.admin.schedules import ScheduleAdmin
from logcluster.client.admin.transactions import TransactionAdmin
from logcluster.client.admin.voter_changes import VoterChange, change_voter
from logcluster.client.connections import call
from logcluster.client.context import Context
from logcluster.client.metadata import answer_from_wire
from logcluster.client.metadata_cache import BrokerFacts, TopicFacts
from logcluster.client.option_names import explains_options
from logcluster.client.records import Point
from logcluster.model.balance import BalancePlan, BalanceStatus
from logcluster.model.errors import (
    LogClusterError,
)
from logcluster.model.ids import TopicPartition
from logcluster.wire.gen.logcluster.v1 import admin_pb2, metadata_pb2


class Admin:
    """The admin client. Available as `Client.admin`.

    Calls are retried until the client's `request_timeout_ms` expires. In addition to the errors listed for each method,
    a call can raise an authorization error, or `RequestTimedOut` if its outcome is unknown.
    """

    def __init__(self, context: Context) -> None:
        self._context = context
        self._calls = AdminCalls(context)
        self._groups = GroupAdmin(context)
        self._transactions = TransactionAdmin(context)
        self._schedules = ScheduleAdmin(context)
        self._queues = QueueAdmin(context, self.delete_topic)
        self._routing = RoutingAdmin(context)
        self._mqtt = MqttAdmin(context)

    @property
    def groups(self) -> GroupAdmin:
        """The admin calls for consumer groups."""
        return self._groups

    @property
    def transactions(self) -> TransactionAdmin:
        """The admin calls for transactions."""
        return self._transactions

    @property
    def schedules(self) -> ScheduleAdmin:
        """The admin calls for delayed records."""
        return self._schedules

    @property
    def queues(self) -> QueueAdmin:
        """The admin calls for queues."""
        return self._queues

    @property
    def routing(self) -> RoutingAdmin:
        """The admin calls for the virtual hosts, exchanges, queues, bindings and connections of AMQP clients."""
        return self._routing

    @property
    def mqtt(self) -> MqttAdmin:
        """The admin calls for the sessions and retained messages of MQTT clients."""
        return self._mqtt

    # Topics.

    @explains_options("admin.create_topic")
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
        """Create a topic, wait until its partitions have leaders, and return its description.

        Args:
            name: The topic name.
            partitions: The number of partitions. Defaults to the cluster's default.
            replication_factor: The number of replicas per partition. Defaults to the cluster's default.
            config: Topic settings, such as `{"retention.ms": 3_600_000}`.
            assignments: The broker ids for each partition, with the preferred leader first. Use it instead of
                `partitions` and `replication_factor`.
            exist_ok: Return an existing topic of this name, even if its configuration differs.
            validate_only: Check the request without changing anything.
            timeout_ms: The timeout in milliseconds, including retries. Defaults to the client's `request_timeout_ms`.

        Raises:
            TopicAlreadyExists: The topic exists, and `exist_ok` is false.
            InvalidTopic: The name is invalid or reserved.
            InvalidConfig: A setting is unknown or has an invalid value.
            InvalidPartitions: The number of partitions is out of range.
            InvalidReplicationFactor: The replication factor is out of range or exceeds the number of brokers.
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

    async def delete_topic(
        self, name: str, *, missing_ok: bool = False, topic_id: bytes | None = None, timeout_ms: int | None = None
    ) -> None:
        """Delete a topic and its records.

        Args:
            name: The topic name.
            missing_ok: Do not raise an error if the topic does not exist.
            topic_id: Delete the topic only if it has this id, and so was not recreated since it was described.
            timeout_ms: The timeout in milliseconds, including retries. Defaults to the client's `request_timeout_ms`.

        Raises:
            UnknownTopicOrPartition: The topic does not exist.
            UnknownTopicId: The topic has another id than `topic_id`. It was not deleted.
        """
        await topic_calls.delete_topic(
            self._calls, name, missing_ok=missing_ok, topic_id=topic_id, timeout_ms=timeout_ms
        )

    async def list_topics(self, *, include_internal: bool = False) -> dict[str, TopicFacts]:
        """Return the descriptions of all topics by name, in sorted order.

        Args:
            include_internal: Also return internal topics, such as `__consumer_offsets`.
        """
        return await topic_calls.list_topics(self._calls, include_internal=include_internal)

    async def describe_topic(self, name: str) -> TopicFacts:
        """Return the partitions, replicas and leaders of a topic.

        Args:
            name: The topic name.

        Raises:
            UnknownTopicOrPartition: The topic does not exist.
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
        """Change the settings of a topic.

        Args:
            name: The topic name.
            config: The settings to change. A value of `None` restores the default.
            unset: The settings to restore to their defaults.
            validate_only: Check the request without changing anything.

        Raises:
            InvalidConfig: A setting is unknown or has an invalid value. Nothing was changed.
            UnknownTopicOrPartition: The topic does not exist.
        """
        set_values, unset_keys = config_changes(config, unset)
        request = admin_pb2.AlterTopicConfigRequest(
            topic=name, set=set_values, unset=unset_keys, validate_only=validate_only
        )
        await self._calls.ask(lambda stubs: stubs.admin.AlterTopicConfig, request)
        if {*set_values, *unset_keys} & {"compression.type", "max.message.bytes", "partitioner"}:
            await self._refresh_producers(name)

    async def _refresh_producers(self, topic: str) -> None:
        """Let this client's producers follow a change at once. The change itself has succeeded."""
        if self._context.cache.topic_id(topic):
            self._context.metadata.add_topics(topic)
            with suppress(LogClusterError):
                await self._context.metadata.refresh()

    async def describe_config(self, name: str) -> dict[str, ConfigValue]:
        """Return all settings of a topic by key, including defaults.

        Args:
            name: The topic name.
        """
        request = admin_pb2.DescribeTopicConfigRequest(topic=name)
        response = await self._calls.ask(lambda stubs: stubs.admin.DescribeTopicConfig, request)
        return config_values(response.entries)

    @explains_options("admin.create_partitions")
    async def create_partitions(
        self,
        name: str,
        partitions: int,
        *,
        assignments: Sequence[Sequence[int]] | None = None,
        validate_only: bool = False,
    ) -> TopicFacts:
        """Add partitions to a topic, wait until they have leaders, and return the topic's description.

        Adding partitions changes the partition to which a key is mapped.

        Args:
            name: The topic name.
            partitions: The new total number of partitions.
            assignments: The broker ids for each new partition. By default, the controller chooses.
            validate_only: Check the request without changing anything.

        Raises:
            InvalidPartitions: The topic already has at least this many partitions.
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
        """Change the queue settings of a group. The group does not have to exist yet.

        Args:
            group: The group name.
            set: The settings to change. A value of `None` restores the default.
            unset: The settings to restore to their defaults.
            validate_only: Check the request without changing anything.

        Raises:
            InvalidConfig: A setting is invalid. Nothing was changed.
            InvalidGroupId: The group name is invalid.
        """
        set_values, unset_keys = config_changes(set, unset)
        request = admin_pb2.AlterGroupConfigRequest(
            group=group, set=set_values, unset=unset_keys, validate_only=validate_only
        )
        await self._calls.ask(lambda stubs: stubs.admin.AlterGroupConfig, request)

    async def describe_group_config(self, group: str) -> dict[str, ConfigValue]:
        """Return all settings of a group by key, including defaults.

        Args:
            group: The group name.
        """
        request = admin_pb2.DescribeGroupConfigRequest(group=group)
        response = await self._calls.ask(lambda stubs: stubs.admin.DescribeGroupConfig, request)
        return config_values(response.entries)

    # Node settings.

    async def describe_settings(self, names: Iterable[str] = (), *, broker_id: int | None = None) -> ClusterSettings:
        """Return the node settings in effect on every broker and controller, and the stored dynamic values.

        Args:
            names: The settings to describe, as `section.key`. Defaults to all.
            broker_id: Describe only this broker or controller.

        Raises:
            InvalidConfig: A name is unknown.
            NotFound: There is no such node.
        """
        return await node_settings.describe(self._calls, names, broker_id)

    async def alter_settings(
        self,
        set: Mapping[str, object] | None = None,  # noqa: A002 - as in the request, and beside `unset`
        *,
        unset: Iterable[str] = (),
        broker_id: int | None = None,
        validate_only: bool = False,
    ) -> ClusterSettings:
        """Change dynamic node settings atomically, wait until they are in effect, and describe them.

        Nodes that do not respond within four seconds are in the result's `unreachable`, and values that a node cannot
        use are in `ignored`.

        Args:
            set: The values by `section.key`. `None` removes a value.
            unset: The settings whose dynamic value to remove.
            broker_id: Change only the overrides of this broker or controller.
            validate_only: Check the request without changing anything.

        Raises:
            InvalidConfig: A setting is unknown, invalid or not dynamic. Nothing was changed.
            NotFound: There is no such node.
        """
        return await node_settings.alter(self._calls, set, unset, broker_id=broker_id, validate_only=validate_only)

    # Records.

    async def delete_records(self, before: Mapping[tuple[str, int], int | None]) -> dict[TopicPartition, int]:
        """Delete the records before an offset, and return the new start offset of each partition.

        Args:
            before: The first offset to keep, by `(topic, partition)`. `None` deletes all records up to the first open
                transaction.

        Raises:
            OffsetOutOfRange: An offset is beyond the high watermark.
            ConcurrentTransactions: A transaction before an offset stayed open for the whole request timeout.
        """
        return await topic_calls.delete_records(self._calls, before)

    async def empty_topic(
        self,
        topic: str,
        *,
        partitions: Iterable[int] | None = None,
        before: Point | LastRecords | None = None,
        dry_run: bool = False,
        plan: EmptiedTopic | None = None,
    ) -> EmptiedTopic:
        """Delete the records of a topic, and keep the topic, its settings and its offset numbering.

        Records from the first open transaction on, and delayed records, stay. Committed offsets are not changed.

        Args:
            topic: The topic name.
            partitions: The partition numbers. Defaults to all partitions.
            before: Delete only the records before this offset or time, or all except `LastRecords(n)`. An offset
                requires `partitions` if the topic has more than one.
            dry_run: Return what would be deleted, without deleting it.
            plan: The result of a dry run. Only its records are deleted, and none that were written since.

        Raises:
            InvalidTopic: The topic is internal, or holds the state of the schema registry.
            UnknownTopicOrPartition: The topic or a partition does not exist.
            InvalidRequest: `plan` is for another topic, even one of the same name, or is combined with `partitions`
                or `before`.
            OffsetOutOfRange: `before` is an offset beyond the end of a selected partition.
        """
        survey_ms = self._context.options.request_timeout_ms // 2
        return await emptying.empty_topic(
            self, topic, partitions=partitions, before=before, dry_run=dry_run, plan=plan, survey_ms=survey_ms
        )

    async def list_offsets(
        self, topic: str, point: Point = "latest", *, isolation: str = "read_uncommitted"
    ) -> list[int]:
        """Return the offset of a position in each partition of a topic, indexed by partition number.

        Args:
            topic: The topic name.
            point: `"earliest"`, `"latest"`, a `datetime` or a `Timestamp`.
            isolation: With `"read_committed"`, the latest offset is the start of the first open transaction.
        """
        return await topic_calls.list_offsets(self._calls, topic, point, isolation=isolation)

    # Brokers and the cluster.

    async def list_brokers(self) -> list[BrokerFacts]:
        """Return all registered brokers, sorted by id."""
        return sorted((await self.describe_cluster()).brokers, key=lambda broker: broker.broker_id)

    async def describe_cluster(self) -> ClusterFacts:
        """Return the cluster id, the active controller and the brokers, as reported by one broker."""
        facts = await self._describe_cluster()
        return await self._describe_cluster() if facts.is_stale else facts  # another broker is asked first now

    async def _describe_cluster(self) -> ClusterFacts:
        response = await self._calls.ask(lambda stubs: stubs.metadata.GetMetadata, metadata_pb2.GetMetadataRequest())
        answer = answer_from_wire(response)
        self._context.cache.apply(answer)
        return ClusterFacts(
            cluster_id=answer.cluster_id,
            controller_id=answer.controller_id,
            metadata_offset=answer.metadata_offset,
            brokers=answer.brokers,
            is_stale=response.stale,
        )

    async def describe_quorum(self) -> QuorumFacts:
        """Return the state of the metadata quorum, as reported by the active controller."""
        response = await self._calls.ask(
            lambda stubs: stubs.metadata.DescribeQuorum, metadata_pb2.DescribeQuorumRequest()
        )
        return quorum_facts(response)

    async def node_status(self, broker_id: int) -> metadata_pb2.GetNodeStatusResponse:
        """Return a broker's own status report as a protobuf message. The request is not retried.

        Args:
            broker_id: The broker id.

        Raises:
            BrokerNotAvailable: The broker is not registered or is unreachable.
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
        """Return the offsets and sizes of replicas.

        Args:
            topics: The topics to include. Defaults to all topics.
            broker_id: The broker to query. Defaults to all active brokers.
        """
        brokers = await self.list_brokers()
        ids = [broker.broker_id for broker in brokers if broker.is_active] if broker_id is None else [broker_id]
        return await replicas.describe(self._calls, ids, topics)

    async def elect_leaders(
        self, partitions: Sequence[tuple[str, int]] = (), *, unclean: bool = False
    ) -> list[ElectionResult]:
        """Move leadership to the preferred replicas, and return the result for each partition.

        Args:
            partitions: `(topic, partition)` pairs. Defaults to all partitions not led by their preferred replica.
            unclean: Allow any live replica to become leader. This can lose acknowledged records.
        """
        return await replicas.elect_leaders(self._calls, partitions, unclean=unclean)

    async def drain_broker(self, broker_id: int, *, drain: bool = True, until_restart: bool = False) -> int:
        """Move leadership away from a broker, and return the number of partitions that it still leads.

        Args:
            broker_id: The broker id.
            drain: `False` ends the drain, so that the broker can lead partitions again.
            until_restart: End the drain when the broker registers again. A call with this option does not change a
                drain that was requested without it.
        """
        request = admin_pb2.DrainBrokerRequest(broker_id=broker_id, drain=drain, until_restart=until_restart)
        response = await self._calls.ask(lambda stubs: stubs.admin.DrainBroker, request)
        return int(response.leaders_remaining)

    async def unregister_broker(self, broker_id: int) -> None:
        """Remove a permanently stopped broker from the cluster metadata.

        Args:
            broker_id: The broker id.

        Raises:
            LogClusterError: The broker is running or still hosts replicas.
        """
        request = admin_pb2.UnregisterBrokerRequest(broker_id=broker_id)
        await self._calls.ask(lambda stubs: stubs.admin.UnregisterBroker, request)

    async def upgrade_cluster(self, *, validate_only: bool = False) -> UpgradeFacts:
        """Raise the feature level of the cluster to the highest one that every node supports. This cannot be undone.

        Args:
            validate_only: Change nothing, and report any obstacle in the result instead of raising an error.

        Raises:
            InvalidRequest: A node is offline or supports no higher level.
        """
        request = admin_pb2.UpgradeClusterRequest(validate_only=validate_only)
        return upgrade_facts(await self._calls.ask(lambda stubs: stubs.admin.UpgradeCluster, request))

    async def add_voter(
        self, node_id: int, *, address: str | None = None, wait: bool = True, timeout_ms: int | None = None
    ) -> bool:
        """Add a node to the metadata quorum. It becomes a voter when it has caught up with the metadata log.

        Args:
            node_id: The id of the node.
            address: The lane address of the node, as `HOST:PORT`. Required if the node is neither a broker nor listed
                in `quorum.voters`.
            wait: Wait until the node is a voter.
            timeout_ms: The timeout in milliseconds. Defaults to the client's `request_timeout_ms`.

        Returns:
            True if the node is a voter. False if `wait` is false and the node is still catching up.

        Raises:
            InvalidRequest: The change is not possible. The message says why.
            NotFound: The node or its address is unknown.
            RequestTimedOut: The node did not catch up in time. The change continues in the background.
        """
        return await self._change_voter("add", node_id, address, wait, timeout_ms)

    async def remove_voter(self, node_id: int, *, timeout_ms: int | None = None) -> None:
        """Remove a voter from the metadata quorum. The node does not have to be running.

        Args:
            node_id: The id of the node.
            timeout_ms: The timeout in milliseconds, including retries. Defaults to the client's `request_timeout_ms`.

        Raises:
            NotFound: The node is not a voter.
            InvalidRequest: Too few of the remaining voters are online and up to date.
        """
        await self._change_voter("remove", node_id, None, True, timeout_ms)

    async def replace_voter(
        self, node_id: int, *, address: str | None = None, wait: bool = True, timeout_ms: int | None = None
    ) -> bool:
        """Restore a voter that lost its disk, using the disk that it runs on now.

        The active controller does this by itself. Call this method to wait for it, or to learn what prevents it.

        Args:
            node_id: The id of the node.
            address: The lane address of the node, as `HOST:PORT`. Required if the node is neither a broker nor listed
                in `quorum.voters`.
            wait: Wait until the node is a voter.
            timeout_ms: The timeout in milliseconds. Defaults to the client's `request_timeout_ms`.

        Returns:
            True if the node is a voter. False if `wait` is false and the node is still catching up.

        Raises:
            InvalidRequest: The change is not possible. The message says why.
            NotFound: The node or its address is unknown.
            RequestTimedOut: The node did not catch up in time. The change continues in the background.
        """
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

    # Moves.

    async def move_partitions(
        self,
        targets: Mapping[tuple[str, int], Sequence[int]],
        *,
        throttle_bytes_per_second: int | None = None,
        validate_only: bool = False,
    ) -> list[MoveFacts]:
        """Start moving partitions to other brokers, and return the result for each. Check its `error`.

        The cluster completes the moves by itself; see `wait_for_moves`. A new target replaces that of a move in
        progress.

        Args:
            targets: The new replicas by `(topic, partition)`, with the preferred leader first.
            throttle_bytes_per_second: Limits what each broker sends and receives for all moves with this throttle
                together. 0 is unlimited. By default, a move in progress keeps its throttle, and a new move has none.
            validate_only: Check the request without changing anything.
        """
        return await move_calls.move(self._calls, targets, throttle_bytes_per_second, validate_only=validate_only)

    async def set_replication_factor(
        self,
        topic: str,
        replication_factor: int,
        *,
        throttle_bytes_per_second: int | None = None,
        validate_only: bool = False,
    ) -> list[MoveFacts]:
        """Choose the replicas to add or remove by rack, machine and load, and call `move_partitions`.

        Args:
            topic: The topic name.
            replication_factor: The new number of replicas per partition.
            throttle_bytes_per_second: As for `move_partitions`.
            validate_only: Check the request without changing anything.

        Raises:
            InvalidReplicationFactor: It is out of range or exceeds the number of available brokers.
        """
        facts, topics = await self.describe_topic(topic), await self.list_topics(include_internal=True)
        targets = choose_replicas(facts, replication_factor, brokers=await self.list_brokers(), topics=topics.values())
        return await move_calls.move(self._calls, targets, throttle_bytes_per_second, validate_only=validate_only)

    async def list_moves(self, topics: Sequence[str] = ()) -> list[MoveFacts]:
        """Return the moves in progress with their progress, sorted by topic and partition.

        Args:
            topics: The topics to include. Defaults to all topics.
        """
        return await move_calls.list_moves(self._calls, topics)

    async def cancel_moves(self, partitions: Iterable[tuple[str, int]] | None = None) -> list[MoveFacts]:
        """Cancel moves and restore the original replicas, and return the result for each. Check its `error`.

        Args:
            partitions: `(topic, partition)` pairs. Defaults to all moves in progress.
        """
        return await move_calls.cancel(self._calls, partitions)

    async def throttle_moves(
        self, bytes_per_second: int, partitions: Iterable[tuple[str, int]] | None = None
    ) -> list[MoveFacts]:
        """Change the throttle of moves in progress, and return the result for each. Check its `error`.

        Args:
            bytes_per_second: The new throttle. 0 is unlimited.
            partitions: `(topic, partition)` pairs. Defaults to all moves in progress.
        """
        return await move_calls.throttle(self._calls, bytes_per_second, partitions)

    async def describe_moves(self, moves: Iterable[MoveFacts]) -> list[MoveFacts]:
        """Return the current state of moves, including those that have ended.

        Args:
            moves: Results of `move_partitions` or `list_moves`.
        """
        return await move_calls.describe(self._calls, list(moves))

    async def wait_for_moves(self, moves: Iterable[MoveFacts], *, timeout_ms: int | None = None) -> list[MoveFacts]:
        """Wait until moves have ended, also across broker failures, and return them. Their `state` says how.

        Args:
            moves: Results of `move_partitions` or `list_moves`.
            timeout_ms: The timeout in milliseconds. By default, there is none.

        Raises:
            RequestTimedOut: A move did not end in time. It continues in the background.
        """
        return await move_calls.wait(self._calls, list(moves), timeout_ms)

    # Decommissions and rebalances.

    async def decommission_broker(
        self,
        broker_id: int,
        *,
        throttle_bytes_per_second: int | None = None,
        allow_data_loss: bool = False,
        dry_run: bool = False,
    ) -> BalancePlan:
        """Start removing a running or dead broker, and return the plan. `describe_balance` shows the progress.

        If too few brokers would remain, nothing changes and the plan's `is_started` is false.

        Args:
            broker_id: The broker ID.
            throttle_bytes_per_second: As in `move_partitions`.
            allow_data_loss: Give up the records that only this broker has. It must be offline.
            dry_run: Only return the plan.
        """
        rate = throttle_bytes_per_second
        return await balance.decommission(
            self._calls, broker_id, rate, allow_data_loss=allow_data_loss, validate_only=dry_run
        )

    async def cancel_decommission(self, broker_id: int) -> None:
        """Keep a broker in the cluster. Replicas that have moved stay where they are.

        Args:
            broker_id: The broker ID.
        """
        await balance.decommission(self._calls, broker_id, cancel=True)

    async def rebalance_cluster(
        self, *, throttle_bytes_per_second: int | None = None, dry_run: bool = False
    ) -> BalancePlan:
        """Start evening out replicas, disk use and preferred leaders, and return the plan.

        Args:
            throttle_bytes_per_second: As in `move_partitions`.
            dry_run: Only return the plan.
        """
        return await balance.rebalance(self._calls, throttle_bytes_per_second, validate_only=dry_run)

    async def cancel_rebalance(self) -> None:
        """Stop the rebalance, if any. Replicas that have moved stay where they are."""
        await balance.rebalance(self._calls, cancel=True)

    async def describe_balance(self) -> BalanceStatus:
        """Return the progress of decommissions and rebalances, and the partitions that cannot move."""
        return await balance.describe(self._calls)

    # Users, ACLs, quotas and certificates.

    who_am_i = security_methods.who_am_i
    create_user = security_methods.create_user
    set_password = security_methods.set_password
    alter_user = security_methods.alter_user
    delete_user = security_methods.delete_user
    users = security_methods.users
    create_access_key = security_methods.create_access_key
    delete_access_key = security_methods.delete_access_key
    access_keys = security_methods.access_keys
    create_acls = security_methods.create_acls
    delete_acls = security_methods.delete_acls
    acls = security_methods.acls
    check_acl = security_methods.check_acl
    set_quotas = security_methods.set_quotas
    quotas = security_methods.quotas
    block_certificates = security_methods.block_certificates
    unblock_certificates = security_methods.unblock_certificates
    blocked_certificates = security_methods.blocked_certificates

"""Admin calls: topics, configuration, brokers, replicas, quorum.

Any broker takes them. What can be repeated safely is retried with other brokers; creating and deleting, too, because
after an unknown outcome "exists already" and "does not exist" are what success looks like.
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

from logcluster.client.admin.calls import ATTEMPT_MS, TOPIC_SPREAD_MS
from logcluster.client.admin.config_values import config_changes, config_text, config_values, of_groups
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
from logcluster.client.admin.rights import RightsAdmin
from logcluster.client.admin.schedules import ScheduleAdmin
from logcluster.client.admin.topic_counts import check_counts
from logcluster.client.admin.transactions import TransactionAdmin
from logcluster.client.admin.voter_changes import VoterChange, change_voter
from logcluster.client.connections import call
from logcluster.client.context import Context
from logcluster.client.metadata import answer_from_wire
from logcluster.client.metadata_cache import BrokerFacts, TopicFacts
from logcluster.client.offsets import look_up_offsets
from logcluster.client.records import Point, Timestamp, normalize_point
from logcluster.client.retry import AfterUnknownOutcome
from logcluster.model.errors import (
    InvalidRequest,
    LogClusterError,
    RequestTimedOut,
    TopicAlreadyExists,
    UnknownTopicOrPartition,
    UnsupportedVersion,
)
from logcluster.model.ids import TopicPartition
from logcluster.wire.gen.logcluster.v1 import admin_pb2, metadata_pb2

_POLL_MS = 20


class Admin(RightsAdmin):
    """Admin calls; `client.admin`."""

    def __init__(self, context: Context) -> None:
        super().__init__(context)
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
        check_counts(partitions, replication_factor)
        topic = admin_pb2.NewTopic(
            name=name,
            partitions=partitions or 0,
            replication_factor=replication_factor or 0,
            config={key: config_text(value) for key, value in (config or {}).items()},
            assignments=[admin_pb2.ReplicaAssignment(broker_ids=ids) for ids in assignments or ()],
        )
        request = admin_pb2.CreateTopicsRequest(topics=[topic], validate_only=validate_only)
        try:
            response = await self._ask(
                lambda stubs: stubs.admin.CreateTopics,
                request,
                first_error=_first_topic_error,
                timeout_ms=timeout_ms,
                repeats_ok=False,
            )
        except AfterUnknownOutcome as repeated:
            if not isinstance(repeated.error, TopicAlreadyExists):
                raise repeated.error from repeated
        except TopicAlreadyExists:
            if not exist_ok:
                raise
        else:
            if validate_only:
                result = response.topics[0] if response.topics else admin_pb2.TopicResult(name=name)
                return TopicFacts(name=name, topic_id=result.topic_id)
        return await self._wait_until_led(name, timeout_ms)

    async def delete_topic(self, name: str, *, missing_ok: bool = False, timeout_ms: int | None = None) -> None:
        """Delete a topic and its records.

        Raises:
            UnknownTopicOrPartition: there is none.
        """
        request = admin_pb2.DeleteTopicsRequest(names=[name])
        try:
            response = await self._ask(
                lambda stubs: stubs.admin.DeleteTopics,
                request,
                first_error=_first_topic_error,
                timeout_ms=timeout_ms,
                repeats_ok=False,
            )
        except AfterUnknownOutcome as repeated:
            if not isinstance(repeated.error, UnknownTopicOrPartition):
                raise repeated.error from repeated
        except UnknownTopicOrPartition:
            if not missing_ok:
                raise
        else:
            if response.topics and response.topics[0].topic_id:
                self._context.metadata.forget_topic(name, response.topics[0].topic_id)
                return
        self._context.metadata.request_refresh()

    async def list_topics(self, *, include_internal: bool = False) -> dict[str, TopicFacts]:
        """All topics by name, in order of name."""
        request = metadata_pb2.GetMetadataRequest(all_topics=True, include_internal=include_internal)
        response = await self._ask(lambda stubs: stubs.metadata.GetMetadata, request)
        answer = answer_from_wire(response)
        return {topic.name: topic for topic in sorted(answer.topics, key=lambda topic: topic.name)}

    async def describe_topic(self, name: str) -> TopicFacts:
        """One topic, with replicas and leaders.

        Raises:
            UnknownTopicOrPartition: there is none.
        """
        deadline_ms = self._context.clock.monotonic_ms() + TOPIC_SPREAD_MS
        while (facts := await self._find_topic(name)) is None:
            if self._context.clock.monotonic_ms() >= deadline_ms:
                raise UnknownTopicOrPartition(f"topic {name!r} does not exist", topic=name)
            await self._context.clock.sleep_ms(_POLL_MS)
        return facts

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
        await self._ask(lambda stubs: stubs.admin.AlterTopicConfig, request)

    async def describe_config(self, name: str) -> dict[str, ConfigValue]:
        """All settings of a topic by key, defaults included."""
        request = admin_pb2.DescribeTopicConfigRequest(topic=name)
        response = await self._ask(lambda stubs: stubs.admin.DescribeTopicConfig, request)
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
        check_counts(partitions, None)
        request = admin_pb2.CreatePartitionsRequest(
            topic=name,
            partitions=partitions,
            assignments=[admin_pb2.ReplicaAssignment(broker_ids=ids) for ids in assignments or ()],
            validate_only=validate_only,
        )
        await self._ask(
            lambda stubs: stubs.admin.CreatePartitions,
            request,
            first_error=lambda response: detail_error(response.topic),
        )
        return await self._wait_until_led(name, None, partition_count=0 if validate_only else partitions)

    # Groups; more of them is in `groups`.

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
        await of_groups(self._ask(lambda stubs: stubs.admin.AlterGroupConfig, request))

    async def describe_group_config(self, group: str) -> dict[str, ConfigValue]:
        """All settings of a group by key, defaults included; raises as `alter_group_config`."""
        request = admin_pb2.DescribeGroupConfigRequest(group=group)
        response = await of_groups(self._ask(lambda stubs: stubs.admin.DescribeGroupConfig, request))
        return config_values(response.entries)

    # Records.

    async def delete_records(self, before: Mapping[tuple[str, int], int | None]) -> dict[TopicPartition, int]:
        """Delete all records below an offset (None: up to the first open transaction); returns each log's new start.

        Raises:
            OffsetOutOfRange: an offset lies beyond the high watermark.
            ConcurrentTransactions: a transaction below an offset stayed open for the whole request timeout.
        """
        names = [TopicPartition(*name) for name in before]
        offsets = {TopicPartition(*name): offset for name, offset in before.items()}
        context = self._context
        for topic in dict.fromkeys(name.topic for name in names):
            await context.metadata.topic(topic)
        starts: dict[TopicPartition, int] = {}

        async def attempt(left_ms: int) -> None:
            by_leader: dict[int, list[TopicPartition]] = {}
            for name in names:
                leader = context.cache.leader(*name)
                if leader is None:
                    raise UnknownTopicOrPartition(f"partition {name} does not exist")
                if name not in starts and leader.broker_id is not None:
                    by_leader.setdefault(leader.broker_id, []).append(name)
            try:
                for broker_id, led in by_leader.items():
                    request = admin_pb2.DeleteRecordsRequest()
                    for name in led:
                        offset = offsets[name]
                        request.partitions.add(
                            topic=name.topic, partition=name.partition, before_offset=-1 if offset is None else offset
                        )
                    stub = context.connections.stubs(broker_id).admin
                    response = await call(stub.DeleteRecords, request, timeout_ms=min(left_ms, ATTEMPT_MS))
                    for result in response.partitions:
                        _raise_detail(result)
                        starts[TopicPartition(result.topic, result.partition)] = result.log_start_offset
            except LogClusterError:
                context.metadata.request_refresh()
                raise
            if len(starts) < len(names):
                context.metadata.request_refresh()
                raise RequestTimedOut("some partitions have no leader")

        await self._retry(attempt)
        return starts

    async def list_offsets(
        self, topic: str, point: Point = "latest", *, isolation: str = "read_uncommitted"
    ) -> list[int]:
        """For each partition in order, the offset of a place in the log."""
        facts = await self._context.metadata.topic(topic)
        normal = normalize_point(point)
        if isinstance(normal, int) and not isinstance(normal, Timestamp):
            raise InvalidRequest(
                "an offset cannot be looked up by offset", hint='pass "earliest", "latest", a datetime or a Timestamp'
            )
        names = [TopicPartition(topic, partition.partition) for partition in facts.partitions]
        found = await self._retry(
            lambda left_ms: look_up_offsets(
                dict.fromkeys(names, normal), context=self._context, isolation=isolation, timeout_ms=left_ms
            )
        )
        return [found[name] for name in names]

    # Brokers and the cluster.

    async def list_brokers(self) -> list[BrokerFacts]:
        """All registered brokers, in order of id."""
        return sorted((await self.describe_cluster()).brokers, key=lambda broker: broker.broker_id)

    async def describe_cluster(self) -> ClusterFacts:
        """Cluster id, controller and brokers, as one broker knows them."""
        response = await self._ask(lambda stubs: stubs.metadata.GetMetadata, metadata_pb2.GetMetadataRequest())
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
        response = await self._ask(lambda stubs: stubs.metadata.DescribeQuorum, metadata_pb2.DescribeQuorumRequest())
        return quorum_facts(response)

    async def node_status(self, broker_id: int) -> metadata_pb2.GetNodeStatusResponse:
        """What one broker says of itself; asked directly, once.

        Raises:
            BrokerNotAvailable: it is not registered, or does not answer.
        """
        await self.describe_cluster()
        stub = self._context.connections.stubs(broker_id).metadata
        response: metadata_pb2.GetNodeStatusResponse = await call(
            stub.GetNodeStatus, metadata_pb2.GetNodeStatusRequest(), timeout_ms=self._timeout_ms(None, ATTEMPT_MS)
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
                timeout_ms=self._timeout_ms(None, ATTEMPT_MS),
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
        response = await self._ask(lambda stubs: stubs.admin.ElectLeaders, request)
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
        response = await self._ask(lambda stubs: stubs.admin.DrainBroker, request)
        return int(response.leaders_remaining)

    async def unregister_broker(self, broker_id: int) -> None:
        """Forget a broker that is gone for good.

        Raises:
            LogClusterError: it is alive, or hosts replicas.
        """
        request = admin_pb2.UnregisterBrokerRequest(broker_id=broker_id)
        await self._ask(lambda stubs: stubs.admin.UnregisterBroker, request)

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
            return upgrade_facts(await self._ask(lambda stubs: stubs.admin.UpgradeCluster, request))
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
            partial(self._ask, lambda stubs: stubs.admin.ChangeVoter, repeats_ok=False),
            change,
            node_id,
            address=address,
            wait=wait,
            timeout_ms=self._timeout_ms(timeout_ms, self._context.options.request_timeout_ms),
            clock=self._context.clock,
        )

    async def _find_topic(self, name: str) -> TopicFacts | None:
        request = metadata_pb2.GetMetadataRequest(topics=[name], include_internal=True)
        response = await self._ask(lambda stubs: stubs.metadata.GetMetadata, request)
        answer = answer_from_wire(response)
        return next((topic for topic in answer.topics if topic.name == name), None)

    async def _wait_until_led(self, name: str, timeout_ms: int | None, *, partition_count: int = 1) -> TopicFacts:
        """Wait until the answering broker knows the topic and a leader of every partition."""
        clock = self._context.clock
        deadline_ms = clock.monotonic_ms() + self._timeout_ms(timeout_ms, self._context.options.request_timeout_ms)
        while True:
            facts = await self._find_topic(name)
            if (
                facts is not None
                and len(facts.partitions) >= partition_count
                and all(partition.leader_id is not None for partition in facts.partitions)
            ):
                with contextlib.suppress(LogClusterError):
                    await self._update_cache(facts, deadline_ms)
                return facts
            if clock.monotonic_ms() >= deadline_ms:
                raise RequestTimedOut(f"topic {name!r} was created, but some partition has no leader yet", topic=name)
            await clock.sleep_ms(_POLL_MS)

    async def _update_cache(self, facts: TopicFacts, deadline_ms: int) -> None:
        """Refresh what this client's producers and consumers know about a topic that was created again or has grown."""
        cache, metadata, clock = self._context.cache, self._context.metadata, self._context.clock
        if cache.topic_id(facts.name) not in {b"", facts.topic_id}:
            await metadata.refresh()
        while (
            cache.topic_id(facts.name) == facts.topic_id
            and 0 < cache.partition_count(facts.name) < len(facts.partitions)
            and clock.monotonic_ms() < deadline_ms
        ):
            metadata.add_topics(facts.name)
            await metadata.refresh()  # repeated, because another broker may respond, and lag behind


def _first_topic_error(response: Any) -> LogClusterError | None:
    return next(filter(None, map(detail_error, response.topics)), None)


def _raise_detail(result: Any) -> None:
    error = detail_error(result)
    if error is not None:
        raise error

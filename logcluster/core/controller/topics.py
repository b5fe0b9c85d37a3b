"""Creates, grows, configures and deletes topics. Names, counts and settings are validated here.

Replay trusts the log, so only valid records may enter it. A request for several topics has a result for each, and
the successful ones form one atomic batch.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Set
from dataclasses import replace
from random import Random
from typing import Final

from logcluster.core.controller.bulk_changes import CHECKS_PER_CHANGE
from logcluster.core.controller.gateways import refuse_gateways
from logcluster.core.controller.partitions import LiveBrokers, PartitionRules, change_partition, unchanged
from logcluster.core.controller.placement import PlacementBroker, place
from logcluster.core.controller.requests import (
    AlterTopicConfig,
    CreatePartitions,
    CreateTopics,
    DeleteTopics,
    NewTopic,
    Result,
    TopicResult,
)
from logcluster.core.controller.sessions import BrokerSessions
from logcluster.core.controller.state import PARTITIONS_PER_STEP, ControllerState
from logcluster.core.controller.user_shares import remaining_topic_config_bytes, settings_refusal, topic_config_bytes
from logcluster.core.metadata.config_keys import config_changes
from logcluster.core.metadata.expansions import MARKED_PARTITIONS_MAX
from logcluster.core.metadata.feature_levels import FEATURE_LEVEL_MAX
from logcluster.core.metadata.image import TopicImage
from logcluster.core.metadata.inert_configs import check_flush_settings
from logcluster.core.metadata.named_queues import check_changed_keys, check_leader_epoch, refuse_named_queue
from logcluster.core.metadata.records import (
    ConfigRecord,
    MetadataRecord,
    PartitionRecord,
    RemoveTopicRecord,
    TopicExpansionRecord,
    TopicRecord,
)
from logcluster.core.metadata.registrations import BrokerRegistration, replica_hosts
from logcluster.core.metadata.standby_topics import check_any_standby_source, check_not_demoted, check_standby_source
from logcluster.core.metadata.tiering_settings import check_compactable, check_tiering_settings
from logcluster.core.metadata.topic_config import (
    REMOTE_STORAGE_KEY,
    STORED_KEYS,
    TopicConfig,
    check_internal_settings,
    check_queue_settings,
    settings_of_internal_topics,
    validate_overrides,
)
from logcluster.model.errors import (
    InvalidConfig,
    InvalidPartitions,
    InvalidReplicaAssignment,
    InvalidReplicationFactor,
    InvalidRequest,
    LogClusterError,
    TopicAlreadyExists,
    UnknownTopicId,
    UnknownTopicOrPartition,
)
from logcluster.model.ids import TopicId
from logcluster.model.internal_topics import is_internal
from logcluster.model.limits import (
    METADATA_BATCH_RECORDS_MAX,
    PARTITIONS_PER_CLUSTER_MAX,
    PARTITIONS_PER_TOPIC_MAX,
    REPLICATION_FACTOR_MAX,
)
from logcluster.model.names import INTERNAL_TOPIC_HINT, check_topic_name, refuse_internal
from logcluster.model.steps import Steps, collect, run_all

PARTITIONS_DEFAULT: Final = 1
REPLICATION_FACTOR_DEFAULT: Final = 3
"""Capped by the number of registered brokers, so that a cluster of one needs no flag."""


class Topics:
    """Handles all requests about topics. The handlers only read the state."""

    def __init__(
        self,
        state: ControllerState,
        sessions: BrokerSessions,
        random: Random,
        *,
        trust_synced_logs: bool,
        changes_max: int,
    ) -> None:
        self._state = state
        self._sessions = sessions
        self._random = random
        self._trust_synced_logs = trust_synced_logs
        self._changes_max = changes_max

    def create(self, request: CreateTopics) -> Result:
        """Create topics; a name that stands twice in the request is refused each time."""
        return run_all(self.creating(request))

    def creating(self, request: CreateTopics) -> Steps[Result]:
        """As `create`, in pieces; the result holds if nothing that it rests on changed meanwhile (`creation`)."""
        counts = Counter(topic.name for topic in request.topics)
        records: list[MetadataRecord] = []
        results: list[TopicResult] = []
        created, room = 0, request.share.remaining(self._state.image)
        room_bytes = request.share.remaining_bytes(self._state.image)
        for topic in request.topics:
            try:
                if counts[topic.name] > 1:
                    raise InvalidRequest(f"duplicate topic name {topic.name!r} in the request")
                if not request.by_cluster:
                    refuse_internal(topic.name)
                check_any_standby_source(self._state.image, request.if_standby_source)
                topic_records, assignments = yield from self._create_one(
                    self._fit_to_cluster(topic) if request.by_cluster else topic, pending_partitions=created
                )
                if (replica_count := len(assignments) * len(assignments[0])) > room:
                    raise request.share.refusal()
                if (size := topic_config_bytes(topic.config)) > room_bytes:
                    raise settings_refusal("topic", request.share.owner)
                if records and len(records) + len(topic_records) > METADATA_BATCH_RECORDS_MAX:
                    raise InvalidPartitions(
                        "too many partitions for one request", hint="create fewer topics or partitions at a time"
                    )
            except LogClusterError as error:
                results.append(TopicResult(name=topic.name, error=error))
                continue
            first = topic_records[0]
            assert isinstance(first, TopicRecord)
            created += len(assignments)
            room -= replica_count
            room_bytes -= size
            records += (replace(first, owner=request.share.owner), *topic_records[1:])
            results.append(
                TopicResult(
                    name=topic.name,
                    topic_id=None if request.validate_only else first.topic_id,
                    partitions=len(assignments),
                    replication_factor=len(assignments[0]),
                )
            )
        return Result(records=() if request.validate_only else tuple(records), response=tuple(results))

    def _create_one(
        self, topic: NewTopic, *, pending_partitions: int
    ) -> Steps[tuple[list[MetadataRecord], list[tuple[int, ...]]]]:
        yield 1
        check_topic_name(topic.name)
        if topic.name in self._state.image.topic_ids:
            raise TopicAlreadyExists(f"topic {topic.name!r} already exists", topic=topic.name)
        check_not_demoted(self._state.image, topic.name, topic.config)
        config = self._config_of_new(topic)
        if topic.assignments:
            if topic.partitions or topic.replication_factor:
                raise InvalidRequest(
                    "the number of partitions and the replication factor must not be set together with a "
                    "manual assignment"
                )
            self._check_count(len(topic.assignments), pending=pending_partitions)
            assignments = list(topic.assignments)
            self._check_assignments(assignments, replication_factor=len(assignments[0]))
        else:
            count = topic.partitions or PARTITIONS_DEFAULT
            self._check_count(count, pending=pending_partitions)
            assignments = yield from collect(
                self._place(count, self._replication_factor(topic.replication_factor)),
                items_per_step=PARTITIONS_PER_STEP,
            )
        topic_id = TopicId(self._random.randbytes(16))
        records: list[MetadataRecord] = [TopicRecord(name=topic.name, topic_id=topic_id)]
        records += yield from collect(
            self._partition_records(topic_id, 0, assignments), items_per_step=PARTITIONS_PER_STEP
        )
        records += [ConfigRecord(topic=topic.name, key=key, value=config[key]) for key in sorted(config)]
        return records, assignments

    def _config_of_new(self, topic: NewTopic) -> dict[str, str]:
        validate_overrides(topic.config)
        self._state.image.check_topic_keys(topic.config)
        check_queue_settings(topic.config)
        check_flush_settings(topic.config)
        config = self._state.image.settings_with(topic.name, topic.config)
        check_tiering_settings(config)
        if config.remote_storage_enable:
            self._require_object_store()
        if is_internal(topic.name):
            return {**topic.config, **settings_of_internal_topics()}
        return dict(topic.config)

    def _require_object_store(self) -> None:
        if self._sessions.lack_object_store(self._state.image.brokers):
            raise InvalidConfig(
                f"{REMOTE_STORAGE_KEY}=true requires an object store, but no broker has the setting tiering.url",
                hint="set the same tiering.url in node.toml on every broker, and restart them",
                key=REMOTE_STORAGE_KEY,
                missing_setting="tiering.url",
            )

    def _check_count(self, count: int, *, pending: int) -> None:
        if not 1 <= count <= PARTITIONS_PER_TOPIC_MAX:
            raise InvalidPartitions(
                f"the number of partitions must be from 1 to {PARTITIONS_PER_TOPIC_MAX}, not {count}"
            )
        total = self._state.partition_count + pending + count
        if total > PARTITIONS_PER_CLUSTER_MAX:
            raise InvalidPartitions(
                f"the cluster would have {total} partitions; the limit is {PARTITIONS_PER_CLUSTER_MAX}",
                hint="use fewer partitions, or delete unused topics",
            )

    def _replication_factor(self, wanted: int) -> int:
        if wanted == 0:
            return max(1, min(REPLICATION_FACTOR_DEFAULT, len(self._staying())))
        if not 1 <= wanted <= REPLICATION_FACTOR_MAX:
            raise InvalidReplicationFactor(
                f"the replication factor must be from 1 to {REPLICATION_FACTOR_MAX}, not {wanted}"
            )
        return wanted

    def _fit_to_cluster(self, topic: NewTopic) -> NewTopic:
        """A broker expects as many brokers as it has configured voters, but decommissions may have left fewer."""
        if not self._state.image.balance.decommissions:
            return topic
        return replace(topic, replication_factor=min(topic.replication_factor, len(self._staying())))

    def _staying(self) -> list[BrokerRegistration]:
        hosts = replica_hosts(self._state.image.brokers)
        return [broker for broker in hosts.values() if not broker.is_decommissioning]

    def _place(self, count: int, replication_factor: int, topic: TopicImage | None = None) -> Iterator[tuple[int, ...]]:
        everybody = self._staying()
        usable = active = [broker for broker in everybody if broker.is_active]
        settled = [broker for broker in usable if not broker.is_draining and not broker.impairment]
        if len(settled) >= replication_factor:
            usable = settled
        roomy = [broker for broker in usable if broker.broker_id not in self._sessions.full]
        if len(roomy) >= replication_factor:
            usable = roomy
        if active and len(active) < replication_factor:
            # One that is away for a while gets its replica now, and catches up when it is back.
            usable = [*active, *(broker for broker in everybody if not broker.is_active and not broker.is_draining)]
        leaders = [
            broker
            for broker in usable
            if broker.is_active
            and not (broker.is_draining or broker.impairment)
            and broker.broker_id not in self._sessions.full
        ] or active
        leader_ids = {broker.broker_id for broker in leaders}
        return place(
            brokers=[
                PlacementBroker(
                    broker_id=broker.broker_id,
                    rack=broker.rack,
                    machine=self._sessions.machines.get(broker.broker_id) or broker.machine_name,
                    may_lead=broker.broker_id in leader_ids,
                    replicas_elsewhere=self._state.hosted_count(broker.broker_id),
                    leaders_elsewhere=self._state.preferred_count(broker.broker_id),
                )
                for broker in sorted(usable, key=lambda broker: broker.broker_id)
            ],
            partitions=count,
            replication_factor=replication_factor,
            rng=self._random,
            existing=() if topic is None else [partition.target_replicas for partition in topic.partitions.values()],
        )

    def _check_assignments(self, assignments: list[tuple[int, ...]], *, replication_factor: int) -> None:
        brokers = self._state.image.brokers
        for index, replicas in enumerate(assignments):
            if len(replicas) != replication_factor or not 1 <= replication_factor <= REPLICATION_FACTOR_MAX:
                raise InvalidReplicaAssignment(
                    f"assignment {index} has {len(replicas)} replicas, but must have {replication_factor}"
                )
            if len(frozenset(replicas)) != len(replicas):
                raise InvalidReplicaAssignment(f"assignment {index} contains a duplicate broker")
            unknown = [broker_id for broker_id in replicas if broker_id not in brokers]
            if unknown:
                raise InvalidReplicaAssignment(f"assignment {index} contains unknown brokers {unknown}")
            refuse_gateways(replicas, brokers)
            if leaving := [broker_id for broker_id in replicas if brokers[broker_id].is_decommissioning]:
                raise InvalidReplicaAssignment(f"assignment {index} contains decommissioning brokers {leaving}")
            if not any(brokers[broker_id].is_active for broker_id in replicas):
                raise InvalidReplicaAssignment(f"assignment {index} must contain at least one active broker")

    def _partition_records(
        self, topic_id: TopicId, first: int, assignments: list[tuple[int, ...]]
    ) -> Iterator[PartitionRecord]:
        live = LiveBrokers.of(self._state.image.brokers)
        for index, replicas in enumerate(assignments, first):
            in_sync = tuple(broker_id for broker_id in replicas if broker_id in live.active)
            leader_id = min(
                in_sync, key=lambda broker_id: (broker_id in live.draining, broker_id in self._sessions.full)
            )
            yield PartitionRecord(
                topic_id=topic_id, partition=index, replicas=replicas, in_sync_replicas=in_sync, leader_id=leader_id
            )

    def delete(self, request: DeleteTopics) -> Result:
        """Delete topics; an unknown or repeated name is an error of that name only.

        Topics with many partitions between them are deleted one after another, each as a whole.
        """
        records: list[MetadataRecord] = []
        results: list[TopicResult] = []
        seen: set[str] = set()
        partition_count = 0
        for name in request.names:
            if partition_count > self._changes_max * CHECKS_PER_CHANGE:
                break
            topic = self._state.image.topic_by_name(name)
            if topic is None or name in seen:
                unknown = UnknownTopicOrPartition(f"topic {name!r} does not exist", topic=name)
                results.append(TopicResult(name=name, error=unknown))
                continue
            try:
                refuse_internal(name, hint=INTERNAL_TOPIC_HINT)
                if request.topic_ids.get(name, topic.topic_id) != topic.topic_id:
                    raise UnknownTopicId(
                        f"the topic id in the request does not match the current id of topic {name!r}", topic=name
                    )
                check_standby_source(topic, request.if_standby_source)
                check_leader_epoch(topic, request.leader_epoch_max)
            except LogClusterError as error:
                results.append(TopicResult(name=name, error=error))
                continue
            seen.add(name)
            partition_count += len(topic.partitions)
            records.append(RemoveTopicRecord(topic_id=topic.topic_id))
            results.append(TopicResult(name=name, topic_id=topic.topic_id, partitions=len(topic.partitions)))
        done = (*request.done, *results)
        rest = request.names[len(results) :]
        more = replace(request, names=rest, done=done) if rest else None
        return Result(records=() if request.validate_only else tuple(records), response=done, more=more)

    def create_partitions(self, request: CreatePartitions) -> Result:
        """Add partitions to a topic; present ones stay where they are.

        Many take several entries: a topic that grows has every number of partitions in between for a moment.

        Raises:
            UnknownTopicOrPartition, InvalidPartitions, InvalidReplicaAssignment, InvalidReplicationFactor
            InvalidTopic: it is the cluster's own; what is in it would belong to other partitions then.
        """
        refuse_internal(request.topic, hint=INTERNAL_TOPIC_HINT)
        topic = self._find(request.topic)
        check_standby_source(topic, request.if_standby_source or None)
        hint = "such a queue always has one partition; for more throughput, spread the messages over several queues"
        refuse_named_queue(self._state.image, topic.name, "add partitions", InvalidPartitions, hint=hint)
        present = len(topic.partitions)
        added = request.partitions - present
        if added <= 0:
            raise InvalidPartitions(
                f"topic {topic.name!r} already has {present} partitions; the new count must be larger, but is "
                f"{request.partitions}",
                hint=f"use more than {present}; partitions cannot be removed",
            )
        self._check_count(added, pending=0)
        if request.partitions > PARTITIONS_PER_TOPIC_MAX or added > METADATA_BATCH_RECORDS_MAX:
            raise InvalidPartitions(f"a topic may have at most {PARTITIONS_PER_TOPIC_MAX} partitions")
        replication_factor = len(topic.partitions[0].target_replicas)
        share = request.share._replace(owner=topic.owner)
        if request.share.owner and added * replication_factor > share.remaining(self._state.image):
            raise share.refusal()
        if request.assignments:
            assignments = list(request.assignments)
            if len(assignments) != added:
                raise InvalidReplicaAssignment(
                    f"the request adds {added} partitions, but has {len(assignments)} assignments"
                )
            self._check_assignments(assignments, replication_factor=replication_factor)
        else:
            assignments = list(self._place(min(added, self._changes_max), replication_factor, topic))
        rest = tuple(assignments[self._changes_max :])
        del assignments[self._changes_max :]
        is_last = request.validate_only or len(assignments) == added
        records = (*self._boundary_records(topic), *self._partition_records(topic.topic_id, present, assignments))
        response = TopicResult(
            name=topic.name,
            topic_id=topic.topic_id,
            partitions=request.partitions,
            replication_factor=replication_factor,
        )
        return Result(
            records=() if request.validate_only else records,
            response=response,
            more=None if is_last else replace(request, assignments=rest),
        )

    def _boundary_records(self, topic: TopicImage) -> Iterator[MetadataRecord]:
        """Mark where keys move. A standby's copy is not marked, because it grows at other offsets than its source."""
        is_markable = len(topic.partitions) <= MARKED_PARTITIONS_MAX and not topic.settings.standby_source
        if not is_markable or self._state.image.feature_level < FEATURE_LEVEL_MAX:
            return
        former = [topic.partitions[index] for index in range(len(topic.partitions))]
        yield TopicExpansionRecord(topic_id=topic.topic_id, leader_epochs=tuple(one.leader_epoch + 1 for one in former))
        for partition in former:
            if partition.leader_id is not None:  # otherwise its next leader begins an epoch
                yield replace(unchanged(partition, "partitions added"), leader_epoch=partition.leader_epoch + 1)

    def alter_config(self, request: AlterTopicConfig) -> Result:
        """Set and unset overrides.

        Writing `min.insync.replicas` clears the eligible leader replicas of partitions that somebody leads: the
        high watermark may move under the new value, and no longer vouches for them. Allowing unclean elections
        holds one at once where there is no leader.

        Raises:
            UnknownTopicOrPartition, InvalidConfig, InvalidRequest, LimitExceeded
        """
        topic = self._find(request.topic)
        changes = config_changes(
            STORED_KEYS,
            "topic",
            topic.config,
            set_values=request.set_values,
            unset_keys=request.unset_keys,
        )
        self._state.image.check_topic_keys(request.set_values)
        if is_internal(topic.name):
            check_internal_settings(topic.name, changes)
        if any(topic.config.get(key) != value for key, value in changes.items()):
            check_standby_source(topic, request.if_standby_source)
        check_changed_keys(self._state.image, topic.name, changes, request.catalog_epoch)
        records: list[MetadataRecord] = [
            ConfigRecord(topic=topic.name, key=key, value=value) for key, value in changes.items()
        ]
        after = {key: value for key, value in {**topic.config, **changes}.items() if value is not None}
        growth = topic_config_bytes(after) - topic_config_bytes(topic.config)
        if request.share.owner and growth > 0 and growth > remaining_topic_config_bytes(self._state.image, topic.owner):
            raise settings_refusal("topic", topic.owner)
        check_queue_settings(after)
        check_flush_settings(after)
        settings = self._state.image.settings_with(topic.name, after)
        if request.catalog_epoch is None:  # a queue's definition must not fail over an operator's local retention
            self._check_tiering(topic, settings)
        records += self.partition_changes(topic, settings, changes.keys())
        return Result(records=() if request.validate_only else tuple(records), response=None)

    def _check_tiering(self, topic: TopicImage, after: TopicConfig) -> None:
        before = self._state.config_of(topic.topic_id)
        check_tiering_settings(after)
        if after.is_compacted and not before.is_compacted:
            check_compactable(topic.name, topic.remote_logs.values())
        if after.remote_storage_enable and not before.remote_storage_enable:
            self._require_object_store()

    def partition_changes(self, topic: TopicImage, after: TopicConfig, written: Set[str]) -> list[MetadataRecord]:
        """Return what new settings, own or inherited, change in the partitions; see `alter_config`."""
        before = topic.settings
        clears_eligible = "min.insync.replicas" in written or after.min_insync_replicas != before.min_insync_replicas
        if not clears_eligible and after.unclean_leader_election_enable == before.unclean_leader_election_enable:
            return []
        rules = PartitionRules.of(after, trust_synced_logs=self._trust_synced_logs)
        live = LiveBrokers.of(self._state.image.brokers, self._sessions)
        records: list[MetadataRecord] = []
        for partition in topic.partitions.values():
            if partition.leader_id is not None and not partition.eligible_leader_replicas:
                continue
            record = change_partition(
                partition,
                in_sync=partition.in_sync_replicas,
                live=live,
                rules=rules,
                clears_eligible=clears_eligible and partition.leader_id is not None,
                reason="topic settings changed",
            )
            if record is not None:
                records.append(record)
        return records

    def _find(self, name: str) -> TopicImage:
        topic = self._state.image.topic_by_name(name)
        if topic is None:
            raise UnknownTopicOrPartition(f"topic {name!r} does not exist", topic=name)
        return topic

"""An image written as the records that rebuild it: what a snapshot holds."""

from __future__ import annotations

from collections.abc import Iterator

from logcluster.core.metadata.balance_intents import BalanceIntents
from logcluster.core.metadata.image import MetadataImage, TopicImage
from logcluster.core.metadata.records import (
    BalanceRecord,
    BrokerChangeRecord,
    ClusterRecord,
    ConfigRecord,
    FeatureLevelRecord,
    GroupConfigRecord,
    MetadataRecord,
    NodeSettingRecord,
    PartitionRecord,
    ProducerIdsRecord,
    RegisterBrokerRecord,
    RemoteLogRecord,
    TopicExpansionRecord,
    TopicRecord,
)
from logcluster.core.metadata.registrations import BrokerRegistration, PartitionRegistration


def image_records(image: MetadataImage) -> Iterator[MetadataRecord]:
    """Yield the records that rebuild the image over `EMPTY`, except its offset, term and deleted topic IDs.

    They are made one by one, so that a large image can be written in pieces.
    """
    if image.cluster_id:
        yield ClusterRecord(cluster_id=image.cluster_id, history_id=image.history_id)
    if image.feature_level > 1:
        yield FeatureLevelRecord(feature_level=image.feature_level)
    for broker_id in sorted(image.brokers):
        yield from _broker_records(image.brokers[broker_id])
    yield from _balance_records(image.balance)
    for topic in image.topics.values():
        yield from _topic_records(topic)
    for group, config in image.group_configs.items():
        for key, value in config.items():
            yield GroupConfigRecord(group=group, key=key, value=value)
    for node_id, settings in image.node_settings.items():
        for key, value in settings.items():
            yield NodeSettingRecord(node_id=node_id, key=key, value=value)
    yield from image.rights.to_records()
    if image.next_producer_id:
        yield ProducerIdsRecord(broker_id=-1, broker_epoch=-1, next_producer_id=image.next_producer_id)


def registration_record(broker: BrokerRegistration) -> RegisterBrokerRecord:
    """The record that registers a broker as it is; shutdown and draining are not part of it."""
    return RegisterBrokerRecord(
        broker_id=broker.broker_id,
        broker_epoch=broker.broker_epoch,
        incarnation_id=broker.incarnation_id,
        directory_id=broker.directory_id,
        host=broker.host,
        grpc_port=broker.grpc_port,
        lane_port=broker.lane_port,
        http_port=broker.http_port,
        kafka_port=broker.kafka_port,
        rack=broker.rack,
        is_gateway=broker.is_gateway,
        fenced=broker.is_fenced,
    )


def _broker_records(broker: BrokerRegistration) -> list[MetadataRecord]:
    records: list[MetadataRecord] = [registration_record(broker)]
    if (
        broker.in_controlled_shutdown
        or broker.is_draining
        or broker.machine
        or broker.external.host
        or broker.impairment
    ):
        records.append(
            BrokerChangeRecord(
                broker_id=broker.broker_id,
                broker_epoch=broker.broker_epoch,
                in_controlled_shutdown=broker.in_controlled_shutdown,
                draining=broker.is_draining,
                drain_until_restart=broker.is_drain_until_restart,
                machine=broker.machine or None,
                external=broker.external if broker.external.host else None,
                impairment=broker.impairment or None,
            )
        )
    return records


def _topic_records(topic: TopicImage) -> Iterator[MetadataRecord]:
    yield TopicRecord(name=topic.name, topic_id=topic.topic_id, owner=topic.owner)
    for partition in topic.partitions.values():
        yield _partition_record(partition)
    for expansion in topic.expansions:
        yield TopicExpansionRecord(topic_id=topic.topic_id, leader_epochs=expansion)
    for index, remote_log in topic.remote_logs.items():
        yield RemoteLogRecord(topic_id=topic.topic_id, partition=index, remote_log=remote_log)
    for key, value in topic.config.items():
        yield ConfigRecord(topic=topic.name, key=key, value=value)


def _balance_records(intents: BalanceIntents) -> list[MetadataRecord]:
    return [] if intents == BalanceIntents() else [BalanceRecord(intents=intents)]


def _partition_record(partition: PartitionRegistration) -> PartitionRecord:
    return PartitionRecord(
        topic_id=partition.topic_id,
        partition=partition.partition,
        replicas=partition.replicas,
        in_sync_replicas=partition.in_sync_replicas,
        eligible_leader_replicas=partition.eligible_leader_replicas,
        last_known_leaders=partition.last_known_leaders,
        leader_id=partition.leader_id,
        leader_epoch=partition.leader_epoch,
        partition_epoch=partition.partition_epoch,
        recovering=partition.is_recovering,
        move=partition.move,
        unclean_epoch=partition.unclean_epoch,
    )

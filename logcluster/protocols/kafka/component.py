"""The component that serves Kafka clients. It is imported only if `listeners.kafka_port` is set."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from logcluster.broker.requests.automatic_topics import AutomaticTopics
from logcluster.broker.requests.groups import GroupRequests
from logcluster.broker.requests.metadata import MetadataRequests, ReplicaRequests
from logcluster.broker.requests.producers import ProducerIdRequests, ProducerRequests
from logcluster.broker.requests.rights import RightsRequests
from logcluster.config.sections import GroupsSection, KafkaSection
from logcluster.model.caller import Caller
from logcluster.node.components.groups import Groups
from logcluster.node.components.queues import Queues
from logcluster.node.components.transactions import Transactions
from logcluster.node.context import NodeContext
from logcluster.node.metrics.node_sources import kafka_source
from logcluster.node.metrics.registry import NodeMetrics
from logcluster.node.metrics.requests import RequestMeasures
from logcluster.protocols.connections.component import ClientPort, node_services
from logcluster.protocols.kafka.admin.acls import AclRequests
from logcluster.protocols.kafka.admin.broker_settings import broker_settings
from logcluster.protocols.kafka.admin.client_quotas import ClientQuotaRequests
from logcluster.protocols.kafka.admin.cluster import ClusterRequests
from logcluster.protocols.kafka.admin.config_entries import ConfigEntry
from logcluster.protocols.kafka.admin.configs import ConfigRequests
from logcluster.protocols.kafka.admin.partitions import PartitionRequests
from logcluster.protocols.kafka.admin.quorum import KafkaQuorumRequests
from logcluster.protocols.kafka.admin.reassignments import ReassignmentRequests
from logcluster.protocols.kafka.admin.scram_users import ScramUserRequests
from logcluster.protocols.kafka.admin.topics import TopicRequests
from logcluster.protocols.kafka.brokers import KafkaBrokers
from logcluster.protocols.kafka.codec.messages import to_uuid
from logcluster.protocols.kafka.connection import KafkaConnection
from logcluster.protocols.kafka.coordinators import CoordinatorRequests
from logcluster.protocols.kafka.fetch import FetchRequests
from logcluster.protocols.kafka.groups.admin import GroupAdminRequests
from logcluster.protocols.kafka.groups.classic import ClassicGroupRequests
from logcluster.protocols.kafka.groups.consumer import SESSION_TIMEOUT_MS, ConsumerGroupRequests
from logcluster.protocols.kafka.groups.offsets import GroupOffsetRequests
from logcluster.protocols.kafka.listener import RULES, KafkaListener
from logcluster.protocols.kafka.metadata import KafkaMetadataRequests
from logcluster.protocols.kafka.positions import PositionRequests
from logcluster.protocols.kafka.produce import ProduceRequests
from logcluster.protocols.kafka.requests import Served
from logcluster.protocols.kafka.share.fetch import ShareFetchRequests
from logcluster.protocols.kafka.share.group_requests import ShareGroupAdmin
from logcluster.protocols.kafka.share.groups import ShareGroupRequests
from logcluster.protocols.kafka.share.offset_requests import ShareOffsetAdmin
from logcluster.protocols.kafka.share.offsets import ShareOffsetRequests
from logcluster.protocols.kafka.transactions.admin import TransactionAdminRequests
from logcluster.protocols.kafka.transactions.offsets import TransactionalOffsetRequests
from logcluster.protocols.kafka.transactions.producers import KafkaTransactionRequests
from logcluster.runtime.scope import TaskScope


class Kafka(ClientPort):
    """The Kafka listener. It translates Kafka's APIs into the same requests that the other listeners use."""

    listener: KafkaListener

    def __init__(self, context: NodeContext) -> None:
        self._context = context
        services = node_services(context, RULES)
        self._brokers = KafkaBrokers(context.image, broker_id=context.node_id, isolation=context.isolation)
        self._fetch = FetchRequests(context.fetch, self._brokers, clock=context.clock, quotas=context.quotas)
        listener = KafkaListener(
            KafkaConnection,
            # Kafka clients follow leaders, so they are only refused when this broker has nothing left to serve.
            replace(services, clock=context.credential_clock, is_isolated=lambda: context.isolation.is_replaced),
            (*self._record_apis(), *self._cluster_apis(services.scope), *self._coordinator_apis()),
            cluster_id=context.config.cluster.id,
            broker_id=context.node_id,
            authentication=context.authentication.authenticator,
            access=context.access,
        )
        super().__init__(context, listener)
        context.isolation.on_cut_off = listener.close_connections  # that makes clients refresh their metadata

    def add_metrics(self, metrics: NodeMetrics) -> None:
        super().add_metrics(metrics)
        metrics.add(kafka_source(self.listener))
        if metrics.is_measuring:
            measures = RequestMeasures("kafka")
            self.listener.measure_with(measures)
            metrics.add(measures.collect)

    async def start(self) -> None:
        self._context.loader.subscribe(self._fetch)

    def _record_apis(self) -> Iterator[Served]:
        context = self._context
        yield from ProduceRequests(context.produce, self._brokers, turns=context.turns).served()
        yield from self._fetch.served()
        yield from PositionRequests(context.offsets).served()

    def _cluster_apis(self, scope: TaskScope) -> Iterator[Served]:
        """Metadata, topics, configs, users, ACLs and quotas."""
        context, brokers = self._context, self._brokers
        config, clock, access = context.config, context.clock, context.access
        changes, metadata = context.admin.repeating(), MetadataRequests(access=access)
        automatic = AutomaticTopics(
            changes,
            image=context.image,
            is_on=config.kafka.auto_create_topics_enable,
            clock=clock,
            scope=scope,
            partitions=config.kafka.num_partitions,
        )
        topics = TopicRequests(changes, brokers, partitions=config.kafka.num_partitions)

        def reconfigure(section: KafkaSection) -> None:
            automatic.reconfigure(is_on=section.auto_create_topics_enable, partitions=section.num_partitions)
            topics.partitions = section.num_partitions

        context.settings.watch(lambda current: current.kafka, reconfigure)
        rights = RightsRequests(context.image, access=access)
        replicas = ReplicaRequests(context.hosted, access=access)
        reassignments = ReassignmentRequests(changes, brokers, replicas)
        for requests in (
            KafkaMetadataRequests(brokers, automatic=automatic, metadata=metadata, clock=clock, turns=context.turns),
            topics,
            PartitionRequests(changes, brokers, metadata),
            reassignments,
            ClusterRequests(brokers, replicas, metadata),
            KafkaQuorumRequests(context.quorum.requests(access), clock=clock),
            ConfigRequests(
                changes,
                brokers,
                broker_settings=self._broker_settings,
                metadata=metadata,
                on_settings_changed=reassignments.apply_throttle_settings,
            ),
            AclRequests(changes, rights),
            ScramUserRequests(changes, rights),
            ClientQuotaRequests(changes, rights),
        ):
            yield from requests.served()

    def _broker_settings(self, caller: Caller) -> list[ConfigEntry]:
        return broker_settings(self._context.settings, self._context.image(), is_external=caller.is_external)

    def _consumer_groups(self, groups: GroupRequests) -> ConsumerGroupRequests:
        context = self._context
        requests = ConsumerGroupRequests(
            groups,
            new_member_id=lambda: str(to_uuid(context.entropy.random_id())),
            session_timeout_ms=_session_timeout_ms(context.config.groups),
        )

        def reconfigure(section: GroupsSection) -> None:
            requests.session_timeout_ms = _session_timeout_ms(section)

        context.settings.watch(lambda current: current.groups, reconfigure)
        return requests

    def _coordinator_apis(self) -> Iterator[Served]:
        """Consumer groups, share groups, producer IDs and transactions."""
        context, brokers = self._context, self._brokers
        access, random_id = context.access, context.entropy.random_id
        group_component, queue_component = context.components.require(Groups), context.components.require(Queues)
        groups = GroupRequests(group_component.host, access=access, forwarder=group_component.forwarder)
        queues, transactions = queue_component.requests(), context.components.require(Transactions).requests()
        members, all_queues = group_component.share_members, queue_component.everywhere
        shares = ShareGroupAdmin(members, all_queues, access=access)

        for requests in (
            CoordinatorRequests(brokers, groups=groups, transactions=transactions, queues=queues),
            GroupOffsetRequests(groups),
            GroupAdminRequests(groups, shares),
            ClassicGroupRequests(groups),
            self._consumer_groups(groups),
            ShareGroupRequests(shares, brokers),
            ShareOffsetRequests(ShareOffsetAdmin(members, all_queues, image=context.image, access=access)),
            ShareFetchRequests(queues, brokers),
            KafkaTransactionRequests(
                transactions,
                ids=ProducerIdRequests(context.producer_ids, access=access),
                new_instance_id=lambda: random_id().hex(),
            ),
            TransactionalOffsetRequests(groups),
            TransactionAdminRequests(transactions, ProducerRequests(context.replicas, access=access)),
        ):
            yield from requests.served()


def _session_timeout_ms(section: GroupsSection) -> int:
    """The session timeout of members that cannot request one: at least Kafka's default, if the limits allow."""
    wanted_ms = max(section.session_timeout_ms, section.session_timeout_min_ms, SESSION_TIMEOUT_MS)
    return min(wanted_ms, section.session_timeout_max_ms)

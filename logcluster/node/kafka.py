"""The part of a node's wiring that is about clients of Apache Kafka; see `node`. Loaded only where they are served."""

from __future__ import annotations

from functools import partial
from typing import Protocol

from logcluster.api.kafka.admin.acls import AclRequests
from logcluster.api.kafka.admin.broker_settings import broker_settings
from logcluster.api.kafka.admin.client_quotas import ClientQuotaRequests
from logcluster.api.kafka.admin.cluster import ClusterRequests
from logcluster.api.kafka.admin.configs import ConfigRequests
from logcluster.api.kafka.admin.partitions import PartitionRequests
from logcluster.api.kafka.admin.quorum import KafkaQuorumRequests
from logcluster.api.kafka.admin.scram_users import ScramUserRequests
from logcluster.api.kafka.admin.topics import TopicRequests
from logcluster.api.kafka.brokers import KafkaBrokers
from logcluster.api.kafka.codec.messages import to_uuid
from logcluster.api.kafka.coordinators import CoordinatorRequests
from logcluster.api.kafka.fetch import FetchRequests
from logcluster.api.kafka.groups.admin import GroupAdminRequests
from logcluster.api.kafka.groups.classic import ClassicGroupRequests
from logcluster.api.kafka.groups.consumer import SESSION_TIMEOUT_MS, ConsumerGroupRequests
from logcluster.api.kafka.groups.offsets import GroupOffsetRequests
from logcluster.api.kafka.listener import KafkaListener
from logcluster.api.kafka.metadata import KafkaMetadataRequests
from logcluster.api.kafka.positions import PositionRequests
from logcluster.api.kafka.produce import ProduceRequests
from logcluster.api.kafka.requests import Served
from logcluster.api.kafka.share.fetch import ShareFetchRequests
from logcluster.api.kafka.share.groups import ShareGroupRequests
from logcluster.api.kafka.share.offsets import ShareOffsetRequests
from logcluster.api.kafka.transactions.admin import TransactionAdminRequests
from logcluster.api.kafka.transactions.offsets import TransactionalOffsetRequests
from logcluster.api.kafka.transactions.producers import KafkaTransactionRequests
from logcluster.api.quorum_description import describe_quorum, find_quorum
from logcluster.api.replica_directory import HostedReplicas
from logcluster.broker.metadata.controller_client import ControllerClient
from logcluster.broker.metadata.loader import MetadataLoader
from logcluster.broker.metadata.producer_ids import ProducerIds
from logcluster.broker.raft.driver import RaftDriver
from logcluster.broker.replication.replica_manager import ReplicaManager
from logcluster.broker.requests.access import Access
from logcluster.broker.requests.admin import AdminRequests
from logcluster.broker.requests.automatic_topics import AutomaticTopics
from logcluster.broker.requests.fetch import FetchHandler
from logcluster.broker.requests.groups import GroupRequests
from logcluster.broker.requests.metadata import MetadataRequests, QuorumRequests, ReplicaRequests
from logcluster.broker.requests.offsets import OffsetRequests
from logcluster.broker.requests.produce import ProduceHandler
from logcluster.broker.requests.producers import ProducerIdRequests, ProducerRequests
from logcluster.broker.requests.quotas import Quotas
from logcluster.broker.requests.rights import RightsRequests
from logcluster.broker.requests.share_groups import ShareGroupAdmin
from logcluster.broker.requests.share_offsets import ShareOffsetAdmin
from logcluster.config import NodeConfig
from logcluster.config.sections import GroupsSection
from logcluster.core.metadata.feature_levels import NEGATIVE_OFFSETS_LEVEL, TRANSACTIONS_LEVEL
from logcluster.node.authentication import NodeAuthentication
from logcluster.node.coordinators import NodeCoordinators
from logcluster.rpc.certificates import Certificates
from logcluster.rpc.lane.network import LaneNetwork
from logcluster.rpc.node_tls import NodeTls
from logcluster.runtime.clock import Clock
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.runtime.scope import TaskScope


class KafkaNode(Protocol):
    """What the listener needs of its node; `node.Node` is one."""

    @property
    def authentication(self) -> NodeAuthentication: ...
    @property
    def certificates(self) -> Certificates: ...
    @property
    def client(self) -> ControllerClient: ...
    @property
    def config(self) -> NodeConfig: ...
    @property
    def fetch(self) -> FetchHandler: ...
    @property
    def hosted(self) -> HostedReplicas: ...
    @property
    def loader(self) -> MetadataLoader: ...
    @property
    def producer_ids(self) -> ProducerIds: ...
    @property
    def quotas(self) -> Quotas: ...
    @property
    def raft(self) -> RaftDriver | None: ...
    @property
    def replicas(self) -> ReplicaManager: ...
    @property
    def tls(self) -> NodeTls | None: ...


def build_kafka_listener(
    node: KafkaNode,
    coordinators: NodeCoordinators,
    *,
    produce: ProduceHandler,
    offsets: OffsetRequests,
    changes: AdminRequests,
    access: Access,
    turns: LoopBudget,
    clock: Clock,
    network: LaneNetwork | None,
) -> KafkaListener:
    """Everything that answers, in front of the same requests as the other listeners."""
    config, loader, changes = node.config, node.loader, changes.repeating()
    brokers = KafkaBrokers(lambda: loader.image, broker_id=config.node.id)
    groups = GroupRequests(coordinators.groups.host, access=access, forwarder=coordinators.groups.forwarder)
    queues = coordinators.queues.requests(access, node.quotas)
    metadata = MetadataRequests(access=access)
    quorum = QuorumRequests(partial(find_quorum, lambda: describe_quorum(node.raft), node.client), access=access)
    fetch = FetchRequests(node.fetch, brokers, clock=clock, quotas=node.quotas)
    loader.subscribe(fetch)
    scope = TaskScope("kafka")
    automatic = AutomaticTopics(
        changes,
        is_on=config.kafka.auto_create_topics_enable,
        clock=clock,
        scope=scope,
        partitions=config.kafka.num_partitions,
    )
    served = (
        *ProduceRequests(produce, brokers, turns=turns).served(),
        *fetch.served(),
        *PositionRequests(offsets).served(),
        *KafkaMetadataRequests(brokers, automatic=automatic, metadata=metadata, clock=clock, turns=turns).served(),
        *TopicRequests(changes, brokers, partitions=config.kafka.num_partitions).served(),
        *PartitionRequests(changes, brokers, metadata).served(),
        *ClusterRequests(brokers, ReplicaRequests(node.hosted, access=access), metadata).served(),
        *KafkaQuorumRequests(quorum, clock=clock).served(),
        *ConfigRequests(changes, brokers, broker_settings=partial(broker_settings, config), metadata=metadata).served(),
        *_rights(changes, RightsRequests(lambda: loader.image, access=access)),
        *CoordinatorRequests(
            brokers, groups=groups, transactions=coordinators.transactions.requests(access), queues=queues
        ).served(),
        *_groups(config.groups, coordinators, groups, brokers, access=access),
        *ShareFetchRequests(queues, brokers).served(),
        *_transactions(node, coordinators, groups, access=access),
    )
    return KafkaListener(
        served,
        clock=clock,
        cluster_id=config.cluster.id,
        broker_id=config.node.id,
        certificates=node.certificates,
        authentication=node.authentication.authenticator,
        access=access,
        quotas=node.quotas,
        has_transactions=lambda: loader.image.feature_level >= TRANSACTIONS_LEVEL,
        ssl=node.tls.server_context if node.tls else None,
        connections_max=config.listeners.connections_max,
        turns=turns,
        network=network,
        scope=scope,
    )


def _rights(changes: AdminRequests, rights: RightsRequests) -> tuple[Served, ...]:
    """Everything that is asked about users, access lists and quotas."""
    return (
        *AclRequests(changes, rights).served(),
        *ScramUserRequests(changes, rights).served(),
        *ClientQuotaRequests(changes, rights).served(),
    )


def _groups(
    section: GroupsSection,
    coordinators: NodeCoordinators,
    groups: GroupRequests,
    brokers: KafkaBrokers,
    *,
    access: Access,
) -> tuple[Served, ...]:
    """Everything that is asked about groups of every kind."""
    members, queues = coordinators.groups.share_members, coordinators.queues.everywhere
    shares = ShareGroupAdmin(members, queues, access=access)
    share_offsets = ShareOffsetAdmin(members, queues, image=lambda: brokers.image, access=access)
    return (
        *GroupOffsetRequests(
            groups, allows_negative=lambda: brokers.image.feature_level >= NEGATIVE_OFFSETS_LEVEL
        ).served(),
        *GroupAdminRequests(groups, shares).served(),
        *ClassicGroupRequests(groups).served(),
        *ConsumerGroupRequests(
            groups,
            new_member_id=lambda: str(to_uuid(coordinators.random_id())),
            session_timeout_ms=_session_timeout_ms(section),
        ).served(),
        *ShareGroupRequests(shares, brokers).served(),
        *ShareOffsetRequests(share_offsets).served(),
    )


def _transactions(
    node: KafkaNode, coordinators: NodeCoordinators, groups: GroupRequests, *, access: Access
) -> tuple[Served, ...]:
    """Everything that is asked about producer ids and transactions."""
    transactions, ids = coordinators.transactions.requests(access), ProducerIdRequests(node.producer_ids, access=access)
    return (
        *KafkaTransactionRequests(
            transactions, ids=ids, new_instance_id=lambda: coordinators.random_id().hex()
        ).served(),
        *TransactionalOffsetRequests(
            groups, allows_negative=lambda: node.loader.image.feature_level >= NEGATIVE_OFFSETS_LEVEL
        ).served(),
        *TransactionAdminRequests(transactions, ProducerRequests(node.replicas, access=access)).served(),
    )


def _session_timeout_ms(section: GroupsSection) -> int:
    """Of members that cannot ask for one: longer than the default of ours, as far as the limits allow."""
    wanted_ms = max(section.session_timeout_ms, section.session_timeout_min_ms, SESSION_TIMEOUT_MS)
    return min(wanted_ms, section.session_timeout_max_ms)

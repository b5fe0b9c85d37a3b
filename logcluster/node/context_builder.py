"""Builds a `NodeContext`: security, connections, the broker core, the quorum, and the shared request handlers."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AsyncExitStack
from functools import partial

from logcluster.broker.cluster_clock import CredentialClock
from logcluster.broker.forwarding import Forwarder
from logcluster.broker.metadata.known_rights import KnownRights, is_registered
from logcluster.broker.metadata.loader import MetadataLoader
from logcluster.broker.metadata.peer_connections import PeerConnections
from logcluster.broker.metadata.producer_ids import ProducerIds
from logcluster.broker.replication.follower_reads import FollowerReads
from logcluster.broker.replication.leader_proofs import LeaderProofs
from logcluster.broker.requests.access import Access
from logcluster.broker.requests.admin import AdminRequests
from logcluster.broker.requests.audit import Refusals
from logcluster.broker.requests.fetch import FetchHandler
from logcluster.broker.requests.node_settings import NodeSettingRequests
from logcluster.broker.requests.offsets import OffsetRequests
from logcluster.broker.requests.pools import Pools
from logcluster.broker.requests.produce import ProduceHandler
from logcluster.broker.requests.refused_batches import RefusalReporter
from logcluster.broker.requests.transactional_batches import TransactionJoiner
from logcluster.core.metadata.rights_image import RightsImage
from logcluster.core.mqtt.topics import TopicMap
from logcluster.core.replication.producer_budget import ProducerBudget
from logcluster.core.rights.shared_connections import SharedConnections
from logcluster.model.ids import Endpoint, TopicIdPartition
from logcluster.node.authentication import NodeAuthentication
from logcluster.node.broker import BrokerCore
from logcluster.node.component import Components
from logcluster.node.components.transactions import TransactionLink
from logcluster.node.context import NodeContext
from logcluster.node.damage import open_or_replace
from logcluster.node.environment import Environment
from logcluster.node.quorum import NodeQuorum
from logcluster.node.security import NodeSecurity
from logcluster.node.status.replica_directory import HostedReplicas
from logcluster.node.status.report import NodeFacts, NodeStatus
from logcluster.node.voter_store import open_voter_store
from logcluster.rpc.channels import ChannelPool
from logcluster.rpc.lane.network import LaneOptions
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.runtime.stop_notice import has_stop_notice
from logcluster.runtime.turn_end import TurnEnd
from logcluster.storage.checkpoints import IDENTITY_FILES, QUORUM_DIRECTORY
from logcluster.storage.log_directory import has_identity


class ContextBuilder:
    """Opens the node's data directory and builds the services that components share. It starts no listeners.

    Args:
        stack: closes what the builder opens.
    """

    _broker: BrokerCore
    _quorum: NodeQuorum
    _proofs: LeaderProofs

    def __init__(self, environment: Environment, stack: AsyncExitStack, *, security: NodeSecurity) -> None:
        self._environment, self._stack, self._security = environment, stack, security
        self._on_disconnect: Callable[[Endpoint], None] = lambda _endpoint: None
        self._turns, self._turn_end = LoopBudget(), TurnEnd()
        self._channels = ChannelPool(
            clock=environment.clock,
            ssl=security.tls.client_context if security.tls else None,
            on_disconnect=lambda endpoint, _reason: self._on_disconnect(endpoint),
            options=LaneOptions(is_node=True, turn_end=self._turn_end),
            network=security.network,
            identity=security.identity,
        )
        stack.push_async_callback(self._channels.close)

    async def open(self, *, is_clean_shutdown: Callable[[], bool]) -> None:
        """Open the log directory and the voter's store. If they are damaged, wait until they can be replaced.

        Args:
            is_clean_shutdown: returns whether the log directory may be marked as cleanly closed.
        """
        environment, stack, security, channels = self._environment, self._stack, self._security, self._channels
        is_first_start = not has_identity(environment.filesystem, environment.config.data.dir)
        open_broker = partial(
            BrokerCore,
            environment,
            stack,
            channels=channels,
            quorum_leader=lambda: self._quorum.leader_id,
            is_clean_shutdown=is_clean_shutdown,
        )
        # Without an identity, nothing shows which cluster and node the store belongs to.
        names = (QUORUM_DIRECTORY, *IDENTITY_FILES)
        self._broker = broker = await open_or_replace(open_broker, names, environment=environment, channels=channels)
        broker.replicas.turn_end = self._turn_end
        if security.identity is not None:
            peer_connections = PeerConnections(self._channels)
            stack.push_async_callback(peer_connections.close)
            broker.loader.subscribe(peer_connections)
        voter = None
        if environment.config.is_controller:
            directory_id = broker.logs.identity.directory_id
            open_store = partial(
                open_voter_store, environment, log_directory_id=directory_id, is_first_start=is_first_start
            )
            voter = await open_or_replace(open_store, [QUORUM_DIRECTORY], environment=environment, channels=channels)
        self._quorum = NodeQuorum(environment, stack, broker=broker, voter=voter, channels=channels)
        self._on_disconnect = self._quorum.on_disconnect
        self._proofs = LeaderProofs(
            broker.loader,
            cluster_id=environment.config.cluster.id,
            voters=self._quorum.known_voters,
            may_be_replaced=self._may_be_replaced,
            channels=self._channels,
            clock=environment.clock,
        )
        stack.push_async_callback(self._proofs.close)
        broker.loader.subscribe(self._proofs)

    def build(self, components: Components, *, facts: Callable[[], NodeFacts]) -> NodeContext:
        """After `open`, build authentication, authorization and the request handlers, and return the context."""
        environment, broker, security, turns = self._environment, self._broker, self._security, self._turns
        config, clock, disk = environment.config, environment.clock, environment.disk
        rights = _known_rights(environment, broker.loader, self._quorum)
        security.watch(rights)
        access = self._access(rights)
        pools = Pools(clock, config.pools, has_shares=lambda: not broker.loader.image.rights.is_open)
        environment.settings.watch(lambda current: current.pools, pools.resize)
        hosted, link = HostedReplicas(broker.replicas, clock), TransactionLink(components)
        broker.replicas.bound_producers(producers := ProducerBudget(pools["producers"]))
        refusals = RefusalReporter(
            link.report_refusals,
            broker.replicas.hosted,
            access=access,
            clock=clock,
            may_be_replaced=broker.isolation.may_be_replaced,
        )
        produce = ProduceHandler(
            broker.replicas.hosted,
            image=lambda: broker.loader.image,
            clock=clock,
            disk=disk,
            turns=turns,
            access=access,
            deep_check=config.broker.validate_records,
            joiner=TransactionJoiner(
                link if config.is_broker else None, clock=clock, may_be_replaced=broker.isolation.may_be_replaced
            ),
            refusals=refusals if config.is_broker else None,
            storage=broker.storage_quotas,
            new_logs=broker.replicas.new_logs,
            turn_end=self._turn_end,
            producers=producers,
            may_be_replaced=broker.isolation.may_be_replaced,
        )
        budget = security.request_budget(access)
        environment.settings.watch(lambda current: current.listeners.request_bytes_max, budget.resize)
        environment.settings.watch(lambda current: current.broker.validate_records, produce.set_deep_check)
        credential_clock = CredentialClock(environment.clock)
        authentication = NodeAuthentication(
            config,
            rights=rights,
            clock=credential_clock,
            disk=disk,
            entropy=environment.entropy,
            node_secrets=security.secrets,
        )
        admin = self._admin_requests(hosted, access)
        admin.seals = authentication.seals
        admin.on_limit = pools.report
        return NodeContext(
            config=config,
            settings=environment.settings,
            incarnation_id=environment.incarnation_id,
            feature_level_max=environment.feature_level_max,
            components=components,
            on_fault=environment.on_fault,
            status=self._status(facts),
            facts=facts,
            clock=clock,
            credential_clock=credential_clock,
            entropy=environment.entropy,
            disk=disk,
            filesystem=environment.filesystem,
            open_store=environment.open_store,
            open_object_store=environment.open_object_store,
            turns=turns,
            turn_end=self._turn_end,
            channels=self._channels,
            quorum=self._quorum,
            controller_client=broker.client,
            loader=broker.loader,
            lifecycle=broker.lifecycle,
            evidence=broker.evidence,
            isolation=broker.isolation,
            producer_ids=ProducerIds(broker.client),
            logs=broker.logs,
            replicas=broker.replicas,
            hosted=hosted,
            security=security,
            authentication=authentication,
            access=access,
            quotas=broker.quotas,
            storage_quotas=broker.storage_quotas,
            pools=pools,
            request_budget=budget,
            open_files=environment.open_files,
            shared_connections=SharedConnections(environment.open_files.shared_max),
            produce=produce,
            fetch=self._fetch_handler(turns, access, pools),
            offsets=OffsetRequests(broker.replicas, disk=disk, access=access, confirm=self._proofs.confirm),
            admin=admin,
            forwarder=self._forwarder(produce),
            add_to_transaction=link,
        )

    def _access(self, rights: Callable[[], RightsImage | None]) -> Access:
        access, settings = self._security.access(rights), self._environment.settings
        access.on_deferred_denial = Refusals(self._environment.clock).note_deferred

        def follow_mqtt(_section: object = None) -> None:
            section = settings.current.mqtt
            access.mqtt_topics = frozenset(TopicMap.parse(section.default_topic, section.topics).topics)

        follow_mqtt()
        settings.watch(lambda current: current.mqtt, follow_mqtt)
        return access

    def _status(self, facts: Callable[[], NodeFacts]) -> NodeStatus:
        config = self._environment.config
        return NodeStatus(
            node_id=config.node.id,
            cluster_id=config.cluster.id,
            clock=self._environment.clock,
            facts=facts,
            is_stop_announced=lambda: has_stop_notice(config.data.dir),
        )

    def _fetch_handler(self, turns: LoopBudget, access: Access, pools: Pools) -> FetchHandler:
        environment, broker = self._environment, self._broker
        settings = environment.settings

        def is_metadata_current() -> bool:
            silence_ms = broker.lifecycle.silence_ms
            return silence_ms is not None and silence_ms < settings.current.broker.session_timeout_ms

        follower_reads = FollowerReads(
            environment.config.node.id,
            image=lambda: broker.loader.image,
            is_enabled=lambda: settings.current.broker.follower_reads,
            is_metadata_current=is_metadata_current,
        )
        return FetchHandler(
            broker.replicas,
            clock=environment.clock,
            disk=environment.disk,
            turns=turns,
            access=access,
            follower_reads=follower_reads,
            buffers=pools["connection_buffers"],
            may_be_fenced=broker.lifecycle.may_be_fenced,
        )

    def _may_be_replaced(self, partition: TopicIdPartition) -> bool:
        """Silence alone is no sign, because reads continue while there is no controller at all."""
        lifecycle, session_timeout_ms = self._broker.lifecycle, self._environment.config.broker.session_timeout_ms
        was_paused = lifecycle.is_out_of_contact() and lifecycle.pauses.allowance_ms() >= session_timeout_ms
        return was_paused or self._broker.isolation.may_be_replaced(partition)

    def _admin_requests(self, hosted: HostedReplicas, access: Access) -> AdminRequests:
        requests = AdminRequests(
            broker_id=self._environment.config.node.id,
            driver=self._quorum.controller,
            client=self._broker.client,
            loader=self._broker.loader,
            replicas=hosted,
            quorum=self._quorum.changes,
            access=access,
            quotas=self._broker.quotas,
            time_ms=self._environment.clock.now_ms,
            settings=NodeSettingRequests(
                self._environment.settings,
                image=self._quorum.newest_image,
                voters=self._quorum.voter_addresses,
                channels=self._channels,
                clock=self._environment.clock,
            ),
        )
        requests.pauses = self._broker.lifecycle.pauses
        return requests

    def _forwarder(self, produce: ProduceHandler) -> Forwarder:
        environment, loader = self._environment, self._broker.loader
        return Forwarder(
            self._channels,
            broker_id=environment.config.node.id,
            image=lambda: loader.image,
            clock=environment.clock,
            produce=produce,
        )


def _known_rights(environment: Environment, loader: MetadataLoader, quorum: NodeQuorum) -> KnownRights:
    """A broker reads users and ACLs from its metadata image, and a dedicated controller from the committed log."""
    controller, raft, own_id = quorum.controller, quorum.raft, environment.config.node.id
    if controller is None or raft is None or environment.config.is_broker:
        incarnation_id = environment.incarnation_id
        return KnownRights(
            lambda: loader.image, lambda image: is_registered(image, own_id, incarnation_id=incarnation_id)
        )
    return KnownRights(lambda: controller.committed, lambda _: raft.is_up_to_date)

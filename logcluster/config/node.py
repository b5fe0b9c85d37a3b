"""`NodeConfig`: all sections of a node's configuration, and the values that are derived from them."""

from __future__ import annotations

import os
from collections.abc import Iterable

import msgspec

from logcluster.config.pools import PoolsSection
from logcluster.config.sections import (
    EXTERNAL_BOUND_PORT_KEYS,
    EXTERNAL_PORT_KEYS,
    PORT_KEYS,
    PROCESS_ID_STEP,
    PROCESS_PORT_STEP,
    AmqpSection,
    BalanceSection,
    BrokerSection,
    ClusterSection,
    DataSection,
    ExternalSection,
    GroupsSection,
    KafkaSection,
    ListenersSection,
    LogSection,
    MetricsSection,
    MqttSection,
    NodeSection,
    QueuesSection,
    QuorumSection,
    SchedulesSection,
    ScrubSection,
    SecuritySection,
    SqsSection,
    TieringSection,
    TlsSection,
    TransactionsSection,
)
from logcluster.config.values import parse_voter
from logcluster.model.errors import InvalidConfig
from logcluster.model.external import NO_EXTERNAL_ADDRESS, ExternalAddress
from logcluster.model.ids import Endpoint


class NodeConfig(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The complete configuration of a node."""

    cluster: ClusterSection
    node: NodeSection
    quorum: QuorumSection
    data: DataSection
    listeners: ListenersSection = ListenersSection()
    external: ExternalSection = ExternalSection()
    tls: TlsSection = TlsSection()
    security: SecuritySection = SecuritySection()
    broker: BrokerSection = BrokerSection()
    balance: BalanceSection = BalanceSection()
    scrub: ScrubSection = ScrubSection()
    tiering: TieringSection = TieringSection()
    groups: GroupsSection = GroupsSection()
    transactions: TransactionsSection = TransactionsSection()
    queues: QueuesSection = QueuesSection()
    schedules: SchedulesSection = SchedulesSection()
    kafka: KafkaSection = KafkaSection()
    amqp: AmqpSection = AmqpSection()
    mqtt: MqttSection = MqttSection()
    sqs: SqsSection = SqsSection()
    pools: PoolsSection = PoolsSection()
    log: LogSection = LogSection()
    metrics: MetricsSection = MetricsSection()

    def other_voters(self) -> dict[int, Endpoint]:
        """Return `voter_endpoints` without this node."""
        return {node_id: endpoint for node_id, endpoint in self.voter_endpoints().items() if node_id != self.node.id}

    def voter_endpoints(self) -> dict[int, Endpoint]:
        """Return the lane endpoint of every voter by node ID, in the configured order.

        Raises:
            InvalidConfig: an entry is not `ID@HOST:PORT`, or an ID is listed twice.
        """
        endpoints: dict[int, Endpoint] = {}
        for text in self.quorum.voters:
            node_id, endpoint = parse_voter(text)
            if node_id in endpoints:
                raise InvalidConfig(f"quorum.voters: node {node_id} is listed twice")
            endpoints[node_id] = endpoint
        return endpoints

    def of_process(self, number: int) -> NodeConfig:
        """Return the configuration of one of `node.processes`. Process 0 is the node itself; the others are brokers."""
        node = msgspec.structs.replace(self.node, process=number)
        if number == 0:
            return msgspec.structs.replace(self, node=node)
        node_id = node.id + PROCESS_ID_STEP * number

        def moved(section: msgspec.Struct, keys: Iterable[str]) -> dict[str, int]:
            return {key: port + PROCESS_PORT_STEP * number for key in keys if (port := getattr(section, key))}

        external_keys = (*EXTERNAL_BOUND_PORT_KEYS, *(f"advertised_{key}" for key in EXTERNAL_PORT_KEYS))
        return msgspec.structs.replace(
            self,
            node=msgspec.structs.replace(node, id=node_id, roles=("broker",)),
            quorum=msgspec.structs.replace(self.quorum, standby=False),
            listeners=msgspec.structs.replace(self.listeners, **moved(self.listeners, PORT_KEYS)),
            external=msgspec.structs.replace(self.external, **moved(self.external, external_keys)),
            data=msgspec.structs.replace(self.data, dir=os.path.join(self.data.dir, f"broker-{node_id}")),
        )

    @property
    def each_process(self) -> tuple[NodeConfig, ...]:
        """The configurations of all `node.processes`, or only this one if it already describes a single process."""
        if self.node.process is not None or self.node.processes == 1:
            return (self,)
        return tuple(self.of_process(number) for number in range(self.node.processes))

    @property
    def demands_proof_of_nodes(self) -> bool:
        """Whether a caller must authenticate as a node before it may use the internal services."""
        has_proof = bool(self.security.secret_file or self.tls.node_subjects)
        return has_proof and not self.security.accept_unproven_nodes

    @property
    def requires_authentication(self) -> bool:
        """Whether every port rejects anonymous callers."""
        return self.security.require_authentication or (self.listeners.is_beyond_loopback and not self.security.open)

    @property
    def limits_unauthenticated_grpc(self) -> bool:
        """Whether the gRPC port keeps requests small until a call has authenticated, for which it is relayed."""
        return self.demands_proof_of_nodes or bool(self.external_ports)

    @property
    def external_ports(self) -> dict[str, int]:
        """The external ports that this node opens, by their key in `[external]`. Empty if it opens none."""
        if not ((self.external.host or self.external.open_without_host) and self.is_broker):
            return {}
        keys = [key for key in EXTERNAL_BOUND_PORT_KEYS if getattr(self.listeners, key)]
        return {key: getattr(self.external, key) for key in keys}

    @property
    def advertised_ports(self) -> dict[str, int]:
        """The ports that clients on the external ports are given, by the key of the bound port."""
        ports = self.external_ports if self.external.host else {}
        return {key: self.external.advertised(key) for key in ports if key in EXTERNAL_PORT_KEYS}

    @property
    def external_address(self) -> ExternalAddress:
        """The address that clients on the external ports are given for this broker."""
        ports = self.advertised_ports
        return ExternalAddress(self.external.host, **ports) if ports else NO_EXTERNAL_ADDRESS

    @property
    def bound_ports(self) -> dict[str, int]:
        """Every port that this node opens, by `section.key`."""
        ports = {f"listeners.{key}": port for key in PORT_KEYS if (port := getattr(self.listeners, key))}
        return ports | {f"external.{key}": port for key, port in self.external_ports.items()}

    @property
    def uses_object_store(self) -> bool:
        """Whether `tiering.url` is set and this node can host replicas."""
        return bool(self.tiering.url) and self.is_broker and not self.node.gateway

    @property
    def is_broker(self) -> bool:
        return "broker" in self.node.roles

    @property
    def is_controller(self) -> bool:
        return "controller" in self.node.roles

"""Divides a node's open file limit between segments, clients and the node itself.

An eighth is for segments, however many partitions there are (`storage.file_cache`). Another is reserved, so that
clients lock out neither other nodes nor health probes. The clients of all ports share the rest, by what they use.
"""

from __future__ import annotations

import resource
from dataclasses import dataclass
from typing import Final

from logcluster.config.node import NodeConfig
from logcluster.model.limits import RELAYED_DESCRIPTORS
from logcluster.runtime.event_log import get_logger

RESERVED_MIN: Final = 1_024
OWN_MIN: Final = 256
"""For two RocksDB stores of 64 files each, 16 spares, listeners, small files and outgoing connections."""
UNLIMITED: Final = 2**30

log = get_logger("node")


@dataclass(frozen=True, slots=True)
class OpenFiles:
    """The parts of an open file limit.

    Attributes:
        segments_max: the segment files that are kept open.
        reserved: for other nodes, connections that are yet to be admitted, the HTTP port, RocksDB and small files.
        grpc_max: the limit of the gRPC port.
        shared_max: for the clients of all ports. Unless gRPC connections are relayed, the node cannot count them, so
            `grpc_max` is set aside for them instead.
        clients_wanted: what the clients take if every port is full.
    """

    limit: int
    segments_max: int
    reserved: int
    grpc_max: int
    shared_max: int
    clients_wanted: int

    @property
    def own(self) -> int:
        """The part of `reserved` that no accepted connection may take."""
        return max(self.reserved // 4, min(self.reserved // 2, OWN_MIN))

    @property
    def reserved_connections(self) -> int:
        """The rest of `reserved`: for other nodes, the HTTP port, and connections that are not admitted."""
        return self.reserved - self.own

    @property
    def accepted_max(self) -> int:
        """For all connections that the node accepts itself, in any state (`rpc.accepted_sockets`)."""
        return self.shared_max + self.reserved_connections

    @property
    def wanted(self) -> int:
        """A limit under which every port can be full at once."""
        return max((self.clients_wanted + RESERVED_MIN) * 8 // 7, self.clients_wanted * 4 // 3) + 1

    @property
    def shortage(self) -> str:
        """A description of the shortage, to follow "the node", or an empty string if there is none."""
        clients_max = self.limit - self.segments_max - self.reserved
        if clients_max >= self.clients_wanted:
            return ""
        return (
            f"has an open file limit of {self.limit:,} but needs {self.wanted:,} to fill every port: "
            f"it will accept {clients_max:,} client connections in all"
        )

    @property
    def remedy(self) -> str:
        return (
            f"raise the limit to {self.wanted:,} with LimitNOFILE= in the systemd unit, "
            "--ulimit nofile= for a container, or ulimit -Hn in a shell"
        )


def open_file_limit(*, if_raised: bool = False) -> int:
    """The limit of this process, or what it may raise its limit to."""
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[if_raised]
    return UNLIMITED if limit == resource.RLIM_INFINITY else limit


def divide_open_files(config: NodeConfig, limit: int) -> OpenFiles:
    """Divide `limit` for a node with this configuration."""
    listeners = config.listeners
    segments_max, reserved = max(1, limit // 8), max(limit // 8, min(limit // 2, RESERVED_MIN))
    clients_max = limit - segments_max - reserved
    others = (
        listeners.connections_max * (1 + bool(listeners.kafka_port) + bool(listeners.amqp_port))
        + config.mqtt.connections_max * bool(listeners.mqtt_port)
        + config.sqs.connections_max * bool(listeners.sqs_port)
    )
    if config.limits_unauthenticated_grpc or (config.tls.is_on and config.tls.accept_plain):
        grpc_max, shared_max = listeners.connections_max, clients_max
        grpc_wanted = RELAYED_DESCRIPTORS * listeners.connections_max
    else:
        grpc_max = min(listeners.connections_max, max(1, clients_max // 6, clients_max - others))
        shared_max, grpc_wanted = clients_max - grpc_max, listeners.connections_max
    return OpenFiles(limit, segments_max, reserved, grpc_max, shared_max, others + grpc_wanted)


def warn_of_shortage(config: NodeConfig, files: OpenFiles) -> None:
    """Log it if the ports cannot all be full at once."""
    if files.shortage:
        listeners = config.listeners
        log.warning(
            "open_files_limit_low",
            limit=files.limit,
            wanted=files.wanted,
            connections_max=min(files.shared_max, listeners.connections_max),
            mqtt_connections_max=min(files.shared_max, config.mqtt.connections_max) if listeners.mqtt_port else 0,
            sqs_connections_max=min(files.shared_max, config.sqs.connections_max) if listeners.sqs_port else 0,
            hint=files.remedy,
        )

"""Converts a broker's external address to and from protobuf."""

from __future__ import annotations

from logcluster.model.external import ExternalAddress
from logcluster.wire.gen.logcluster.v1 import metadata_pb2 as pb


def external_to_pb(address: ExternalAddress) -> pb.ExternalAddress:
    """Encode an address."""
    return pb.ExternalAddress(
        host=address.host, grpc_port=address.grpc_port, lane_port=address.lane_port, kafka_port=address.kafka_port
    )


def external_from_pb(message: pb.ExternalAddress) -> ExternalAddress:
    """Decode an address. An absent message equals `NO_EXTERNAL_ADDRESS`."""
    return ExternalAddress(message.host, message.grpc_port, message.lane_port, message.kafka_port)

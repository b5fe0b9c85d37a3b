"""The address at which clients outside the cluster's network reach a broker."""

from __future__ import annotations

from typing import Final, NamedTuple

from logcluster.model.errors import LogClusterError


class ExternalAddress(NamedTuple):
    """The advertised address of a broker's external ports."""

    host: str
    """The host name or IP address. Empty if the broker has no external ports."""
    grpc_port: int
    """The port for gRPC clients."""
    lane_port: int
    """The port for the Python client."""
    kafka_port: int = 0
    """The port for Kafka clients, or 0 if the Kafka listener is disabled."""


NO_EXTERNAL_ADDRESS: Final = ExternalAddress("", 0, 0)


def no_external_address(error_type: type[LogClusterError], broker_id: int) -> LogClusterError:
    """Build the error for an outside client that needs a broker which it cannot reach."""
    return error_type(
        f"broker {broker_id} has no external address",
        hint=f"set `external.host` on broker {broker_id}",
        broker_id=broker_id,
    )

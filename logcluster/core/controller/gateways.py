"""The rules for gateways: brokers that serve clients, but never host a replica."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from logcluster.core.controller.requests import RegisterBroker
from logcluster.core.controller.state import ControllerState
from logcluster.core.metadata.registrations import BrokerRegistration
from logcluster.model.errors import InvalidConfig, InvalidReplicaAssignment


def check_gateway_registration(state: ControllerState, request: RegisterBroker) -> None:
    """Check that a broker that wants to be a gateway can be one.

    Raises:
        InvalidConfig: the broker has replicas. It stops.
    """
    if not request.is_gateway:
        return
    if count := state.hosted_count(request.broker_id):
        raise InvalidConfig(
            f"broker {request.broker_id} cannot become a gateway, because it hosts "
            f"{count} replica{'' if count == 1 else 's'}",
            hint="remove node.gateway and start the broker again; give a gateway a new node.id",
        )


def refuse_gateways(replicas: Iterable[int], brokers: Mapping[int, BrokerRegistration]) -> None:
    """Raise `InvalidReplicaAssignment` if one of these registered brokers is a gateway."""
    for broker_id in replicas:
        if brokers[broker_id].is_gateway:
            raise InvalidReplicaAssignment(
                f"broker {broker_id} is a gateway and cannot host replicas",
                hint="choose another broker; `logcluster broker ls` shows which are gateways",
            )

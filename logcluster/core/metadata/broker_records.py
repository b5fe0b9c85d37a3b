"""How the records about a broker change its registration."""

from __future__ import annotations

from dataclasses import replace

from logcluster.core.metadata.records import BrokerChangeRecord, RegisterBrokerRecord
from logcluster.core.metadata.registrations import BrokerRegistration
from logcluster.model.external import NO_EXTERNAL_ADDRESS
from logcluster.model.invariants import InvariantViolation


def registered_broker(
    record: RegisterBrokerRecord, before: BrokerRegistration | None, *, is_decommissioning: bool
) -> BrokerRegistration:
    """Return the registration that replaces `before`."""
    return BrokerRegistration(
        broker_id=record.broker_id,
        broker_epoch=record.broker_epoch,
        incarnation_id=record.incarnation_id,
        directory_id=record.directory_id,
        host=record.host,
        grpc_port=record.grpc_port,
        lane_port=record.lane_port,
        http_port=record.http_port,
        kafka_port=record.kafka_port,
        rack=record.rack,
        is_gateway=record.is_gateway,
        is_fenced=record.fenced,
        in_controlled_shutdown=False,
        # A drain is the operator's wish about this broker id; a restart takes back only what was asked until then.
        is_draining=before is not None and before.is_draining and not before.is_drain_until_restart,
        # Until its first heartbeat says where it runs now.
        machine="" if before is None else before.machine,
        external=NO_EXTERNAL_ADDRESS if before is None else before.external,
        is_decommissioning=is_decommissioning,
    )


def changed_broker(record: BrokerChangeRecord, before: BrokerRegistration | None) -> BrokerRegistration:
    """Return the registration after a change.

    Raises:
        InvariantViolation: the change is not about this registration.
    """
    if before is None or before.broker_epoch != record.broker_epoch:
        raise InvariantViolation("a change refers to the current registration", record=record, before=before)
    shutting_down = record.in_controlled_shutdown
    is_draining = before.is_draining if record.draining is None else record.draining
    until_restart = before.is_drain_until_restart if record.drain_until_restart is None else record.drain_until_restart
    return replace(
        before,
        is_fenced=before.is_fenced if record.fenced is None else record.fenced,
        in_controlled_shutdown=before.in_controlled_shutdown if shutting_down is None else shutting_down,
        is_draining=is_draining,
        is_drain_until_restart=is_draining and until_restart,
        machine=before.machine if record.machine is None else record.machine,
        external=before.external if record.external is None else record.external,
        impairment=before.impairment if record.impairment is None else record.impairment,
    )

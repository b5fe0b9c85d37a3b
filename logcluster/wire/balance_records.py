"""Converts the balancer's metadata record to and from protobuf."""

from __future__ import annotations

from logcluster.core.metadata.balance_intents import BalanceIntents, Decommission
from logcluster.core.metadata.records import BalanceRecord
from logcluster.model.moves import MoveOrigin
from logcluster.wire.gen.logcluster.internal.v1 import records_pb2 as pb


def balance_record_to_pb(record: BalanceRecord) -> pb.MetadataRecord:
    """Convert the record to its message."""
    intents = record.intents
    decommissions = [
        pb.DecommissionRecord(
            broker_id=broker_id,
            directory_id=one.directory_id,
            throttle_bytes_per_second=one.throttle_bytes_per_second,
            allow_data_loss=one.allow_data_loss,
            voter_count=one.voter_count,
            is_complete=one.is_complete,
        )
        for broker_id, one in intents.decommissions.items()
    ]
    return pb.MetadataRecord(
        balance=pb.BalanceRecord(
            decommissions=decommissions,
            is_rebalancing=intents.is_rebalancing,
            is_rebalance_canceled=intents.is_rebalance_canceled,
            rebalance_throttle_bytes_per_second=intents.rebalance_throttle_bytes_per_second,
            known_brokers=sorted(intents.known_brokers),
            paused=sorted(origin.value for origin in intents.paused),
        )
    )


def balance_record_from_pb(message: pb.BalanceRecord) -> BalanceRecord:
    """Convert the message to its record."""
    decommissions = {
        one.broker_id: Decommission(
            directory_id=one.directory_id,
            throttle_bytes_per_second=one.throttle_bytes_per_second,
            allow_data_loss=one.allow_data_loss,
            voter_count=one.voter_count,
            is_complete=one.is_complete,
        )
        for one in message.decommissions
    }
    return BalanceRecord(
        intents=BalanceIntents(
            decommissions=decommissions,
            is_rebalancing=message.is_rebalancing,
            is_rebalance_canceled=message.is_rebalance_canceled,
            rebalance_throttle_bytes_per_second=message.rebalance_throttle_bytes_per_second,
            known_brokers=frozenset(message.known_brokers),
            paused=frozenset(map(MoveOrigin, message.paused)),
        )
    )

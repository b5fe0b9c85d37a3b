"""The sizes of the pools. Each setting `NAME_bytes_max` creates the pool `NAME` on every broker."""

from __future__ import annotations

from typing import Annotated, Final

import msgspec
from msgspec import Meta

from logcluster.config.sections import Dynamic
from logcluster.model.limits import MIB

PoolBytes = Annotated[int, Meta(ge=1_024)]
SHARE_DIVISORS: Final = {"amqp_messages": 4}
"""The pools of which one user may take less than half."""
DISK_POOLS: Final = frozenset({"mqtt_queued", "mqtt_retained", "delivery_spool"})


class PoolsSection(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Memory that the users of one broker share. One user may take half of each pool. The defaults of the memory pools
    are for 2 GiB, and scale with `node.memory_bytes`."""

    connection_buffers_bytes_max: Dynamic[PoolBytes] = 128 * MIB
    """Memory for the unsent output and the stalled input of lane, Kafka and SQS connections, and for fetches in
    progress."""
    delivery_buffers_bytes_max: Dynamic[PoolBytes] = 128 * MIB
    """Memory for the unsent output and the stalled input of AMQP and MQTT connections."""
    delivery_spool_bytes_max: Dynamic[PoolBytes] = 32_768 * MIB
    """Disk space for the unsent output of AMQP and MQTT connections that does not fit in memory."""
    messaging_bytes_max: Dynamic[PoolBytes] = 128 * MIB
    """Memory for the subscriptions and transactions of the Go, TypeScript and Java libraries."""
    producers_bytes_max: Dynamic[PoolBytes] = 128 * MIB
    """Memory for the idempotent producers that write to this broker, about 400 bytes for each producer and
    partition."""
    groups_bytes_max: Dynamic[PoolBytes] = 96 * MIB
    """Memory for the consumer groups and share groups that have members, and that this broker coordinates."""
    transactions_bytes_max: Dynamic[PoolBytes] = 32 * MIB
    """Memory for the open transactions that this broker coordinates."""
    prepared_transactions_bytes_max: Dynamic[PoolBytes] = 32 * MIB
    """Memory for the undecided prepared transactions that this broker coordinates, about 800 bytes for each."""
    recurring_schedules_bytes_max: Dynamic[PoolBytes] = 48 * MIB
    """Memory for the cluster's recurring schedules, on their coordinator. Each takes about 2 KB plus its record."""
    queue_records_bytes_max: Dynamic[PoolBytes] = 144 * MIB
    """Memory for the state of the records that queues have read ahead, delayed or in flight."""
    queue_bodies_bytes_max: Dynamic[PoolBytes] = 64 * MIB
    """Memory for the records that queues are putting into responses or dead letters. Beyond it, large ones wait."""
    queue_workers_bytes_max: Dynamic[PoolBytes] = 64 * MIB
    """Memory for queue sessions, long polls for leases, and the queue partitions that they load."""
    message_ids_bytes_max: Dynamic[PoolBytes] = 64 * MIB
    """Memory for the message IDs within their de-duplication window, about 31 bytes for each."""
    amqp_channels_bytes_max: Dynamic[PoolBytes] = 120 * MIB
    """Memory for AMQP channels, consumers, and unacknowledged or unsent deliveries."""
    amqp_commands_bytes_max: Dynamic[PoolBytes] = 16 * MIB
    """Memory for AMQP commands that wait in their channels. Beyond it, their connections are not read."""
    amqp_messages_bytes_max: Dynamic[PoolBytes] = 272 * MIB
    """Memory for the messages in exclusive queues, their dead letters, and uncommitted AMQP messages.
    One user may take only a quarter."""
    definitions_bytes_max: Dynamic[PoolBytes] = 96 * MIB
    """Memory for the exchanges, bindings and AMQP, SQS and MNS queues that users declare in the whole cluster."""
    unconfirmed_messages_bytes_max: Dynamic[PoolBytes] = 128 * MIB
    """Memory for AMQP, MQTT, SQS and MNS messages that wait to be stored."""
    mqtt_sessions_bytes_max: Dynamic[PoolBytes] = 192 * MIB
    """Memory for the MQTT sessions that this broker leads, with their subscriptions and wills, and for topic aliases.
    A session with one subscription takes about 1.8 KB."""
    mqtt_deliveries_bytes_max: Dynamic[PoolBytes] = 64 * MIB
    """Memory for messages on their way from MQTT sessions to their connections."""
    mqtt_windows_bytes_max: Dynamic[PoolBytes] = 96 * MIB
    """Memory for the state of unacknowledged MQTT deliveries, 400 bytes for each. As it fills, clients get fewer
    messages at a time, but at least 20."""
    mqtt_qos2_bytes_max: Dynamic[PoolBytes] = 48 * MIB
    """Memory for the QoS 2 messages that wait for their topic, and for the packet IDs that wait for PUBREL."""
    mqtt_requests_bytes_max: Dynamic[PoolBytes] = 32 * MIB
    """Memory for the QoS 2 messages and the large SUBSCRIBE and UNSUBSCRIBE packets that wait for their response."""
    mqtt_queued_bytes_max: Dynamic[PoolBytes] = 16_384 * MIB
    """Disk space for the messages of the MQTT sessions that this broker leads, above which new subscriptions are
    refused. Existing subscriptions keep receiving."""
    mqtt_retained_bytes_max: Dynamic[PoolBytes] = 1_024 * MIB
    """Disk space for the retained MQTT messages of the cluster, above which this broker refuses further ones."""

    def sizes(self) -> dict[str, int]:
        """Return the size of each pool by its name."""
        return {key.removesuffix("_bytes_max"): getattr(self, key) for key in self.__struct_fields__}

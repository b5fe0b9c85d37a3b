"""Looks into the brokers for state that should be gone. It changes nothing."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from logcluster.core.mqtt import records
from logcluster.model.internal_topics import MQTT_SESSIONS_TOPIC
from logcluster.node.components.coordinator_store import CoordinatorStore
from logcluster.node.node import Node
from logcluster.protocols.mqtt.sessions.component import MqttSessions
from logcluster_sim.world import World

_OF_SHARDS: Final = frozenset({records.CURSORS, records.LINE, records.MAPS})
_OF_SESSIONS: Final = frozenset(
    {records.SESSION, records.SUBSCRIPTION, records.INBOX, records.PRODUCER, records.WILL_AUTHOR}
)
_POOLS: Final = ("mqtt_sessions", "mqtt_qos2", "mqtt_deliveries", "mqtt_windows", "mqtt_queued", "mqtt_requests")


def queued(world: World) -> list[str]:
    """Describe what contradicts that every message has been delivered and acknowledged."""
    found = []
    for name, node in _running(world):
        found += [f"{name} {what}" for what in _stored(node, _OF_SHARDS | _OF_SESSIONS)]
        for index, listeners in node.components.require(MqttSessions).host.served.items():
            sessions = listeners.shard.sessions
            totals = sessions.host.queued_count, sessions.host.queued_bytes, sessions.forwarding.size_bytes
            if any(totals):
                found.append(f"shard {index} on {name} counts (messages, bytes, staged bytes) = {totals}")
    return found


def remaining(world: World) -> list[str]:
    """Describe what contradicts that every session has ended."""
    found = queued(world)
    for name, node in _running(world):
        component = node.components.require(MqttSessions)
        found += [f"{name} {what}" for what in _stored(node, _OF_SHARDS)]
        counts = {"listener attachments": component.requests.links.attachment_count}
        counts |= {f"bytes in pool {pool}": component.requests.environment.pools[pool].used_bytes for pool in _POOLS}
        for index, listeners in component.host.served.items():
            sessions = listeners.shard.sessions
            counts |= {
                f"sessions in shard {index}": len(sessions.by_client_id),
                f"connections in shard {index}": sessions.connected_count + len(sessions.orphans),
                f"subscriptions in shard {index}": sessions.index.count,
                f"readers in shard {index}": sum(len(link.attached) for link in listeners._links.values()),
                f"takeovers in shard {index}": len(listeners.shard.evictions.pending),
            }
        found += [f"{name} has {count} {what}" for what, count in counts.items() if count]
    return found


def _running(world: World) -> Iterator[tuple[str, Node]]:
    for machine in world.nodes.values():
        if machine.node is not None and machine.state == "running":
            yield machine.name, machine.node


def _stored(node: Node, allowed: frozenset[bytes]) -> Iterator[str]:
    store = node.components.require(CoordinatorStore).store.shard_store
    for shard in node.components.require(MqttSessions).runtimes[MQTT_SESSIONS_TOPIC].shards:
        keys = [key.removeprefix(records.PREFIX) for key, _ in store.read(shard.partition.topic_id_partition, b"")]
        if others := [key for key in keys if key[:1] not in allowed]:
            kind = records.STORED_TYPES[others[0][:1]].__name__
            yield f"stores {len(others)} keys too many in shard {shard.index}, first {others[0]!r} ({kind})"

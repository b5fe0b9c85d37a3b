"""The names of internal topics.

Other names that start with two underscores are available to users, because Debezium, Cruise Control and other tools use
them. Future internal topics will start with `__logcluster`, to avoid collisions.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

GROUP_TOPIC: Final = "__consumer_offsets"
TRANSACTION_TOPIC: Final = "__transaction_state"
QUEUE_TOPIC: Final = "__queue_state"
SCHEDULE_TOPIC: Final = "__timers"
COORDINATOR_TOPICS: Final[Mapping[str, str]] = {
    "groups": GROUP_TOPIC,
    "transactions": TRANSACTION_TOPIC,
    "queues": QUEUE_TOPIC,
    "schedules": SCHEDULE_TOPIC,
}
INTERNAL_TOPICS: Final = frozenset(COORDINATOR_TOPICS.values())
BARRIER_KEY: Final = b"\x00"
"""The key of a coordinator's record without content. Its commit proves who leads."""
KAFKA_TOPICS: Final = frozenset({"__cluster_metadata", "__share_group_state"})
"""Kafka's own, which are not here: its tools would take a topic of this name for something else."""
SCHEMAS_TOPIC: Final = "_schemas"
"""The state of the schema registry. To the brokers it is an ordinary topic."""
SCHEMAS_TOPIC_WARNING: Final = (
    f"{SCHEMAS_TOPIC} holds all schemas of the schema registry. Without it, records that were written with a schema "
    "cannot be decoded until that schema is registered again."
)
INTERNAL_PREFIX: Final = "__logcluster"
CATALOG_TOPIC: Final = "__logcluster_catalog"
"""Holds the virtual hosts, exchanges, named queues and bindings."""
MQTT_SESSIONS_TOPIC: Final = "__logcluster_mqtt_sessions"
MQTT_RETAINED_TOPIC: Final = "__logcluster_mqtt_retained"
STANDBY_JOURNAL_TOPIC: Final = "__standby_journal"
"""The state of a standby. The follower writes it as an ordinary client."""
HOLDING_TOPICS: Final = frozenset(
    {TRANSACTION_TOPIC, SCHEDULE_TOPIC, MQTT_SESSIONS_TOPIC, MQTT_RETAINED_TOPIC, STANDBY_JOURNAL_TOPIC}
)
"""Topics that hold records of other topics: prepared, scheduled, queued, retained and staged ones."""
TAIL_CACHE_BYTES_MAX: Final[Mapping[str, int]] = {MQTT_SESSIONS_TOPIC: 1 << 20, MQTT_RETAINED_TOPIC: 1 << 20}
"""These busy logs have no readers but their replicas, so they leave the tail cache to other topics."""
INTERNAL_TOPIC_CONFIG: Final[Mapping[str, str]] = {
    "segment.bytes": str(4 << 20),
    "retention.ms": "-1",
    "retention.bytes": "-1",
}
"""Nothing grows old by itself. The controller adds that what is superseded goes (`settings_of_internal_topics`)."""


def is_internal(name: str) -> bool:
    """Is this the name of a topic that the cluster keeps for itself?"""
    return name in INTERNAL_TOPICS or name in KAFKA_TOPICS or name.startswith(INTERNAL_PREFIX)

"""Feature levels control which metadata a cluster writes, so that nodes of two versions can run together.

The level is stored in the metadata log and never decreases. The record types and topic settings of a level are
written only from that level on, and the level is raised once every node supports it. A node that does not support
the cluster's level cannot read the metadata and is rejected (docs/adr/0010-feature-levels.md).

To add something that older nodes cannot read, raise `FEATURE_LEVEL_MAX` if the current level has been released,
and specify the level in `ConfigKey.feature_level` or in `level_needed`.
"""

from __future__ import annotations

from typing import Final

from logcluster.core.metadata.group_config import GROUP_CONFIG_KEYS, GROUP_CONFIG_LEVEL, OWNER_KEY
from logcluster.core.metadata.records import (
    AclRecord,
    BalanceRecord,
    BrokerChangeRecord,
    ConfigRecord,
    FeatureLevelRecord,
    GroupConfigRecord,
    MetadataRecord,
    NodeSettingRecord,
    PartitionChangeRecord,
    PartitionRecord,
    RegisterBrokerRecord,
    RemoteLogRecord,
    RightsRecord,
    TopicRecord,
    UserRecord,
)
from logcluster.core.metadata.topic_config import STORED_KEYS
from logcluster.core.metadata.topic_defaults import TOPIC_KEYS
from logcluster.model.internal_topics import ONCE_INTERNAL_PREFIX, is_internal
from logcluster.model.rights import ResourceType

FEATURE_LEVEL_FIRST: Final = 1
"""The level of metadata that states none, and of a node that reports none (release 0.1.0)."""
FEATURE_LEVEL_MIN: Final = 4
"""The lowest level that this version runs at: that of the previous release, 0.14.0. Older metadata is migrated."""
FEATURE_LEVEL_MAX: Final = 5
"""The highest level that this version supports."""

UNFINISHED_CHANGES_LEVEL: Final = 2
"""From here on a controller may leave a change of many partitions to the next one, who knows how to finish it."""
JOINT_CHANGES_LEVEL: Final = 2
"""From here on the changes of many partitions are written as one record."""
TRANSACTIONS_LEVEL: Final = 2
"""From here on every broker keeps track of transactions, as a replica and as a coordinator."""
QUEUES_LEVEL: Final = 2
"""From here on every broker hands out records of queues, and keeps their state."""
CLASSIC_GROUPS_LEVEL: Final = 2
"""From here on every broker knows members of Kafka's classic protocol; older ones would lose them."""
SCHEDULES_LEVEL: Final = 2
"""From here on every broker can keep records until their time comes."""
UNDERSCORES_LEVEL: Final = 2
"""From here on every node knows which topics are the cluster's own; older ones take all that begin with `__` for it."""
MACHINES_LEVEL: Final = 2
"""From here on the metadata say which brokers share a machine, by names of their own."""
QUEUE_BEGINNINGS_LEVEL: Final = 3
"""From here on every broker stores how many partitions a topic had when a queue began."""
RIGHTS_LEVEL: Final = 2
"""From here on every node knows users and their rights; older ones would let everybody do everything."""
VERBATIM_PASSWORDS_LEVEL: Final = 3
"""From here on a verifier may have keys for two forms of a password; older nodes would drop the second."""
MOVES_LEVEL: Final = 3
"""From here on the replicas of a partition may change; older nodes would keep the original ones."""
FOLLOWER_READS_LEVEL: Final = 3
"""From here on every broker serves consumers as a follower; older ones would send them back to the leader."""
NODE_SETTINGS_LEVEL: Final = 3
"""From here on every node applies dynamic settings."""
JOURNAL_LEVEL: Final = 4
"""From this level on, brokers use their journals. An earlier release would not replay one after a rollback."""
FILLERS_LEVEL: Final = 4
"""From this level on, brokers store filler batches in gaps. An earlier release would take them for damage."""
TOPIC_DEFAULTS_LEVEL: Final = 4
"""From here on topics inherit cluster-wide defaults; older leaders would delete records by the built-in ones."""
NEGATIVE_OFFSETS_LEVEL: Final = 3
"""From here on a group may store negative offsets; older brokers would pass them on to native clients."""
EXTERNAL_ADDRESSES_LEVEL: Final = 3
"""From here on the metadata has the brokers' external addresses; older nodes would drop them from snapshots."""
GATEWAYS_LEVEL: Final = 3
"""From here on a broker may be a gateway; older controllers would place replicas on it."""
RECURRING_SCHEDULES_LEVEL: Final = 3
"""From here on every broker can coordinate recurring schedules; older ones cannot read their timelines."""
CATALOG_LEVEL: Final = 3
"""From here on every broker can coordinate and follow the catalog of exchanges and named queues."""
CATALOG_CREATORS_LEVEL: Final = 4
"""From here on the catalog stores which user is charged for each entry; older coordinators would drop that."""
PLUGIN_EXCHANGES_LEVEL: Final = 4
"""From here on the catalog may have exchanges whose type starts with `x-`; older brokers cannot read them."""
ACCESS_KEYS_LEVEL: Final = 3
"""From here on a user may have access keys; older nodes would drop them."""
MQTT_ACLS_LEVEL: Final = 3
"""From here on an ACL may be about MQTT topics; older nodes cannot read its resource type."""
MQTT_BRIDGES_LEVEL: Final = 4
"""From here on a bridge's subscriptions are marked, and shards list its changes; older brokers know neither."""
MQTT_FENCING_LEVEL: Final = 4
"""From here on a session shard stores the producer epoch of each connection; older brokers cannot read that."""
MQTT_MAPS_LEVEL: Final = 4
"""From here on an MQTT shard stores the topic maps by which it reads; older brokers cannot read that."""
MQTT_OWNERS_LEVEL: Final = 4
"""From here on retained messages are stored with their users; older brokers cannot read that."""
MQTT_PAYLOADS_LEVEL: Final = 4
"""From here on MQTT inboxes may share a stored payload; older brokers cannot read the references."""
MQTT_ROLLBACK_LEVEL: Final = 4
"""From here on an MQTT shard stores a checksum with each packet ID; older brokers cannot read that."""
MQTT_RETENTION_LEVEL: Final = 4
"""From here on retention asks the MQTT shards what they have read; older brokers do not know that request."""
LEASES_LEVEL: Final = 3
"""From here on every broker keeps leases and de-duplicates by message ID; older ones would show hidden records."""
PARKING_LEVEL: Final = 4
"""From here on a queue may store waiting records in pages; older brokers would lose them."""
TIERING_LEVEL: Final = 3
"""From here on every node knows which records are in the object store; older leaders could not serve them."""
TOPIC_OWNERS_LEVEL: Final = 4
"""From here on topics and group settings may have an owner, which older nodes would not maintain."""
IMPAIRMENTS_LEVEL: Final = 4
"""From here on a broker may be impaired; older leaders would take it back into their in-sync replicas."""
UNCLEAN_EPOCH_LEVEL: Final = 4
"""From here on the metadata remembers unclean elections, so a follower can refuse any other loss of records."""


def level_needed(record: MetadataRecord) -> int:
    """The lowest level at which a record may be written."""
    if (isinstance(record, TopicRecord) and record.owner) or (
        isinstance(record, GroupConfigRecord) and record.key == OWNER_KEY
    ):
        return TOPIC_OWNERS_LEVEL
    is_gateway = isinstance(record, RegisterBrokerRecord) and record.is_gateway
    return GATEWAYS_LEVEL if is_gateway else _level_of_kind(record)


def _level_of_kind(record: MetadataRecord) -> int:
    match record:
        case PartitionChangeRecord():
            return FEATURE_LEVEL_FIRST if record.assignment is None else MOVES_LEVEL
        case PartitionRecord():
            level = FEATURE_LEVEL_FIRST if record.move is None else MOVES_LEVEL
            return UNCLEAN_EPOCH_LEVEL if record.unclean_epoch else level
        case BalanceRecord() | RemoteLogRecord():
            return MOVES_LEVEL if isinstance(record, BalanceRecord) else TIERING_LEVEL
        case FeatureLevelRecord(feature_level=feature_level):
            return feature_level
        case ConfigRecord(key=key, value=value) if key in STORED_KEYS:
            return STORED_KEYS[key].level_of(value)
        case GroupConfigRecord(key=key, value=value):
            return GROUP_CONFIG_KEYS[key].level_of(value) if key in GROUP_CONFIG_KEYS else GROUP_CONFIG_LEVEL
        case UserRecord(user=user) if user.access_keys or any(one.verbatim_stored_key for one in user.verifiers):
            return ACCESS_KEYS_LEVEL if user.access_keys else VERBATIM_PASSWORDS_LEVEL
        case NodeSettingRecord():
            return TOPIC_DEFAULTS_LEVEL if record.key in TOPIC_KEYS else NODE_SETTINGS_LEVEL
        case RightsRecord():
            is_mqtt = isinstance(record, AclRecord) and record.acl.resource_type is ResourceType.MQTT_TOPIC
            return MQTT_ACLS_LEVEL if is_mqtt else RIGHTS_LEVEL
        case TopicRecord(name=name) if name.startswith(ONCE_INTERNAL_PREFIX) and not is_internal(name):
            return UNDERSCORES_LEVEL
        case BrokerChangeRecord():
            return _broker_change_level(record)
        case _:
            return FEATURE_LEVEL_FIRST


def _broker_change_level(record: BrokerChangeRecord) -> int:
    if record.impairment is not None:
        return IMPAIRMENTS_LEVEL
    if record.external is not None:
        return EXTERNAL_ADDRESSES_LEVEL
    return FEATURE_LEVEL_FIRST if record.machine is None else MACHINES_LEVEL

"""All limits of the system, with their units, and checks of the relations between them.

A full queue, an oversized message or a full window is rejected with a definite error, so nothing grows without bound.
A configurable limit is a setting whose default is defined here.
"""

from __future__ import annotations

from typing import Final

from logcluster.model.invariants import invariant

KIB: Final = 1024
MIB: Final = 1024 * KIB

# Records and batches.
BATCH_SIZE_BYTES_MAX: Final = 8 * MIB
"""Hard bound on one batch on the wire, above every topic's `max.message.bytes`."""
MESSAGE_SIZE_BYTES_DEFAULT: Final = 1 * MIB
"""Default of `max.message.bytes`: the largest batch a topic accepts, header included."""
DECOMPRESSED_BATCH_SIZE_BYTES_MAX: Final = 64 * MIB
"""A batch that would grow beyond this is refused before it is fully decompressed."""
RECORDS_PER_BATCH_MAX: Final = 1_000_000
HEADERS_PER_BATCH_MAX: Final = 1_000_000
HEADERS_PER_RECORD_MAX: Final = 1_000

# Remote calls.
MESSAGE_FIELDS_MAX: Final = 4_000_000
"""Of one request, lists counted by their entries; each takes some dozen bytes of memory."""
LIST_ENTRIES_MAX: Final = 10_000
"""Of a list in a client's request, unless it lists partitions or records."""
TEXT_SIZE_BYTES_MAX: Final = 512 * KIB
"""Of a name, an ID or another value in a client's request, unless it is part of a record."""
FRAME_SIZE_BYTES_MAX: Final = 72 * MIB
"""One frame of the lane: a fetch answer and its envelope must fit."""
FETCH_SIZE_BYTES_MAX: Final = 55 * MIB
ANSWER_SIZE_BYTES_DEFAULT: Final = 4 * MIB - 64 * KIB
"""An answer to a client that names no size: gRPC clients refuse more than 4 MiB unless told otherwise."""
CALLS_PER_CONNECTION_MAX: Final = 4_096
"""Calls open at once on one lane connection or grpc server; the next one is RESOURCE_EXHAUSTED."""
CLIENT_CONNECTIONS_MAX: Final = 4_096
"""Default of `listeners.connections_max`."""
NODE_CONNECTIONS_MAX: Final = 1_024
"""Connections of other nodes for which a lane port keeps places, however many clients there are."""
NEWCOMERS_MAX: Final = 512
"""Connections that wait for their first call on a full lane port. It takes one round trip, so more are a flood."""
RELAYED_DESCRIPTORS: Final = 3
"""What a relayed gRPC connection takes: the client's socket, and both ends of the one to the server."""
STREAM_CREDIT_BYTES: Final = 4 * MIB
"""What a sender may have in flight on one lane stream before the reader consumes it."""
REQUEST_BYTES_DEFAULT: Final = 256 * MIB
"""Default of `listeners.request_bytes_max`."""
UNAUTHENTICATED_REQUEST_BYTES_MAX: Final = 512 * KIB
"""One request of a caller that has to authenticate first; as Kafka's `sasl.server.max.receive.size`."""
UNAUTHENTICATED_BYTES_MAX: Final = 32 * MIB
"""The requests of all such callers together."""
METADATA_SIZE_BYTES_MAX: Final = 8 * KIB
REQUEST_DEADLINE_MS_DEFAULT: Final = 30_000
DEADLINE_MS_MAX: Final = 15 * 60 * 1000

# Storage.
SEGMENT_SIZE_BYTES_DEFAULT: Final = 1024 * MIB
SEGMENT_SIZE_BYTES_MIN: Final = 1 * MIB
SEGMENT_BATCHES_MAX: Final = 32_768
"""After a kill the last segment is read batch by batch, some microseconds each; small ones fill no gigabyte soon."""
INDEX_INTERVAL_BYTES: Final = 4 * KIB
RELATIVE_OFFSET_MAX: Final = 2**31 - 1
TAIL_CACHE_SIZE_BYTES_MAX: Final = 64 * MIB
"""Recently appended bytes one broker keeps in memory, over all its partitions."""
LOG_TAIL_CACHE_SIZE_BYTES_MAX: Final = 16 * MIB
"""The same for one partition, by default."""

# Producers.
PRODUCER_BATCHES_REMEMBERED: Final = 5
PRODUCER_IDS_PER_PARTITION_MAX: Final = 10_000
PRODUCER_ID_BLOCK_SIZE: Final = 1_000
SEQUENCE_MAX: Final = 2**31 - 1
IN_FLIGHT_BATCHES_PER_PARTITION_MAX: Final = 5
UNCHECKED_BATCHES_SIZE_BYTES_MAX: Final = 128 * MIB
"""Large batches that wait until a broker has looked at their records; the next one is refused."""

# Metadata.
TOPIC_NAME_LENGTH_MAX: Final = 249
PARTITIONS_PER_TOPIC_MAX: Final = 10_000
PARTITIONS_PER_CLUSTER_MAX: Final = 1_000_000
PARTITIONS_PER_REQUEST_MAX: Final = 100_000
"""Of clients; far more than one broker hosts."""
REPLICATION_FACTOR_MAX: Final = 15
VOTERS_MAX: Final = 9
BROKERS_MAX: Final = 1_000
METADATA_BATCH_RECORDS_MAX: Final = 10_000
CONTROLLER_QUEUE_LENGTH_MAX: Final = 10_000
DELETED_TOPIC_IDS_REMEMBERED_MAX: Final = 100_000

# Coordinators and groups.
COORDINATOR_QUEUE_LENGTH_MAX: Final = 10_000
"""Requests of one shard that wait, for its load or for their commit; the next one is refused."""
COORDINATOR_CACHE_KEYS_MAX: Final = 50_000
"""Keys of entities that the coordinators of one broker keep in memory; what is settled beyond is read again."""
COORDINATOR_BATCH_BYTES_MAX: Final = 512 * KIB
GROUPS_PER_REQUEST_MAX: Final = 1_000
OFFSETS_PER_REQUEST_MAX: Final = 100_000
GROUP_ID_BYTES_MAX: Final = 255
GROUP_MEMBERS_MAX: Final = 1_000
CLASSIC_METADATA_BYTES_MAX: Final = 640 * KIB
"""What all members of one classic group say of themselves; a generation is one batch of the coordinator."""
OFFSET_METADATA_BYTES_MAX: Final = 4 * KIB
TOPIC_REGEX_LENGTH_MAX: Final = 1_000
SESSION_TIMEOUT_MS_MIN: Final = 500
SESSION_TIMEOUT_MS_MAX: Final = 30 * 60 * 1000
REBALANCE_TIMEOUT_MS_DEFAULT: Final = 60_000
REBALANCE_TIMEOUT_MS_MAX: Final = 30 * 60 * 1000

# Transactions.
TRANSACTIONAL_ID_BYTES_MAX: Final = 255
TRANSACTIONS_PER_REQUEST_MAX: Final = 1_000
"""Transactional ids that one request may name."""
TRANSACTION_PARTICIPANTS_MAX: Final = 10_000
"""Partitions and groups of one transaction; as many as the largest topic has partitions."""
TRANSACTION_EPOCH_MAX: Final = 32_766
"""The largest producer epoch of a transaction; the marker that ends it carries the one behind it, in 16 bits."""
TRANSACTION_TIMEOUT_MS_MAX: Final = 24 * 60 * 60 * 1000
TRANSACTION_PAUSE_MS_MAX: Final = 5_000
"""A producer whose transactions continue one another begins the next one within this time, or as after an error."""
INSTANCE_ID_BYTES_MAX: Final = 64
PREPARED_SIZE_BYTES_MAX: Final = 960 * KIB
"""Of the records of one prepared transaction; they are one batch of the coordinator."""

# Queues.
GROUPS_WITH_SETTINGS_MAX: Final = 100_000
QUEUE_IN_FLIGHT_COUNT_MAX: Final = 100_000
"""Records of one partition that one group may have with its workers, at most; some dozen megabytes."""
QUEUE_POLICY_ENTRIES_MAX: Final = 100
"""Delays, or names of errors, in one setting of a group."""
QUEUE_SESSIONS_MAX: Final = 10_000
"""Workers of one group with one broker."""
QUEUE_TOPICS_MAX: Final = 1_000
"""Of one worker."""
QUEUE_RECORDS_PER_ANSWER_MAX: Final = 10_000
LEASE_MS_MAX: Final = 12 * 3_600_000
"""No lease lasts longer than this, counted from its start."""
LEASE_WAIT_MS_MAX: Final = 60_000
LEASED_AT_ONCE_MAX: Final = 1_000
"""The most records or receipts in one request about leases."""
MESSAGE_ID_SIZE_BYTES_MAX: Final = 512
QUEUE_TEXT_LENGTH_MAX: Final = 1_000
"""What a worker says of a failure; longer texts are cut."""
QUEUE_TRACEBACK_BYTES_MAX: Final = 8 * KIB
"""Of the traceback in a dead letter."""
QUEUE_PARTITION_TRACEBACKS_BYTES_MAX: Final = 8 * MIB
"""Of all tracebacks that one queue partition keeps for dead letters that are not written yet."""

# Schedules.
SCHEDULE_AHEAD_MS_MAX: Final = 366 * 24 * 60 * 60 * 1000
"""How far ahead a record may be scheduled: a year."""
SCHEDULED_SIZE_BYTES_MAX: Final = 900 * KIB
"""Of the records of one request; they are one batch of the coordinator."""
SCHEDULES_PER_REQUEST_MAX: Final = 1_000
"""Records that one request may schedule, cancel or list."""
RECURRING_SCHEDULES_MAX: Final = 10_000
RECURRING_SCHEDULES_PER_TOPIC_MAX: Final = 1_000
RECURRING_SIZE_BYTES_MAX: Final = 16 * KIB
"""Of the key, value and headers of a recurring schedule."""
SCHEDULE_NAME_LENGTH_MAX: Final = 200
CRON_LENGTH_MAX: Final = 256
MISSED_AFTER_MS: Final = 60_000
"""An occurrence is missed when it is this late. A failover takes less, so it skips nothing."""
MISSED_OCCURRENCES_MAX: Final = 100
"""How many missed occurrences the rule `all` fires."""

# Users and rights.
USERS_MAX: Final = 100_000
USER_NAME_BYTES_MAX: Final = 512
"""Of users, roles and principals; the subject of a certificate may be long."""
ROLES_PER_USER_MAX: Final = 100
ACCESS_KEYS_PER_USER_MAX: Final = 5
ACLS_MAX: Final = 10_000
"""Rules of the access list; one request can remove all of them."""
ACLS_PER_REQUEST_MAX: Final = 1_000
QUOTAS_MAX: Final = 10_000
QUOTAS_PER_REQUEST_MAX: Final = 1_000
BLOCKED_CERTIFICATES_MAX: Final = 10_000
CERTIFICATES_PER_REQUEST_MAX: Final = 1_000
OLD_PASSWORD_MS_MAX: Final = 30 * 24 * 60 * 60 * 1000
"""How long a replaced password may stay valid."""
SCRAM_ITERATIONS_MIN: Final = 4_096
SCRAM_ITERATIONS_MAX: Final = 100_000
"""A client computes them when it logs in: about 0.1 s. Kafka accepts 16,384."""
SCRAM_SALT_BYTES_MAX: Final = 256

invariant(
    PREPARED_SIZE_BYTES_MAX + 32 * KIB < MESSAGE_SIZE_BYTES_DEFAULT,
    "a prepared transaction fits the default message size of the coordinator's topic",
)
invariant(
    SCHEDULED_SIZE_BYTES_MAX + SCHEDULES_PER_REQUEST_MAX * 100 < MESSAGE_SIZE_BYTES_DEFAULT,
    "scheduled records and their keys fit the default message size of the coordinator's topic",
)
invariant(ACLS_MAX <= METADATA_BATCH_RECORDS_MAX, "one entry of the metadata log can delete all ACLs")
invariant(MESSAGE_SIZE_BYTES_DEFAULT <= BATCH_SIZE_BYTES_MAX, "a default message fits the largest batch")
invariant(
    BROKERS_MAX + VOTERS_MAX <= NODE_CONNECTIONS_MAX,
    "every node can reach every other one, voters by a second name",
)
invariant(
    BATCH_SIZE_BYTES_MAX + MIB <= FRAME_SIZE_BYTES_MAX,
    "the largest batch and its envelope fit one frame",
)
invariant(
    FETCH_SIZE_BYTES_MAX + BATCH_SIZE_BYTES_MAX + MIB <= FRAME_SIZE_BYTES_MAX,
    "a full fetch response and one oversized first batch fit one frame",
)
invariant(
    DECOMPRESSED_BATCH_SIZE_BYTES_MAX >= BATCH_SIZE_BYTES_MAX,
    "an uncompressed batch is within the decompressed bound",
)
invariant(
    IN_FLIGHT_BATCHES_PER_PARTITION_MAX <= PRODUCER_BATCHES_REMEMBERED,
    "every batch a producer may have in flight is within the duplicate window",
)
invariant(
    COORDINATOR_BATCH_BYTES_MAX < MESSAGE_SIZE_BYTES_DEFAULT,
    "a batch of a coordinator fits the default message size of its topic",
)
invariant(INDEX_INTERVAL_BYTES < SEGMENT_SIZE_BYTES_MIN, "a segment holds more than one index interval")

CUT_OWNER_SIZE_BYTES: Final = 8
"""Cuts whose IDs agree in this many leading bytes have one owner, whose newer cut replaces the older."""

PATH_TEST_PADDING: Final = bytes(10_000)
"""Makes a message larger than a jumbo frame, so that it fails on a path that drops large packets."""

OFFSETS_RETENTION_MS_DEFAULT: Final = 36_500 * 24 * 60 * 60 * 1000
"""In effect forever, but a number that Kafka's tools can show in minutes."""
UNUSED_STATE_RETENTION_MS: Final = 7 * 24 * 60 * 60 * 1000
"""How long an idle group or queue keeps the state that holds no position."""

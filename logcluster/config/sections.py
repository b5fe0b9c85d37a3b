"""The sections of a node's configuration; `config` reads them.

Each key's unit is in its name, its range in the type, its reason beside it.
"""

from __future__ import annotations

from typing import Annotated, Final, Literal

import msgspec
from msgspec import Meta

from logcluster.model.limits import (
    CLIENT_CONNECTIONS_MAX,
    COORDINATOR_CACHE_KEYS_MAX,
    GROUP_MEMBERS_MAX,
    LOG_TAIL_CACHE_SIZE_BYTES_MAX,
    MIB,
    OFFSET_METADATA_BYTES_MAX,
    PARTITIONS_PER_TOPIC_MAX,
    REBALANCE_TIMEOUT_MS_MAX,
    REPLICATION_FACTOR_MAX,
    REQUEST_BYTES_DEFAULT,
    SESSION_TIMEOUT_MS_MAX,
    SESSION_TIMEOUT_MS_MIN,
    TRANSACTION_TIMEOUT_MS_MAX,
    VOTERS_MAX,
)

PORT_MAX: Final = 65_535
Port = Annotated[int, Meta(ge=1, le=PORT_MAX)]
Milliseconds = Annotated[int, Meta(ge=1, le=24 * 60 * 60 * 1000)]

PROCESSES_MAX: Final = 100


class ClusterSection(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Which cluster this node belongs to."""

    id: Annotated[str, Meta(min_length=1, max_length=64)]
    """Any text that no other cluster uses; a data directory never changes its cluster."""
    auto_upgrade: bool = True
    """Raise the feature level as soon as every node knows a newer one; otherwise `logcluster cluster upgrade` does."""


class NodeSection(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Who this node is."""

    id: Annotated[int, Meta(ge=0, le=2**31 - 1)]
    roles: tuple[Literal["controller", "broker"], ...] = ("controller", "broker")
    rack: str = ""
    """Zone or rack name: replicas of a partition are placed on different ones where possible."""
    machine: str = ""
    """Brokers with the same name fail together, and hold different partitions where possible; empty: the same address
    that others connect to means the same machine."""
    processes: Annotated[int, Meta(ge=1, le=PROCESSES_MAX)] = 1
    """So many brokers on this machine, started by one `serve`: each is a process, which uses one core."""
    process: Annotated[int, Meta(ge=0, lt=PROCESSES_MAX)] | None = None
    """Be this one of them, from 0; None: start all."""
    event_loop: Literal["asyncio", "uvloop", "auto"] = "asyncio"
    """uvloop needs the extra of that name, and saves processor time (docs/reference/benchmarks.md); auto: if it is
    there.
    """


PORT_KEYS: Final = ("grpc_port", "lane_port", "http_port", "kafka_port")
"""Of the listeners; a port of 0 is off."""


class ListenersSection(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Where this node listens, and what it tells others."""

    host: str = "127.0.0.1"
    advertised_host: str = ""
    """What clients and peers connect to; empty: the same as `host`."""
    grpc_port: Port = 7070
    lane_port: Port = 7071
    http_port: Port = 7072
    kafka_port: Annotated[int, Meta(ge=0, le=PORT_MAX)] = 0
    """For clients of Apache Kafka; 0: off."""
    connections_max: Annotated[int, Meta(ge=1, le=100_000)] = CLIENT_CONNECTIONS_MAX
    """Connections of clients at the lane port, and as many at the gRPC port; other nodes have places of their own."""
    request_bytes_max: Annotated[int, Meta(ge=1 << 20)] = REQUEST_BYTES_DEFAULT
    """Memory for the large requests of all clients, over the lane, gRPC and Kafka ports together."""

    @property
    def public_host(self) -> str:
        return self.advertised_host or self.host


class TlsSection(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Certificates, for the lane and gRPC listeners and for connections to other nodes; all empty: plain text."""

    cert_file: str = ""
    """This node's certificate with its chain, PEM; for every name that clients and nodes connect to."""
    key_file: str = ""
    ca_file: str = ""
    """Authorities of the other nodes, and with `client_auth = "required"` of all clients."""
    client_auth: Literal["none", "required"] = "none"
    node_subjects: tuple[str, ...] = ()
    """Subjects of all nodes' certificates (`CN=broker-1,O=Example`): nobody else may call what only nodes call."""
    accept_plain: bool = False
    """Serve those that speak no TLS, too; only while nodes and clients change, one after the other."""
    http: bool = False
    """Speak TLS at the HTTP port, too; probes and scrapes have to."""
    reload_interval_s: Annotated[int, Meta(ge=1, le=24 * 60 * 60)] = 60
    """How often the files are looked at; renewed ones serve new connections, the existing ones go on."""

    @property
    def is_on(self) -> bool:
        return bool(self.cert_file)


class SecuritySection(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """How callers prove who they are. Users and their rights are no settings: see `logcluster user` and `acl`."""

    secret_file: str = ""
    """A secret of 32 characters or more, the same on every node: who knows it is a node of this cluster."""
    accept_unproven_nodes: bool = False
    """Take callers for nodes that do not know the secret; only while the nodes get it, one after the other."""
    require_authentication: bool = False
    """Refuse anonymous callers on every port, whatever the rules allow, and also before there are users."""
    principal_rules: tuple[str, ...] = ()
    """What subjects of certificates are called here: `PATTERN/NAME`, the first that fits; otherwise the subject."""
    oidc_issuer: str = ""
    """Whose bearer tokens are taken; empty: nobody's."""
    oidc_audience: str = ""
    """What has to stand in a token's `aud`."""
    oidc_jwks: str = ""
    """The issuer's keys, a file or a URL; empty: where the issuer says."""
    oidc_principal_claim: str = "sub"
    oidc_roles_claim: str = ""
    """Which claim names roles; empty: none does."""
    open_metrics: bool = False
    """Show `/metrics` to everybody, when there are users, too."""


class QuorumSection(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The metadata quorum."""

    voters: Annotated[tuple[str, ...], Meta(min_length=1, max_length=VOTERS_MAX)]
    """`ID@HOST:LANE_PORT` of each controller, the same list on every node."""
    heartbeat_interval_ms: Milliseconds = 100
    election_timeout_ms: Milliseconds = 600
    """An election starts after one to two times this long without a leader; a lost connection starts it sooner."""
    snapshot_interval_entries: Annotated[int, Meta(ge=10)] = 10_000
    trailing_entries: Annotated[int, Meta(ge=0)] = 1_000
    """Entries kept behind a snapshot: a voter that was away for less needs no snapshot to catch up."""


class DataSection(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The log directory."""

    dir: Annotated[str, Meta(min_length=1)]
    flush_threads: Annotated[int, Meta(ge=1, le=64)] = 4
    """Files synced at once; more than the disk's queue is deep gains nothing."""
    checkpoint_interval_ms: Milliseconds = 5_000
    segment_bytes_max: Annotated[int, Meta(ge=1_024)] = 2**31 - 1
    """No segment grows beyond this, whatever its topic allows. Small values are for tests."""
    tail_cache_bytes_max: Annotated[int, Meta(ge=0)] = LOG_TAIL_CACHE_SIZE_BYTES_MAX
    """Recently appended bytes that one log keeps in memory for its readers."""
    reserve_bytes: Annotated[int, Meta(ge=0)] = 0
    """What users' records leave free on the disk; 0: an eighth of it, but no more than 1 GiB."""


class BrokerSection(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Life of a broker in the cluster."""

    heartbeat_interval_ms: Milliseconds = 200
    session_timeout_ms: Milliseconds = 1_500
    """A broker that is silent this long is fenced: a leader change, never a loss."""
    disconnect_grace_ms: Milliseconds = 300
    """A broker whose connection broke and that still answers a probe is fenced after this long."""
    replica_lag_time_max_ms: Milliseconds = 10_000
    """A follower that has not been caught up for this long leaves the in-sync replicas."""
    retention_check_interval_ms: Milliseconds = 300_000
    compaction_check_interval_ms: Milliseconds = 15_000
    """How often the broker looks for logs to compact."""
    compaction_bytes_per_second_max: Annotated[int, Meta(ge=65_536)] = 24 * 1024 * 1024
    """What compaction may read and write together."""
    compaction_processor_percent: Annotated[int, Meta(ge=1, le=100)] = 3
    """What compaction gets of one core while others need the processor."""
    producer_id_expiration_ms: Milliseconds = 24 * 60 * 60 * 1000
    validate_records: bool = True
    """Walk every record of every batch, not only its header and checksum, before it is appended."""
    leader_rebalance_interval_ms: Milliseconds = 10_000
    """How often leaderships go back to the first replica of the assignment, once it is in sync."""


class GroupsSection(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Consumer groups; what is written here must be the same on every broker."""

    partitions: Annotated[int, Meta(ge=1, le=1_000)] = 50
    """Of the internal topic, when it is made; groups are spread over them."""
    replication_factor: Annotated[int, Meta(ge=1, le=REPLICATION_FACTOR_MAX)] = 3
    """Of the internal topic, when it is made; a cluster of fewer brokers gets as many replicas as it has brokers."""
    session_timeout_ms: Milliseconds = 10_000
    """A member that is silent this long is evicted; members may ask for other timeouts, within the two bounds."""
    session_timeout_min_ms: Annotated[int, Meta(ge=SESSION_TIMEOUT_MS_MIN)] = 1_000
    session_timeout_max_ms: Annotated[int, Meta(le=SESSION_TIMEOUT_MS_MAX)] = 300_000
    heartbeat_interval_ms: Milliseconds = 2_000
    rebalance_timeout_ms: Annotated[int, Meta(ge=1, le=REBALANCE_TIMEOUT_MS_MAX)] = 60_000
    """So long a member may take to give partitions up."""
    disconnect_grace_ms: Milliseconds = 500
    """A member whose connection was lost, and that says nothing for so long, is evicted; static members are not."""
    initial_rebalance_delay_ms: Annotated[int, Meta(ge=0, le=REBALANCE_TIMEOUT_MS_MAX)] = 500
    """A group of Kafka clients without members waits so long for more of them after each one that joins."""
    members_max: Annotated[int, Meta(ge=1, le=GROUP_MEMBERS_MAX)] = GROUP_MEMBERS_MAX
    offset_metadata_bytes_max: Annotated[int, Meta(ge=0, le=OFFSET_METADATA_BYTES_MAX)] = OFFSET_METADATA_BYTES_MAX
    offsets_retention_ms: Annotated[int, Meta(ge=1)] = 7 * 24 * 60 * 60 * 1000
    """Committed offsets of a group without members, and queues without workers, are forgotten after so long."""
    offsets_retention_check_interval_ms: Milliseconds = 600_000
    cache_keys_max: Annotated[int, Meta(ge=0)] = COORDINATOR_CACHE_KEYS_MAX
    """Keys of idle groups that a broker keeps in memory; others are read from disk when they are asked for."""
    rewrite_bytes_min: Annotated[int, Meta(ge=1_024)] = 4 * MIB
    """A partition of the internal topic is rewritten when it is larger, and more than half of it is superseded."""


class TransactionsSection(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Transactions; what is written here must be the same on every broker."""

    partitions: Annotated[int, Meta(ge=1, le=1_000)] = 50
    """Of the internal topic, when it is made; transactional ids are spread over them."""
    replication_factor: Annotated[int, Meta(ge=1, le=REPLICATION_FACTOR_MAX)] = 3
    """Of the internal topic, when it is made; a cluster of fewer brokers gets as many replicas as it has brokers."""
    timeout_default_ms: Annotated[int, Meta(ge=1, le=TRANSACTION_TIMEOUT_MS_MAX)] = 60_000
    """A transaction that is open for longer is aborted; producers may ask for other timeouts, up to the next one."""
    timeout_max_ms: Annotated[int, Meta(ge=1, le=TRANSACTION_TIMEOUT_MS_MAX)] = 900_000
    id_expiration_ms: Annotated[int, Meta(ge=1)] = 7 * 24 * 60 * 60 * 1000
    """A transactional id that nobody has used for so long is forgotten."""
    id_expiration_check_interval_ms: Milliseconds = 3_600_000
    check_back_delay_ms: Milliseconds = 6_000
    """After so long a client is asked how a prepared transaction has ended; then each time after twice as long."""
    check_back_delay_max_ms: Milliseconds = 3_600_000
    check_back_count_max: Annotated[int, Meta(ge=0, le=10_000)] = 30
    """After so many questions it is left to an operator."""


class QueuesSection(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Queues; what is written here must be the same on every broker."""

    partitions: Annotated[int, Meta(ge=1, le=1_000)] = 50
    """Of the internal topic, when it is made; the partitions whose records are handed out are spread over them."""
    replication_factor: Annotated[int, Meta(ge=1, le=REPLICATION_FACTOR_MAX)] = 3
    """Of the internal topic, when it is made; a cluster of fewer brokers gets as many replicas as it has brokers."""


class SchedulesSection(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Records that come at a time; what is written here must be the same on every broker."""

    partitions: Annotated[int, Meta(ge=1, le=1_000)] = 50
    """Of the internal topic, when it is made; the partitions that records are scheduled for are spread over them."""
    replication_factor: Annotated[int, Meta(ge=1, le=REPLICATION_FACTOR_MAX)] = 3
    """Of the internal topic, when it is made; a cluster of fewer brokers gets as many replicas as it has brokers."""


class KafkaSection(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """What clients of Apache Kafka expect; what is written here must be the same on every broker."""

    auto_create_topics_enable: bool = True
    """Make a topic that such a client names and that is not there, if the client lets the broker do so."""
    num_partitions: Annotated[int, Meta(ge=1, le=PARTITIONS_PER_TOPIC_MAX)] = 1
    """Partitions of a topic that such a client creates without a count, or that is created automatically."""


class LogSection(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """What the node writes about itself, to standard error."""

    level: Literal["debug", "info", "warning", "error"] = "info"
    format: Literal["json", "console"] = "json"


class MetricsSection(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """What `/metrics` shows (docs/reference/metrics.md)."""

    enabled: bool = True
    """Measure requests, flushes, the event loop and the lag of groups; without, only what is read at a scrape."""
    per_partition: Literal["auto", "always", "never"] = "auto"
    per_partition_max: Annotated[int, Meta(ge=0)] = 100
    """With "auto", a node that hosts more replicas shows none of them by itself: a scrape takes 0.1 ms for each."""
    group_series_max: Annotated[int, Meta(ge=0)] = 500
    """Groups times topics whose lag is shown; of more, those that lag most."""

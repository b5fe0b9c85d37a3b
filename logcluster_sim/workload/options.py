"""The options of one run's clients, drawn from a seed: topics, producers, consumers, admin churn, a hostile client.

They are plain JSON-compatible values, so a failing run can be stored, shrunk by removing clients, and repeated. Whole
features are disabled per seed (swarm testing, Groce et al. 2012), because some bugs appear only when a feature is
absent. Every run has one strict topic (three replicas, two in sync, synced writes) and one idempotent producer, so the
strongest guarantees are always tested.
"""

from __future__ import annotations

import random
import re
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from itertools import islice
from typing import Any, Final, Literal

import msgspec

from logcluster.model.limits import SEGMENT_SIZE_BYTES_MIN
from logcluster_sim.workload.kafka.options import KafkaOptions
from logcluster_sim.workload.queue_options import QUEUES_SHARE, QueueOptions

AcksName = Literal["all", "leader", "none"]
SizeProfile = Literal["small", "mixed", "large"]

TRANSACTIONS_SHARE: Final = 0.25
"""Of the runs; in the others all is as without them."""
SCHEDULES_SHARE: Final = 0.2
"""The share of runs with scheduled records."""
PAYMENTS: Final = "payments"
RECEIPTS: Final = "receipts"
PAYMENTS_CONFIG: Final = {"max.message.bytes": "1048588"}
"""No record of a transaction may be too large, or the rest of it would never come."""
COMPRESSIONS: Final = ("none", "gzip", "snappy", "lz4", "zstd")


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicOptions:
    """The options of one topic.

    Args:
        is_durable: acknowledged records are on the disks of `min_isr` replicas. False with `flush.mode=async`.
        is_trimmed: its oldest records may be deleted, by retention or on request.
        is_read_by_group: the run's groups subscribe to it.
        config: topic settings under Kafka's names.
    """

    name: str
    partitions: int
    replication_factor: int = 3
    min_isr: int = 2
    is_durable: bool = True
    is_trimmed: bool = False
    is_read_by_group: bool = False
    config: dict[str, str]

    @property
    def has_retention(self) -> bool:
        """Its beginning is deleted by time or size, which nobody announces."""
        return "retention.ms" in self.config or "retention.bytes" in self.config

    @classmethod
    def draw(cls, rng: random.Random, name: str, *, brokers: int, is_strict: bool) -> TopicOptions:
        """A topic; `is_strict` for the one that promises most."""
        if is_strict:
            replication_factor, min_isr = min(3, brokers), min(2, brokers)
        else:
            choices = [(3, 2)] * 7 + [(3, 1), (2, 1), (1, 1)]
            replication_factor, min_isr = rng.choice([choice for choice in choices if choice[0] <= brokers])
        is_durable = is_strict or rng.random() >= 0.15
        is_trimmed = not is_strict and rng.random() < 0.25
        config = {
            "min.insync.replicas": str(min_isr),
            # The smallest allowed; segments are short in time instead, which rolls them as well.
            "segment.bytes": str(SEGMENT_SIZE_BYTES_MIN),
            "segment.ms": str(rng.choice([50, 200, 500, 1_500, 100_000])),
        }
        if not is_durable:
            config["flush.mode"] = "async"
        if is_trimmed and rng.random() < 0.5:
            config["retention.ms"] = str(rng.choice([500, 1_500, 4_000]))
        if rng.random() < 0.1:
            config["max.message.bytes"] = str(rng.choice([4_096, 16_384]))
        return cls(
            name=name,
            partitions=rng.choice([1, 1, 2, 2, 3, 4]),
            replication_factor=replication_factor,
            min_isr=min_isr,
            is_durable=is_durable,
            is_trimmed=is_trimmed,
            config=config,
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class ProducerOptions:
    """The options of one producer process.

    Args:
        records_per_s: the average rate, including single sends and bursts.
        burst_records_max: the maximum number of records in one burst of `send_nowait`.
        keyed_probability: the share of records with a key, which are partitioned by hash. The producer places the rest.
        renew_after_sends: the number of rounds after which the producer is replaced by one with a new id.
    """

    name: str
    acks: AcksName = "all"
    idempotent: bool = True
    compression: str = "none"
    linger_ms: int = 2
    batch_size_bytes: int = 16_384
    max_in_flight: int = 5
    delivery_timeout_ms: int = 4_000
    records_per_s: int = 50
    burst_probability: float = 0.4
    burst_records_max: int = 20
    keyed_probability: float = 0.5
    header_probability: float = 0.1
    sizes: SizeProfile = "small"
    renew_after_sends: int = 200

    @classmethod
    def draw(cls, rng: random.Random, name: str, *, records_per_s: int, is_strict: bool) -> ProducerOptions:
        """A producer; `is_strict` for the one that is always idempotent."""
        acks: AcksName = "all"
        idempotent = True
        if not is_strict:
            kind = rng.random()
            if kind < 0.15:
                idempotent = False
            elif kind < 0.27:
                acks, idempotent = "leader", False
            elif kind < 0.33:
                acks, idempotent = "none", False
        return cls(
            name=name,
            acks=acks,
            idempotent=idempotent,
            compression=rng.choice(COMPRESSIONS),
            linger_ms=rng.choice([0, 0, 2, 10, 50]),
            batch_size_bytes=rng.choice([200, 1_000, 4_096, 16_384, 65_536]),
            max_in_flight=rng.choice([1, 2, 5, 5, 5]),
            delivery_timeout_ms=rng.choice([800, 2_000, 4_000, 10_000, 30_000]),
            records_per_s=records_per_s,
            burst_probability=rng.choice([0.0, 0.2, 0.5, 0.8]),
            burst_records_max=rng.choice([3, 10, 30]),
            keyed_probability=rng.choice([0.0, 0.3, 0.7, 1.0]),
            header_probability=rng.choice([0.0, 0.2]),
            sizes=rng.choice(["small", "small", "mixed", "large"]),
            renew_after_sends=rng.choice([20, 100, 100_000]),
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsumerOptions:
    """The options of one consumer process.

    Args:
        poll_ms_max: how long one poll waits for records.
        polls_max: the number of polls after which the assignment is changed.
        seek_probability: the probability of a seek between two polls.
        idle_ms_max: the pause between two assignments. An open consumer fetches constantly, which dominates a run's
            cost.
    """

    name: str
    isolation: str = "read_uncommitted"
    max_wait_ms: int = 200
    partition_size_bytes_max: int = 65_536
    buffer_size_bytes: int = 1_048_576
    poll_ms_max: int = 200
    records_per_poll_max: int = 50
    polls_max: int = 20
    seek_probability: float = 0.02
    idle_ms_max: int = 200

    @classmethod
    def draw(cls, rng: random.Random, name: str) -> ConsumerOptions:
        """A consumer."""
        return cls(
            name=name,
            isolation=rng.choice(["read_uncommitted", "read_uncommitted", "read_committed"]),
            max_wait_ms=rng.choice([30, 100, 300, 60_000]),
            partition_size_bytes_max=rng.choice([1, 1_000, 4_096, 16_384, 65_536, 65_536]),
            buffer_size_bytes=rng.choice([2_000, 65_536, 1_048_576, 1_048_576]),
            poll_ms_max=rng.choice([50, 200, 500]),
            records_per_poll_max=rng.choice([3, 10, 50, 500]),
            polls_max=rng.choice([3, 10, 40]),
            seek_probability=rng.choice([0.0, 0.02, 0.1]),
            idle_ms_max=rng.choice([50, 300, 800]),
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupMemberOptions:
    """The options of one process that is a member of the run's group.

    Args:
        by_pattern: subscribe with the regular expression `pattern` instead of topic names.
        instance_id: the id of a static member, or empty for a dynamic one.
        reads_max: the number of rounds after which it leaves and rejoins.
        handling_ms_max: the maximum time that it spends processing the records of a round.
        blocking_probability: the share of rounds in which it blocks its event loop instead of awaiting.
        blocking_ms_max: the maximum time for which it blocks.
        commit_probability: the share of rounds with an explicit commit, in addition to the automatic commits.
    """

    name: str
    by_pattern: bool = False
    pattern: str = "topic-.*"
    instance_id: str = ""
    assignor: Literal["uniform", "range"] = "uniform"
    auto_commit_interval_ms: int = 200
    session_timeout_ms: int = 2_000
    rebalance_timeout_ms: int = 3_000
    max_wait_ms: int = 200
    records_per_read_max: int = 50
    read_ms_max: int = 100
    reads_max: int = 50
    handling_ms_max: int = 50
    commit_probability: float = 0.2
    idle_ms_max: int = 500
    blocking_probability: float = 0.0
    blocking_ms_max: int = 50

    @classmethod
    def draw(cls, rng: random.Random, name: str, *, is_static: bool) -> GroupMemberOptions:
        """A member."""
        return cls(
            name=name,
            by_pattern=rng.random() < 0.3,
            instance_id=f"{name}-instance" if is_static else "",
            assignor=rng.choice(["uniform", "uniform", "range"]),
            auto_commit_interval_ms=rng.choice([30, 200, 1_000]),
            session_timeout_ms=rng.choice([1_000, 2_000, 5_000]),
            rebalance_timeout_ms=rng.choice([500, 3_000]),
            max_wait_ms=rng.choice([50, 60_000]),
            records_per_read_max=rng.choice([1, 10, 100]),
            read_ms_max=rng.choice([30, 200]),
            reads_max=rng.choice([5, 40, 1_000]),
            handling_ms_max=rng.choice([0, 30, 400]),
            commit_probability=rng.choice([0.0, 0.2, 0.8]),
            idle_ms_max=rng.choice([50, 1_000]),
            blocking_probability=rng.choice([0.0, 0.0, 0.2]),
            blocking_ms_max=rng.choice([50, 6_000]),
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class AdminOptions:
    """The options of the process that changes topics.

    Args:
        interval_ms: the average time between two calls.
        actions: the actions and their weights; see `administering`.
        topics_max: how many topics it may add to the run.
        topic_names: the names of those topics; they are numbered if it is empty.
        partitions_max: the number of partitions up to which a topic may grow.
    """

    name: str
    interval_ms: int = 600
    actions: dict[str, int]
    topics_max: int = 2
    topic_names: tuple[str, ...] = ()
    partitions_max: int = 5

    @classmethod
    def draw(cls, rng: random.Random, name: str) -> AdminOptions:
        """An admin process; looking up offsets is always among what it does."""
        weights = {
            "create_topic": rng.choice([0, 1, 2]),
            "delete_topic": rng.choice([0, 0, 1]),
            "create_partitions": rng.choice([0, 1, 2]),
            "alter_topic": rng.choice([0, 1, 3]),
            "delete_records": rng.choice([0, 1, 3]),
            "elect_leaders": rng.choice([0, 1]),
            "list_offsets": rng.choice([2, 4]),
        }
        return cls(
            name=name,
            interval_ms=rng.choice([200, 500, 1_200]),
            actions={action: weight for action, weight in weights.items() if weight},
            topics_max=rng.choice([1, 2, 3]),
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class HostileOptions:
    """The options of the process that uses the raw protocol and breaks its rules.

    Args:
        interval_ms: the average time between two requests.
        repeat_delay_ms_max: the maximum delay after which a completed request is resent.
        garbage_probability: the share of requests that are invalid.
        repeat_probability: the share of requests that are duplicates.
        stale_probability: the share of requests that have a wrong leader epoch or go to the wrong broker.
        wrong_time_probability: the share of records with a timestamp in the future, in the past or in another unit.
        expensive_probability: the probability, per request, of an additional expensive request; see `expensive`.
    """

    name: str
    interval_ms: int = 200
    repeat_delay_ms_max: int = 4_000
    garbage_probability: float = 0.2
    repeat_probability: float = 0.4
    stale_probability: float = 0.2
    wrong_time_probability: float = 0.0
    expensive_probability: float = 0.0

    @classmethod
    def draw(cls, rng: random.Random, name: str) -> HostileOptions:
        """A hostile client."""
        return cls(
            name=name,
            interval_ms=rng.choice([100, 250, 600]),
            repeat_delay_ms_max=rng.choice([100, 1_000, 6_000]),
            garbage_probability=rng.choice([0.0, 0.1, 0.3]),
            repeat_probability=rng.choice([0.3, 0.5]),
            stale_probability=rng.choice([0.0, 0.2]),
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class TransferOptions:
    """The options of one process that writes transactions.

    Args:
        transactional_id: its transactional id. Two processes with the same id fence each other.
        timeout_ms: the time after which the cluster aborts a transaction.
        records_max: the maximum number of records per transaction.
        hesitation_ms_max: the maximum pause between two steps of a transaction. It sometimes exceeds the timeout.
        transactions_max: the number of transactions after which it restarts as a new instance.
    """

    name: str
    transactional_id: str
    timeout_ms: int = 2_000
    records_max: int = 6
    abort_probability: float = 0.2
    interval_ms: int = 100
    hesitation_ms_max: int = 20
    transactions_max: int = 40

    @classmethod
    def draw(cls, rng: random.Random, name: str, *, transactional_id: str) -> TransferOptions:
        """Such a process."""
        return cls(
            name=name,
            transactional_id=transactional_id,
            timeout_ms=rng.choice([1_000, 2_000, 4_000]),
            records_max=rng.choice([2, 6, 20]),
            abort_probability=rng.choice([0.0, 0.2, 0.5]),
            interval_ms=rng.choice([60, 250]),
            hesitation_ms_max=rng.choice([0, 20, 400]),
            transactions_max=rng.choice([5, 50]),
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class LinkOptions:
    """The options of one process of a chain: a group member that reads, processes and writes in transactions.

    Args:
        timeout_ms: the time after which the cluster aborts a transaction.
        records_max: the maximum number of records per transaction.
        transactions_max: the number of transactions after which it leaves the group and returns as a new instance.
    """

    name: str
    timeout_ms: int = 2_000
    records_max: int = 20
    abort_probability: float = 0.1
    handling_ms_max: int = 50
    transactions_max: int = 50
    session_timeout_ms: int = 2_000

    @classmethod
    def draw(cls, rng: random.Random, name: str) -> LinkOptions:
        """Such a process."""
        return cls(
            name=name,
            timeout_ms=rng.choice([1_000, 2_000, 4_000]),
            records_max=rng.choice([1, 10, 100]),
            abort_probability=rng.choice([0.0, 0.1, 0.4]),
            handling_ms_max=rng.choice([0, 50, 400]),
            transactions_max=rng.choice([5, 1_000]),
            session_timeout_ms=rng.choice([1_000, 2_000, 5_000]),
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class TransactionOptions:
    """The options of the transactions in one run.

    Args:
        source: the topic of the transfers, which the chain reads.
        target: the topic that the chain writes.
        echo_probability: the share of transaction calls that are delivered a second time.
        echo_delay_ms_max: the maximum delay of such a duplicate.
        job_workers: the number of workers that take jobs from a queue and write the results in transactions.
    """

    source: TopicOptions
    target: TopicOptions
    transfers: tuple[TransferOptions, ...]
    links: tuple[LinkOptions, ...] = ()
    echo_probability: float = 0.0
    echo_delay_ms_max: int = 1_000
    job_workers: int = 0

    @classmethod
    def draw(cls, rng: random.Random, *, brokers: int) -> TransactionOptions:
        """Draw everything."""
        source, target = (
            replace(TopicOptions.draw(rng, name, brokers=brokers, is_strict=True), partitions=rng.choice([2, 3]))
            for name in ("transfers", "totals")
        )
        has_rivals = rng.random() < 0.3
        transfers = tuple(
            TransferOptions.draw(
                rng, f"transfer-{number}", transactional_id="transfer-0" if has_rivals else f"transfer-{number}"
            )
            for number in range(rng.choice([1, 2]) + has_rivals)
        )
        return cls(
            source=source,
            target=target,
            transfers=transfers,
            links=tuple(LinkOptions.draw(rng, f"link-{number}") for number in range(rng.choice([0, 1, 2, 3]))),
            echo_probability=rng.choice([0.0, 0.1, 0.3]),
            echo_delay_ms_max=rng.choice([20, 300, 3_000]),
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkloadOptions:
    """The options of all clients in one run.

    Args:
        crash_probability: the probability per second that a client process is killed. It restarts soon afterwards.
        restart_delay_ms_max: the maximum delay of that restart.
        pause_probability: the probability per second that a member's process is paused, as with SIGSTOP.
        crowd_delay_ms: when a client starts to exhaust the connection slots of all brokers, or None for never.
        schedules: whether clients schedule and cancel records, and create, replace and delete recurring schedules.
        queue: the workers that share the records of a topic.
        kafka: the Kafka clients, which use the same topics.
        moves: whether a client moves partitions between brokers.
    """

    topics: tuple[TopicOptions, ...]
    producers: tuple[ProducerOptions, ...]
    consumers: tuple[ConsumerOptions, ...]
    admin: AdminOptions | None = None
    hostile: HostileOptions | None = None
    crash_probability: float = 0.0
    restart_delay_ms_max: int = 500
    members: tuple[GroupMemberOptions, ...] = ()
    group: str = "group-0"
    """The group of the `members`."""
    pause_probability: float = 0.0
    crowd_delay_ms: int | None = None
    transactions: TransactionOptions | None = None
    schedules: bool = False
    queue: QueueOptions | None = None
    kafka: KafkaOptions | None = None
    moves: bool = False

    @property
    def all_topics(self) -> tuple[TopicOptions, ...]:
        """Those of the beginning."""
        topics = list(self.topics)
        if self.transactions is not None:
            topics += [self.transactions.source, self.transactions.target]
        elif self.kafka is not None and self.kafka.transfers:
            config = {**self.topics[0].config, **PAYMENTS_CONFIG}
            template = replace(self.topics[0], partitions=2, is_read_by_group=False, config=config)
            topics += [replace(template, name=name) for name in (PAYMENTS, RECEIPTS)]
        return tuple(topics)

    @property
    def kafka_transfers(self) -> tuple[str, str]:
        """Where clients of Kafka write transactions, and what a chain makes of them: beside ours, if those do."""
        if self.transactions is None:
            return PAYMENTS, RECEIPTS
        return self.transactions.source.name, self.transactions.target.name

    @classmethod
    def draw(cls, rng: random.Random, *, brokers: int = 3) -> WorkloadOptions:
        """Draw everything; `brokers` bounds the replication factors."""
        topic_count = rng.choice([1, 1, 2, 2, 3])
        topics = tuple(
            replace(
                TopicOptions.draw(rng, f"topic-{index}", brokers=brokers, is_strict=index == 0), is_read_by_group=True
            )
            for index in range(topic_count)
        )
        producer_count = rng.choice([1, 2, 2, 3])
        records_per_s = rng.choice([50, 100, 150, 200]) // producer_count
        producers = tuple(
            ProducerOptions.draw(rng, f"producer-{index}", records_per_s=records_per_s, is_strict=index == 0)
            for index in range(producer_count)
        )
        consumers = tuple(ConsumerOptions.draw(rng, f"consumer-{index}") for index in range(rng.choice([1, 1, 2])))
        admin = AdminOptions.draw(rng, "admin-0") if rng.random() < 0.8 else None
        hostile = HostileOptions.draw(rng, "hostile-0") if rng.random() < 0.5 else None
        crash_probability = rng.choice([0.0, 0.05, 0.1, 0.25])
        restart_delay_ms_max = rng.choice([50, 500, 1_500])
        member_count = rng.choice([0, 0, 0, 2, 3, 4])
        is_static = rng.random() < 0.25
        members = tuple(
            GroupMemberOptions.draw(rng, f"member-{index}", is_static=is_static) for index in range(member_count)
        )
        pause_probability = rng.choice([0.0, 0.0, 0.1, 0.4])
        if hostile is not None:  # drawn last, so that it moves nothing else
            hostile = replace(
                hostile,
                wrong_time_probability=rng.choice([0.0, 0.1, 0.5]),
                expensive_probability=rng.choice([0.1, 0.0, 0.0, 0.03]),
            )
        crowd_delay_ms = rng.choice([None, None, None, None, 3_000, 6_000])
        transactions = TransactionOptions.draw(rng, brokers=brokers) if rng.random() < TRANSACTIONS_SHARE else None
        if admin is not None and (weight := rng.choice([0, 0, 2])):
            admin = replace(admin, actions={**admin.actions, "alter_group_config": weight})
        drawn = cls(
            topics=topics,
            producers=producers,
            consumers=consumers,
            admin=admin,
            hostile=hostile,
            crash_probability=crash_probability,
            restart_delay_ms_max=restart_delay_ms_max,
            members=members,
            pause_probability=pause_probability,
            crowd_delay_ms=crowd_delay_ms,
            transactions=transactions,
            schedules=rng.random() < SCHEDULES_SHARE,
        )
        return drawn.with_queue(rng) if rng.random() < QUEUES_SHARE else drawn

    def with_queue(self, rng: random.Random) -> WorkloadOptions:
        """Return these options with a queue on one of the topics that have the strongest guarantees."""
        topics = [self.topics[0].name] if self.transactions is None else [self.transactions.source.name]
        return replace(self, queue=QueueOptions.draw(rng, topics=(self.topics[0].name, *topics)))

    def with_names(self, names: Sequence[str]) -> WorkloadOptions:
        """Return these options with other names for the topics, the groups and the transactional IDs."""
        unused = iter(names)
        new_names: dict[str, str] = defaultdict(lambda: next(unused))

        def renamed(topic: TopicOptions) -> TopicOptions:
            return replace(topic, name=new_names[topic.name])

        topics, admin, transactions, queue = tuple(map(renamed, self.topics)), self.admin, self.transactions, self.queue
        if admin is not None:
            admin = replace(admin, topic_names=tuple(islice(unused, admin.topics_max)))
        if transactions is not None:
            source, target = renamed(transactions.source), renamed(transactions.target)
            transfers = tuple(
                replace(one, transactional_id=new_names[one.transactional_id]) for one in transactions.transfers
            )
            transactions = replace(transactions, source=source, target=target, transfers=transfers)
        if queue is not None:
            queue = replace(queue, topic=new_names[queue.topic], group=next(unused))
        pattern = "|".join(re.escape(topic.name) for topic in topics if topic.is_read_by_group)
        members = tuple(replace(member, pattern=pattern) for member in self.members)
        return replace(
            self,
            topics=topics,
            admin=admin,
            transactions=transactions,
            queue=queue,
            members=members,
            group=next(unused),
        )

    def to_dict(self) -> dict[str, Any]:
        """As JSON values."""
        return asdict(self)

    @classmethod
    def from_dict(cls, data: Mapping[str, Any]) -> WorkloadOptions:
        """What `to_dict` gave, also after JSON.

        Raises:
            ValueError: it is something else; says where.
        """
        return msgspec.convert(data, cls)

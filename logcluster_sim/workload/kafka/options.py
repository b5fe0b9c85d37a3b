"""The options of the Kafka clients in a run, drawn from a seed. They are plain values, as in `workload.options`."""

from __future__ import annotations

import random
from dataclasses import dataclass
from typing import Final

KAFKA_SHARE: Final = 0.25
"""Of the runs; in the others all is as without them."""
COMPRESSIONS: Final = ("none", "gzip", "snappy", "lz4", "zstd")


@dataclass(frozen=True, slots=True, kw_only=True)
class KafkaProducerOptions:
    """The options of one idempotent producer.

    Args:
        in_flight_max: the maximum number of requests in flight per partition.
        records_max: the maximum number of records sent at once.
        sends_max: the number of sends after which a new producer replaces it.
    """

    name: str
    compression: str = "none"
    batch_size_bytes: int = 16_384
    in_flight_max: int = 5
    delivery_timeout_ms: int = 4_000
    interval_ms: int = 60
    records_max: int = 5
    payload_size_bytes_max: int = 200
    sends_max: int = 200

    @classmethod
    def draw(cls, rng: random.Random, name: str) -> KafkaProducerOptions:
        """A producer."""
        return cls(
            name=name,
            compression=rng.choice(COMPRESSIONS),
            batch_size_bytes=rng.choice([200, 1_000, 16_384]),
            in_flight_max=rng.choice([1, 2, 5, 5]),
            delivery_timeout_ms=rng.choice([800, 4_000, 30_000]),
            interval_ms=rng.choice([30, 80, 200]),
            records_max=rng.choice([1, 5, 20]),
            payload_size_bytes_max=rng.choice([50, 200, 5_000]),
            sends_max=rng.choice([20, 100_000]),
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class KafkaConsumerOptions:
    """The options of one consumer with manual assignment."""

    name: str
    is_committed_only: bool = False
    max_wait_ms: int = 200
    partition_size_bytes_max: int = 65_536
    polls_max: int = 20
    idle_ms_max: int = 200

    @classmethod
    def draw(cls, rng: random.Random, name: str) -> KafkaConsumerOptions:
        """A consumer."""
        return cls(
            name=name,
            is_committed_only=rng.random() < 0.5,
            max_wait_ms=rng.choice([0, 50, 500]),
            partition_size_bytes_max=rng.choice([1, 4_096, 65_536]),
            polls_max=rng.choice([3, 10, 40]),
            idle_ms_max=rng.choice([50, 400]),
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class KafkaMemberOptions:
    """The options of one member of a classic group.

    Args:
        instance_id: the id of a static member, or empty for a dynamic one. Members with the same id fence each other.
        protocols: the names of its assignment strategies, in order of preference.
        polls_max: the number of polls after which it leaves and rejoins.
        handling_ms_max: the maximum time that it spends processing a poll's records.
        commit_probability: the probability of a commit after each poll. It always commits before it rejoins or leaves.
    """

    name: str
    instance_id: str = ""
    protocols: tuple[str, ...] = ("range",)
    session_timeout_ms: int = 2_000
    rebalance_timeout_ms: int = 2_000
    polls_max: int = 50
    handling_ms_max: int = 30
    commit_probability: float = 0.5
    idle_ms_max: int = 200

    @classmethod
    def draw(cls, rng: random.Random, name: str, *, instance_id: str) -> KafkaMemberOptions:
        """A member."""
        return cls(
            name=name,
            instance_id=instance_id,
            protocols=rng.choice([("range",), ("roundrobin", "range"), ("range", "roundrobin")]),
            session_timeout_ms=rng.choice([1_000, 2_000, 5_000]),
            rebalance_timeout_ms=rng.choice([500, 2_000]),
            polls_max=rng.choice([5, 40, 1_000]),
            handling_ms_max=rng.choice([0, 30, 400]),
            commit_probability=rng.choice([0.0, 0.3, 1.0]),
            idle_ms_max=rng.choice([50, 500]),
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class KafkaTransferOptions:
    """One process that writes transactions; see `workload.options.TransferOptions`."""

    name: str
    transactional_id: str
    timeout_ms: int = 2_000
    records_max: int = 6
    abort_probability: float = 0.2
    interval_ms: int = 100
    hesitation_ms_max: int = 10
    transactions_max: int = 40

    @classmethod
    def draw(cls, rng: random.Random, name: str, *, transactional_id: str) -> KafkaTransferOptions:
        """Such a process."""
        return cls(
            name=name,
            transactional_id=transactional_id,
            timeout_ms=rng.choice([1_000, 2_000, 4_000]),
            records_max=rng.choice([2, 6, 20]),
            abort_probability=rng.choice([0.0, 0.2, 0.5]),
            interval_ms=rng.choice([60, 250]),
            hesitation_ms_max=rng.choice([0, 10, 400, 1_200]),
            transactions_max=rng.choice([5, 50]),
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class KafkaLinkOptions:
    """One process of a chain that reads the transfers; see `workload.options.LinkOptions`."""

    name: str
    timeout_ms: int = 2_000
    abort_probability: float = 0.1
    handling_ms_max: int = 50
    transactions_max: int = 50
    session_timeout_ms: int = 2_000

    @classmethod
    def draw(cls, rng: random.Random, name: str) -> KafkaLinkOptions:
        """Such a process."""
        return cls(
            name=name,
            timeout_ms=rng.choice([1_000, 2_000, 4_000]),
            abort_probability=rng.choice([0.0, 0.1, 0.4]),
            handling_ms_max=rng.choice([0, 50, 400]),
            transactions_max=rng.choice([5, 1_000]),
            session_timeout_ms=rng.choice([1_000, 2_000, 5_000]),
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class KafkaOptions:
    """The options of all Kafka clients in one run.

    Args:
        members: the Kafka members of the group that is shared with native clients.
        own_members: the number of native members that alternate with them. The group has one kind of member at a time.
        turn_ms: how long each kind has the group.
        transfers: the processes that write transactions.
        links: the processes of a chain that reads those transactions, if any.
    """

    producers: tuple[KafkaProducerOptions, ...] = ()
    consumers: tuple[KafkaConsumerOptions, ...] = ()
    members: tuple[KafkaMemberOptions, ...] = ()
    own_members: int = 0
    turn_ms: int = 3_000
    transfers: tuple[KafkaTransferOptions, ...] = ()
    links: tuple[KafkaLinkOptions, ...] = ()

    @classmethod
    def draw(cls, rng: random.Random) -> KafkaOptions:
        """Draw everything."""
        member_count = rng.choice([0, 2, 3])
        is_static, has_rivals = rng.random() < 0.3, rng.random() < 0.3
        instance_ids = [f"instance-{0 if has_rivals else number}" if is_static else "" for number in range(3)]
        transfer_count, are_rivals = rng.choice([0, 1, 2]), rng.random() < 0.3
        link_count = rng.choice([0, 1, 2]) if transfer_count else 0
        return cls(
            links=tuple(KafkaLinkOptions.draw(rng, f"kafka-link-{number}") for number in range(link_count)),
            transfers=tuple(
                KafkaTransferOptions.draw(
                    rng, f"kafka-transfer-{number}", transactional_id=f"kafka-{0 if are_rivals else number}"
                )
                for number in range(transfer_count)
            ),
            members=tuple(
                KafkaMemberOptions.draw(rng, f"kafka-member-{number}", instance_id=instance_ids[number])
                for number in range(member_count)
            ),
            own_members=rng.choice([0, 1, 2]) if member_count else 0,
            turn_ms=rng.choice([2_000, 4_000]),
            producers=tuple(
                KafkaProducerOptions.draw(rng, f"kafka-producer-{number}") for number in range(rng.choice([1, 1, 2]))
            ),
            consumers=(KafkaConsumerOptions.draw(rng, "kafka-consumer-0"),),
        )

"""Identifiers and small frozen values that every layer shares.

Distinct ids are distinct types, so that an offset cannot be passed where a leader epoch is meant.
Absent values are `None` here; the -1 of the record format exists only in `record` and `wire`.
"""

from __future__ import annotations

from typing import Final, NamedTuple, NewType

BrokerId = NewType("BrokerId", int)
TopicId = NewType("TopicId", bytes)
"""16 random bytes given at creation; a topic created again under its old name gets a new one."""
TOPIC_ID_SIZE_BYTES: Final = 16
PartitionIndex = NewType("PartitionIndex", int)
Offset = NewType("Offset", int)
"""Number of a record in its partition; never reused, never changed."""
LeaderEpoch = NewType("LeaderEpoch", int)
PartitionEpoch = NewType("PartitionEpoch", int)
"""Version of a partition's metadata: grows by one with every committed change."""
BrokerEpoch = NewType("BrokerEpoch", int)
"""Id of one registration of one broker process: the metadata offset of its registration record."""
ProducerId = NewType("ProducerId", int)
ProducerEpoch = NewType("ProducerEpoch", int)
Term = NewType("Term", int)
"""Raft term of the controller quorum."""


class TopicPartition(NamedTuple):
    """A topic name and a partition number. It compares equal to a plain `(topic, partition)` tuple."""

    topic: str
    """The topic name."""
    partition: int
    """The partition number."""

    def __str__(self) -> str:
        return f"{self.topic}-{self.partition}"


class TopicIdPartition(NamedTuple):
    """A partition by topic id, which distinguishes a recreated topic from its predecessor."""

    topic_id: TopicId
    partition: int

    def __str__(self) -> str:
        return f"{self.topic_id.hex()}-{self.partition}"


class Endpoint(NamedTuple):
    """The address of a listener."""

    host: str
    """The host name or IP address."""
    port: int
    """The TCP port."""

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @classmethod
    def parse(cls, text: str) -> Endpoint:
        """Parse an address.

        Args:
            text: The address as `HOST:PORT`, with an IPv6 host in brackets.

        Raises:
            ValueError: The host is missing, or the port is not a number from 1 to 65535.
        """
        host, separator, port_text = text.strip().rpartition(":")
        host = host.removeprefix("[").removesuffix("]")
        if not separator or not host or not port_text.isascii() or not port_text.isdigit():
            raise ValueError(f"{text!r} is not HOST:PORT")
        port = int(port_text)
        if not 1 <= port <= 65535:
            raise ValueError(f"the port of {text!r} must be from 1 to 65535")
        return cls(host, port)


def uuid_of(bits: int) -> str:
    """A random UUID (version 4) of 128 bits of chance."""
    text = (bits & ~(0xF << 76 | 0x3 << 62) | (0x4 << 76 | 0x2 << 62)).to_bytes(16, "big").hex()
    return f"{text[:8]}-{text[8:12]}-{text[12:16]}-{text[16:20]}-{text[20:]}"

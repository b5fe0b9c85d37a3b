"""Parts of Fetch and Produce messages: partitions grouped by topic, and current leader hints (KIP-951)."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from struct import Struct
from typing import Final, NamedTuple, Protocol

from logcluster.model.limits import PARTITIONS_PER_REQUEST_MAX
from logcluster.model.steps import Steps
from logcluster.protocols.kafka.codec.costs import PARTS_PER_STEP, STEP_COST
from logcluster.protocols.kafka.codec.primitives import INT32, Buffer, Reader, size, text, unsigned

WITH_TOPIC_IDS: Final = 13
"""From this version on both name topics by id alone."""
TopicNames = Callable[[bytes], str | None]
"""The name of the topic with an id; None: there is none, or not yet."""
Endpoint = tuple[int, str, int, str | None]
"""Where a broker is reached: its id, host, port and rack."""
_LEADER: Final = Struct(">ii")


class Leader(NamedTuple):
    """The current leader of a partition, and its epoch."""

    leader_id: int
    leader_epoch: int


class OfTopic(Protocol):
    """The part of a message that concerns one partition."""

    @property
    def topic(self) -> str:
        """Empty: no topic has the id."""
        ...

    @property
    def topic_id(self) -> bytes:
        """Empty: the message has names."""
        ...


def read_partitions[Part](
    reader: Reader, version: int, name_of: TopicNames, read: Callable[[Reader, str, bytes], Part]
) -> Steps[list[Part]]:
    """Read what a request says of partitions, by topic.

    Args:
        read: `read(reader, topic, topic_id)` reads one; see `OfTopic`.

    Raises:
        READ_ERRORS: it cannot be read, or names more partitions than any client has reason to.
    """
    partitions: list[Part] = []
    count = 0
    for _ in range(reader.size()):
        if version >= WITH_TOPIC_IDS:
            topic_id = reader.uuid()
            topic = name_of(topic_id) or ""
        else:
            topic, topic_id = reader.name(), b""
        for left in range(reader.size(), -1, -1):
            if left:
                partitions.append(read(reader, topic, topic_id))
            reader.end_of_part()  # at last, of the topic
            count += 1
            if not count % PARTS_PER_STEP:
                check_part_count(count)
                yield STEP_COST
    return partitions


def check_part_count(count: int) -> None:
    """Raise `ValueError` if a request has more topics and partitions together than any client has reason to name."""
    if count > 2 * PARTITIONS_PER_REQUEST_MAX:
        raise ValueError(f"the request has more than {PARTITIONS_PER_REQUEST_MAX:,} partitions")


def write_partitions[PartOfTopic: OfTopic](
    parts: Iterable[PartOfTopic], version: int, write: Callable[[PartOfTopic], Iterable[Buffer]], *, is_flexible: bool
) -> Steps[list[Buffer]]:
    """Write what an answer says of partitions; those of a topic stand together, as it was named in the request.

    Args:
        write: gives the pieces of one.
    """
    topics: dict[str | bytes, list[PartOfTopic]] = {}
    for part in parts:
        topics.setdefault(part.topic_id or part.topic, []).append(part)
    pieces: list[Buffer] = [size(len(topics), is_flexible=is_flexible)]
    count = 0
    for name, answers in topics.items():
        pieces.append(name if isinstance(name, bytes) else text(name, is_flexible=is_flexible))
        pieces.append(size(len(answers), is_flexible=is_flexible))
        for part in answers:
            pieces += write(part)
            count += 1
            if not count % PARTS_PER_STEP:
                yield STEP_COST
        if is_flexible:
            pieces.append(b"\x00")
    return pieces


def tagged(fields: Iterable[tuple[int, bytes]]) -> bytes:
    """Tagged fields, which stand behind the last field of a structure, by tag."""
    fields = tuple(fields)
    parts = [unsigned(len(fields))]
    for tag, content in fields:
        parts += (unsigned(tag), unsigned(len(content)), content)
    return b"".join(parts)


def write_leader(leader: Leader) -> bytes:
    """The content of a tagged field that says who leads."""
    return _LEADER.pack(*leader) + b"\x00"


def write_endpoints(endpoints: Sequence[Endpoint]) -> bytes:
    """Tagged fields of an answer: where the leaders are that it names; without any, none."""
    if not endpoints:
        return b"\x00"
    parts = [
        INT32.pack(broker_id) + text(host, is_flexible=True) + INT32.pack(port) + text(rack, is_flexible=True) + b"\x00"
        for broker_id, host, port, rack in endpoints
    ]
    return tagged([(0, size(len(parts), is_flexible=True) + b"".join(parts))])

"""What topics and groups may be called."""

from __future__ import annotations

import re
from typing import Final

from logcluster.model.errors import InvalidGroupId, InvalidTopic
from logcluster.model.internal_topics import is_internal
from logcluster.model.limits import GROUP_ID_BYTES_MAX, TOPIC_NAME_LENGTH_MAX

DEAD_LETTER_TOPICS: Final = "dlq."
"""What the topic of a group's dead letters begins with, unless its settings name another one."""
INTERNAL_TOPIC_HINT: Final = (
    "brokers manage this topic: its records and partitions cannot be changed, only its settings"
)
_TOPIC: Final = re.compile(r"[a-zA-Z0-9._-]+")


def check_topic_name(name: str) -> None:
    """Check that a topic may be called `name`.

    Raises:
        InvalidTopic: it may not; says why.
    """
    if not name or name in (".", ".."):
        raise InvalidTopic(f"a topic cannot be called {name!r}")
    if len(name) > TOPIC_NAME_LENGTH_MAX:
        raise InvalidTopic(f"the name has {len(name)} characters, at most {TOPIC_NAME_LENGTH_MAX} are allowed")
    if _TOPIC.fullmatch(name) is None:
        raise InvalidTopic(f"{name!r} has characters that a topic name cannot have")


def refuse_internal(name: str, *, hint: str = "choose another name") -> None:
    """Check that users may make, grow or delete the topic.

    Raises:
        InvalidTopic: it is one of the cluster's own.
    """
    if is_internal(name):
        raise InvalidTopic(f"{name!r} is a name of the cluster's own topics", hint=hint)


def check_group_id(name: str) -> None:
    """Check that a group may be called `name`.

    Raises:
        InvalidGroupId: it is empty, longer than 255 bytes of UTF-8, or has characters that cannot be printed.
    """
    if not name:
        raise InvalidGroupId("a group needs a name")
    if not name.isprintable():
        raise InvalidGroupId(f"{name!r} has characters that a group name cannot have")
    size_bytes = len(name.encode())
    if size_bytes > GROUP_ID_BYTES_MAX:
        raise InvalidGroupId(f"the group name has {size_bytes} bytes, at most {GROUP_ID_BYTES_MAX} are allowed")

"""Legal names that resemble the product's own marks, for the simulator and for tests. Add each new mark here.

Every name is valid for a topic, and so for a group, a transactional ID and an AMQP queue.
"""

from __future__ import annotations

import random
from typing import Final

from logcluster.core.metadata.named_queues import NAMED_QUEUE_PREFIXES
from logcluster.core.metadata.standby_topics import STALE
from logcluster.model.cloud.queues import FIFO_SUFFIX
from logcluster.model.internal_topics import GROUP_TOPIC
from logcluster.model.limits import TOPIC_NAME_LENGTH_MAX
from logcluster.model.names import DEAD_LETTER_TOPICS
from logcluster.model.routing.holding import HOLDING_SUFFIX
from logcluster.objects.files import PARTIAL_SUFFIX
from logcluster.storage.checkpoints import FILE_NAME_LENGTH_MAX, QUARANTINE_FILE, QUORUM_DIRECTORY, TEMPORARY_SUFFIX
from logcluster.storage.journal.layout import JOURNAL_DIRECTORY, JOURNAL_SUFFIX
from logcluster.storage.long_names import NAME_SUFFIX
from logcluster.storage.offset_markers import GAPS, START
from logcluster.storage.producer_snapshots import SNAPSHOT_SUFFIX
from logcluster.storage.segment import DELETED_SUFFIX, INDEX_SUFFIX, LOG_SUFFIX
from logcluster.storage.set_aside import DELETED_MARK, QUARANTINED_MARK

AWKWARD_NAMES_SHARE: Final = 0.5
"""The share of simulator runs that use these names."""
_PARTITION_AND_ID: Final = f"-0.{'ab' * 16}"
"""What follows the topic in the name of a log's directory."""
_FILE_SUFFIXES: Final = (DELETED_SUFFIX, TEMPORARY_SUFFIX, LOG_SUFFIX, INDEX_SUFFIX, SNAPSHOT_SUFFIX, NAME_SUFFIX)
_OTHER_SUFFIXES: Final = (JOURNAL_SUFFIX, PARTIAL_SUFFIX, FIFO_SUFFIX, STALE, f"{HOLDING_SUFFIX}.2")


def _longest(start: str = "", end: str = "") -> str:
    """The directory of such a topic has an abbreviated name, and a file that is named after the topic."""
    return start + "0" * (TOPIC_NAME_LENGTH_MAX - len(start) - len(end)) + end


AWKWARD_NAMES: Final = (
    # A directory's name continues with a dash and a number, which completes these marks.
    *(f"user{mark.removesuffix('-')}" for mark in (DELETED_MARK, QUARANTINED_MARK)),
    *(f"user{_PARTITION_AND_ID}{mark}0" for mark in (DELETED_MARK, QUARANTINED_MARK)),
    f"{JOURNAL_DIRECTORY}{DELETED_MARK}0",
    *(JOURNAL_DIRECTORY, QUORUM_DIRECTORY, QUARANTINE_FILE, "broker"),
    *(f"0{suffix}" for suffix in (*_FILE_SUFFIXES, *_OTHER_SUFFIXES)),
    *(f"{prefix}deleted-users" for prefix in (*NAMED_QUEUE_PREFIXES, DEAD_LETTER_TOPICS)),
    f"{GROUP_TOPIC}-0",
    *("...", "-1", "0"),
    # Neighbors that differ only in case, or that begin with each other.
    *("orders", "Orders", "ORDERS", "orders-0", "orders-0-0"),
    # The longest name that is abbreviated only when its directory is set aside.
    "x" * (FILE_NAME_LENGTH_MAX - len(_PARTITION_AND_ID)),
    # These two differ only in the part that an abbreviation omits.
    *(_longest("0" * (TOPIC_NAME_LENGTH_MAX // 2) + middle) for middle in "ab"),
    *(_longest(start=marker) for marker in (START, GAPS)),
    *(_longest(end=suffix) for suffix in _FILE_SUFFIXES),
)


def draw_names(rng: random.Random) -> list[str]:
    """Return all names, from a random one on. The order is kept, so that similar names meet in a run."""
    first = rng.randrange(len(AWKWARD_NAMES))
    return [*AWKWARD_NAMES[first:], *AWKWARD_NAMES[:first]]

"""The names of the record headers that logcluster interprets. All other headers belong to applications."""

from __future__ import annotations

from typing import Final

EXPIRES_AT_HEADER: Final = "logcluster.expires_at_ms"
"""When the record's time to live is over: milliseconds since 1970, in decimal digits."""

LETTER_HEADERS: Final = "dlq."
"""How the names of headers begin that say where a dead letter comes from and what happened to it."""

RESERVED_PREFIXES: Final = ("amqp.", "sqs.", "mqtt.", "logcluster.", LETTER_HEADERS)
"""Listeners escape the names that their clients choose if they start with one of these."""

OTHER_HEADERS: Final = "logcluster.headers"
"""Listeners deliver in it, as pairs of a name and a value, the headers that their protocol cannot express."""

REPEAT_HEADER: Final = "logcluster.repeat"
"""Marks a dead letter that its target may already have. The value is `1`."""

PRIORITY_HEADER: Final = "logcluster.priority"
"""A record's priority in a queue, as decimal digits from 0 to 255."""

NOT_BEFORE_HEADER: Final = "logcluster.not_before_ms"
"""Queues do not deliver the record before this time: milliseconds since 1970, in decimal digits."""

MESSAGE_ID_HEADER: Final = "logcluster.message_id"
"""The ID by which a record was de-duplicated when it was appended."""

UNSEALED_HEADER: Final = "logcluster.unsealed_ms"
"""In a standby's journal: the age of the copies that its newest complete cut lacks, as JSON."""

CUT_TIME_HEADER: Final = "logcluster.cut_time_ms"
"""In a standby's journal: the time of its newest complete cut, in milliseconds since 1970, as decimal digits."""

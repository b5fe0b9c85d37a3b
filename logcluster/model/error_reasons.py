"""Values of `error.facts["reason"]`, which tell errors of one type apart. Peers read them, so they never change."""

from typing import Final

CONNECTION_REFUSED: Final = "connection_refused"
CONNECTION_CLOSED: Final = "connection_closed"
"""The peer closed or reset a new connection, or responded in another protocol."""
CONNECTION_TIMED_OUT: Final = "connection_timed_out"
NO_CREDENTIALS: Final = "no_credentials"
TOKEN_EXPIRED: Final = "token_expired"
WRONG_QUOTA_ENTITY: Final = "wrong_quota_entity"

# The Python client's own errors. Commands replace their hints, which name arguments and methods.
POSITION_OUT_OF_RANGE: Final = "position_out_of_range"
UNREADABLE_BATCH: Final = "unreadable_batch"
PROCESSING_TIMED_OUT: Final = "processing_timed_out"
RECORD_EXCEEDS_BUFFER: Final = "record_exceeds_buffer"
PARTITION_OUT_OF_RANGE: Final = "partition_out_of_range"
SCHEDULED_TOO_FAR_AHEAD: Final = "scheduled_too_far_ahead"
INVALID_SCHEDULE_ID: Final = "invalid_schedule_id"

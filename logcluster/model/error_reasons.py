"""Values of `error.facts["reason"]`, which tell errors of one type apart. Peers read them, so they never change."""

from typing import Final

CONNECTION_REFUSED: Final = "connection_refused"
CONNECTION_CLOSED: Final = "connection_closed"
"""The peer closed or reset a new connection, or responded in another protocol."""
CONNECTION_TIMED_OUT: Final = "connection_timed_out"
NO_CREDENTIALS: Final = "no_credentials"
TOKEN_EXPIRED: Final = "token_expired"
WRONG_QUOTA_ENTITY: Final = "wrong_quota_entity"

"""What a client asks of its session."""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from logcluster.core.mqtt.messages import Publication

CLIENT_ID_BYTES_MAX: Final = 256
NEVER_EXPIRES: Final = 2**32 - 1
SEND_ON_SUBSCRIBE: Final = 0
SEND_IF_NEW: Final = 1
SEND_NEVER: Final = 2
SEND_TO_BRIDGE: Final = 3
"""Like `SEND_IF_NEW`, but later retained messages have at least QoS 1, so that they stay queued until received."""
SEND_ONLY: Final = 4
"""Sends the retained messages without subscribing. Clients can ask for neither of these two."""
ASSIGNED_ID_PREFIX: Final = "auto-"
_ASSIGNED_ID: Final = re.compile(ASSIGNED_ID_PREFIX + "[0-9a-f]{32}")


def belongs_to(client_id: str, user: str) -> bool:
    """Whether a user may have a client ID under `mqtt.client_ids_match_users`. Assigned IDs cannot be guessed."""
    return client_id == user or client_id.startswith(user + ":") or _ASSIGNED_ID.fullmatch(client_id) is not None


class Will(NamedTuple):
    """The message to publish when a connection ends without DISCONNECT."""

    publication: Publication
    delay_s: int = 0


class SessionRequest(NamedTuple):
    """The parts of CONNECT that concern the session. The client ID is in the `Caller`.

    Attributes:
        expiry_s: for MQTT 3.1.1, 0 with a clean session and `NEVER_EXPIRES` without.
        receive_max: the unacknowledged messages that the client accepts; 65,535 for MQTT 3.1.1.
        packet_bytes_max: the largest packet that the client accepts, or 0 for any.
    """

    clean_start: bool
    expiry_s: int
    receive_max: int = 65_535
    will: Will | None = None
    is_bridge: bool = False
    packet_bytes_max: int = 0


class Subscription(NamedTuple):
    """A filter, which may start with `$share/NAME/`, and its options. An identifier of 0 means none."""

    topic_filter: bytes
    qos: int
    no_local: bool = False
    retain_as_published: bool = False
    retain_handling: int = SEND_ON_SUBSCRIBE
    identifier: int = 0

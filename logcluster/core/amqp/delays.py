"""Converts messages as they enter and leave a delayed-message exchange."""

from __future__ import annotations

import re
from decimal import Decimal
from math import isfinite
from typing import Final

from logcluster.core.amqp import properties as fields
from logcluster.core.amqp.dead_letters import DeadLetter, dead_letter, keys_in
from logcluster.core.amqp.messages import BCC_HEADER, PROPERTIES_HEADER, expiration_ms, to_delivery
from logcluster.core.amqp.tables import decode_value, encode_value
from logcluster.model.errors import InvalidRecord
from logcluster.model.header_names import EXPIRES_AT_HEADER
from logcluster.model.routing.entries import FieldValue, NamedQueue, Table
from logcluster.model.routing.holding import is_holding
from logcluster.model.routing.messages import DeadLetterReason, Message
from logcluster.record.expiry import expiry_header

DELAY_MS_MAX: Final = 365 * 24 * 60 * 60 * 1000
_DELAY: Final = b"x-delay"
_NUMBER: Final = re.compile(r"([+-]?[0-9]{1,30})(\.[0-9]*)?")


def asks_for_delay(headers: Table) -> bool:
    """Whether a message must not be routed yet. That includes an invalid delay, which `to_waiting` refuses."""
    delay_ms = _delay_ms(headers.get("x-delay"))
    return delay_ms is None or delay_ms > 0


def _delay_ms(value: FieldValue) -> int | None:
    """Return None for a malformed number. As in RabbitMQ, a value of another type means no delay."""
    if isinstance(value, bytes):
        value = value.decode(errors="replace")
    if isinstance(value, str):
        return int(found[1]) if (found := _NUMBER.fullmatch(value)) else None
    if isinstance(value, int | float | Decimal) and not isinstance(value, bool):
        return int(value) if isfinite(value) else None
    return 0


def to_waiting(message: Message) -> tuple[int, Message]:
    """Return a message's delay, and the message without an expiry time and with `x-delay` negated.

    The negative value keeps later exchanges from delaying it again.

    Raises:
        InvalidRecord: the delay is malformed or too long.
    """
    properties = fields.split_properties(to_delivery(message, "").properties)
    application = fields.raw_headers_of(properties)
    value = decode_value(application[_DELAY]) if _DELAY in application else None
    if (delay_ms := _delay_ms(value)) is None or not 0 < delay_ms <= DELAY_MS_MAX:
        raise InvalidRecord(f"x-delay must be a number of milliseconds up to {DELAY_MS_MAX}, not {value!r:.40}")
    # Older versions of Spring AMQP read only a 32-bit integer.
    application[_DELAY] = b"I" + (-delay_ms).to_bytes(4, signed=True) if delay_ms < 2**31 else encode_value(-delay_ms)
    encoded = fields.join_properties(fields.with_raw_headers(properties, application))
    others = [header for header in message.headers if header[0] not in (PROPERTIES_HEADER, EXPIRES_AT_HEADER)]
    return delay_ms, message._replace(headers=[(PROPERTIES_HEADER, encoded), *others])


def letter_of(message: Message, queue: NamedQueue, reason: DeadLetterReason, now_ms: int) -> DeadLetter:
    """As `dead_letter`, but a message that leaves a holding queue gets no history, and its time to live starts."""
    if not is_holding(queue.name):
        return dead_letter(message, queue, reason, now_ms)
    _, routing_key, encoded, _ = to_delivery(message, queue.name)
    properties = fields.split_properties(encoded)
    copies = keys_in(fields.raw_headers_of(properties).get(b"CC")) + keys_in(dict(message.headers).get(BCC_HEADER))
    if (text := fields.string_of(properties, fields.EXPIRATION)) is not None:
        message = message._replace(headers=[*message.headers, expiry_header(now_ms + expiration_ms(text))])
    return DeadLetter(message, [routing_key, *copies], properties, frozenset())

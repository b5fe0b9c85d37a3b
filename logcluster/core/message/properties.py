"""`MessageProperties`, what a sender attached to a message, whichever protocol it used."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Literal


@dataclass(frozen=True, slots=True, kw_only=True)
class MessageProperties:
    """The properties of a message as typed values, as a consumer of the sender's protocol receives them.

    ```python
    attempt = delivery.properties.headers.get("attempt", 0)
    ```

    A field is `None` if the sender did not set it, or if its protocol has no such property. Bytes that are not UTF-8
    appear as backslash escapes in fields of type `str`. `user_id`, `sender` and `client_id` are verified only in the
    topics of their own protocol; in any other topic, a producer can write them.
    """

    protocol: Literal["amqp", "mqtt", "sqs"] | None = None
    """The protocol whose properties the record has; `"sqs"` includes MNS. `None` for any other record."""
    exchange: str | None = None
    """AMQP: the exchange to which the message was published. It is empty for the default exchange."""
    routing_key: str | None = None
    """AMQP: the routing key. It is the record's key, so it is `None` with a `key_type` other than `str` or `bytes`."""
    topic: str | None = None
    """MQTT: the topic name. It is the record's key, so it is `None` with a `key_type` other than `str` or `bytes`."""
    group_id: str | None = None
    """SQS: the message group. It is the record's key, so it is `None` with a `key_type` other than `str` or `bytes`."""
    message_id: str | None = None
    """AMQP: the ID that the publisher set. SQS: the ID that `SendMessage` returned."""
    deduplication_id: str | None = None
    """SQS: the de-duplication ID of a message in a FIFO queue."""
    correlation_id: str | bytes | None = None
    """AMQP: the correlation ID. MQTT: the correlation data. It is `bytes` if it is not UTF-8."""
    reply_to: str | None = None
    """AMQP: the reply address. MQTT: the response topic."""
    type: str | None = None
    """AMQP: the message type."""
    content_type: str | None = None
    """AMQP and MQTT: the MIME type of the body. For a record without a protocol, its header `content-type`."""
    content_encoding: str | None = None
    """AMQP: the encoding of the body, such as `gzip`."""
    payload_format: int | None = None
    """MQTT: 1 if the payload is UTF-8, and 0 if it is unspecified bytes."""
    delivery_mode: int | None = None
    """AMQP: 1 for a transient message, and 2 for a persistent one."""
    qos: int | None = None
    """MQTT: the QoS with which the message was published."""
    retain: bool | None = None
    """MQTT: whether the message was published with the retain flag."""
    priority: int | None = None
    """AMQP: from 0 to 255, the highest. MNS: from 1, the highest, to 16."""
    expiration_ms: int | None = None
    """AMQP: the `expiration` property. MQTT: the message expiry interval. Both are durations in milliseconds."""
    timestamp: datetime | int | None = None
    """AMQP: the time that the publisher set, in UTC. A number of seconds beyond the year 9999 stays an `int`."""
    app_id: str | None = None
    """AMQP: the name of the publishing application."""
    cluster_id: str | None = None
    """AMQP: a reserved property, which few clients set."""
    user_id: str | None = None
    """AMQP: the user name that the publisher set."""
    client_id: str | None = None
    """MQTT: the publisher's client ID."""
    sender: str | None = None
    """SQS: the user who sent the message. `None` in a cluster without users."""
    trace_header: str | None = None
    """SQS: the system attribute `AWSTraceHeader`."""
    headers: Mapping[str, Any] = field(default_factory=dict)
    """The application's own values by name. Of a repeated name, the last value applies.

    AMQP: the header table, including `x-death`. MQTT: the user properties. SQS: the message attributes, with a
    `Number` as an `int` or a `Decimal`. For a record without a protocol: its headers, as `str` if they are UTF-8.
    """
    user_properties: Sequence[tuple[str, str]] = ()
    """MQTT: all user properties in order, including those with repeated names."""
    attribute_types: Mapping[str, str] = field(default_factory=dict)
    """SQS: the data type of each attribute, such as `Number` or `Binary.png`."""

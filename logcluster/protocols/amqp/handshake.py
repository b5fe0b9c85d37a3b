"""What the broker offers in `connection.start` and `connection.tune`, and what it accepts in return."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from logcluster import __version__
from logcluster.core.amqp.frames import FRAME_BYTES_MIN
from logcluster.model.limits import KIB
from logcluster.model.routing.entries import Table
from logcluster.protocols.amqp import methods
from logcluster.protocols.amqp.errors import AmqpError, ReplyCode
from logcluster.rpc.callers import CLIENT_ID_LENGTH_MAX

FRAME_BYTES_MAX: Final = 128 * KIB
HANDSHAKE_FRAME_BYTES_MAX: Final = 16 * KIB
"""The limit until the connection is open. It leaves room for a token."""
CAPABILITIES: Final = (
    "publisher_confirms",
    "exchange_exchange_bindings",
    "basic.nack",
    "consumer_cancel_notify",
    "connection.blocked",
    "consumer_priorities",
    "authentication_failure_close",
    "per_consumer_qos",
    "direct_reply_to",
)


class ClientProperties(NamedTuple):
    """What the listener keeps of the properties in `connection.start-ok`."""

    connection_name: str = ""
    product: str = ""
    takes_cancels: bool = False
    takes_blocks: bool = False

    @property
    def ignores_close_code(self) -> bool:
        """Whether any close before `connection.open-ok` means "access denied" to it, as to pika and Go's client."""
        return self.product.startswith(("Pika", "AMQP 0.9.1 Client"))

    @property
    def may_be_celery(self) -> bool:
        """Celery raises the prefetch count for each task that is not due yet, and stalls if that has no effect."""
        return self.product.startswith(("py-amqp", "librabbitmq", "rabbitmq-c"))


class Tuning(NamedTuple):
    """The limits of a connection."""

    channels_max: int
    frame_bytes_max: int
    heartbeat_s: int


def start_frame(cluster_id: str, mechanisms: Sequence[str]) -> bytes:
    """Build `connection.start`."""
    properties = {
        "capabilities": dict.fromkeys(CAPABILITIES, True),
        "cluster_name": cluster_id,
        "platform": "Python",
        "product": "logcluster",
        "version": __version__,
    }
    return methods.encode(
        0,
        methods.Connection.Start,
        version_minor=9,
        server_properties=properties,
        mechanisms=" ".join(mechanisms).encode(),
        locales=b"en_US",
    )


def client_properties(table: Table) -> ClientProperties:
    """Read a client's properties. Those of an unexpected type count as absent."""

    def text(*names: str) -> str:
        return " ".join(value for name in names if isinstance(value := table.get(name), str))[:CLIENT_ID_LENGTH_MAX]

    capabilities = found if isinstance(found := table.get("capabilities"), dict) else {}
    return ClientProperties(
        connection_name=text("connection_name"),
        product=text("product", "version"),
        takes_cancels=bool(capabilities.get("consumer_cancel_notify")),
        takes_blocks=bool(capabilities.get("connection.blocked")),
    )


def tune_frame(offer: Tuning) -> bytes:
    """Build `connection.tune`."""
    return methods.encode(
        0,
        methods.Connection.Tune,
        channel_max=offer.channels_max,
        frame_max=offer.frame_bytes_max,
        heartbeat=offer.heartbeat_s,
    )


def negotiate(offer: Tuning, tune_ok: Any) -> Tuning:
    """Return the limits that the client chose. 0 means that it has no limit of its own, or wants no heartbeats.

    Raises:
        AmqpError: a value is out of range.
    """
    chosen = Tuning(
        tune_ok.channel_max or offer.channels_max, tune_ok.frame_max or offer.frame_bytes_max, tune_ok.heartbeat
    )
    for name, value, lowest, highest in (
        ("channel_max", chosen.channels_max, 1, offer.channels_max),
        ("frame_max", chosen.frame_bytes_max, FRAME_BYTES_MIN, offer.frame_bytes_max),
    ):
        if not lowest <= value <= highest:
            raise AmqpError(ReplyCode.NOT_ALLOWED, f"negotiated {name} = {value} must be from {lowest} to {highest}")
    return chosen

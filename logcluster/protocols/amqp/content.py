"""Assembles a published message from its method, header and body frames."""

from __future__ import annotations

from logcluster.core.amqp.frames import read_content_header
from logcluster.protocols.amqp.errors import AmqpError, ReplyCode, precondition_failed
from logcluster.protocols.amqp.methods import decode_publish


class Incoming:
    """A message that is arriving or complete.

    Args:
        method: the payload of `basic.publish`.

    Attributes:
        properties: empty until the content header has arrived.
        size_bytes: of the properties and the whole body, as the header declares.
        missing_bytes: of the body.
    """

    __slots__ = ("_parts", "body", "exchange", "is_mandatory", "missing_bytes", "properties", "routing_key",
                 "size_bytes")  # fmt: skip

    def __init__(self, method: bytes) -> None:
        self.exchange, self.routing_key, flags = decode_publish(method)
        if flags & 2:
            raise AmqpError(ReplyCode.NOT_IMPLEMENTED, "immediate=true")
        self.is_mandatory = bool(flags & 1)
        self.properties = self.body = b""
        self.size_bytes = self.missing_bytes = 0
        self._parts: bytearray | None = None

    def add_header(self, payload: bytes, body_bytes_max: int) -> None:
        """Take the content header. Nothing is allocated for the declared size."""
        if self.properties:
            raise AmqpError(ReplyCode.UNEXPECTED_FRAME, "expected a content body, got a content header")
        body_bytes, properties = read_content_header(payload)
        if body_bytes > body_bytes_max:
            raise precondition_failed(f"message size {body_bytes} is larger than max size {body_bytes_max}")
        self.properties, self.missing_bytes, self.size_bytes = properties, body_bytes, len(properties) + body_bytes

    def add_body(self, payload: bytes) -> None:
        """Take a body frame."""
        if not self.properties:
            raise AmqpError(ReplyCode.UNEXPECTED_FRAME, "expected a content header, got a content body")
        if len(payload) > self.missing_bytes:
            raise AmqpError(ReplyCode.FRAME_ERROR, "the body is longer than its content header declares")
        self.missing_bytes -= len(payload)
        if self._parts is None:
            if not self.missing_bytes:
                self.body = payload
                return
            self._parts = bytearray()  # a list of one-byte frames would take many times their size
        self._parts += payload
        if not self.missing_bytes:
            self.body, self._parts = bytes(self._parts), None

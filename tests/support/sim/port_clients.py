"""A minimal client for each port of a simulated broker, all with one interface."""

from __future__ import annotations

import asyncio
import itertools
import re
from datetime import UTC, datetime

from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from grpc import StatusCode

from logcluster.core.amqp.frames import PROTOCOL_HEADER, content_frames
from logcluster.core.mqtt.codec import packets
from logcluster.protocols.amqp import methods
from logcluster.protocols.amqp.methods import Basic, Channel, Connection, Queue
from logcluster.protocols.mqtt.core.encoding import encode
from logcluster.rpc.lane import frames
from logcluster.rpc.lane.frames import encode_preface
from logcluster.wire.gen.logcluster.v1.authentication_pb2 import AuthenticateRequest
from support.amqp_socket import publish_frames
from support.kafka.kafka_wire import frame

PASSWORD = "secret"
SERVED, RETRY, DENIED = "served", "retry", "denied"
"""What a real client concludes from the broker's reaction."""


class PortClient(asyncio.BufferedProtocol):
    """Subclasses define `_log_in` and `_ping`, which return a conclusion or raise `EOFError`.

    Attributes:
        partial_login: about 10 kB of an incomplete first request.
        partial_request: about 10 kB of an incomplete request after the login.
        flood: requests whose responses have 20 to 300 kB in total.
    """

    _space = memoryview(bytearray(1 << 16))

    def __init__(self, broker):
        self.broker, self.received, self.is_closed = broker, bytearray(), False
        self._changed = asyncio.Event()

    def connection_made(self, transport):
        self.transport, self.send = transport, transport.write

    def get_buffer(self, sizehint):
        return self._space

    def buffer_updated(self, nbytes):
        self.received += self._space[:nbytes]
        self._changed.set()

    def connection_lost(self, exc):
        self.is_closed = True
        self._changed.set()

    async def read(self, size):
        while len(self.received) < size:
            if self.is_closed:
                raise EOFError
            self._changed.clear()
            await self._changed.wait()
        data = bytes(self.received[:size])
        del self.received[:size]
        return data

    async def log_in(self, user, password=PASSWORD):
        try:
            return await self._log_in(user, password) or await self._ping()
        except EOFError:
            return RETRY

    async def ping(self):
        try:
            return await self._ping()
        except EOFError:
            return RETRY


class KafkaClient(PortClient):
    partial_login = partial_request = frame(18, 0, 1, bytes(12_000))[:10_000]
    flood = frame(18, 0, 1, b"") * 500

    async def call(self, key, version, body):
        self.send(frame(key, version, 1, body))
        return (await self.read(int.from_bytes(await self.read(4))))[4:]

    async def _log_in(self, user, password):
        token = f"\0{user}\0{password}".encode()
        await self.call(17, 1, b"\0\5PLAIN")
        return DENIED if any((await self.call(36, 0, len(token).to_bytes(4) + token))[:2]) else None

    async def _ping(self):
        await self.call(3, 1, bytes(4))
        return SERVED


class AmqpClient(PortClient):
    """Like pika, it takes any end between `connection.start` and `connection.open-ok` for a refused login."""

    partial_request = b"\1\0\1" + (12_000).to_bytes(4) + bytes(10_000)
    partial_login = PROTOCOL_HEADER + partial_request
    flood = methods.encode(1, Basic.Publish, mandatory=True) + content_frames(1, b"\0\0", bytes(200_000), 131_072)

    async def method(self):
        head = await self.read(7)
        return methods.decode((await self.read(int.from_bytes(head[3:]) + 1))[:-1])

    async def call(self, kind, channel=1, **fields):
        self.send(methods.encode(channel, kind, **fields))
        if isinstance(reply := await self.method(), Connection.Close):
            self.send(methods.encode(0, Connection.CloseOk))
        return reply

    async def _log_in(self, user, password):
        self.send(PROTOCOL_HEADER)
        await self.method()
        login = {"mechanism": "PLAIN", "response": f"\0{user}\0{password}".encode()}
        try:
            tune = await self.call(Connection.StartOk, 0, client_properties={"product": "Pika"}, **login)
            self.send(methods.encode(0, Connection.TuneOk))
            opened = await self.call(Connection.Open, 0, virtual_host="/")
        except EOFError:
            return DENIED
        if (type(tune), type(opened)) != (Connection.Tune, Connection.OpenOk):
            return DENIED
        return self._conclusion(await self.call(Channel.Open))

    async def _ping(self):
        return self._conclusion(await self.call(Basic.Qos))

    async def subscribe(self, name, size=7):
        """Return what publishes a message to this client."""
        await self.call(Queue.Declare, queue=name, exclusive=True)
        await self.call(Basic.Consume, queue=name, no_ack=True)
        return publish_frames(name, b"payload".rjust(size))

    def _conclusion(self, reply):
        return SERVED if not isinstance(reply, Connection.Close) else RETRY if reply.reply_code == 320 else DENIED


class MqttClient(PortClient):
    partial_login = encode(packets.Connect(password=bytes(12_000)), packets.V5)[:10_000]
    partial_request = encode(packets.Publish(b"a", bytes(12_000)), packets.V5)[:10_000]
    flood = b"\xc0\0" * 20_000
    _numbers = itertools.count()

    async def packet(self):
        first, size, shift = await self.read(1), 0, 0
        while (byte := (await self.read(1))[0]) > 127:
            size, shift = size + (byte - 128 << shift), shift + 7
        return first + await self.read(size + (byte << shift))

    async def _log_in(self, user, password):
        connect = packets.Connect(f"{user}-{next(self._numbers)}", user_name=user, password=password.encode())
        self.send(encode(connect, packets.V5))
        return self._conclusion((await self.packet())[2])

    async def _ping(self):
        self.send(b"\xc0\0")
        return self._conclusion((await self.packet() + b"\0")[1])

    async def subscribe(self, letter, size=7):
        self.send(b"\x82\7\0\1\0\0\1" + letter.encode() + b"\0")
        await self.packet()
        return encode(packets.Publish(letter.encode(), b"payload".rjust(size)), packets.V5)

    def _conclusion(self, reason):
        return SERVED if not reason else RETRY if reason in {0x88, 0x89, 0x8B, 0x97} else DENIED


class SqsClient(PortClient):
    partial_login = partial_request = b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 12000\r\n\r\n" + bytes(10_000)

    async def _log_in(self, user, password):
        key_id, secret = self.broker.access_keys[user]
        signer = SigV4Auth(Credentials(key_id, secret if password == PASSWORD else password), "sqs", "local")
        stamp = datetime.fromtimestamp(self.broker.node.clock.now_ms() / 1000, UTC).strftime("%Y%m%dT%H%M%SZ")
        headers = {"Host": "a", "X-Amz-Target": "AmazonSQS.ListQueues", "X-Amz-Date": stamp}
        request = AWSRequest("POST", "http://a/", headers, b"{}")
        request.context["timestamp"] = stamp  # `add_auth` would use the real time
        signature = signer.signature(signer.string_to_sign(request, signer.canonical_request(request)), request)
        signer._inject_signature_to_request(request, signature)
        fields = "".join(f"{name}: {value}\r\n" for name, value in request.headers.items())
        self._request = f"POST / HTTP/1.1\r\n{fields}Content-Length: 2\r\n\r\n{{}}".encode()
        self.flood = self._request * 100

    async def _ping(self):
        self.send(self._request)
        head = b""
        while not head.endswith(b"\r\n\r\n"):
            head += await self.read(1)
        body = await self.read(int(re.search(rb"Content-Length: (\d+)", head)[1]))
        return SERVED if head[9:12] == b"200" else RETRY if head[9:10] == b"5" or b"Throttled" in body else DENIED


def conclusion_of(code):
    """Of a status of the lane or gRPC."""
    retried = {StatusCode.UNAVAILABLE, StatusCode.RESOURCE_EXHAUSTED}
    return SERVED if code is StatusCode.OK else RETRY if code in retried else DENIED


def lane_call(call_id, message=b"", name="MetadataService/GetMetadata"):
    """Without a message, it opens a stream."""
    opening = frames.encode_open(
        call_id=call_id, method_id=len(name), name=f"/logcluster.v1.{name}", deadline_ms=0, metadata=b"",
        message_size=None if message is None else len(message),
    )  # fmt: skip
    return opening + (message or b"")


class LaneClient(PortClient):
    _greeting = encode_preface(stream_credit_bytes=1 << 20, frame_size_bytes_max=1 << 20)
    _greeting += lane_call(1, None, "AuthenticationService/Authenticate")
    partial_login = _greeting + lane_call(2, bytes(10_000))
    partial_request = lane_call(2, bytes(12_000))[:10_000]
    flood = lane_call(2, name="?" * 200) * 500
    _call_ids = itertools.count(3)

    async def _outcome(self, call_id):
        while True:
            size, number, kind = frames.FRAME_HEADER.unpack(await self.read(frames.FRAME_HEADER.size))
            payload = await self.read(size)
            if number == call_id and kind == frames.ANSWER:
                return SERVED
            if number == call_id and kind == frames.STATUS:
                return conclusion_of(list(StatusCode)[payload[0]])
            if kind == frames.GOAWAY:
                self.transport.close()
                return RETRY

    async def _log_in(self, user, password):
        request = AuthenticateRequest(mechanism="PLAIN", message=f"\0{user}\0{password}".encode())
        self.send(self._greeting + frames.encode_frame(frames.MESSAGE, 1, request.SerializeToString()))
        await self.read(frames.PREFACE.size)
        outcome = await self._outcome(1)
        return None if outcome == SERVED else outcome

    async def _ping(self):
        self.send(lane_call(call_id := next(self._call_ids)))
        return await self._outcome(call_id)


CLIENTS = {"kafka": KafkaClient, "amqp": AmqpClient, "mqtt": MqttClient, "sqs": SqsClient, "lane": LaneClient}

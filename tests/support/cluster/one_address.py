"""Uses `MessagingService` through a load balancer. Each call has a new connection, and so may reach another broker."""

from __future__ import annotations

import base64

import grpc

from logcluster.wire.gen.logcluster.v1 import leases_pb2, messaging_pb2 as pb
from logcluster.wire.gen.logcluster.v1.messaging_pb2_grpc import MessagingServiceStub
from logcluster.wire.status import error_from_rpc

OPTIONS = [("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0)]


async def work_through(address: str, topic: str, partitions: int, *, ca: bytes = b"", login: str = "") -> list[int]:
    """Send each partition its number, and return the numbers that a queue then delivers. `login` is USER:PASSWORD."""
    metadata = [("authorization", f"Basic {base64.b64encode(login.encode()).decode()}")] if login else []

    async def call(method, request):
        if ca:
            channel = grpc.aio.secure_channel(address, grpc.ssl_channel_credentials(ca), OPTIONS)
        else:
            channel = grpc.aio.insecure_channel(address, OPTIONS)
        async with channel:
            try:
                return await getattr(MessagingServiceStub(channel), method)(request, metadata=metadata, timeout=60)
            except grpc.aio.AioRpcError as error:
                raise error_from_rpc(error) from error

    token = (await call("OpenProducer", pb.OpenProducerRequest(topic=topic))).token
    records = [pb.OutgoingRecord(value=b"%d" % number, partition=number) for number in range(partitions)]
    while records:
        sent = await call("Send", pb.SendRequest(topic=topic, token=token, records=records))
        assert not sent.failures
        token, records = sent.token, records[len(sent.offsets) :]
    numbers = []
    for _ in range(partitions):
        receive = pb.ReceiveRequest(group="workers", topic=topic, max_records=1, max_wait_ms=50_000)
        (lease,) = (await call("Receive", receive)).leases
        action = pb.ReceiptAction(receipt=lease.receipt, action=pb.SETTLE_ACTION_ACKNOWLEDGE)
        settled = await call("Settle", pb.SettleRequest(group="workers", topic=topic, actions=[action]))
        assert settled.outcomes == [leases_pb2.RECEIPT_OUTCOME_DONE]
        numbers.append(int(lease.record.value))
    return sorted(numbers)

"""What brokers say to each other on a replica stream."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from google.protobuf.message import DecodeError

from chaos.fuzz.target import Target
from logcluster.wire import replica_messages as messages
from logcluster.wire.gen.logcluster.internal.v1 import replication_pb2 as pb


def read_messages(data: bytes) -> None:
    """Either side's messages: what is read in fixed fields says exactly what its bytes say."""
    try:
        response = messages.read_response(data)
        assert not isinstance(response, list) or b"".join(messages.encode_data(response)) == data
    except ValueError, DecodeError:
        pass
    try:
        request = messages.read_request(data)
        assert not isinstance(request, messages.Reports) or messages.encode_reports(*request) == data
    except ValueError, DecodeError:
        pass


def _messages() -> Iterator[bytes]:
    news = [(1, b"some batches", 10, 0, 12), (2, b"", 7, 3, 7)]
    yield b"".join(messages.encode_data(news))
    yield messages.encode_reports([(1, 12, 12, 0), (2, 7, 7, 3)], 4_096)
    yield pb.ReplicateResponse(partitions=[pb.PartitionData(handle=1, batches=b"some batches")]).SerializeToString()


TARGETS: Final = (Target("replica-messages", "data and reports on a replica stream", read_messages, _messages),)

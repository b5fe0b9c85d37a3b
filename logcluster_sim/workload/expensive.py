"""Valid requests that are small on the wire but expensive for a broker, and typed reads of their records.

A broker may process them slowly, or reject those that are not scheduled in time, but it must keep serving everything
else; the invariant `turn-too-long` checks this. They use a separate topic that no other client reads, and are not in
the history. The sizes are the smallest that would expose a broker that does all the work in one turn.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from functools import cache
from typing import Final

from logcluster.client.admin.cluster import Admin
from logcluster.client.connections import Stubs, call
from logcluster.model.errors import LogClusterError, UnknownServerError
from logcluster.model.limits import MIB
from logcluster.record.builder import build_batch
from logcluster.record.compression import Compression
from logcluster.record.header import HEADER_SIZE_BYTES, read_header, seal
from logcluster.wire.gen.logcluster.v1 import data_pb2 as pb
from logcluster.wire.status import error_from_detail
from logcluster_sim.workload.ledger import Ledger

RECORD_COUNT: Final = 60_000
RECORDS_WITH_HEADERS: Final = 400
HEADERS_PER_RECORD: Final = 1_000
SWOLLEN_COUNT: Final = 8
SWOLLEN_SIZE_BYTES: Final = MIB + MIB // 8
"""More than is decompressed on the event loop."""
PUFFED_COUNT: Final = 120
PUFFED_SIZE_BYTES: Final = 60_000
TYPED_COUNT: Final = 8_000
TYPED_FETCH_SIZE_BYTES: Final = 3 * MIB // 2
"""Room for 12,000 records."""
FETCH_SHARE: Final = 0.3
_PRODUCER_IDS: Final = 1 << 40


@cache
def _many_records() -> bytes:
    return build_batch([(1_000, None, None, [])] * RECORD_COUNT, compression=Compression.ZSTD)


@cache
def _many_headers() -> bytes:
    headers = [("", None)] * HEADERS_PER_RECORD
    return build_batch([(1_000, None, None, headers)] * RECORDS_WITH_HEADERS, compression=Compression.ZSTD)


@cache
def _zeros(size_bytes: int) -> bytes:
    return build_batch([(1_000, None, bytes(size_bytes), [])], compression=Compression.GZIP)


def _add_batches(request: pb.ProduceRequest, topic: str, batches: list[bytes]) -> None:
    for batch in batches:
        request.partitions.add(topic=topic, partition=0, batch=batch)


def _add_records(request: pb.ProduceRequest, topic: str, _rng: random.Random) -> None:
    _add_batches(request, topic, [_many_records()])


def _add_headers(request: pb.ProduceRequest, topic: str, _rng: random.Random) -> None:
    _add_batches(request, topic, [_many_headers()])


def _add_swollen(request: pb.ProduceRequest, topic: str, rng: random.Random) -> None:
    """Each of a producer of its own, so that none has to wait for the one before it."""
    batch = _zeros(SWOLLEN_SIZE_BYTES)
    header, first_id = read_header(batch), rng.randrange(_PRODUCER_IDS, 2 * _PRODUCER_IDS)
    _add_batches(
        request,
        topic,
        [
            seal(
                header._replace(producer_id=first_id + index, producer_epoch=0, base_sequence=0),
                batch[HEADER_SIZE_BYTES:],
            )
            for index in range(SWOLLEN_COUNT)
        ],
    )


def _add_puffed(request: pb.ProduceRequest, topic: str, _rng: random.Random) -> None:
    _add_batches(request, topic, [_zeros(PUFFED_SIZE_BYTES)] * PUFFED_COUNT)


def _add_typed(request: pb.ProduceRequest, topic: str, _rng: random.Random) -> None:
    records = request.partitions.add(topic=topic, partition=0).records.records
    for _ in range(TYPED_COUNT):
        records.add()


_KINDS: Final[dict[str, Callable[[pb.ProduceRequest, str, random.Random], None]]] = {
    "many-records": _add_records,
    "many-headers": _add_headers,
    "swollen": _add_swollen,
    "puffed": _add_puffed,
    "typed": _add_typed,
}
EXPENSIVE_NAMES: Final = tuple(_KINDS)


def make_expensive(name: str, topic: str, rng: random.Random, *, timeout_ms: int) -> pb.ProduceRequest:
    """One request of a kind; pure."""
    request = pb.ProduceRequest(acks=pb.ACKS_ALL, timeout_ms=timeout_ms)
    _KINDS[name](request, topic, rng)
    return request


class ExpensiveRequests:
    """One client's expensive requests and their topic."""

    def __init__(self, ledger: Ledger, rng: random.Random, topic: str, *, timeout_ms: int) -> None:
        self.topic = topic
        self._ledger = ledger
        self._rng = rng
        self._timeout_ms = timeout_ms
        self._is_created = False
        self._end_offset = 0
        """The topic reached so far for certain."""

    async def prepare(self, admin: Admin, *, brokers: int) -> None:
        """Create the topic if it does not exist."""
        if not self._is_created:
            config = {"min.insync.replicas": str(min(2, brokers)), "retention.ms": "-1"}
            await admin.create_topic(
                self.topic, partitions=1, replication_factor=min(3, brokers), config=config, exist_ok=True
            )
            self._is_created = True

    async def act(self, leader: Stubs) -> None:
        """One request to the topic's leader: mostly to produce, else to fetch typed records."""
        if self._end_offset and self._rng.random() < FETCH_SHARE:
            await self.fetch(leader, self._rng.randrange(self._end_offset))
        else:
            await self.produce(leader, self._rng.choice(EXPENSIVE_NAMES))

    async def produce(self, leader: Stubs, name: str) -> None:
        """Send the request of this kind."""
        request = make_expensive(name, self.topic, self._rng, timeout_ms=self._timeout_ms)
        try:
            response: pb.ProduceResponse = await call(leader.data.Produce, request, timeout_ms=self._timeout_ms)
        except LogClusterError as error:
            self._failed(name, error)
            return
        for ack in response.partitions:
            if ack.HasField("error") and ack.error.code:
                self._failed(name, error_from_detail(ack.error))
            else:
                self._ledger.count("expensive", "ok")
                self._end_offset = max(self._end_offset, ack.base_offset + 1)

    async def fetch(self, leader: Stubs, offset: int) -> None:
        """Read typed records. The fetch must make progress unless a quota holds it back."""
        request = pb.FetchRequest(max_bytes=TYPED_FETCH_SIZE_BYTES, format=pb.FETCH_FORMAT_RECORDS)
        request.partitions.add(topic=self.topic, partition=0, fetch_offset=offset, max_bytes=TYPED_FETCH_SIZE_BYTES)
        try:
            response: pb.FetchResponse = await call(leader.data.Fetch, request, timeout_ms=self._timeout_ms)
            if response.throttle_ms and not response.partitions:
                self._ledger.count("expensive", "throttled")
                return
            (answer,) = response.partitions
            if answer.HasField("error") and answer.error.code:
                raise error_from_detail(answer.error)
        except LogClusterError as error:
            self._failed("fetch", error)
            return
        self._ledger.count("expensive", "read")
        if offset < answer.high_watermark and answer.next_offset <= offset:
            self._ledger.find(
                "expensive-not-readable", f"{self.topic}: a typed fetch makes no progress at offset {offset}", "history"
            )

    def _failed(self, name: str, error: LogClusterError) -> None:
        self._ledger.count("expensive", "fail" if error.definite else "info")
        if isinstance(error, UnknownServerError):
            self._ledger.find("expensive-broke-server", f"{name}: {error.message}", "history")

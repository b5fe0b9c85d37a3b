"""Producers that call Send or SendBatches."""

from __future__ import annotations

from typing import Final

from logcluster.model.errors import LogClusterError, MessageTooLarge
from logcluster.model.hashing import murmur2
from logcluster.wire.gen.logcluster.v1 import messaging_pb2 as pb
from logcluster_sim.check.payload import encode
from logcluster_sim.check.placement import UNKNOWN_PARTITION
from logcluster_sim.recording.records import SentRecord, key_of
from logcluster_sim.workload.messaging.actor import MessagingActor
from logcluster_sim.workload.messaging.batch_sender import BatchSender
from logcluster_sim.workload.messaging.book import EVENTS
from logcluster_sim.workload.messaging.client import MessagingClient, Sender
from logcluster_sim.workload.producing import KEYS

BATCH_BYTES_MAX: Final = 2_048
"""The limit of the topics. A request therefore often needs several batches for one partition."""


class SendingActor(MessagingActor):
    """Sends until a whole request has been confirmed after the faults."""

    sender_type: type[Sender | BatchSender] = Sender

    async def use(self, client: MessagingClient) -> None:
        sender = self.sender_type(client, EVENTS)
        while not self.is_stopping:
            await client.clock.sleep_ms(self.pause_ms(250))
            was_calm = self.book.is_calm
            records = dict(self._draw(sender, client.clock.now_ms()) for _ in range(self.rng.choice((1, 1, 2, 5, 16))))
            self.is_stopping = await self._send(sender, records) and was_calm

    def _draw(self, sender: Sender | BatchSender, now_ms: int) -> tuple[str, pb.OutgoingRecord]:
        rng, book = self.rng, self.book
        self._number += 1
        value, key = f"{self.name}-{self._number}", rng.choice((*KEYS[:5], None, None))
        record = pb.OutgoingRecord(key=key, value=encode(value, rng.choice((0, 60, 1_200))))
        record.headers.add(key="id", value=value.encode())
        if rng.random() < 0.1:
            record.partition = rng.randrange(book.partition_counts[0])
            book.partitions[value] = {record.partition}
        elif key is not None:
            book.partitions[value] = {(murmur2(key) & 0x7FFFFFFF) % count for count in book.partition_counts}
        if book.has_true_clocks and rng.random() < 0.08:
            record.deliver_at_ms = book.due_ms[value] = now_ms + rng.choice((1, 300, 1_500))
            return value, record
        if rng.random() < 0.5:
            record.timestamp_ms = now_ms
        if self.happens(0.02):
            record.value = rng.randbytes(2 * BATCH_BYTES_MAX)
        book.sequences[value] = (sender, key) if self._may_move(value) else sender, self._number
        self.ledger.sent[value] = SentRecord(key, record.timestamp_ms or None, (("id", value.encode()),))
        return value, record

    def _may_move(self, value: str) -> bool:
        """Whether added partitions move its key. It then keeps only the order of that key."""
        return len(self.book.partitions.get(value, ())) > 1

    async def _send(self, sender: Sender | BatchSender, records: dict[str, pb.OutgoingRecord]) -> bool:
        # A delayed record has a voice of its own, because later records overtake it.
        voices = {value: self.voice() if one.deliver_at_ms else self._voice for value, one in records.items()}
        sends = {
            value: voices[value].invoke("send", [EVENTS + UNKNOWN_PARTITION, None, value], moved=self._may_move(value))
            for value in records
        }
        results = await sender.send(list(records.values()))
        for (value, record), result in zip(records.items(), results, strict=True):
            if isinstance(result, LogClusterError):
                voices[value].failed(sends[value], result)
                if not (isinstance(result, MessageTooLarge) and len(record.value) > BATCH_BYTES_MAX):
                    self.note_error(result)
                continue
            offset = None if record.deliver_at_ms else result.offset
            voices[value].ok(sends[value], [key_of(EVENTS, result.partition), offset, value])
            self.book.confirmed.append(value)
            self.ledger.count("messaging.sent", "delayed" if offset is None else "stored")
            self.ledger.count("messaging.sent", type(sender).__name__)
        return not any(isinstance(result, LogClusterError) for result in results)


class BatchSendingActor(SendingActor):
    """Encodes its own batches, as the libraries do."""

    sender_type = BatchSender

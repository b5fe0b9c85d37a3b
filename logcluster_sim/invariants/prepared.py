"""Compares the prepared records in the coordinator's log with the logs of their topics.

Only the transaction that commits a token may write its records. A copy written by any other producer is visible to
`read_uncommitted` consumers regardless of the decision. Workloads never send the same record twice.
"""

from __future__ import annotations

from contextlib import suppress

from logcluster.core.coordinators.transactions.records import ContentRecord, IdRecord
from logcluster.model.errors import CorruptMessage
from logcluster.model.internal_topics import TRANSACTION_TOPIC
from logcluster.model.transactions import is_token
from logcluster.record.batch import BatchHeader, decode_records
from logcluster.wire.gen.logcluster.v1.transactions_pb2 import PreparedRecords
from logcluster.wire.transaction_records import TransactionRecordCodec
from logcluster_sim.invariants.context import Context

_Identity = tuple[int, bytes | None, bytes | None]
"""Timestamp, key and value."""


class PreparedRecordCheck:
    """Checks prepared-record-in-topic."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._codec = TransactionRecordCodec()
        self._batches: dict[str, dict[tuple[int, int], tuple[int, bytes]]] = {}
        """By partition name, then offset and leader epoch: producer id and bytes. Decoded only if needed."""
        self._ordinary_producers: set[int] = set()
        self._tokens: dict[str, dict[_Identity, str]] = {}
        """By partition name and record."""
        self._read: set[tuple[str, int, int]] = set()

    @staticmethod
    def concerns(name: str, header: BatchHeader) -> bool:
        """Whether `note` needs a data batch of the partition with this name."""
        return header.is_transactional or name.startswith(TRANSACTION_TOPIC)

    def note(self, name: str, header: BatchHeader, batch: bytes) -> None:
        """A replica of the partition holds this batch."""
        place = (header.base_offset, header.leader_epoch)
        if header.is_transactional:
            self._batches.setdefault(name, {}).setdefault(place, (header.producer_id, batch))
        elif (name, *place) not in self._read:
            self._read.add((name, *place))
            for _, key, value in _records(batch):
                with suppress(CorruptMessage):  # the coordinator runtime writes records of its own, too
                    self._note_state(self._codec.decode(key or b"", value))

    def _note_state(self, record: object) -> None:
        if isinstance(record, IdRecord) and record.value is not None and not is_token(record.transactional_id):
            self._ordinary_producers.add(record.value.producer.producer_id)
        elif isinstance(record, ContentRecord) and record.value:
            for item in PreparedRecords.FromString(record.value).batches:
                tokens = self._tokens.setdefault(f"{item.topic}-{item.partition}", {})
                tokens.update(dict.fromkeys(_records(item.batch), record.transactional_id))

    def check(self) -> None:
        """Compare everything noted so far."""
        for name, tokens in self._tokens.items():
            for (offset, _), (producer_id, batch) in self._batches.get(name, {}).items():
                if producer_id not in self._ordinary_producers:
                    continue
                for token in dict.fromkeys(tokens[record] for record in _records(batch) if record in tokens):
                    self._context.report(
                        "prepared-record-in-topic",
                        (name, token),
                        f"{name}: producer {producer_id} wrote a record of {token} at offset {offset}, outside of "
                        "its commit",
                    )


def _records(batch: bytes) -> list[_Identity]:
    try:
        return [(record.timestamp, record.key, record.value) for record in decode_records(batch)]
    except CorruptMessage:
        return []  # disk damage that the broker has not noticed yet

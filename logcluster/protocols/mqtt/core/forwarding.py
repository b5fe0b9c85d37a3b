"""Moves QoS 2 messages and wills from a shard to the log, exactly once.

A message is staged in the same atomic operation as its packet ID, or as the end of its connection. The staged messages
for one partition form a line. A batch of them is sealed, which stores its size and producer sequence, before it is
sent. Every leader therefore sends the same batch, and the partition recognizes a repetition.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from itertools import islice
from typing import Final, TypeAlias

from logcluster.core.mqtt import records
from logcluster.core.mqtt.reasons import MqttError
from logcluster.core.mqtt.records import LineRecord, LogMessage, StagedRecord
from logcluster.core.replication.producer_state import NO_PRODUCER_ID, advance_sequence
from logcluster.protocols.mqtt.core.budgets import Budgets, message_bytes
from logcluster.protocols.mqtt.core.journal import Effect, Journal

Waiter: TypeAlias = Callable[[MqttError | None], None]

RECORD_OVERHEAD_BYTES: Final = 96
HEADER_OVERHEAD_BYTES: Final = 8
SEALED_COUNT_MAX: Final = 1_000


def message_size_bytes(message: LogMessage) -> int:
    """Return at least the size of a batch with this message alone."""
    headers = sum(HEADER_OVERHEAD_BYTES + len(name.encode()) + len(value or b"") for name, value in message.headers)
    return RECORD_OVERHEAD_BYTES + len(message.key) + len(message.value) + headers


class Staged:
    """A message on its way to the log, and who waits for it."""

    __slots__ = ("memory_bytes", "number", "record", "size_bytes", "user", "waiters")

    def __init__(self, number: int, record: StagedRecord, user: str) -> None:
        self.number = number
        self.record = record
        self.size_bytes = message_size_bytes(record.message)
        self.user, self.memory_bytes = user, message_bytes(record.message)
        self.waiters: list[Waiter] = []


class Line:
    """The staged messages for one partition, oldest first."""

    __slots__ = ("record", "staged")

    def __init__(self, record: LineRecord) -> None:
        self.record = record
        self.staged: deque[Staged] = deque()

    @property
    def sealed(self) -> list[Staged]:
        return list(islice(self.staged, self.record.sealed_count))


class Forwarding:
    """The lines of a shard. The caller ends the journal's operations.

    Args:
        on_staged: called when a line is no longer empty.

    Attributes:
        newest: the last staged message of each client in each line that has one.
    """

    def __init__(self, journal: Journal, budgets: Budgets, on_staged: Callable[[Line], None]) -> None:
        self.lines: dict[tuple[str, int], Line] = {}
        self.newest: dict[str, dict[Line, Staged]] = {}
        self.size_bytes = 0
        self._journal = journal
        self._budgets = budgets
        self._on_staged = on_staged
        self._last_number = 0

    def restore_line(self, record: LineRecord) -> None:
        # ablation mqtt-forward-stored-sequence: Line(record._replace(producer_id=NO_PRODUCER_ID))
        self.lines[record.topic, record.partition] = Line(record)

    def restore(self, number: int, record: StagedRecord, user: str) -> Staged:
        """Add a stored message. Messages are restored in order, after the lines."""
        name = record.message.topic, record.message.partition
        if name not in self.lines:
            self.restore_line(LineRecord(*name))
        staged = self.newest.setdefault(record.client_id, {})[self.lines[name]] = Staged(number, record, user)
        self.lines[name].staged.append(staged)
        self._charge(staged, 1)
        self._last_number = number
        return staged

    def _charge(self, staged: Staged, sign: int) -> None:
        """A will cannot be refused any more, so it stays in the pool that admitted it."""
        account = self._budgets.qos2 if staged.record.packet_id else self._budgets.sessions
        account.add(staged.user, sign * staged.memory_bytes)
        self.size_bytes += sign * staged.size_bytes

    def discard(self) -> None:
        """Free the messages when the leadership has ended."""
        self.newest.clear()
        for line in self.lines.values():
            while line.staged:
                line.staged.pop().waiters.clear()

    def stage(self, record: StagedRecord, user: str) -> Staged:
        staged = self.restore(self._last_number + 1, record, user)
        self._journal.put(records.numbered_key(records.STAGED, staged.number), record)
        line = self.lines[record.message.topic, record.message.partition]
        if len(line.staged) == 1:
            self._on_staged(line)
        return staged

    def after_all_of(self, client_id: str, effect: Effect) -> None:
        """Run an effect when a client has no staged message, which may be now."""
        if newest := self.newest.get(client_id):
            # ablation mqtt-connect-awaits-staged: [*newest.values()][-1].waiters.append(lambda _: effect())
            next(iter(newest.values())).waiters.append(lambda _: self.after_all_of(client_id, effect))
        else:
            effect()

    def set_producer(self, line: Line, producer_id: int) -> None:
        """Continue with an unused producer ID. No attempt with the former ID may have stored the sealed batch."""
        self._save(line, line.record._replace(producer_id=producer_id, sequence=0))

    def seal(self, line: Line, size_bytes_max: int) -> None:
        """Choose the next batch, unless one is sealed. It may be sent when this is committed."""
        if line.record.sealed_count:
            return
        count = size_bytes = 0
        for staged in islice(line.staged, SEALED_COUNT_MAX):
            size_bytes += staged.size_bytes
            if count and size_bytes > size_bytes_max:
                break
            count += 1
        self._save(line, line.record._replace(sealed_count=count))

    def finish(self, line: Line, *, is_stored: bool) -> list[Staged]:
        """Remove and return the sealed batch, which the partition has stored or refused for good."""
        record = line.record
        finished = [line.staged.popleft() for _ in range(record.sealed_count)]
        for staged in finished:
            self._journal.delete(records.numbered_key(records.STAGED, staged.number))
            self._charge(staged, -1)
            if (newest := self.newest[staged.record.client_id])[line] is staged:
                del newest[line]
                if not newest:
                    del self.newest[staged.record.client_id]
        # A former leader may still send a refused batch, so no other batch may have its numbers.
        producer_id = record.producer_id if is_stored else NO_PRODUCER_ID
        sequence = advance_sequence(record.sequence, record.sealed_count)
        self._save(line, record._replace(producer_id=producer_id, sequence=sequence, sealed_count=0))
        return finished

    def _save(self, line: Line, record: LineRecord) -> None:
        line.record = record
        self._journal.put(records.line_key(record.topic, record.partition), record)

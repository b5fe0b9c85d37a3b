"""Applies `on_error` to a record whose handler failed: raise, skip, retry or dead-letter."""

from __future__ import annotations

import inspect
import logging
import random
from collections.abc import Awaitable, Callable
from typing import Any, Final, Literal, NamedTuple, get_args

from logcluster.client.error_text import add_note, describe_error
from logcluster.client.handlers import check_takes_one_argument
from logcluster.client.misuse import is_misuse
from logcluster.client.records import ConsumerRecord, place_of
from logcluster.client.retry import RetryPolicy
from logcluster.client.typed.columns import EncodedRecord
from logcluster.model.errors import InvalidRequest, LogClusterError
from logcluster.runtime.clock import Clock

logger = logging.getLogger("logcluster.client")

ErrorAction = Literal["stop", "skip", "retry", "dead-letter"]
"""After a handler has failed: let `process` raise, take the record for done, call the handler again later, or copy the
record to the group's dead letters and take it for done."""
ACTIONS: Final[tuple[ErrorAction, ...]] = get_args(ErrorAction)
BACKOFF: Final = RetryPolicy(backoff_ms=100, backoff_ms_max=30_000)
RETRY_WARNING_MS: Final = 10_000
"""Retries are logged as warnings at most this often, and otherwise as information."""


class FailedRecord(NamedTuple):
    """A handler failure, as passed to an `on_error` function."""

    record: ConsumerRecord[Any, Any]
    """The record that the handler received. If it could not be decoded, its key and value are the original bytes."""
    error: Exception
    """The exception that the handler raised, or an `UndecodableRecord`."""
    attempts: int
    """How many times the handler has been called with this record, starting at 1."""


OnError = ErrorAction | Callable[[FailedRecord], ErrorAction | Awaitable[ErrorAction]]
"""One action for every failure, or what decides about each; may be a coroutine function."""

SendLetter = Callable[[ConsumerRecord, Exception, int], Awaitable[None]]


class FailedRecords:
    """Applies one `on_error` setting.

    Args:
        on_skipped: called for every skipped record.
        send_letter: writes a dead letter, given the record, the error and the number of attempts.

    Raises:
        InvalidRequest: `on_error` is neither an action nor a function.
    """

    def __init__(
        self,
        on_error: OnError,
        *,
        clock: Clock,
        generator: random.Random,
        on_skipped: Callable[[], None] = lambda: None,
        send_letter: SendLetter,
    ) -> None:
        if on_error not in ACTIONS and not callable(on_error):
            raise InvalidRequest(f"on_error={on_error!r} is unknown", hint=f"use one of {ACTIONS}, or a function")
        if callable(on_error):
            check_takes_one_argument(on_error, name="on_error", hint="it receives a `FailedRecord`")
        self.always_stops = on_error == "stop"
        self._on_error = on_error
        self._quiet_until_ms = 0
        self._clock = clock
        self._generator = generator
        self._on_skipped = on_skipped
        self._send_letter = send_letter

    async def is_skipped(self, record: ConsumerRecord, error: Exception, *, attempts: int) -> bool:
        """Decide about a failure; False: the record is to be tried again.

        Raises:
            Exception: the handler's own, with a note that names the record; or what `on_error` raised. A usage error
                is always raised.
            LogClusterError: the dead letter could not be written.
            InvalidRequest: `on_error` returned no action.
        """
        place = place_of([record])
        if is_misuse(error):
            add_note(error, f"this usage error is not counted as a failure of {place}")
            raise error
        decoded = record.decoded if isinstance(record, EncodedRecord) else record
        received = decoded if isinstance(decoded, ConsumerRecord) else record
        try:
            action = await self._decide(FailedRecord(received, error, attempts))
        except Exception as second:
            add_note(second, f"raised by on_error for {place}")
            raise
        if action == "retry" and decoded is error:
            add_note(error, "not retried, because decoding would fail again")
            action = "stop"
        match action:
            case "skip":
                self._on_skipped()
                logger.warning("skipped a record that cannot be processed: %s", place, exc_info=error)
                return True
            case "dead-letter":
                try:
                    await self._send_letter(record, error, attempts)
                except LogClusterError as second:
                    second.add_note(f"not processed, and not dead-lettered: {place}")
                    raise second from error
                logger.warning("dead-lettered a record that cannot be processed: %s", place, exc_info=error)
                return True
            case "retry":
                level = logging.INFO
                if (now_ms := self._clock.monotonic_ms()) >= self._quiet_until_ms:
                    level, self._quiet_until_ms = logging.WARNING, now_ms + RETRY_WARNING_MS
                logger.log(level, "attempt %d failed, retrying: %s: %r", attempts, place, describe_error(error))
                return False
            case "stop":
                add_note(error, f"not processed: {place}")
                raise error
        raise InvalidRequest(f"on_error returned {action!r} for {place}", hint=f"return one of {ACTIONS}") from error

    async def _decide(self, failed: FailedRecord) -> ErrorAction:
        if not callable(self._on_error):
            return self._on_error
        decision = self._on_error(failed)
        return await decision if inspect.isawaitable(decision) else decision

    def delay_ms(self, attempts: int) -> int:
        """The time until the next attempt."""
        return BACKOFF.delay_ms(attempts, self._generator)

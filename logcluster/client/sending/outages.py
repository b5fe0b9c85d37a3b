"""Tracks unreachable brokers, and lets one batch at a time test whether they are back.

Repeatedly preparing hundreds of batches for an unreachable broker would delay the switch to the new leaders.
"""

from __future__ import annotations

import random
from collections.abc import Callable

from logcluster.client.retry import RetryPolicy
from logcluster.model.errors import BrokerNotAvailable, LogClusterError
from logcluster.model.probes import probe


class Outages:
    """The brokers that one sender cannot connect to.

    Args:
        trial_ms: how long a trial batch may take before another is sent.
        broker_epoch: returns the latest known epoch of a broker. A new epoch means that the broker has restarted and
            registered, which ends its outage.
    """

    def __init__(
        self, policy: RetryPolicy, generator: random.Random, *, trial_ms: int, broker_epoch: Callable[[int], int]
    ) -> None:
        self._policy = policy
        self._generator = generator
        self._trial_ms = trial_ms
        self._broker_epoch = broker_epoch
        self._failed_epochs: dict[int, int] = {}
        self._not_before_ms: dict[int, int] = {}
        self._failures: dict[int, int] = {}
        self.errors: dict[int, LogClusterError] = {}
        """Why the broker is held to be gone, by its id."""

    def held_until_ms(self, broker_id: int) -> int:
        """When something may be sent to the broker again; 0 while it is not known to be gone."""
        if broker_id in self.errors and self._failed_epochs[broker_id] != self._broker_epoch(broker_id):
            probe("client.producer.broker_registered_again")
            self._forget(broker_id)
        return self._not_before_ms.get(broker_id, 0)

    def begin_trial(self, broker_id: int, now_ms: int) -> int:
        """One batch is sent to a broker that is gone. Returns the time until which the others wait for it."""
        until_ms = self._not_before_ms[broker_id] = now_ms + self._trial_ms
        return until_ms

    def on_failure(self, broker_id: int, error: LogClusterError, now_ms: int) -> None:
        """A request to the broker failed."""
        if isinstance(error, BrokerNotAvailable):
            self.errors[broker_id] = error
            self._failed_epochs[broker_id] = self._broker_epoch(broker_id)
        if broker_id in self.errors:
            probe("client.producer.broker_gone")
            failures = self._failures[broker_id] = self._failures.get(broker_id, 0) + 1
            self._not_before_ms[broker_id] = now_ms + self._policy.delay_ms(failures, self._generator)

    def on_answer(self, broker_id: int) -> bool:
        """The broker answered; was it gone before, so that others wait to be sent?"""
        return broker_id in self.errors and self._forget(broker_id)

    def _forget(self, broker_id: int) -> bool:
        self._not_before_ms.pop(broker_id, None)
        self._failures.pop(broker_id, None)
        self._failed_epochs.pop(broker_id, None)
        return self.errors.pop(broker_id, None) is not None

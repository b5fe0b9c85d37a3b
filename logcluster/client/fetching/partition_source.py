"""The source of a consumer's partitions: the application's own choice (`selection`), or a group's assignment."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable

from logcluster.client.fetching.deliveries import Deliveries
from logcluster.client.fetching.fetcher import Fetcher
from logcluster.client.fetching.subscription import Subscription
from logcluster.runtime.scope import TaskScope


class PartitionSource(ABC):
    """Decides which partitions a consumer reads. The defaults are those of a consumer without a group."""

    @property
    @abstractmethod
    def is_finished(self) -> bool:
        """Has everything been delivered that ever will be?"""

    @abstractmethod
    async def begin(self, fetcher: Fetcher) -> None:
        """Put partitions into the subscription, from now on.

        Raises:
            LogClusterError: they cannot be read.
        """

    @property
    def is_overdue(self) -> bool:
        """Has the application been longer with its records than it may?"""
        return False

    async def leave_overdue(self) -> None:  # noqa: B027 - a default
        """Read no more, because the application was overdue."""

    @property
    def turn_ms(self) -> int:
        """How long others need to run when the application has kept the event loop."""
        return 0

    @property
    def has_failure(self) -> bool:
        """Whether `raise_failure` would raise."""
        return False

    def raise_failure(self) -> None:  # noqa: B027 - a default
        """Raise the failure of an output, once, and deliver its input again."""

    async def stopped(self) -> None:  # noqa: B027 - a default
        """The consumer was stopped, and the application has come back."""


MakeSource = Callable[[Subscription, Deliveries, TaskScope], PartitionSource]
"""Called for each stay in a consumer's block."""

"""Which clusters know transactions, and who can say that."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from logcluster.broker.coordinators.transactions.host import LocalTransactionHost
from logcluster.core.metadata.feature_levels import TRANSACTIONS_LEVEL
from logcluster.core.metadata.image import EMPTY
from logcluster.model.errors import CoordinatorNotAvailable, LogClusterError, UnsupportedVersion


@pytest.mark.parametrize(
    ("offset", "feature_level", "expected"),
    [
        (0, EMPTY.feature_level, CoordinatorNotAvailable),  # it has just started, and has heard nothing
        (7, TRANSACTIONS_LEVEL - 1, UnsupportedVersion),
    ],
)
async def test_only_who_knows_the_cluster_says_that_it_knows_no_transactions(
    offset: int, feature_level: int, expected: type[LogClusterError]
) -> None:
    host: Any = object.__new__(LocalTransactionHost)
    host._image = lambda: replace(EMPTY, offset=offset, feature_level=feature_level)
    with pytest.raises(expected) as caught:
        await host.locate(["payments"])
    assert caught.value.retriable is (expected is CoordinatorNotAvailable)

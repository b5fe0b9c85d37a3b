"""The lists of all brokers are complete only if they cover every partition."""

from __future__ import annotations

import pytest

from logcluster.core.coordinators.coverage import Coverage, check_complete
from logcluster.model.errors import CoordinatorLoadInProgress, CoordinatorNotAvailable


def covering(*listed, partition_count=3, **others):
    return Coverage(topic="__state", partition_count=partition_count, listed=listed, **others)


@pytest.mark.parametrize(
    "coverages",
    [
        pytest.param([covering(0, 1), covering(1, 2)], id="a partition in two lists"),
        pytest.param([covering(partition_count=0)], id="no topic yet"),
    ],
)
def test_complete_lists_are_accepted(coverages):
    check_complete(coverages, what="groups")


@pytest.mark.parametrize("allow_partial", [False, True])
def test_a_partition_that_moved_between_two_responses_is_missing(allow_partial):
    with pytest.raises(CoordinatorNotAvailable, match="groups: partitions 1, 2 of __state have no coordinator"):
        check_complete([covering(partition_count=0), covering(0)], what="groups", allow_partial=allow_partial)


def test_an_offline_partition_may_be_missing_only_from_a_partial_list():
    coverages = [covering(0, offline=(2,)), covering(1)]
    check_complete(coverages, what="groups", allow_partial=True)
    with pytest.raises(CoordinatorNotAvailable, match="partition 2 of __state has no coordinator"):
        check_complete(coverages, what="groups")


def test_a_partition_that_is_loading_is_awaited():
    with pytest.raises(CoordinatorLoadInProgress):
        check_complete([covering(0, 1), covering(loading=(2,))], what="groups", allow_partial=True)


def test_a_cluster_without_active_brokers_is_not_empty():
    with pytest.raises(CoordinatorNotAvailable, match="no broker is active"):
        check_complete([], what="groups")

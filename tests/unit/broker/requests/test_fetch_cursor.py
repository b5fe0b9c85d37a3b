"""How a fetch stream derives each fetch from the previous response."""

import pytest

from logcluster.broker.requests.fetch import FetchedPartition, FetchPartition
from logcluster.broker.requests.fetch_cursor import FetchCursor
from logcluster.model.epochs import EpochEnd
from logcluster.model.errors import OffsetOutOfRange


def test_a_position_stays_with_its_log_and_its_old_epoch_is_checked_only_until_it_moves():
    cursor = FetchCursor([FetchPartition("t", 0, 5, last_fetched_epoch=1)])
    cursor.advance([FetchedPartition("t", 0, 5, topic_id=b"id", leader_epoch=3)])
    assert (cursor.items(), cursor.has_advanced) == ([FetchPartition("t", 0, 5, b"id", 3, 1)], False)
    cursor.advance([FetchedPartition("t", 0, 9, topic_id=b"id", leader_epoch=3)])
    assert (cursor.items(), cursor.has_advanced) == ([FetchPartition("t", 0, 9, b"id", 3, None)], True)


@pytest.mark.parametrize(
    "reason", [{"error": OffsetOutOfRange()}, {"diverging_epoch": EpochEnd(0, 0)}, {"preferred_read_replica": 0}]
)
def test_a_partition_on_which_the_consumer_must_act_is_dropped(reason):
    cursor = FetchCursor([FetchPartition("t", 0, 0), FetchPartition("t", 1, 0)])
    cursor.advance([FetchedPartition("t", 0, **reason)])
    assert cursor.items() == [FetchPartition("t", 1, 0)]

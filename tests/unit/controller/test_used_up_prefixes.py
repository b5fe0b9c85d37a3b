"""What the active controller makes of the sizes that brokers tell: prefixes that are used up, as long as they are."""

import pytest
from support.core.controller_bench import Bench

from logcluster.core.metadata.records import QuotaRecord
from logcluster.model.rights import STORAGE_BYTES, QuotaKey


@pytest.fixture
def bench():
    return Bench(brokers=3)


def set_quota(bench, prefix, value):
    bench.do_records((QuotaRecord(key=QuotaKey(topic_prefix=prefix), name=STORAGE_BYTES, value=value),))


def exhausted(bench):
    return bench.controller.sessions.storage.exhausted


def test_a_prefix_is_used_up_when_all_leaders_together_have_reached_its_quota(bench):
    set_quota(bench, "logs-", 100)
    set_quota(bench, "", 1_000)
    bench.beat(0, storage_use={"logs-": 60, "": 60})
    assert exhausted(bench) == ()
    bench.beat(1, storage_use={"logs-": 40, "": 40})
    assert exhausted(bench) == ("logs-",)
    bench.beat(1, storage_use={"logs-": 40, "": 940})
    assert exhausted(bench) == ("", "logs-")
    bench.beat(0, storage_use={"logs-": 59, "": 59})
    assert exhausted(bench) == ()


def test_another_quota_counts_with_the_next_heartbeat(bench):
    set_quota(bench, "logs-", 100)
    bench.beat(0, storage_use={"logs-": 100})
    set_quota(bench, "logs-", 200)
    bench.beat(0, storage_use={"logs-": 100})
    assert exhausted(bench) == ()
    set_quota(bench, "logs-", 50)
    bench.beat(1)
    assert exhausted(bench) == ("logs-",)
    set_quota(bench, "logs-", None)
    bench.beat(1)
    assert exhausted(bench) == ()


def test_a_broker_that_has_gone_does_not_count_beside_those_that_lead_after_it(bench):
    set_quota(bench, "logs-", 100)
    bench.beat(0, storage_use={"logs-": 60})
    bench.controller.sessions.record_disconnect(0, broker_epoch=bench.epoch(0), now_ms=bench.now_ms)
    bench.beat(1, storage_use={"logs-": 60})
    assert exhausted(bench) == ()
    bench.beat(0, storage_use={"logs-": 60})
    assert exhausted(bench) == ("logs-",)

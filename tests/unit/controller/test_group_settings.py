"""Settings of groups, as the controller takes and refuses them."""

from __future__ import annotations

import pytest
from support.core.controller_bench import Bench

from logcluster.core.controller.requests import AlterGroupConfig
from logcluster.core.metadata.records import GroupConfigRecord
from logcluster.model.errors import InvalidConfig, InvalidGroupId, InvalidRequest


@pytest.fixture
def bench():
    return Bench()


def alter(group="jobs", unset=(), validate_only=False, **values):
    set_values = {"queue." + key.replace("_", "."): value for key, value in values.items()}
    return AlterGroupConfig(group=group, set_values=set_values, unset_keys=unset, validate_only=validate_only)


def test_settings_are_set_and_taken_back_together(bench):
    bench.do(alter(paused="true", in_flight_max="5"))
    bench.do(alter(unset=("queue.paused", "queue.end.action"), in_flight_max="6"))
    assert bench.image.group_configs == {"jobs": {"queue.in.flight.max": "6"}}


def test_what_changes_nothing_is_not_written(bench):
    bench.do(alter(paused="true"))
    assert bench.step(alter(paused="true", unset=("queue.end.action",))).records == ()
    assert bench.step(alter(paused="false", validate_only=True)).records == ()


@pytest.mark.parametrize(
    ("request_", "error", "said"),
    [
        (alter(group="", paused="true"), InvalidGroupId, "must not be empty"),
        (alter(group="a\nb", paused="true"), InvalidGroupId, "characters"),
        (alter(pause="true"), InvalidConfig, "unknown group setting"),
        (alter(unset=("queue.pause",)), InvalidConfig, "unknown group setting"),
        (alter(paused="perhaps"), InvalidConfig, "true or false"),
        (alter(dead_letter_topic="__queue_state"), InvalidConfig, "reserved for an internal topic"),
        (alter(paused="true", unset=("queue.paused",)), InvalidRequest, "set and unset in the same request"),
    ],
)
def test_what_is_wrong_is_refused_and_changes_nothing(bench, request_, error, said):
    with pytest.raises(error, match=said) as caught:
        bench.do(request_)
    assert caught.value.definite
    assert bench.image.group_configs == {}


def test_a_setting_of_another_version_can_be_taken_back(bench):
    bench.do_records([GroupConfigRecord(group="jobs", key="of.tomorrow", value="1")])
    bench.do(alter(unset=("of.tomorrow",)))
    assert bench.image.group_configs == {}


def test_groups_with_settings_are_bounded(bench, monkeypatch):
    monkeypatch.setattr("logcluster.core.controller.groups.GROUPS_WITH_SETTINGS_MAX", 1)
    bench.do(alter(paused="true"))
    bench.do(alter(in_flight_max="5"))
    with pytest.raises(InvalidConfig, match=r"limit of .* is reached") as caught:
        bench.do(alter(group="more", paused="true"))
    assert "unset" in caught.value.hint

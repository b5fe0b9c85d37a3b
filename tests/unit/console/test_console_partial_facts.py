"""Pages and `top` do not present hidden facts as absent, partial ones as exact, or a dead leader as a live one."""

from __future__ import annotations

import re
from dataclasses import replace
from types import SimpleNamespace

import pytest
from support.snapshots import broker, snapshot, topic

from logcluster.apps.console.context import Outcome
from logcluster.apps.console.fields import Fields
from logcluster.apps.console.pages import brokers
from logcluster.apps.console.pages.groups.labels import trend_badge
from logcluster.apps.console.pages.groups.listing import groups
from logcluster.apps.console.pages.overview import overview
from logcluster.apps.console.pages.topics import creation, details
from logcluster.apps.console.pages.topics.partitions import contents_of
from logcluster.apps.console.pages.topics.topic_list import topics
from logcluster.apps.console.pages.transactions import transactions
from logcluster.apps.console.templating import Templates
from logcluster.apps.overview.history import History
from logcluster.apps.overview.monitor import Observation
from logcluster.apps.overview.scraped_metrics import parse_metrics
from logcluster.apps.overview.snapshot import GroupSnapshot, QueueSnapshot, Rights
from logcluster.apps.overview.view import compare_snapshots
from logcluster.cli.top.text import print_view, view_json
from logcluster.client.admin.lag import PartitionLag
from logcluster.client.metadata_cache import PartitionFacts, TopicFacts
from logcluster.model.errors import GroupAuthorizationFailed, RequestTimedOut, TopicAuthorizationFailed
from logcluster.model.moves import PartitionMove
from logcluster.runtime.scope import TaskScope

TEMPLATES = Templates()
MONITORING = Rights(sees_all=False, describes_settings=False)
LAG = PartitionLag(topic="orders", partition=0, committed=0, log_start_offset=0, end_offset=34, records=34, seconds=99)


class Seen:
    """A snapshot, as the pages and `top` show it. It is the context of the handlers."""

    def __init__(self, **fields):
        now = snapshot(5_000, **fields)
        self.view = view = compare_snapshots(snapshot(0, **fields), now)
        self.observation = Observation(time_ms=now.time_ms, snapshot=now, view=view, checks=view.checks)
        self.monitor = self.admin = self.client = self.visit = self
        self.history, self.query = History(), Fields()

    async def latest(self):
        return self.observation

    async def may(self, *_question):
        return self.observation.snapshot.rights.sees_all

    async def describe_topic(self, name):
        return self.observation.snapshot.topics[name]

    async def list_moves(self, _topics):
        return []

    async def node_status(self, _broker_id):
        return None

    async def describe_settings(self, **_filter):
        return None

    def queue_title(self, group):
        return group

    async def attempt(self, call, **_options):
        return Outcome(await call)

    def sections(self):
        return TaskScope("test")

    def render(self, name, **values):
        visit = SimpleNamespace(
            url=lambda *segments, **_query: "/" + "/".join(map(str, segments)), here=lambda **_query: "", theme="",
            query=self.query, section="", csrf_token="", options=SimpleNamespace(is_read_only=False),
            caller=SimpleNamespace(rights_apply=not self.view.sees_all, is_super=False, principal="mon"),
            request=SimpleNamespace(method="GET"), queue_title=str, queue_names={},
        )  # fmt: skip
        self.html = TEMPLATES.render(visit, name, {"notice": "", **values})
        return " ".join(re.sub(r"<[^>]+>", " ", self.html).split())

    def top(self, capsys):
        print_view(self.view, rows_max=10)
        return " ".join(capsys.readouterr().out.split())


def group(name, *lags, error=None):
    return GroupSnapshot(group=name, state="empty", member_count=0, at_ms=0, lags=lags or None, error=error)


async def test_counts_of_visible_replicas_say_so_and_unknown_moves_are_not_absent():
    seen = Seen(rights=MONITORING, topics=[], moves=None)
    text = await brokers.brokers(seen)
    assert "No replicas are moving" not in text
    assert "Leaders and replicas are counted only in topics that you may describe" in text
    assert "Of 0 replicas that you may describe" in await brokers.broker(seen, 1)
    assert "No replicas are moving" in await brokers.brokers(Seen(moves=()))


async def test_every_total_of_a_user_with_limited_rights_says_what_it_covers(capsys):
    seen = Seen(rights=MONITORING, topics=[], dead_letters=())
    text = await overview(seen)
    for label in ("Topics", "Stored", "Consumer lag", "Queued jobs", "Dead letters"):
        assert re.search(rf"{label} 0 (B )?Only (\w+ ){{1,2}}that you may", text), label
    assert "no groups that you may see" in (shown := seen.top(capsys))
    assert "cover only what you may see" in shown
    assert view_json(seen.view, rows_max=1)["sees_all"] is False
    everything = Seen(dead_letters=())
    assert "you may" not in await overview(everything) + everything.top(capsys)


async def test_partitions_whose_leader_does_not_respond_are_unavailable(capsys, monkeypatch):
    move = PartitionMove(original=(2,), target=(1,))
    moving = topic("big", leader=2, in_sync=(2,))
    moving = replace(moving, partitions=(replace(moving.partitions[0], move=move),))
    seen = Seen(brokers=[broker(1), broker(2, is_reachable=False)], topics=[moving, topic(), topic("x", leader=None)])

    async def no_reports(_ctx, facts):
        return contents_of(facts, ())

    monkeypatch.setattr(details, "contents", no_reports)
    assert "Unavailable 2 1 without a leader, 1 whose leader is not responding" in await brokers.brokers(seen)
    assert "Partitions are unavailable 1 of 3 have a leader that is not responding" in await overview(seen)
    assert re.search("big Unavailable .* orders Healthy .* x Offline", await topics(seen))
    text = await details.overview(seen, "big")
    assert "0 Unavailable" in text and "Moving" not in text
    assert "1 offline, 1 with an unreachable leader" in seen.top(capsys)
    counts = view_json(seen.view, rows_max=1)["partitions"]
    assert (counts["offline"], counts["leader_unreachable"]) == (1, 1)


def test_top_has_one_count_of_partitions_under_the_minimum(capsys):
    metrics = parse_metrics("logcluster_partitions_under_min_in_sync 0")
    seen = Seen(brokers=[broker(1, metrics=metrics)], topics=[topic(leader=None, in_sync=())])
    shown = seen.top(capsys)
    assert "1 partition under min.insync.replicas" in shown
    assert "1 offline, 1 under min.insync.replicas" in shown
    assert seen.view.partitions.under_min_in_sync == 0, "this field is what the leaders report"


async def test_top_and_the_console_agree_on_the_state_and_the_units_of_a_broker(capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "200")
    leaving = broker(1, metrics=parse_metrics(f"logcluster_log_directory_free_bytes {3 * 2**30}"))
    seen = Seen(brokers=[replace(leaving, facts=replace(leaving.facts, is_decommissioning=True)), broker(2)])
    text, shown = await brokers.broker(seen, 1), seen.top(capsys)
    assert "State Decommissioning" in text and "1* decommissioning" in shown
    assert "3.0 GiB" in text and "3.0 GiB" in shown


@pytest.mark.parametrize("missing", [{"records": None, "end_offset": None}, {"records": 0, "hidden_topic_count": 1}])
async def test_a_partial_lag_is_a_lower_bound_everywhere(capsys, missing):
    seen = Seen(groups=(group("billing", LAG, replace(LAG, partition=1, **missing)),))
    text = await overview(seen)
    assert "Consumer lag ≥ 34" in text and "billing Not running ≥ 34" in text
    assert "≥ 34" in await groups(seen)
    assert ">= 34" in seen.top(capsys)
    exact = Seen(groups=(group("billing", LAG),))
    assert not re.search("≥|>=", await overview(exact) + await groups(exact) + exact.top(capsys))


@pytest.mark.parametrize("denial", [GroupAuthorizationFailed("no"), TopicAuthorizationFailed("no")])
async def test_a_hidden_group_or_queue_has_no_link_and_is_not_called_unknown(capsys, denial):
    seen = Seen(
        rights=MONITORING,
        groups=(group("secret", error=denial), group("silent", error=RequestTimedOut("late"))),
        queues=(QueueSnapshot(group="jobs", topics=(), error=denial),),
    )
    for page in (groups, overview):
        text = await page(seen)
        assert "secret Hidden" in text and "silent Unknown" in text
        assert "/groups/secret" not in seen.html and "/groups/silent" in seen.html
    assert "jobs Hidden" in text and "/queues/jobs" not in seen.html
    assert "secret empty 0 hidden" in seen.top(capsys)


async def test_the_form_for_a_new_topic_names_the_permission_if_acls_apply():
    assert "You need the create permission" in await creation.form(Seen(rights=MONITORING))
    assert "You need" not in await creation.form(Seen())


async def test_the_overview_accounts_for_internal_partitions():
    seen = Seen(topics=[topic(), topic("__a"), topic("__b")])
    assert "Topics 1 1 partition, plus 2 internal" in await overview(seen)


def test_a_group_without_members_is_not_running_also_if_the_age_of_its_lag_is_hidden():
    (row,) = Seen(groups=(group("billing", replace(LAG, seconds=None)),)).view.groups
    assert trend_badge(row) == ("Not running", "warning")
    assert trend_badge(replace(row, members=1)) == ("Behind", "")


@pytest.mark.parametrize("leader_id", [1, None])
async def test_transactions_are_listed_in_part_only_with_a_notice(leader_id):
    partitions = (PartitionFacts(partition=0, leader_id=leader_id, leader_epoch=0),)
    state = TopicFacts(name="__transaction_state", topic_id=b"t", partitions=partitions)

    async def listed(*, allow_partial, **_options):
        assert allow_partial == (leader_id is None)
        return []

    async def list_topics(*, include_internal):
        return {state.name: state}

    seen = Seen()
    seen.transactions, seen.list_topics = SimpleNamespace(list=listed, prepared=listed), list_topics
    seen.clock = SimpleNamespace(now_ms=lambda: 0)
    assert ("__transaction_state-0 is offline" in await transactions(seen)) == (leader_id is None)

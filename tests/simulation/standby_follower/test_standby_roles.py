"""Clusters in an unexpected role: a demoted primary, and swapped arguments."""

import logging
from unittest.mock import AsyncMock

import pytest
from support.sim.backups import send
from support.sim.standby_pair import play

from logcluster.apps.standby import ClusterSource
from logcluster.apps.standby.source import Fetched, SourceCut
from logcluster.model import errors
from logcluster.model.rights import Acl, AclOperation, ResourceType


async def switched(east, west, *, is_emptied=False):
    await east.admin.create_topic("orders", partitions=1)
    await send(east.client, "orders", [b"a"])
    if is_emptied:
        await east.admin.delete_records({("orders", 0): 1})
    await west.follow_once(east)
    await west.promote(east)


@pytest.mark.parametrize("was_standby", [False, True])
def test_a_forced_promotion_reopens_a_demoted_primary_with_its_own_state(was_standby):
    async def script(demoted, primary):
        await switched(demoted, primary)
        if was_standby:
            await demoted.follow_once(primary)
            await demoted.promote(primary)
            demoted, primary = primary, demoted
        await demoted.admin.groups.alter_offsets("g", {("orders", 0): 1})
        status = await demoted.status()
        assert (status.state, status.source_id) == ("demoted", primary.client.cluster_id)
        assert "read-only" in status.problem.message
        with pytest.raises(errors.StandbyRefused, match="demoted"):
            await demoted.promote(primary)

        promotion = await demoted.promote()
        assert (promotion.topics, promotion.cut_time_ms) == (("orders",), None)
        await send(demoted.client, "orders", [b"b"])
        assert await demoted.committed("orders") == [b"a", b"b"]
        assert await demoted.offsets("g") == {("orders", 0): 1}
        assert (await demoted.status()).state == "promoted"
        with pytest.raises(errors.StandbyRefused, match="has been promoted") as refusal:
            await demoted.follow_once(primary)
        assert "only if" in refusal.value.hint

    play(script)


@pytest.mark.parametrize("way", ["planned", "forced", "reopened"])
def test_rights_and_settings_that_the_new_primary_has_deleted_do_not_return_on_the_way_back(way):
    kept, revoked, own = (
        Acl.allow(f"User:{name}", AclOperation.READ, ResourceType.TOPIC, "orders")
        for name in ("kept", "revoked", "own")
    )

    async def script(old, new):
        await old.admin.create_topic("orders", partitions=1)
        await old.admin.create_acls([kept, revoked])
        await old.admin.alter_group_config("g", {"queue.delivery.count.limit": 3})
        await new.follow_once(old)
        await new.promote(None if way == "forced" else old)
        if way == "reopened":
            await old.promote()
            old, new = new, old
        await old.admin.create_acls([own])
        await new.admin.delete_acls(principal=revoked.principal)
        await new.admin.alter_group_config("g", unset=["queue.delivery.count.limit"])
        await old.follow_once(new, recopy=[] if way == "planned" else ["*"])
        await old.promote(new)
        assert set(await old.admin.acls()) == {kept, own}
        assert (await old.admin.describe_group_config("g"))["queue.delivery.count.limit"].is_default

    play(script)


def test_a_primary_does_not_start_to_follow_an_empty_cluster():
    async def script(east, west):
        await east.admin.create_topic("orders", partitions=1)
        with pytest.raises(errors.StandbyRefused, match="the source has none"):
            await east.follow_once(west)
        assert "__standby_journal" not in await east.admin.list_topics(include_internal=True)

    play(script)


def test_the_way_back_is_open_to_a_cluster_that_was_promoted_without_topics():
    async def script(east, west):
        await east.follow_once(west)
        await east.promote()
        await switched(east, west)
        await send(west.client, "orders", [b"b"])
        await east.follow_once(west)
        assert await east.committed("orders") == [b"a", b"b"]

    play(script)


def test_recopying_names_the_topics_that_only_the_old_primary_has():
    async def script(east, west):
        await east.admin.create_topic("orders", partitions=1)
        await west.follow_once(east)
        await west.promote()
        await east.admin.create_topic("late", partitions=1)
        (warning,) = (await east.follow_once(west, recopy=["*"])).warnings
        assert "'late'" in warning and "kept" in warning

    play(script)


def test_a_failed_planned_promotion_says_that_the_follower_has_stopped(monkeypatch):
    async def refuse(*arguments, **options):
        raise errors.StandbyRefused("in use", hint="use `logcluster standby promote --force`")

    async def script(east, west):
        await west.follow_once(east)
        with pytest.raises(errors.StandbyRefused, match="the follower has stopped") as refusal:
            await west.promote(east)
        assert "standby follow" in refusal.value.hint and refusal.value.hint.count("--force") == 1

    monkeypatch.setattr(ClusterSource, "freeze", refuse)
    play(script)


@pytest.mark.parametrize("refusal", ["swapped", "own topic", "promoted before"])
def test_a_refused_first_follow_leaves_the_cluster_as_it_was(refusal):
    async def script(east, west):
        await east.admin.create_topic("orders", partitions=1)
        if refusal == "own topic":
            await west.admin.create_topic("orders", partitions=1)
        else:
            await west.follow_once(east)
        if refusal == "promoted before":
            await west.promote(east)
            await east.follow_once(west)
            east, west = west, east
            await east.admin.create_topic("new", partitions=1)
            await west.follow_once(east)
        before = await east.status()
        with pytest.raises((errors.StandbyRefused, errors.StandbyDiverged)):
            await east.follow_once(west, recopy=["other"])
        assert await east.status() == before
        assert before.state == "promoted" or "__standby_journal" not in await east.admin.list_topics(
            include_internal=True
        )

    play(script)


def test_one_copy_of_a_kafka_cluster_that_lists_no_topics_is_refused(monkeypatch):
    async def cut(self, write_section):
        return SourceCut("east", 0, (), is_consistent=False)

    async def script(east, west):
        with pytest.raises(errors.StandbyRefused, match="lists no topic"):
            await west.follow_once(east)
        assert (await west.status()).state == "none"

    monkeypatch.setattr(ClusterSource, "cut", cut)
    play(script)


@pytest.mark.parametrize("is_forced", [False, True])
def test_a_copy_that_is_no_longer_followed_stays_read_only_and_never_replaces_its_original(is_forced):
    async def script(east, west):
        for topic in ("orders", "left"):
            await east.admin.create_topic(topic, partitions=1)
            await send(east.client, topic, [b"a"])
        await west.follow_once(east)
        await send(east.client, "left", [b"b"])
        await west.follow_once(east, exclude=("left",))
        (warning,) = (await west.status()).warnings
        assert "'left' is no longer followed" in warning
        promotion = await west.promote(None if is_forced else east)
        assert promotion.topics == ("orders",)
        (warning,) = promotion.warnings
        assert "`logcluster topic alter left --unset standby.source`" in warning
        assert (await west.status()).state == "promoted"
        await send(west.client, "orders", [b"b"])
        with pytest.raises(errors.TopicReadOnly) as refusal:
            await send(west.client, "left", [b"refused"])
        assert "`logcluster topic alter left --unset standby.source`" in refusal.value.hint

        warnings = str((await east.follow_once(west, recopy=["*"])).warnings)
        assert "'left' is a stale copy" in warnings and "topics of the source are read-only" not in warnings
        await east.promote(west)
        assert await east.committed("left") == await east.committed("orders") == [b"a", b"b"]
        await west.admin.alter_topic("left", unset=["standby.source"])
        await west.world.sleep_ms(300)
        await send(west.client, "left", [b"c"])

    play(script)


@pytest.mark.parametrize("is_own", [False, True])
def test_recopying_deletes_a_topic_only_once(is_own, monkeypatch):
    deleted = []

    async def fetch(self, leader_id, wanted, *, wait_ms):
        assert len(deleted) < 5
        return [Fetched(one.partition, is_truncated=True) for one in wanted]

    async def script(east, west):
        await east.admin.create_topic("orders", partitions=1)
        await (west.admin.create_topic("orders", partitions=1) if is_own else west.follow_once(east))
        await send(east.client, "orders", [b"a"])
        monkeypatch.setattr(ClusterSource, "fetch", fetch)
        with pytest.raises(errors.StandbyDiverged) as refusal:
            await west.follow_once(east, recopy=["*"])
        assert "promote --force" in refusal.value.hint

    monkeypatch.setattr(
        logging.getLogger("logcluster.standby"), "warning", lambda text, *args: deleted.append(text % args)
    )
    play(script)
    (line,) = deleted
    assert line.startswith("deleted topic 'orders' of the standby, to copy it again: ")


def test_status_and_the_log_follow_a_problem_that_changes(monkeypatch):
    lines = []

    async def script(east, west):
        async with west.following(east):
            for error in (errors.TopicAuthorizationFailed("first"), errors.GroupAuthorizationFailed("second")):
                monkeypatch.setattr(ClusterSource, "cut", AsyncMock(side_effect=error))
                await west.world.sleep_ms(7_000)
                assert (await west.status()).problem.message == f"source: {error.message}"

    monkeypatch.setattr(logging.getLogger("logcluster.standby"), "warning", lambda _text, cause: lines.append(cause))
    play(script)
    assert lines == ["source: first", "source: second"]


def test_a_source_that_cannot_be_reached_at_the_start_leaves_no_request_in_doubt(monkeypatch):
    async def script(east, west):
        with pytest.raises(errors.Disconnected, match="source: down") as refusal:
            await west.follow_once(east)
        assert "waiting_for" in refusal.value.facts

    monkeypatch.setattr(ClusterSource, "cluster_id", AsyncMock(side_effect=errors.Disconnected("down")))
    play(script)


@pytest.mark.parametrize("is_emptied", [False, True])
def test_the_way_back_copies_a_topic_that_was_created_again_from_its_start(is_emptied):
    async def script(east, west):
        await switched(east, west, is_emptied=is_emptied)
        await west.admin.delete_topic("orders")
        await west.admin.create_topic("orders", partitions=1)
        for value in (b"b", b"c"):
            await send(west.client, "orders", [value])
        await east.follow_once(west)
        await east.promote(west)
        assert await east.committed("orders") == [b"b", b"c"]

    play(script)


@pytest.mark.parametrize("has_journal", [False, True])
def test_the_way_back_continues_an_emptied_log_only_if_the_source_recorded_it_as_its_original(has_journal):
    async def script(east, west):
        await switched(east, west, is_emptied=True)
        await send(west.client, "orders", [b"b"])
        topic_id = (await east.admin.list_topics())["orders"].topic_id
        if not has_journal:
            await west.admin.delete_topic("__standby_journal")
            with pytest.raises(errors.StandbyDiverged, match="no record to compare"):
                await east.follow_once(west)
        await east.follow_once(west, recopy=["orders"])
        assert await east.committed("orders") == [b"b"]
        assert ((await east.admin.list_topics())["orders"].topic_id == topic_id) == has_journal

    play(script)


def test_the_way_back_from_a_forced_promotion_keeps_records_that_only_the_old_primary_has():
    async def script(east, west):
        await east.admin.create_topic("orders", partitions=1)
        await west.follow_once(east)
        await send(east.client, "orders", [b"a"])
        await east.admin.alter_topic("orders", {"standby.source": "west"})  # as an abandoned switch leaves it
        await west.promote()
        await west.admin.delete_topic("orders")
        await west.admin.create_topic("orders", partitions=1)
        await send(west.client, "orders", [b"b"])
        with pytest.raises(errors.StandbyDiverged):
            await east.follow_once(west)
        assert await east.committed("orders") == [b"a"]

    play(script)

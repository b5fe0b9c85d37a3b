"""Clusters in an unexpected role: a demoted primary, and swapped arguments."""

import pytest
from support.sim.backups import send
from support.sim.standby_pair import play

from logcluster.apps.standby import ClusterSource
from logcluster.model import errors
from logcluster.model.rights import Acl, AclOperation, ResourceType


async def switched(east, west):
    await east.admin.create_topic("orders", partitions=1)
    await send(east.client, "orders", [b"a"])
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
        raise errors.StandbyRefused("in use")

    async def script(east, west):
        await west.follow_once(east)
        with pytest.raises(errors.StandbyRefused, match="the follower has stopped") as refusal:
            await west.promote(east)
        assert "standby follow" in refusal.value.hint

    monkeypatch.setattr(ClusterSource, "freeze", refuse)
    play(script)

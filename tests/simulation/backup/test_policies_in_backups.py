"""Neither a restore nor a promotion lets AMQP policies drop messages that the source would have kept."""

import json
import shlex
from dataclasses import replace

import pytest
from support.sim import standby_pair
from support.sim.backup_scene import MemoryStore
from support.sim.teams import with_teams

from logcluster.apps.backup import create_backup, restore_backup
from logcluster.apps.backup.policy_checks import check_policies
from logcluster.apps.backup.state.definitions import save_definitions
from logcluster.client.admin.routing import RoutingAdmin
from logcluster.core.catalog.policies import with_policy
from logcluster.model.errors import BackupRefused, PreconditionFailed, StandbyRefused
from logcluster.model.routing.entries import AppliedPolicy, Definitions, NamedQueue, Policy

TOPICS = ["amqp.jobs", "amqp.dead"]
FULL = Policy(name="full", pattern="dead", definition={"max-length": 1, "overflow": "reject-publish"})
MOVE = Policy(
    name="move",
    pattern="jobs",
    definition={"max-length": 0, "dead-letter-exchange": "", "dead-letter-routing-key": "dead"},
)
CAP = Policy(name="cap", pattern="jobs", priority=7, definition={"max-length": 2})


async def fill(side):
    for name in ("dead", "jobs"):
        await side.admin.routing.declare_queue(NamedQueue(name=name))
    for _ in range(5):
        await side.admin.routing.publish("", "jobs", b"x")


async def depths(side, after_ms=8_000):
    await side.world.sleep_ms(after_ms)
    return [one.ready_count for one in await side.admin.routing.count([NamedQueue(name=n) for n in ("jobs", "dead")])]


async def owe(side, *, keeps_policy=False):
    for policy in (FULL, MOVE):
        await side.admin.routing.set_policy(policy)
    assert await depths(side, 2_000) == [0, 1]
    if not keeps_policy:
        await side.admin.routing.delete_policy(MOVE.name)


async def check_letters_arrive(side):
    await side.world.sleep_ms(3_000)
    await side.admin.routing.delete_policy(FULL.name)
    assert await depths(side) == [0, 5]


async def queues_of(side):
    return (await side.admin.routing.definitions()).queues


async def backup_of(side):
    await create_backup(side.client, store := MemoryStore())
    return store


async def switch(old, new):
    await new.follow_once(old)
    await new.promote(old)


@pytest.mark.parametrize("way", ["whole", "partial", "switch", "failback"])
def test_letters_reach_the_exchange_of_a_deleted_policy(way):
    async def script(east, west):
        await fill(east)
        if way == "failback":
            await switch(east, west)
            east, west = west, east
        await owe(east)
        if way in ("whole", "partial"):
            await restore_backup(west.client, await backup_of(east), topics=TOPICS if way == "partial" else None)
        else:
            await switch(east, west)
        await check_letters_arrive(west)
        found = await west.admin.routing.definitions()
        assert (found.policies, {one.options.dead_letter_exchange for one in found.queues}) == ((), {None})

    standby_pair.play(script)


@pytest.mark.parametrize("way", ["whole", "partial", "standby"])
def test_letters_that_are_owed_at_the_cut_keep_an_exchange_that_is_removed_after_it(way, monkeypatch):
    async def script(east, west):
        await fill(east)
        await owe(east)

        async def save_late(*arguments, **options):
            if (await east.admin.routing.definitions()).policies:
                await east.admin.routing.delete_policy(FULL.name)
                assert await depths(east, 4_000) == [0, 5]
                assert not any(one.options.dead_letter_exchange == "" for one in await queues_of(east))
            return await save_definitions(*arguments, **options)

        for module in ("backup.create", "standby.cluster_source"):
            monkeypatch.setattr(f"logcluster.apps.{module}.save_definitions", save_late)
        if way == "standby":
            await west.follow_once(east)
            await west.promote()
        else:
            await restore_backup(west.client, await backup_of(east), topics=TOPICS if way == "partial" else None)
        assert await depths(west) == [0, 5]
        assert {one.options.dead_letter_exchange for one in await queues_of(west)} == {None}

    standby_pair.play(script)


@pytest.mark.parametrize(("is_operator", "topics"), [(False, None), (True, TOPICS)])
def test_a_stricter_policy_refuses_a_restore_until_the_hint_is_followed(is_operator, topics):
    async def script(east, west):
        await fill(east)
        store, routing = await backup_of(east), west.admin.routing
        await routing.set_policy(replace(CAP, is_operator=is_operator, definition={"max-length": 5}))
        assert "other limits" in str((await restore_backup(west.client, store, topics=topics, dry_run=True)).warnings)
        await routing.set_policy(replace(CAP, is_operator=is_operator))
        with pytest.raises(BackupRefused, match=r"nothing was restored.*max-length") as refusal:
            await restore_backup(west.client, store, topics=topics)
        assert not await west.admin.list_topics()
        for command in refusal.value.hint.split("`")[1::2]:
            name, pattern, definition, _, priority, *rest = shlex.split(command)[4:]
            hinted = Policy(name=name, pattern=pattern, definition=json.loads(definition), priority=int(priority))
            await routing.set_policy(replace(hinted, is_operator="--operator" in rest))
        await restore_backup(west.client, store, topics=topics)
        assert await depths(west, 2_000) == [5, 0]

    standby_pair.play(script)


async def may_not(_client):
    return False


@pytest.mark.parametrize("keeps_policy", [False, True])
def test_a_restore_stops_if_a_needed_policy_cannot_be_stored(keeps_policy, monkeypatch):
    async def refuse(*_, **__):
        raise PreconditionFailed("the catalog is full")

    async def script(east, west):
        await fill(east)
        await owe(east, keeps_policy=keeps_policy)
        store = await backup_of(east)
        with monkeypatch.context() as patch:
            patch.setattr("logcluster.apps.backup.policy_checks._may_set_policies", may_not)
            with pytest.raises(BackupRefused, match=r"nothing was restored.*may not set policies"):
                await restore_backup(west.client, store)
        assert not await west.admin.list_topics()
        with monkeypatch.context() as patch:
            patch.setattr(RoutingAdmin, "change_policies", refuse)
            with pytest.raises(BackupRefused, match=r"stay closed.*catalog is full"):
                await restore_backup(west.client, store)
        await restore_backup(west.client, store)
        await check_letters_arrive(west)

    standby_pair.play(script)


@pytest.mark.parametrize("is_stricter", [False, True])
def test_a_forced_promotion_keeps_the_settings_that_messages_depend_on(is_stricter):
    async def script(east, west):
        await fill(east)
        await west.admin.routing.declare_queue(NamedQueue(name="jobs.own"))
        if is_stricter:
            await west.admin.routing.change_policies([CAP, replace(CAP, is_operator=True)])
        else:
            await owe(east, keeps_policy=True)
        await west.follow_once(east, topics=tuple(TOPICS))
        with pytest.raises(StandbyRefused, match="policies"):
            await west.promote(east)
        promotion = await west.promote()
        if is_stricter:
            assert await depths(west, 2_000) == [5, 0]
        else:
            await check_letters_arrive(west)
        assert "restored-jobs" in str(promotion.warnings)
        (own,) = (one for one in (await west.admin.routing.definitions()).queues if one.name == "jobs.own")
        assert own.options.length_max == (2 if is_stricter else None)

    standby_pair.play(script)


def test_a_planned_promotion_needs_a_standby_that_can_store_the_policies(monkeypatch):
    async def script(east, west):
        await fill(east)
        await east.admin.routing.set_policy(MOVE)
        with pytest.raises(StandbyRefused, match="may not set policies"):
            await switch(east, west)

    monkeypatch.setattr("logcluster.apps.backup.policy_checks._may_set_policies", may_not)
    standby_pair.play(script)


@with_teams()
async def test_a_user_who_may_not_set_policies_is_refused_in_time(teams):
    queue = with_policy(NamedQueue(name="jobs"), AppliedPolicy(name=MOVE.name, definition=MOVE.definition))
    with pytest.raises(BackupRefused, match="may not set policies"):
        await check_policies(teams.ann, Definitions(queues=(queue,), policies=(MOVE,)), 1)

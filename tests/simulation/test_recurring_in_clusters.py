"""Recurring schedules through the client of a whole cluster: errors, rights, quotas, retries and backups."""

import asyncio

import pytest
from judged_broker import JudgedBroker, context_of, message_of, user
from support.sim.backup_scene import MemoryStore, read, settings
from support.sim.backups import play

from logcluster.apps.backup import create_backup, restore_backup
from logcluster.broker.coordinators.schedules import recurring_host
from logcluster.broker.forwarding import Forwarder
from logcluster.client import coordinators
from logcluster.core.metadata.records import AclRecord, UserRecord
from logcluster.model import errors
from logcluster.model.rights import STORAGE_BYTES, Acl, AclOperation, QuotaKey, ResourceType, User
from logcluster.wire.gen.logcluster.v1 import schedules_pb2 as pb

DAY_MS = 86_400_000
SERVICE = "/logcluster.v1.ScheduleService/"


def play_with_topic(script):
    async def prepared(world, client):
        await client.admin.create_topic("t", partitions=2)
        return await script(world, client, client.admin.schedules)

    return play(prepared, settings={**settings(3), "node.clock_jump_grace_ms": 0})


async def occurrences(client, topic="t"):
    return [int(dict(record.headers)["logcluster.occurrence_ms"]) for record in await read(client, topic)]


def test_looking_does_not_create_the_internal_topic():
    async def script(world, client, schedules):
        assert await schedules.count("t") == {0: 0, 1: 0}
        assert [record async for record in schedules.list("t")] == []
        assert (await schedules.upcoming("t")).count == 0
        assert await schedules.list_recurring() == []
        for call in (schedules.describe_recurring, schedules.delete):
            with pytest.raises(errors.ScheduleNotFound, match="'s' does not exist"):
                await call("s")
        assert world.nodes[0].node.loader.image.topic_by_name("__timers") is None

    play_with_topic(script)


def test_bad_arguments_are_refused_at_once_and_lists_are_complete(monkeypatch):
    monkeypatch.setattr(recurring_host, "PAGE_COUNT_MAX", 2)
    cases = [
        ({"name": "a/b"}, errors.InvalidRequest, "not a valid schedule name"),
        ({"name": ""}, errors.InvalidRequest, "not a valid schedule name"),
        ({"cron": "0 0 31 4 *"}, errors.InvalidRequest, "never fires"),
        ({"cron": "\ud83d"}, errors.InvalidRequest, "UTF-8"),
        ({"timezone": "../UTC"}, errors.InvalidRequest, "unknown time zone"),
        ({"topic": "absent"}, errors.UnknownTopicOrPartition, "absent"),
        ({"topic": "__timers"}, errors.InvalidTopic, "internal"),
        ({"value": {}}, errors.InvalidRequest, "not dict"),
        ({"value": bytes(10**7)}, errors.MessageTooLarge, "16384"),
        ({"headers": "ab"}, errors.InvalidRequest, "pairs"),
        ({"missed": "some"}, errors.InvalidRequest, "'latest', 'all' or 'skip'"),
    ]

    async def script(world, client, schedules):
        await client.admin.create_topic("u", partitions=1)
        for name in "ecadb":
            created = await schedules.create(name, cron="@daily", topic="u" if name == "c" else "t", value=None)
        assert created == await schedules.describe_recurring("b")
        assert (created.record.value, created.last_fired_ms, len(created.next_times_ms)) == (None, None, 5)
        for change, error, message in cases:
            began_ms = world.now_ms
            with pytest.raises(error, match=message):
                await schedules.create(**{"name": "s", "cron": "@daily", "topic": "t", **change})
            assert world.now_ms - began_ms < 2_000
        assert [one.name for one in await schedules.list_recurring()] == list("abcde")
        assert [one.name for one in await schedules.list_recurring("u")] == ["c"]

    play_with_topic(script)


def test_a_schedule_fires_after_its_partition_has_forgotten_its_producer():
    async def script(world, client, schedules):
        times = (await schedules.create("s", cron="@monthly", topic="t")).next_times_ms[:3]
        clock = world.nodes[0].process.clock
        for time_ms in times:
            clock.skew_ms += time_ms - clock.now_ms() - 2_000
            await world.sleep_ms(5_000)
            replicas = [one.replica for one in world.nodes[0].node.replicas.partitions if one.topic == "t"]
            assert sum(one.producers.expire(clock.now_ms() + DAY_MS, expiration_ms=1) for one in replicas) == 1
        assert await occurrences(client) == list(times)

    play_with_topic(script)


@pytest.mark.parametrize("is_deleted", [False, True])
def test_a_retry_after_a_lost_response_does_not_undo_a_deletion(monkeypatch, is_deleted):
    async def script(_world, _client, schedules):
        real_call = coordinators.call

        async def losing_call(method, request, **options):
            response = await real_call(method, request, **options)
            if isinstance(request, pb.CreateRecurringScheduleRequest):
                monkeypatch.undo()
                if is_deleted:
                    await schedules.delete("s")
                raise errors.RequestTimedOut("lost")
            return response

        monkeypatch.setattr(coordinators, "call", losing_call)
        if is_deleted:
            with pytest.raises(errors.RequestTimedOut, match="unknown whether the schedule was created"):
                await schedules.create("s", cron="@daily", topic="t")
        else:
            await schedules.create("s", cron="@daily", topic="t")
        assert len(await schedules.list_recurring()) == (not is_deleted)

    play_with_topic(script)


def test_schedules_fill_a_storage_quota_but_can_be_declared_again():
    async def script(world, client, schedules):
        await client.admin.set_quotas({QuotaKey(topic_prefix="t"): {STORAGE_BYTES: 10_000}})
        await schedules.create("a", cron="@yearly", topic="t", value=bytes(11_000))
        await world.sleep_ms(3_000)
        with pytest.raises(errors.StorageQuotaExceeded):
            await schedules.create("b", cron="@yearly", topic="t")
        await schedules.create("a", cron="@yearly", topic="t", value=bytes(11_000))

    play_with_topic(script)


def test_a_schedule_is_protected_by_the_rights_on_its_own_topic():
    async def script(world, client, schedules):
        await client.admin.create_topic("salaries", partitions=1)
        await schedules.create("payday", cron="@monthly", topic="salaries", value="secret")
        await schedules.create("mine", cron="@monthly", topic="t", value="secret")
        broker, ann = JudgedBroker(world.nodes[0].node), user("ann")
        writing = Acl.allow("User:ann", AclOperation.WRITE, ResourceType.TOPIC, "t")
        broker.publish([UserRecord(user=User(name="root", is_super=True)), AclRecord(acl=writing)])
        _, own = await broker.call(SERVICE + "DescribeRecurringSchedule", ann, name="mine", with_record=True)
        assert own.schedule.topic == "t" and not own.schedule.HasField("record")
        _, seen = await broker.call(
            SERVICE + "DescribeRecurringSchedule", user("root"), name="payday", with_record=True
        )
        assert seen.schedule.record.value == b"secret"
        replacing = {"cron": "@daily", "topic": "t", "replace": True}
        replacing |= {"version": seen.version, "read_at_ms": seen.read_at_ms}
        for method, fields in (("Create", replacing), ("Describe", {}), ("Delete", {})):
            path = f"{SERVICE}{method}RecurringSchedule"
            request = message_of(path, name="payday", **fields)
            with pytest.raises(errors.TopicAuthorizationFailed) as caught:
                await broker.lane._registered[path].unary_unary(request, context_of(ann, is_passed_on=False))
            assert "salaries" not in f"{caught.value} {caught.value.facts}"

    play_with_topic(script)


@pytest.mark.parametrize("flight", ["none", "arrived", "not arrived"])
def test_a_restored_schedule_continues_without_a_gap_or_a_duplicate(monkeypatch, flight):
    store = MemoryStore()
    real_send = Forwarder.send

    async def hanging_send(*arguments, **options):
        if flight == "arrived":
            await real_send(*arguments, **options)
        await asyncio.Event().wait()

    async def back_up(world, client, schedules):
        created = await schedules.create("s", cron="* * * * * *", topic="t", value="v", missed="all")
        await schedules.create("gone", cron="@daily", topic="t")
        await schedules.delete("gone")
        await world.sleep_ms(2_000)
        if flight != "none":
            monkeypatch.setattr(Forwarder, "send", hanging_send)
        await world.sleep_ms(2_000)
        await create_backup(client, store)
        return created.next_times_ms[0], world.nodes[0].process.clock.now_ms()

    first_ms, cut_ms = play_with_topic(back_up)
    monkeypatch.undo()

    async def restore(world, client):
        await world.sleep_ms(max(0, cut_ms - world.nodes[0].process.clock.now_ms()))
        assert (await restore_backup(client, store)).counts["schedules"] == 1
        await world.sleep_ms(8_000)
        (schedule,) = await client.admin.schedules.list_recurring()
        written = await occurrences(client)
        assert written == list(range(first_ms, written[-1] + 1, 1_000)) and written[-1] > cut_ms
        assert schedule.fired_count == written.index(schedule.last_fired_ms) + 1
        copy = await restore_backup(client, store, topics={"t": "copy"})
        assert any("'s' is not restored" in warning for warning in copy.warnings)
        assert (await client.admin.schedules.describe_recurring("s")).topic == "t"

    play(restore, seed=2, settings=settings(2))

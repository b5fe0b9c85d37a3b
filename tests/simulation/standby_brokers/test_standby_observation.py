"""What operators and backups see of a standby."""

import re

import pytest
from support.sim.backup_scene import MemoryStore
from support.sim.backups import send
from support.sim.standby_pair import play

from logcluster.apps.backup import create_backup, restore_backup
from logcluster.apps.standby.checking import check_standby
from logcluster.apps.standby.values import Problem, Status
from logcluster.model.errors import BackupRefused


async def gauges(side):
    (node,) = side.world.nodes.values()
    page = (await node.process.spawn(node.node.metrics.answer(), name="scrape"))[2].decode()
    found = re.findall(r"^logcluster_(partitions_standby|standby_\w+) (\S+)$", page, re.MULTILINE)
    return {name: float(value) for name, value in found}


def test_the_brokers_report_the_lag_of_a_standby_also_when_its_follower_is_dead():
    async def script(primary, standby):
        await primary.admin.create_topic("t", partitions=2)
        assert await gauges(standby) == {"partitions_standby": 0}
        process, _ = standby.start_follower(primary)
        await standby.caught_up()
        found = await gauges(standby)
        assert found["partitions_standby"] == 2
        assert found["standby_report_age_seconds"] <= found["standby_lag_seconds"] < 5
        process.kill()
        await standby.world.sleep_ms(100_000)
        found = await gauges(standby)
        assert 100 <= found["standby_report_age_seconds"] <= found["standby_lag_seconds"] < 105
        await standby.promote()
        found = await gauges(standby)
        assert (found["partitions_standby"], "standby_lag_seconds" in found) == (0, False)

    play(script)


def test_the_backup_of_a_standby_warns_and_restores_writable_topics():
    async def script(primary, standby):
        await primary.admin.create_topic("t", partitions=1)
        await send(primary.client, "t", [b"copied"])
        await standby.follow_once(primary)
        assert (await standby.admin.list_topics())["t"].is_read_only
        store = MemoryStore()
        (warning,) = (await create_backup(standby.client, store)).warnings
        assert "topics of a standby" in warning
        with pytest.raises(BackupRefused, match="topics of a standby"):
            await restore_backup(primary.client, store, topics={"t": "restored"})
        await restore_backup(primary.client, store, topics={"t": "restored"}, allow_loss=True)
        await send(primary.client, "restored", [b"new"])
        assert await primary.committed("restored") == [b"copied", b"new"]

    play(script)


@pytest.mark.parametrize(
    ("status", "verdict", "found"),
    [
        (Status(state="following", source_id="east", lag_ms=400), "ok", "0.4 s behind cluster east"),
        (Status(state="following", lag_ms=60_001), "warning", "60.0 s behind"),
        (Status(state="copying"), "warning", "first copy"),
        (
            Status(state="stopped", lag_ms=1, problem=Problem(kind="follower_stopped", message="dead")),
            "warning",
            "dead",
        ),
        (Status(state="promoting"), "ok", "promotion"),
        (Status(state="none"), "warning", "no follower updates 3 read-only topics"),
        (Status(state="promoted"), "warning", "no follower updates"),
    ],
)
def test_the_check_of_a_standby(status, verdict, found):
    check = check_standby(status, 3)
    assert (check.status.value, found in check.found, bool(check.next_step)) == (verdict, True, verdict != "ok")

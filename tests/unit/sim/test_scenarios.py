"""Every scripted history passes with its safeguard, and shows the damage it is about without."""

from __future__ import annotations

import re
from dataclasses import replace

import pytest

from logcluster_sim.backup.workload import ANOMALIES as BACKUP_ANOMALIES
from logcluster_sim.check.mqtt_book import ANOMALIES as MQTT_ANOMALIES
from logcluster_sim.invariants import INVARIANTS
from logcluster_sim.scenarios import OFF_SCRIPT, SCENARIOS, Scenario
from logcluster_sim.scenarios.power import Loss
from logcluster_sim.scenarios.stage import OffScript, Stage, StageOptions
from logcluster_sim.standby.book import ANOMALIES as COPY_ANOMALIES
from logcluster_sim.workload.group_ledger import ANOMALIES as GROUP_ANOMALIES
from logcluster_sim.workload.routing.book import ANOMALIES as ROUTING_ANOMALIES


@pytest.mark.parametrize("name", SCENARIOS)
def test_nothing_is_found_with_the_safeguard(name: str) -> None:
    assert [str(finding) for finding in SCENARIOS[name].run(ablated=False)] == []


@pytest.mark.medium
@pytest.mark.parametrize("name", SCENARIOS)
def test_the_damage_is_found_without_the_safeguard(name: str) -> None:
    scenario = SCENARIOS[name]
    found = [finding.name for finding in scenario.run(ablated=True)]
    assert scenario.expected & set(found), f"expected one of {sorted(scenario.expected)}, found {found}"


def test_scenarios_are_listed_by_name() -> None:
    assert len(SCENARIOS) >= 30
    for name, scenario in SCENARIOS.items():
        assert scenario.name == name


@pytest.mark.parametrize("name", SCENARIOS)
def test_description_is_whole(name: str) -> None:
    scenario = SCENARIOS[name]
    assert re.fullmatch(r"[a-z0-9]+(-[a-z0-9]+)+", name)
    for text in (scenario.title, scenario.source, scenario.safeguard):
        assert text and not text.endswith(".")
    assert scenario.safeguard[0].islower() and scenario.title[0].isupper() | scenario.title.startswith("fsync")


def test_a_scenario_repeats_itself() -> None:
    scenario = next(iter(SCENARIOS.values()))
    assert scenario.run(ablated=True) == scenario.run(ablated=True)


# -- the stage itself -------------------------------------------------------------------------------------------------


def scenario_of(play: object) -> Scenario:
    return Scenario(
        name="made-up",
        title="",
        source="",
        safeguard="",
        ablation="fsync-before-ack",
        expected=frozenset(),
        play=play,  # type: ignore[arg-type]
    )


def test_a_story_that_cannot_be_told_is_a_finding_only_with_the_safeguard() -> None:
    async def waits_in_vain(stage: Stage) -> None:
        await stage.wait_until(lambda: False, "what never comes", timeout_ms=50)

    scenario = scenario_of(waits_in_vain)
    assert [finding.name for finding in scenario.run(ablated=False)] == [OFF_SCRIPT]
    assert scenario.run(ablated=True) == []


def test_what_the_script_expects_is_found_when_it_is_not_so() -> None:
    async def expects(stage: Stage) -> None:
        stage.expect(True, "never-found", "")
        stage.expect(False, "one-thing", "is not so")

    assert [finding.name for finding in scenario_of(expects).run(ablated=False)] == ["one-thing"]


@pytest.mark.parametrize(
    ("loses", "left"),
    [
        ("all", b"synced" + bytes(1_018)),
        ("first", b"synced" + bytes(506) + b"b" * 512),
        ("torn", b"a" * 512 + bytes(512)),
    ],
)
def test_a_power_loss_on_stage_takes_what_it_is_told(loses: Loss, left: bytes) -> None:
    seen: dict[str, object] = {}

    async def script(stage: Stage) -> None:
        disk = stage.machine(0).disk
        disk.make_dir("/elsewhere")
        disk.sync_dir("/")
        file = disk.open("/elsewhere/kept", create=True)
        disk.sync_dir("/elsewhere")
        file.preallocate(1_024)
        file.write_at(0, b"synced")
        file.sync()
        if loses == "torn":
            file.write_at(0, b"a" * 1_024)
        else:
            file.write_at(0, b"a" * 512)
            file.write_at(512, b"b" * 512)
        disk.open("/elsewhere/late", create=True)
        stage.power_off(0, loses=loses)
        seen["content"] = disk.content("/elsewhere/kept")
        seen["names"] = disk.list("/elsewhere")

    assert scenario_of(script).run(ablated=False) == []
    assert seen["content"] == left
    assert seen["names"] == (["kept"] if loses == "all" else ["kept", "late"])


def test_a_node_dies_at_a_failpoint_and_stays_down() -> None:
    async def script(stage: Stage) -> None:
        await stage.create_topic("orders", stage.others())
        writer = await stage.writer()
        follower = stage.others(stage.controller(), 0)[0]
        stage.crash_at(follower, "replication.follower.after_append")
        await stage.send(writer, "orders")
        await stage.sleep(1_000)
        assert stage.machine(follower).state == "down"
        with pytest.raises(OffScript):
            stage.replica(follower, "orders")

    assert scenario_of(script).run(ablated=False) == []


def test_a_topic_of_an_old_name_is_another_one_in_the_history() -> None:
    async def script(stage: Stage) -> None:
        for round_number in range(2):
            await stage.create_topic("orders", stage.others())
            writer = await stage.writer(f"writer{round_number}")
            await stage.send(writer, "orders", 2)
            writer.kill()
            if round_number == 0:
                await stage.delete_topic("orders")

    assert scenario_of(script).run(ablated=False) == []


def test_an_absent_broker_brings_back_nothing_of_a_recreated_topic() -> None:
    async def script(stage: Stage) -> None:
        leader, absent = stage.others(stage.controller())
        await stage.create_topic("orders", [leader, absent])
        writer = await stage.writer("before")
        await stage.send(writer, "orders", 5)
        writer.kill()
        stage.crash(absent)
        await stage.delete_topic("orders")
        await stage.create_topic("orders", [leader, absent], absent=[absent], min_insync_replicas=1)
        again = await stage.writer("after")
        await stage.send(again, "orders", 2)
        await stage.running(absent)
        await stage.wait_until(lambda: len(stage.in_sync("orders")) == 2, "the other replica is in sync")
        stage.crash(leader)
        await stage.wait_until(lambda: stage.leader_of("orders") == absent, "the other replica is the leader")
        await stage.send(again, "orders")

    assert scenario_of(script).run(ablated=False) == []


def test_a_reader_on_stage_reads_and_asks_for_the_end() -> None:
    async def script(stage: Stage) -> None:
        await stage.create_topic("orders", stage.others())
        writer = await stage.writer()
        reader = await stage.reader("reader", "orders")
        sent = await stage.send(writer, "orders", 3)
        assert [record.offset for record in await reader.poll(3)] == [record.offset for record in sent]
        assert await reader.latest() == 3

    assert scenario_of(script).run(ablated=False) == []


def test_a_cut_holds_both_directions_and_a_hold_one() -> None:
    async def script(stage: Stage) -> None:
        stage.cut(0, 1)
        stage.hold(1, 2)
        assert stage.link(0, 1).is_cut and stage.link(1, 0).is_cut
        assert stage.link(1, 2).is_cut and not stage.link(2, 1).is_cut
        stage.join(0, 1)
        stage.release(1, 2)
        assert not any(stage.link(source, target).is_cut for source, target in ((0, 1), (1, 0), (1, 2)))

    assert scenario_of(script).run(ablated=False) == []


def test_the_stage_says_who_leads_and_who_is_elsewhere() -> None:
    async def script(stage: Stage) -> None:
        await stage.create_topic("orders", [2, 0])
        assert stage.leader_of("orders") == 2
        assert stage.in_sync("orders") == (0, 2)
        assert stage.others(2) == [0, 1]
        assert stage.controller() in stage.others()
        with pytest.raises(OffScript):
            stage.replica(1, "orders")
        with pytest.raises(OffScript):
            stage.partition("invoices")

    assert scenario_of(script).run(ablated=False) == []


def test_a_lost_record_is_found_on_stage() -> None:
    async def script(stage: Stage) -> None:
        await stage.create_topic("orders", stage.others())
        writer = await stage.writer()
        await stage.send(writer, "orders")
        record = writer.send("orders")
        await stage.acked([record])
        stage.ledger.sent.pop(record.value)
        operation = writer.voice.invoke("send", ["orders-0", None, "never-sent"], acks="all", idempotent=True)
        writer.voice.ok(operation, ["orders-0", 0, "never-sent"])

    assert "lost-write" in {finding.name for finding in scenario_of(script).run(ablated=False)}


def test_a_settings_key_of_the_options_counts() -> None:
    async def script(stage: Stage) -> None:
        assert stage.world.options.settings["broker.session_timeout_ms"] == 777

    options = StageOptions(settings={"broker.session_timeout_ms": 777})
    assert replace(scenario_of(script), options=options).run(ablated=False) == []


def test_every_expected_name_can_be_found() -> None:
    from logcluster_sim.check.checker import rules

    of_stage = {
        "broker-locked-out",
        "no-convergence",
        "partition-not-writable",
        "partition-not-readable",
        "retention-stopped",
    }
    of_stage |= {"partial-transaction", "unexpected-error"}
    for name, scenario in SCENARIOS.items():
        assert scenario.expected, name
        own = {found for found in scenario.expected if found.startswith("script-")}
        of_workloads = {*GROUP_ANOMALIES, *ROUTING_ANOMALIES, *COPY_ANOMALIES, *BACKUP_ANOMALIES, *MQTT_ANOMALIES}
        assert scenario.expected - own <= {*INVARIANTS, *rules(), *of_workloads, *of_stage}, name

"""`logcluster broker`, `partition` and `cluster`: brokers, partition leadership and cluster health."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Annotated, Final

import typer

from logcluster.cli.admin import balance, drain, moves, quorum, topic_tiering, upgrade
from logcluster.cli.command import CommandFailed, ExitCode, command, new_group
from logcluster.cli.connection import client_within, move_columns, partition_row
from logcluster.cli.global_options import Settings
from logcluster.cli.machines import commands as machines
from logcluster.cli.output import done, note, print_facts, print_json, print_rows
from logcluster.cli.terminal import echo
from logcluster.model.ids import Endpoint

if TYPE_CHECKING:
    from logcluster.client.client import Client
    from logcluster.client.metadata_cache import BrokerFacts
    from logcluster.wire.gen.logcluster.v1.metadata_pb2 import GetNodeStatusResponse

brokers = new_group("Inspect, drain and remove brokers.")
drain.register(brokers)
partitions = new_group("List and move partitions, and elect their leaders.")
clusters = new_group("Set up, check, rebalance, upgrade, and manage the quorum.")
machines.register(clusters)
upgrade.register(clusters)
balance.register(brokers, clusters)
clusters.add_typer(quorum.app, name="quorum")

STALLS_TIMEOUT_MS: Final = 3_000
STALE: Final = "the reporting broker has lost contact with the controller, so its view may be outdated"
POLL_MS: Final = 100
BrokerArgument = Annotated[int, typer.Argument(metavar="ID", help="Broker id.")]


def _broker_row(facts: BrokerFacts) -> dict[str, object]:
    external = facts.external
    return {
        "broker_id": facts.broker_id,
        "state": facts.state,
        "grpc": str(facts.grpc_endpoint) if facts.host else None,
        "lane_port": facts.lane_port,
        "http_port": facts.http_port,
        "kafka_port": facts.kafka_port or None,
        "external": None if external is None else str(Endpoint(external.host, external.grpc_port)),
        "external_lane_port": None if external is None else external.lane_port,
        "external_kafka_port": None if external is None else external.kafka_port or None,
        "rack": facts.rack or None,
        "machine": facts.machine or None,
        "disk_full": facts.is_disk_full,
        "decommissioning": facts.is_decommissioning,
        "gateway": facts.is_gateway,
        "impairment": facts.impairment or None,
    }


@command(brokers, "ls", example="logcluster broker ls -o json")
async def broker_ls(settings: Settings) -> None:
    """List the registered brokers."""
    async with client_within(settings) as client:
        cluster = await client.admin.describe_cluster()
    rows = [
        {**_broker_row(facts), "is_controller": facts.broker_id == cluster.controller_id}
        for facts in sorted(cluster.brokers, key=lambda broker: broker.broker_id)
    ]
    hidden = {"external_lane_port", "external_kafka_port"}
    if not any(facts.external for facts in cluster.brokers):
        hidden.add("external")
    if not any(facts.is_gateway for facts in cluster.brokers):
        hidden.add("gateway")
    if not any(facts.impairment for facts in cluster.brokers):
        hidden.add("impairment")
    if cluster.is_stale:
        note(f"warning: {STALE}")
    print_rows(settings, rows, [column for row in rows[:1] for column in row if column not in hidden])


async def _broker(client: Client, broker_id: int) -> BrokerFacts:
    from logcluster.model.errors import NotFound

    found = await client.admin.list_brokers()
    for facts in found:
        if facts.broker_id == broker_id:
            return facts
    known = ", ".join(str(facts.broker_id) for facts in found)
    raise NotFound(f"broker {broker_id} does not exist", hint=f"registered brokers: {known} (logcluster broker ls)")


@command(brokers, "describe", example="logcluster broker describe 1")
async def broker_describe(settings: Settings, broker_id: BrokerArgument) -> None:
    """Show a broker's state, resource usage and replicas."""
    async with client_within(settings) as client:
        facts = await _broker(client, broker_id)
        status = await client.admin.node_status(broker_id)
        replicas = await client.admin.describe_replicas(broker_id=broker_id)
    rows: list[dict[str, object]] = [
        {
            "topic": replica.topic,
            "partition": replica.partition,
            "is_leader": replica.is_leader,
            "leader_epoch": replica.leader_epoch,
            "log_start_offset": replica.log_start_offset,
            "log_end_offset": replica.log_end_offset,
            "flushed_offset": replica.flushed_offset,
            "high_watermark": replica.high_watermark,
            "size_bytes": replica.size_bytes,
            "state": replica.state,
        }
        for replica in replicas
    ]
    summary: dict[str, object] = {
        **_broker_row(facts),
        "node_state": status.state,
        "ready": status.ready,
        "reasons": list(status.reasons),
        "version": status.version,
        "interpreter": status.interpreter or None,
        "uptime_ms": status.uptime_ms,
        "resident_size_bytes": status.resident_size_bytes,
        "cpu_time_ms": status.cpu_time_ms,
        "pid": status.pid,
        "partitions": status.partition_count,
        "leaders": status.leader_count,
    }
    if settings.is_json:
        print_json({**summary, "replicas": rows})
        return
    print_facts(settings, summary)
    echo()
    print_rows(settings, rows)


@command(brokers, "unregister", example="logcluster broker unregister 4")
async def broker_unregister(settings: Settings, broker_id: BrokerArgument) -> None:
    """Remove a stopped broker from the cluster metadata.

    The broker must not host any replicas. If it is started again, it registers again. To remove a broker with
    replicas, use `logcluster broker decommission`.
    """
    async with client_within(settings) as client:
        await client.admin.unregister_broker(broker_id)
    done(settings, {"broker_id": broker_id, "unregistered": True}, f"unregistered broker {broker_id}")


@command(partitions, "ls", example="logcluster partition ls orders\nlogcluster partition ls --unhealthy")
async def partition_ls(
    settings: Settings,
    topic: Annotated[
        str | None, typer.Argument(metavar="TOPIC", help="Name of the topic. [default: all topics]")
    ] = None,
    unhealthy: Annotated[
        bool, typer.Option("--unhealthy", help="List only the partitions whose state is not ok.")
    ] = False,
) -> None:
    """List partitions with their leaders and in-sync replicas."""
    async with client_within(settings) as client:
        if topic is None:
            found = list((await client.admin.list_topics(include_internal=True)).values())
        else:
            found = [await client.admin.describe_topic(topic)]
        leaders = await topic_tiering.ask_leaders(settings, client, found)
    rows = [row for facts in found for row in topic_tiering.partition_rows(facts, leaders)]
    if unhealthy:
        rows = [row for row in rows if row["state"] != "ok"]
    columns = ["topic", "partition", "leader", "leader_epoch", "replicas", "in_sync_replicas", "offline_replicas"]
    print_rows(settings, rows, [*columns, "state", *move_columns(rows)])
    if not settings.is_json:
        topic_tiering.note_problems(rows)


@command(partitions, "elect", example="logcluster partition elect\nlogcluster partition elect orders 3")
async def partition_elect(
    settings: Settings,
    topic: Annotated[
        str | None, typer.Argument(metavar="TOPIC", help="Name of the topic. [default: all topics]")
    ] = None,
    partition: Annotated[
        int | None,
        typer.Argument(metavar="PARTITION", help="Partition number. [default: all partitions of the topic]"),
    ] = None,
    unclean: Annotated[
        bool,
        typer.Option(
            "--unclean",
            help=(
                "Allow any live replica to become leader, even if it is not in sync. Acknowledged records may be "
                "lost permanently."
            ),
        ),
    ] = False,
) -> None:
    """Move leadership back to the preferred replicas.

    The preferred replica is the first one in a partition's replica list.
    """
    async with client_within(settings) as client:
        chosen: list[tuple[str, int]] = []
        if topic is not None:
            facts = await client.admin.describe_topic(topic)
            numbers = [found.partition for found in facts.partitions] if partition is None else [partition]
            chosen = [(topic, number) for number in numbers]
        results = await client.admin.elect_leaders(chosen, unclean=unclean)
    rows: list[dict[str, object]] = []
    failures = 0
    for result in results:
        name = type(result.error).__name__ if result.error is not None else None
        is_failure = name not in {None, "ElectionNotNeeded"}
        failures += is_failure
        rows.append(
            {
                "topic": result.topic,
                "partition": result.partition,
                "leader": result.leader_id,
                "result": "elected" if name is None else "not needed" if not is_failure else "failed",
                "error": result.error.message if is_failure and result.error is not None else None,
            }
        )
    print_rows(settings, rows, ["topic", "partition", "leader", "result", "error"])
    if unclean and any(result.error is None for result in results):
        note(f"warning: if records were lost, {balance.RESET_GROUPS}")
    if failures:
        raise CommandFailed(
            f"{failures} of {len(rows)} elections failed",
            hint="check the in-sync replicas with `logcluster partition ls`",
        )


moves.register(partitions)


@command(clusters, "info", example="logcluster cluster info -o json")
async def cluster_info(settings: Settings) -> None:
    """Show the cluster id, controller, quorum and totals."""
    async with client_within(settings) as client:
        cluster = await client.admin.describe_cluster()
        quorum = await client.admin.describe_quorum()
        topics = await client.admin.list_topics(include_internal=True)
    print_facts(
        settings,
        {
            "cluster_id": cluster.cluster_id,
            "controller_id": cluster.controller_id,
            "metadata_offset": cluster.metadata_offset,
            "quorum_leader_id": quorum.leader_id,
            "quorum_term": quorum.term,
            "quorum_commit_index": quorum.commit_index,
            "quorum_voters": [voter.node_id for voter in quorum.voters],
            "brokers": len(cluster.brokers),
            "brokers_active": sum(broker.is_active for broker in cluster.brokers),
            "topics": len(topics),
            "partitions": sum(len(topic.partitions) for topic in topics.values()),
        },
    )


async def _health(client: Client) -> dict[str, object]:
    cluster = await client.admin.describe_cluster()
    topics = await client.admin.list_topics(include_internal=True)
    rows = [partition_row(topic.name, partition) for topic in topics.values() for partition in topic.partitions]
    inactive = [broker.broker_id for broker in cluster.brokers if not broker.is_active]
    full = [broker.broker_id for broker in cluster.brokers if broker.is_disk_full]
    impaired = [f"{broker.broker_id} ({broker.impairment})" for broker in cluster.brokers if broker.impairment]
    names = {state: [f"{row['topic']}-{row['partition']}" for row in rows if row["state"] == state]
             for state in ("under-replicated", "offline")}  # fmt: skip
    has_controller = cluster.controller_id is not None
    missing = await quorum.missing_voters(client) if has_controller else {}
    return {
        "healthy": has_controller and not any([cluster.is_stale, inactive, full, impaired, missing, *names.values()]),
        "controller_id": cluster.controller_id,
        "brokers": len(cluster.brokers),
        "inactive_brokers": inactive,
        "full_brokers": full,
        "impaired_brokers": impaired,
        "stale": cluster.is_stale,
        "partitions": len(rows),
        "under_replicated": names["under-replicated"],
        "offline": names["offline"],
        "missing_voters": [f"{node_id} ({why})" for node_id, why in missing.items()],
    }


async def _stalled_queues(client: Client, *, timeout_ms: int) -> list[str] | None:
    """None if a broker does not respond in time; the other checks must not wait for it."""
    import asyncio

    from logcluster.apps.overview.text import stall_name
    from logcluster.model.errors import LogClusterError

    try:
        async with asyncio.timeout(timeout_ms / 1000):
            return [stall_name(stall) for stall in await client.admin.queues.stalls() if stall.is_fault]
    except LogClusterError, TimeoutError:
        return None


async def _broker_reports(client: Client, *, timeout_ms: int) -> tuple[list[str], list[str]]:
    """The brokers' own warnings and notices. A broker that does not respond in time is left out."""
    import asyncio
    from contextlib import suppress

    from logcluster.model.errors import LogClusterError
    from logcluster.runtime.scope import TaskScope

    async def ask(broker_id: int) -> GetNodeStatusResponse | None:
        with suppress(LogClusterError, TimeoutError):
            async with asyncio.timeout(timeout_ms / 1000):
                return await client.admin.node_status(broker_id)
        return None

    ids = [broker.broker_id for broker in (await client.admin.describe_cluster()).brokers if broker.is_active]
    async with TaskScope("health") as scope:
        tasks = {broker_id: scope.spawn(ask(broker_id), name="status") for broker_id in ids}
        found = {broker_id: status for broker_id, task in tasks.items() if (status := await task) is not None}
    return (
        [f"broker {broker_id}: {one.message}" for broker_id, status in found.items() for one in status.warnings],
        [f"broker {broker_id}: {one.message}" for broker_id, status in found.items() for one in status.notices],
    )


async def _sees_every_topic(client: Client) -> bool:
    """Return False if missing permissions may hide topics, which would make the cluster look healthier than it is."""
    from logcluster.model.errors import LogClusterError
    from logcluster.model.rights import ANY, AclOperation, ResourceType

    try:
        return (await client.admin.check_acl(AclOperation.DESCRIBE, ResourceType.TOPIC, ANY)).is_allowed
    except LogClusterError:
        return True  # the report of an unhealthy cluster must still be printed


def _what_is_wrong(health: dict[str, object]) -> str:
    parts = [] if health["controller_id"] is not None else ["there is no active controller"]
    parts += [STALE] if health.get("stale") else []
    for name, total, text in (
        ("impaired_brokers", "", "impaired brokers"),
        ("inactive_brokers", "brokers", "inactive brokers"),
        ("full_brokers", "brokers", "brokers with a full disk"),
        ("offline", "partitions", "partitions without a leader"),
        ("under_replicated", "partitions", "under-replicated partitions"),
        ("missing_voters", "", "missing quorum voters"),
        ("stalled_queues", "", "stalled queues"),
        ("broker_warnings", "", "reported problems"),
    ):
        found = health.get(name)
        if isinstance(found, list) and found:
            shown = ", ".join(map(str, found[:10])) + (", ..." if len(found) > 10 else "")
            parts.append(f"{text}: {shown}" + (f" ({len(found)} of {health[total]})" if total else ""))
    return "; ".join(parts)


@command(clusters, "health", example="logcluster cluster health && echo healthy")
async def cluster_health(settings: Settings) -> None:
    """Check brokers, disks, voters, replicas, queues and the store.

    Exits with code 5 if the cluster is unhealthy.
    """
    async with client_within(settings) as client:
        health = await _health(client)
        sees_all = await _sees_every_topic(client)
        timeout_ms = min(STALLS_TIMEOUT_MS, settings.timeout_ms // 3)
        stalled = await _stalled_queues(client, timeout_ms=timeout_ms)
        warnings, notices = await _broker_reports(client, timeout_ms=timeout_ms)
    # Not part of `cluster wait`: a restart or a deployment need not wait for an application's queue or an object store.
    is_healthy = health["healthy"] and not stalled and not warnings
    health |= {"healthy": is_healthy, "stalled_queues": stalled, "broker_warnings": warnings}
    print_facts(settings, health)
    for notice in notices:
        note(f"warning: {notice}")
    if stalled is None:
        note("queues were not checked: a broker did not respond in time")
    if not sees_all:
        note(
            "only topics that you may describe were checked; to include all, run `logcluster acl add NAME "
            "--operation describe --topic '*'`"
        )
    if not health["healthy"]:
        is_impaired = bool(health["impaired_brokers"])
        raise CommandFailed(
            _what_is_wrong(health),
            exit_code=ExitCode.UNAVAILABLE,
            hint="for details, run `logcluster broker ls` and `logcluster partition ls --unhealthy`"
            + (f"; {quorum.MISSING_VOTERS_HINT}" if health["missing_voters"] and not is_impaired else "")
            + ("; `logcluster queue describe GROUP` shows why a queue is stalled" if stalled else "")
            + ("; `logcluster doctor` shows what to do about a broker's problem" if warnings or is_impaired else ""),
        )


@command(clusters, "wait", example="logcluster cluster wait --timeout 60s\nlogcluster cluster wait --brokers 3")
async def cluster_wait(
    settings: Settings,
    count: Annotated[int, typer.Option("--brokers", min=1, help="Minimum number of active brokers.")] = 1,
) -> None:
    """Wait until the cluster is reachable and healthy.

    Exits with code 7 if --timeout expires first.
    """
    from logcluster.model.errors import RequestTimedOut, UnavailableError
    from logcluster.runtime.clock import SystemClock

    clock = SystemClock()
    deadline_ms = clock.monotonic_ms() + settings.timeout_ms
    problem = "no broker responded"
    while (left_ms := deadline_ms - clock.monotonic_ms()) > 0:
        try:
            # Keep the short connect timeout, so that one unresponsive broker cannot use up all the time.
            async with client_within(replace(settings, timeout_ms=left_ms, has_timeout=False)) as client:
                health = await _health(client)
        except UnavailableError as error:
            problem = error.message
        else:
            active = int(str(health["brokers"])) - len(_list(health["inactive_brokers"]))
            if health["healthy"] and active >= count:
                print_facts(settings, health)
                return
            problem = _what_is_wrong(health) or f"{active} of {count} brokers are active"
        await clock.sleep_ms(POLL_MS)
    raise RequestTimedOut(
        f"the cluster is not healthy after {settings.timeout_ms / 1000:g} s: {problem}", waiting_for="health"
    )


def _list(value: object) -> list[object]:
    return value if isinstance(value, list) else []

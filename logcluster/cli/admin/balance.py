"""`logcluster broker decommission` and `logcluster cluster rebalance`."""

from __future__ import annotations

from dataclasses import asdict
from typing import TYPE_CHECKING, Annotated, Final

import typer

from logcluster.cli.admin.moves import ThrottleOption, throttle_rate
from logcluster.cli.command import command
from logcluster.cli.connection import open_client
from logcluster.cli.global_options import Settings
from logcluster.cli.output import cell, done, note, print_json, print_table
from logcluster.cli.terminal import echo
from logcluster.model.balance import BlockCause
from logcluster.model.errors import LogClusterError
from logcluster.model.moves import name_brokers
from logcluster.model.text import count_text, format_size

if TYPE_CHECKING:
    from logcluster.model.balance import BalancePlan

BLOCKED_ROWS_MAX: Final = 50
RESET_GROUPS: Final = (
    "offsets are reused, and groups of Kafka clients can skip new records. Stop their producers and consumers. When "
    "the partitions have leaders, run `logcluster group reset GROUP --topic TOPIC:PARTITION --to +0` for each group "
    "that reads them, before producers resume"
)
"""librdkafka does not validate a committed offset against its leader epoch. `+0` moves it back into the log."""

WaitOption = Annotated[
    bool, typer.Option("--wait", help="Wait until it is complete. There is no time limit unless you specify --timeout.")
]
DryRunOption = Annotated[bool, typer.Option("--dry-run", help="Show the plan without changing anything.")]
CancelOption = Annotated[
    bool, typer.Option("--cancel", help="Stop it and cancel its moves. Replicas that have moved stay where they are.")
]


def register(brokers: typer.Typer, clusters: typer.Typer) -> None:
    """Add the commands to the groups of brokers and of the cluster."""
    command(
        brokers,
        "decommission",
        example="logcluster broker decommission 2 --dry-run\n"
        "logcluster broker decommission 2 --throttle 50MiB/s --wait",
    )(broker_decommission)
    command(
        clusters,
        "rebalance",
        example="logcluster cluster rebalance --dry-run\nlogcluster cluster rebalance --throttle 50MiB/s --wait",
    )(cluster_rebalance)


async def broker_decommission(
    settings: Settings,
    broker_id: Annotated[int, typer.Argument(metavar="ID", help="Broker ID.")],
    wait: WaitOption = False,
    throttle: ThrottleOption = None,
    dry_run: DryRunOption = False,
    cancel: CancelOption = False,
    allow_data_loss: Annotated[
        bool,
        typer.Option(
            "--allow-data-loss",
            help=(
                "Give up the records that only this broker has; it must be offline. Its offline partitions continue "
                "from the longest remaining replica, or empty."
            ),
        ),
    ] = False,
) -> None:
    """Move all replicas off a broker and remove it.

    The broker may be running or dead. If it is a voter, another broker with the controller role takes its place.
    The work continues after the command exits; repeat the command to see its state. When it is complete, the broker
    stops, and its data directory cannot rejoin the cluster.

    The exit code is 1 if partitions cannot move or the decommission is paused or canceled, and 7 if --timeout expires.
    If too few brokers would remain, nothing is changed.
    """
    from logcluster.cli.admin.balance_wait import blocked_error, wait_for_decommission

    rate = throttle_rate(throttle)
    _check_cancel(cancel, wait, dry_run, throttle is not None, allow_data_loss)
    async with open_client(settings) as client:
        if cancel:
            await client.admin.cancel_decommission(broker_id)
            done(settings, {"broker_id": broker_id, "state": "canceled"}, f"broker {broker_id} stays in the cluster")
            return
        plan = await client.admin.decommission_broker(
            broker_id, throttle_bytes_per_second=rate, allow_data_loss=allow_data_loss, dry_run=dry_run
        )
        facts = {"broker_id": broker_id, "dry_run": dry_run, **asdict(plan)}
        if not plan.before:
            done(settings, {**facts, "state": "completed"}, f"broker {broker_id} is already decommissioned")
            return
        _show_plan(settings, plan)
        blocked = [one for one in plan.blocked if one.broker_id == broker_id]
        if allow_data_loss and (lost := [one for one in blocked if one.cause is BlockCause.ONLY_REPLICA_OFFLINE]):
            names = ", ".join(f"{one.topic}-{one.partition}" for one in lost)
            note(f"warning: {'giving' if plan.is_started else 'would give'} up what only this broker has of {names}")
            note(f"warning: {RESET_GROUPS}")
            blocked = [one for one in blocked if one not in lost]
        try:
            if blocked and not (wait and plan.is_started):
                brokers_left = sum(bool(load.replicas) for load in plan.after if load.broker_id != broker_id)
                raise blocked_error(broker_id, blocked, is_started=plan.is_started, brokers_left=brokers_left)
            if wait and plan.is_started:
                await wait_for_decommission(settings, client, broker_id, plan)
        except LogClusterError:
            if settings.is_json:
                print_json({**facts, "state": "incomplete" if plan.is_started else "refused"})
            raise
    if dry_run:
        done(settings, {**facts, "state": "planned"}, f"would decommission broker {broker_id}")
    elif wait:
        done(settings, {**facts, "state": "completed"}, f"decommissioned broker {broker_id}")
    else:
        text = f"decommissioning broker {broker_id}   (try: logcluster broker decommission {broker_id} --wait)"
        done(settings, {**facts, "state": "started"}, text)


async def cluster_rebalance(
    settings: Settings,
    wait: WaitOption = False,
    throttle: ThrottleOption = None,
    dry_run: DryRunOption = False,
    cancel: CancelOption = False,
) -> None:
    """Even out replicas, disk use and leaders.

    The plan spreads each topic over the brokers, separates replicas that share a rack or machine, and copies as little
    as it can. The work continues after the command exits. The command also resumes automatic moves that are paused.

    With --wait, the exit code is 1 if the rebalance is paused, and 7 if --timeout expires.
    """
    from logcluster.cli.admin.balance_wait import wait_for_rebalance

    rate = throttle_rate(throttle)
    _check_cancel(cancel, wait, dry_run, throttle is not None)
    async with open_client(settings) as client:
        if cancel:
            await client.admin.cancel_rebalance()
            done(settings, {"state": "canceled"}, "the rebalance is stopped")
            return
        plan = await client.admin.rebalance_cluster(throttle_bytes_per_second=rate, dry_run=dry_run)
        _show_plan(settings, plan)
        if offline := [broker.broker_id for broker in await client.admin.list_brokers() if not broker.is_active]:
            note(f"warning: offline: {name_brokers(offline)}; the plan leaves out every partition with a replica there")
        if wait and not dry_run:
            await wait_for_rebalance(settings, client, plan)
    if dry_run:
        state, text = "planned", "would rebalance the cluster"
    elif wait:
        state, text = "completed", "rebalanced the cluster"
    else:
        state, text = "started", "rebalancing   (try: logcluster cluster rebalance --wait)"
    if not plan.moves and not plan.leader_changes and not offline:
        text = "the cluster is balanced"
    done(settings, {"dry_run": dry_run, **asdict(plan), "state": state}, text)


def _check_cancel(cancel: bool, *others: bool) -> None:
    if cancel and any(others):
        raise typer.BadParameter("--cancel cannot be combined with other options of this command")


def _show_plan(settings: Settings, plan: BalancePlan) -> None:

    if not settings.is_json:
        _print_loads(plan)
        summary = f"{count_text(plan.moves, 'partition')} to move, {format_size(plan.bytes_to_move)} to copy"
        echo(summary + (f", {count_text(plan.leader_changes, 'leader change')}" if plan.leader_changes else ""))
        if plan.voters_after != plan.voters_before:
            echo(f"voters: {cell(plan.voters_before)} -> {cell(plan.voters_after)}")
        _print_blocked(plan)
    if plan.lowered_topics:
        note(
            f"warning: fewer brokers remain than {', '.join(plan.lowered_topics)} have replicas, so these "
            "internal topics lose a replica; after you add a broker, `logcluster cluster rebalance` restores it"
        )
    if (voters := len(plan.voters_after)) < len(plan.voters_before):
        note(
            f"warning: no broker is available to replace the voter, so the quorum shrinks to "
            f"{count_text(voters, 'voter')} and tolerates {count_text((voters - 1) // 2, 'failure')}; "
            "see `logcluster cluster quorum add --help`"
        )


def _print_loads(plan: BalancePlan) -> None:
    def change(before: object, after: object) -> str:
        return str(before) if before == after else f"{before} -> {after}"

    unmeasured = {one.broker_id for one in plan.blocked if one.cause is BlockCause.ONLY_REPLICA_OFFLINE}
    rows: list[dict[str, object]] = [
        {
            "broker": before.broker_id,
            "replicas": change(before.replicas, after.replicas),
            "leaders": change(before.leaders, after.leaders),
            "size": "unknown"
            if before.broker_id in unmeasured
            else change(format_size(before.size_bytes), format_size(after.size_bytes)),
        }
        for before, after in zip(plan.before, plan.after, strict=True)
    ]
    print_table(["broker", "replicas", "leaders", "size"], rows)
    echo()


def _print_blocked(plan: BalancePlan) -> None:
    if not plan.blocked:
        return
    echo()
    rows: list[dict[str, object]] = [
        {"cannot_move": f"{one.topic}-{one.partition}", "from": one.broker_id, "cause": one.cause.replace("_", " ")}
        for one in plan.blocked[:BLOCKED_ROWS_MAX]
    ]
    print_table(["cannot_move", "from", "cause"], rows)
    if plan.blocked_count > len(rows):
        echo(f"and {plan.blocked_count - len(rows)} more; `-o json` lists up to 1,000")

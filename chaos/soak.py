"""A long run of all protocols: leaders are killed at a steady pace, partitions move, and other faults fall in between.

A kill resets a memory leak, so one broker is never stopped. It is not a voter, or it would remain the controller. In
the second half a voter is spared too, which gives the controller a long life.
"""

from __future__ import annotations

from random import Random
from typing import Any, Final

from chaos.scenario import Bounds, Clients, Fault, Scenario, Topic
from chaos.workloads.amqp import DEAD_QUEUE, WORK_QUEUES
from chaos.workloads.flight_records import FLIGHTS

KILL_EVERY_S: Final = 20
BESIDE_EVERY_S: Final = 60
KILLS_PER_HOUR_MIN: Final = 150
MOVES_PER_HOUR_MIN: Final = 50
MEMORY_GROWTH_MIB_MAX: Final = 24
SPARED_BROKER: Final = 3
SPARED_VOTER: Final = 0
FLIGHTS_PER_S: Final = 10
BESIDE: Final = (
    ("terminate", "leader", 2.0),
    ("kill", "coordinator", 2.0),
    ("kill", "controller", 2.0),
    ("kill", "catalog", 2.0),
    ("resets", "leader", 1.0),
    ("delay", "random", 4.0),
    ("slow-disk", "leader", 4.0),
    ("clock-jump", "random", 4.0),
    ("client-kill", "clients", 0.1),
    ("client-pause", "clients", 3.0),
)
"""Kind, role, seconds. Pauses and cuts look like slowness until a session expires, so they would break the availability
bound; `pauses-and-cuts` covers them."""
OPTIONS: Final[dict[str, dict[str, Any]]] = {"slow-disk": {"delay_ms": 3}}
"""Slow, but not too slow for the rate: of writes that take 30 ms, one after the other, a second has 33."""


def soak_scenario(hours: float, seed: int, *, secure: bool = True) -> Scenario:
    """A run of this length. `secure` only goes into the command that the report shows."""
    duration_s = hours * 3_600
    config = {"min.insync.replicas": "2"}
    partitions = {"orders": 4, "flights": 2, "loaded": 1, "totals": 2}
    rows = min(int(duration_s * FLIGHTS_PER_S * 0.95), FLIGHTS)  # failovers cost the loader some time
    return Scenario(
        name="soak",
        description=f"{hours:g} h of all protocols, with moves and a leader killed every {KILL_EVERY_S} s",
        command=f"soak --hours {hours:g}" + ("" if secure else " --no-secure"),
        duration_s=duration_s,
        brokers=4,
        machines=4,  # the brokers of one machine would have one vote on the time
        # At these rates the default caches would still be filling after hours, which looks like a leak.
        # Default segments would never roll or be compacted, and each recovery would scan all data of the run.
        settings={"data": {"tail_cache_bytes_max": 64 << 10, "segment_bytes_max": 512 << 10}},
        # With two brokers down, writes stop by design.
        in_turn=True,
        awaits_ready=True,
        topics={name: Topic(partitions=count, config=config) for name, count in partitions.items()},
        preparations=[Clients(workload="sqs-create")],
        clients=_clients(rows),
        stranger_options={"interval_ms": 1_000, "visit_ms": 10_000},
        proofs=_proofs(rows, int(duration_s)),
        faults=_faults(int(duration_s), Random(f"{seed}/soak")),
        bounds=Bounds(
            gap_s_max_of={"kill": 2.0, "move": 2.0, "terminate": 2.0},
            availability_percent_min=99.9,
            acked_records_min=int(10 * duration_s),
            faults_min={"kill": int(KILLS_PER_HOUR_MIN * hours), "move": int(MOVES_PER_HOUR_MIN * hours)},
            memory_growth_mib_max=MEMORY_GROWTH_MIB_MAX,
        ),
        settle_s_max=120.0,
        drain_s_max=300.0,
    )


def _clients(rows: int) -> list[Clients]:
    """The rates suit two cores, and a checker that holds the whole history in memory."""
    orders = {"topics": ["orders"]}
    slowly = {**orders, "poll_ms": 500, "max_wait_ms": 500}
    return [
        Clients(workload="append", options={**orders, "rate": 15}),
        # Each rewind adds the whole topic to the history again.
        Clients(workload="read", options={**slowly, "rewind_probability": 0.01}),
        Clients(workload="group", count=2, options={**slowly, "group": "billing"}),
        Clients(workload="flights", options={"rows": rows, "rate": FLIGHTS_PER_S, "rows_per_transaction": 20}),
        Clients(workload="totals", options={"poll_ms": 500}),
        Clients(workload="queue"),
        Clients(workload="foreign-append", options={**orders, "rate": 10, "burst_records_max": 20}),
        Clients(workload="foreign-group", options={**orders, "group": "kafka"}),
        Clients(workload="amqp-publish", options={"rate": 6, "poison_probability": 0.15}),
        Clients(workload="amqp-consume"),
        Clients(workload="mqtt-subscribe"),
        Clients(workload="mqtt-publish", options={"rate": 1}),
        Clients(workload="sqs-send", options={"pause_ms": 4_000}),
        Clients(workload="sqs-receive"),
    ]


def _proofs(rows: int, seconds: int) -> list[Clients]:
    """The minimums grow with the run, so that a protocol cannot pass on its first minutes."""
    return [
        Clients(workload="totals-check", options={"rows": rows}),
        Clients(workload="queue-check", options={"records_min": rows}),
        Clients(
            workload="group-check",
            options={"topics": ["orders"], "groups": ["billing", "kafka"], "records_min": 10 * seconds},
        ),
        Clients(workload="amqp-check", options={"queues": [*WORK_QUEUES, DEAD_QUEUE], "confirmed_min": seconds // 4}),
        Clients(workload="mqtt-check", options={"acknowledged_min": seconds // 2}),
        Clients(workload="sqs-check", options={"deliveries_min": seconds // 20}),
    ]


def _faults(duration_s: int, rng: Random) -> list[Fault]:
    def fault(at_s: int, kind: str, role: str, lasts_s: float) -> Fault:
        spares = [SPARED_BROKER] if at_s < duration_s / 2 else [SPARED_BROKER, SPARED_VOTER]
        options = OPTIONS.get(kind, {})
        return Fault(kind=kind, role=role, at_s=at_s, lasts_s=lasts_s, jitter_s=1.0, spares=spares, options=options)

    first_s = KILL_EVERY_S // 2
    kills = [fault(at_s, "kill", "leader", 2.0) for at_s in range(first_s, duration_s, KILL_EVERY_S)]
    # Halfway between two kills, so that a gap has one cause.
    others = [fault(at_s, *rng.choice(BESIDE)) for at_s in range(BESIDE_EVERY_S, duration_s - 20, BESIDE_EVERY_S)]
    # Around a kill, so that some are interrupted.
    moves = Fault(
        kind="move", role="random", at_s=first_s + KILL_EVERY_S - 1, every_s=BESIDE_EVERY_S, lasts_s=0, jitter_s=1.0
    )
    return [*kills, *others, moves]

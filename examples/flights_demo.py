"""The demo: write real data to three brokers, kill the busiest leader halfway through, and verify the result.

All departures from New York City in 2013 are sent as JSON, keyed by airline, to a topic with 6 partitions and 3
replicas. After half of them, the broker that leads the most partitions is killed with SIGKILL, and sending continues.
The broker is then restarted. When all replicas are in sync again, the demo reads the topic and compares it with the
source. The exit code is 0 only if no record was lost, duplicated, changed or reordered within its key.

    scripts/demo                              # or, with everything installed: python -m examples.flights_demo
"""

from __future__ import annotations

import argparse
import asyncio
import sys
import time
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn

from examples.flights_check import ReadBack
from examples.flights_data import Row, read_flights
from logcluster import BufferFull, Client, LogClusterError, Producer, RecordFuture
from logcluster.testing import Cluster

TOPIC = "flights"
PARTITIONS = 6
REPLICAS = 3
TURN_RECORDS = 500
FULL_ISR_TIMEOUT_S = 30.0

Advance = Callable[[int], None]


@dataclass(slots=True)
class Sending:
    """The records in flight, and counts of their outcomes.

    Records with the same key are acknowledged in order, so only the oldest record of each key is checked.
    """

    sent: int = 0
    acked: int = 0
    failed: int = 0
    pending: dict[bytes, deque[RecordFuture]] = field(default_factory=lambda: defaultdict(deque))
    last_ack_s: dict[int, float] = field(default_factory=dict)
    """The time of the last acknowledgement, by partition."""
    watched: frozenset[int] = frozenset()
    """Partitions that the killed broker led."""
    write_gap_s: float = 0.0
    """The longest interval between two acknowledgements in one of these partitions since the kill."""

    def collect(self) -> None:
        """Count the records that have been acknowledged or have failed."""
        now_s = time.perf_counter()
        for futures in self.pending.values():
            partition = -1
            while futures and futures[0].done():
                future = futures.popleft()
                if future.exception() is not None:
                    self.failed += 1
                    continue
                self.acked += 1
                partition = future.result().partition
            if partition in self.watched:
                self.write_gap_s = max(self.write_gap_s, now_s - self.last_ack_s.get(partition, now_s))
            if partition >= 0:
                self.last_ack_s[partition] = now_s

    @property
    def is_settled(self) -> bool:
        """Whether every record has been acknowledged or has failed."""
        return not any(self.pending.values())


async def send_rows(producer: Producer, rows: Sequence[Row], sending: Sending, advance: Advance) -> None:
    """Send the rows in order, waiting while the producer's buffer is full."""
    for row in rows:
        while True:
            try:
                sending.pending[row.key].append(producer.send_nowait(TOPIC, row.value, row.key))
                break
            except BufferFull:
                await asyncio.sleep(0.002)
                sending.collect()
                advance(sending.acked)
        sending.sent += 1
        if sending.sent % TURN_RECORDS == 0:
            await asyncio.sleep(0)
            sending.collect()
            advance(sending.acked)


async def settle(sending: Sending, advance: Advance) -> None:
    """Wait until every record has been acknowledged or has failed."""
    while not sending.is_settled:
        await asyncio.sleep(0.005)
        sending.collect()
        advance(sending.acked)


async def kill_busiest(cluster: Cluster, client: Client, sending: Sending) -> int:
    """Kill the broker that leads the most partitions, and return its ID."""
    topic = await client.admin.describe_topic(TOPIC)
    leaders = {partition.partition: partition.leader_id for partition in topic.partitions}
    counts = Counter(leader for leader in leaders.values() if leader is not None)
    victim = max(sorted(counts), key=lambda broker_id: counts[broker_id])
    sending.collect()
    sending.watched = frozenset(partition for partition, leader in leaders.items() if leader == victim)
    await cluster.kill(victim)
    return victim


async def wait_full_isr(client: Client) -> float:
    """Wait until every replica of every partition is in sync, and return the elapsed seconds."""
    start_s = time.perf_counter()
    while True:
        topic = await client.admin.describe_topic(TOPIC)
        if all(len(partition.in_sync_replicas) == REPLICAS for partition in topic.partitions):
            return time.perf_counter() - start_s
        if time.perf_counter() - start_s > FULL_ISR_TIMEOUT_S:
            raise SystemExit(f"some replicas are still out of sync after {FULL_ISR_TIMEOUT_S:g} s")
        await asyncio.sleep(0.05)


async def read_back(client: Client, check: ReadBack, advance: Advance) -> None:
    """Read the topic from its start to its current end."""
    async with client.consumer(TOPIC, start="earliest", until="latest") as consumer:
        async for record in consumer:
            check.add(record.key, record.value)
            if check.read % TURN_RECORDS == 0:
                advance(check.read)
    advance(check.read)


@dataclass(slots=True)
class Figures:
    """The timings and the killed broker, for the summary."""

    send_s: float = 0.0
    read_s: float = 0.0
    isr_s: float = 0.0
    victim: int = -1


async def run_job(rows: Sequence[Row], display: Progress) -> tuple[Sending, ReadBack, Figures]:
    """Send the rows while a broker is killed and restarted, then read them back."""
    sending, check, figures = Sending(), ReadBack(rows), Figures()
    send_task = display.add_task("sending", total=len(rows))
    read_task = display.add_task("reading back", total=len(rows), start=False)

    def acked(count: int) -> None:
        display.update(send_task, completed=count)

    def read(count: int) -> None:
        display.update(read_task, completed=count)

    async with Cluster(brokers=3) as cluster, cluster.client() as client:
        await client.admin.create_topic(TOPIC, partitions=PARTITIONS, replication_factor=REPLICAS)
        half, three_quarters = len(rows) // 2, len(rows) * 3 // 4
        start_s = time.perf_counter()
        async with client.producer() as producer:
            await send_rows(producer, rows[:half], sending, acked)
            figures.victim = await kill_busiest(cluster, client, sending)
            display.update(send_task, description=f"sending (broker {figures.victim} killed)")
            await send_rows(producer, rows[half:three_quarters], sending, acked)
            await cluster.start(figures.victim, wait=False)
            display.update(send_task, description=f"sending (broker {figures.victim} restarted)")
            await send_rows(producer, rows[three_quarters:], sending, acked)
            await producer.flush()
            await settle(sending, acked)
        figures.send_s = time.perf_counter() - start_s
        display.update(send_task, description="sent, waiting for replicas to catch up")
        await cluster.wait_ready()
        figures.isr_s = await wait_full_isr(client)
        display.update(send_task, description="sent")
        display.start_task(read_task)
        start_s = time.perf_counter()
        await read_back(client, check, read)
        figures.read_s = time.perf_counter() - start_s
    return sending, check, figures


def summary(rows: Sequence[Row], sending: Sending, check: ReadBack, figures: Figures) -> str:
    """Format the final report."""
    worst = ", ".join(f"{carrier} {minutes:.1f} min" for carrier, minutes in check.worst_carriers())
    return "\n".join(
        [
            f"rows sent {sending.sent:,}   acked {sending.acked:,}   failed {sending.failed:,}   read {check.read:,}",
            f"lost={check.lost} duplicated={check.duplicated} out_of_order={check.out_of_order}"
            f"   changed={check.changed}",
            f"broker {figures.victim} killed halfway through; longest write pause in its partitions: "
            f"{sending.write_gap_s * 1000:,.0f} ms; all replicas in sync {figures.isr_s:.1f} s after the last write",
            f"wrote {len(rows) / figures.send_s:,.0f} records/s (acks=all, fsync on every replica, kill included), "
            f"read {check.read / figures.read_s:,.0f} records/s",
            f"airlines with the highest mean arrival delay: {worst}",
        ]
    )


def main() -> int:
    """Run the demo. Return 0 only if every record was read exactly once, in order and unchanged."""
    parser = argparse.ArgumentParser(description="Write real data, kill a leader, and verify that nothing is lost.")
    parser.add_argument("--rows", type=int, default=None, help="use only the first ROWS rows")
    arguments = parser.parse_args()
    console = Console(stderr=True)
    columns = (TextColumn("{task.description}"), BarColumn(), MofNCompleteColumn(), TimeElapsedColumn())
    with Progress(*columns, console=console, disable=not sys.stderr.isatty()) as display:
        load_task = display.add_task("loading the data", total=None)
        rows = list(read_flights(arguments.rows))
        display.update(load_task, total=len(rows), completed=len(rows))
        try:
            sending, check, figures = asyncio.run(run_job(rows, display))
        except LogClusterError as error:
            console.print(f"failed: {error.message}")
            return 1
    print(summary(rows, sending, check, figures))
    is_good = check.is_perfect and not sending.failed and sending.acked == len(rows)
    print("every record was read exactly once, in order" if is_good else "FAILED: the topic differs from the source")
    return 0 if is_good else 1


if __name__ == "__main__":
    sys.exit(main())

"""The options of each `logcluster bench` command. `workloads`, `failover` and `start` implement them."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from enum import StrEnum
from typing import TYPE_CHECKING, Annotated, Any

import typer

from logcluster.cli.command import command, new_group
from logcluster.cli.global_options import Settings
from logcluster.cli.values import size_bytes

if TYPE_CHECKING:
    from logcluster.cli.bench.report import Figures, Target

app = new_group(
    "Benchmark a cluster.\n"
    "\n"
    "Each benchmark starts a temporary cluster of three brokers, unless --bootstrap or `LOGCLUSTER_BOOTSTRAP` "
    "selects an existing one. `broker_cpu_s` and `broker_rss_mb_max` are reported only for temporary clusters."
)


class FlushMode(StrEnum):
    """The value of `--flush-mode`."""

    SYNC = "sync"
    ASYNC = "async"


class Transport(StrEnum):
    """The value of `--transport`."""

    LANE = "lane"
    GRPC = "grpc"


RunsOption = Annotated[int, typer.Option("--runs", min=1, help="Number of runs. The median of each figure is printed.")]
SizeOption = Annotated[
    str, typer.Option("--size", metavar="BYTES", help="Size of each record value, such as 100 or 64KiB.")
]
RecordsOption = Annotated[int, typer.Option("--records", min=1, help="Number of records.")]
PartitionsOption = Annotated[int, typer.Option("--partitions", min=1, help="Number of partitions.")]
ReplicasOption = Annotated[int, typer.Option("--replicas", min=1, help="Replication factor.")]
FlushOption = Annotated[
    FlushMode,
    typer.Option(
        "--flush-mode", help="The topic's flush.mode. With sync, records are on disk before they are acknowledged."
    ),
]
TransportOption = Annotated[Transport, typer.Option("--transport", help="Client transport.")]


async def _measure(
    settings: Settings, name: str, runs: int, work: Callable[[Target], Awaitable[Figures]], *, transport: str = "lane"
) -> None:
    from logcluster.cli.bench.report import repeated, report, target

    async with target(settings, transport=transport) as cluster:
        report(settings, name, await repeated(runs, lambda _: work(cluster), title=name))


@command(app, "produce", example="logcluster bench produce --size 100 --records 1000000 --flush-mode async")
async def produce(
    settings: Settings,
    size: SizeOption = "100",
    records: RecordsOption = 1_000_000,
    batch_size: Annotated[
        str | None,
        typer.Option(
            "--batch-size", metavar="BYTES", help="Batch size of the producer. [default: the client's default]"
        ),
    ] = None,
    compression: Annotated[
        str, typer.Option("--compression", help="Compression codec: none, zstd, lz4, snappy or gzip.")
    ] = "none",
    flush_mode: FlushOption = FlushMode.SYNC,
    transport: TransportOption = Transport.LANE,
    partitions: PartitionsOption = 6,
    replicas: ReplicasOption = 3,
    runs: RunsOption = 3,
) -> None:
    """Measure the throughput of one producer with acks=all."""
    from logcluster.cli.bench.workloads import TopicShape, produce_once

    options: dict[str, Any] = {"compression": compression}
    if batch_size is not None:
        options["batch_size_bytes"] = size_bytes(batch_size)
    shape = TopicShape(partitions=partitions, replication_factor=replicas, flush_mode=flush_mode.value)
    value_size = size_bytes(size)
    await _measure(
        settings,
        "produce",
        runs,
        lambda target: produce_once(
            target, records=records, size_bytes=value_size, shape=shape, producer_options=options
        ),
        transport=transport.value,
    )


@command(
    app,
    "batches",
    example="logcluster bench batches --size 1024 --in-flight 100\nlogcluster bench batches --size 64KiB",
)
async def batches(
    settings: Settings,
    size: SizeOption = "1024",
    in_flight: Annotated[int, typer.Option("--in-flight", min=1, help="Number of concurrent requests.")] = 100,
    seconds: Annotated[float, typer.Option("--seconds", min=0.1, help="Duration of each run in seconds.")] = 5.0,
    flush_mode: FlushOption = FlushMode.SYNC,
    transport: TransportOption = Transport.LANE,
    partitions: PartitionsOption = 6,
    replicas: ReplicasOption = 3,
    runs: RunsOption = 3,
) -> None:
    """Measure broker throughput with prebuilt batches.

    Sends raw Produce requests, bypassing the producer. Reports acknowledged batches per second, MB/s and latency.
    """
    from logcluster.cli.bench.workloads import TopicShape, batches_once

    shape = TopicShape(partitions=partitions, replication_factor=replicas, flush_mode=flush_mode.value)
    value_size = size_bytes(size)
    await _measure(
        settings,
        "batches",
        runs,
        lambda target: batches_once(target, size_bytes=value_size, in_flight=in_flight, seconds=seconds, shape=shape),
        transport=transport.value,
    )


@command(app, "send", example="logcluster bench send --senders 200")
async def send(
    settings: Settings,
    senders: Annotated[
        int, typer.Option("--senders", min=1, help="Number of tasks, each awaiting one send at a time.")
    ] = 200,
    size: SizeOption = "100",
    records: RecordsOption = 50_000,
    flush_mode: FlushOption = FlushMode.SYNC,
    transport: TransportOption = Transport.LANE,
    partitions: PartitionsOption = 6,
    replicas: ReplicasOption = 3,
    runs: RunsOption = 3,
) -> None:
    """Measure many concurrent `await producer.send()` calls."""
    from logcluster.cli.bench.workloads import TopicShape, send_once

    shape = TopicShape(partitions=partitions, replication_factor=replicas, flush_mode=flush_mode.value)
    value_size = size_bytes(size)
    await _measure(
        settings,
        "send",
        runs,
        lambda target: send_once(target, senders=senders, records=records, size_bytes=value_size, shape=shape),
        transport=transport.value,
    )


@command(app, "consume", example="logcluster bench consume --records 1000000")
async def consume(
    settings: Settings,
    size: SizeOption = "100",
    records: RecordsOption = 1_000_000,
    transport: TransportOption = Transport.LANE,
    partitions: PartitionsOption = 6,
    replicas: ReplicasOption = 3,
    runs: RunsOption = 3,
) -> None:
    """Measure the throughput of one consumer.

    Reads a topic from the beginning in three ways: by batches, by columns of values, and record by record.
    """
    from logcluster.cli.bench.workloads import TopicShape, consume_once

    shape = TopicShape(partitions=partitions, replication_factor=replicas)
    value_size = size_bytes(size)
    await _measure(
        settings,
        "consume",
        runs,
        lambda target: consume_once(target, records=records, size_bytes=value_size, shape=shape),
        transport=transport.value,
    )


@command(app, "latency", example="logcluster bench latency --rate 500 -o json")
async def latency(
    settings: Settings,
    size: SizeOption = "100",
    records: RecordsOption = 2_000,
    rate: Annotated[
        int, typer.Option("--rate", min=1, help="Records per second for the end-to-end measurement.")
    ] = 500,
    flush_mode: FlushOption = FlushMode.SYNC,
    transport: TransportOption = Transport.LANE,
    replicas: ReplicasOption = 3,
    runs: RunsOption = 3,
) -> None:
    """Measure acknowledgement and end-to-end latency.

    Acknowledgement latency is measured with one record in flight, and end-to-end latency at a fixed rate. Reports p50,
    p99 and the maximum.
    """
    from logcluster.cli.bench.workloads import TopicShape, latency_once

    shape = TopicShape(partitions=1, replication_factor=replicas, flush_mode=flush_mode.value)
    value_size = size_bytes(size)
    await _measure(
        settings,
        "latency",
        runs,
        lambda target: latency_once(target, records=records, rate=rate, size_bytes=value_size, shape=shape),
        transport=transport.value,
    )


@command(app, "failover", example="logcluster bench failover --kills 10 --rate 200")
async def failover(
    settings: Settings,
    kills: Annotated[int, typer.Option("--kills", min=1, help="Number of times to kill the leader.")] = 10,
    rate: Annotated[int, typer.Option("--rate", min=1, help="Acknowledged writes per second.")] = 200,
    runs: RunsOption = 1,
) -> None:
    """Measure how long writes pause when a leader is killed.

    Kills the leader with SIGKILL under load, then verifies that no acknowledged record was lost, duplicated or
    reordered.
    """
    from logcluster.cli.bench.failover import failover_once

    await _measure(settings, "failover", runs, lambda target: failover_once(target, kills=kills, rate=rate))


@command(app, "idle", example="logcluster bench idle --seconds 10")
async def idle(
    settings: Settings,
    seconds: Annotated[
        float, typer.Option("--seconds", min=0.5, help="Duration of the measurement in seconds.")
    ] = 10.0,
    runs: RunsOption = 1,
) -> None:
    """Measure the memory and CPU usage of idle brokers.

    Also measures the time to create a topic with 1,000 partitions.
    """
    from logcluster.cli.bench.start import idle_once

    await _measure(settings, "idle", runs, lambda target: idle_once(target, seconds=seconds))


@command(app, "startup", example="logcluster bench startup --runs 5")
async def startup(
    settings: Settings,
    brokers: Annotated[int, typer.Option("-n", "--nodes", min=1, help="Number of brokers.")] = 3,
    runs: RunsOption = 3,
) -> None:
    """Measure startup time, initial memory and import time."""
    from logcluster.cli.bench.report import repeated, report
    from logcluster.cli.bench.start import startup_once

    report(settings, "startup", await repeated(runs, lambda _: startup_once(brokers=brokers), title="startup"))


@command(app, "all", example="logcluster bench all --quick -o json > bench.json")
async def every(
    settings: Settings,
    quick: Annotated[
        bool,
        typer.Option(
            "--quick", help="Use small record counts and a single run, to finish in seconds instead of minutes."
        ),
    ] = False,
) -> None:
    """Run all benchmarks and print one report."""
    from logcluster.cli.bench.suite import run_all

    await run_all(settings, is_quick=quick)

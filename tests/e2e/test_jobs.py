"""Flights as jobs: workers crash, jobs fail for a while or for ever, and each ends exactly one way."""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
from collections.abc import Callable
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
from e2e_support import run_cli

import logcluster
from examples.flights_data import read_flights
from logcluster.client.client import Client
from logcluster.testing import SyncCluster

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(180)]

ROWS = 900
FAILURES = 3
TOPIC, GROUP = "billing", "billers"


class Workers:
    """Processes, and which rows they have billed."""

    def __init__(self, bootstrap: str, output: Path) -> None:
        self._bootstrap, self._output = bootstrap, output
        self._processes: list[subprocess.Popen[bytes]] = []

    def start(self, state: str) -> subprocess.Popen[bytes]:
        script = Path(__file__).with_name("job_worker.py")
        with (self._output / f"worker-{len(self._processes)}").open("xb") as output:
            process = subprocess.Popen(
                [sys.executable, str(script), self._bootstrap, TOPIC, GROUP, state],
                stdout=output,
                stderr=subprocess.DEVNULL,  # the client logs every job that fails
            )
        self._processes.append(process)
        return process

    def billed(self) -> set[int]:
        """Lines that are whole: the last one of a killed process may be torn."""
        texts = [path.read_text(encoding="utf-8") for path in self._output.iterdir()]
        return {int(line) for text in texts for line in text.splitlines(keepends=True) if line.endswith("\n")}

    def end(self) -> None:
        for process in self._processes:
            process.terminate()
        for process in self._processes:
            process.wait(30)


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(90):
        while not condition():
            await asyncio.sleep(0.02)


async def finish(client: Client) -> None:
    """Wait until the queue has nothing left."""
    async with asyncio.timeout(90):
        while (facts := await client.admin.queues.describe(GROUP)).depth or facts.failures:
            await asyncio.sleep(0.05)


async def test_each_job_ends_one_way_and_dead_letters_are_completed_later(cluster: SyncCluster, tmp_path: Path) -> None:
    flights = list(read_flights(ROWS))
    rows = [json.loads(flight.value) for flight in flights]
    hopeless = {row["row"] for row in rows if row["arr_time"] is None}
    assert hopeless
    async with AsyncExitStack() as stack:
        client = await stack.enter_async_context(logcluster.connect(cluster.bootstrap))
        await client.admin.create_topic(TOPIC, partitions=2, replication_factor=3)
        await client.admin.alter_group_config(
            GROUP, {"queue.delivery.count.limit": FAILURES, "queue.retry.delays.ms": "50"}
        )
        async with client.producer() as producer:
            sent = {}
            for row, flight in zip(rows, flights, strict=True):
                sent[row["row"]] = producer.send_nowait(TOPIC, flight.value, row["flight"].to_bytes(4))
            places = {number: await future for number, future in sent.items()}
        workers = Workers(cluster.bootstrap, tmp_path)
        stack.callback(workers.end)
        first = workers.start("broken")
        workers.start("broken")
        await until(lambda: len(workers.billed()) >= ROWS // 4)
        first.kill()
        await finish(client)

        letters = [letter async for letter in client.dead_letters.read(GROUP)]
        found = {json.loads(letter.record.value or b"")["row"]: letter.history for letter in letters}
        assert len(letters) == len(found)
        assert found.keys() == hopeless
        assert workers.billed() == {row["row"] for row in rows} - hopeless
        for number, history in found.items():
            place = places[number]
            assert (history.topic, history.partition, history.offset) == (TOPIC, place.partition, place.offset)
            assert (history.group, history.reason) == (GROUP, "failed")
            assert history.failure_count == FAILURES <= history.delivery_count
            assert history.error == f"ValueError: flight {number} has never arrived"

        workers.end()
        workers.start("repaired")
        redriven = run_cli("dlq", "redrive", GROUP, "-o", "json", bootstrap=cluster.bootstrap)
        assert redriven.returncode == 0, redriven.stderr
        assert json.loads(redriven.stdout)["count"] == len(hopeless)
        await until(lambda: len(workers.billed()) == ROWS)
        await finish(client)
        assert [letter async for letter in client.dead_letters.read(GROUP)] == []

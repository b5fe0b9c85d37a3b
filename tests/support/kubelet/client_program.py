"""A client that runs on the node: `python -m support.kubelet.client_program ACTION OPTIONS_AS_JSON`.

Writers send the numbers 0, 1, 2 and so on to every partition until their input is closed. They print a line when every
partition has acknowledged a record, and their report at the end.
"""

from __future__ import annotations

import asyncio
import json
import sys
import threading
import time
from collections import defaultdict
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

import confluent_kafka

import logcluster
from logcluster.model.errors import BrokerNotAvailable
from support.cluster.one_address import work_through

INTERVAL_S = 0.1
TIMEOUT_MS = 300_000


class Report:
    """What one writer sent, and when each partition acknowledged it."""

    def __init__(self, partitions: int) -> None:
        self.sent = 0
        self.acknowledged_s: list[list[float]] = [[] for _ in range(partitions)]
        self.errors: list[str] = []
        self.is_stopping = False
        self._is_announced = False
        threading.Thread(target=self._await_end_of_input, daemon=True).start()

    def _await_end_of_input(self) -> None:
        sys.stdin.read()
        self.is_stopping = True

    def note(self, partition: int, error: object) -> None:
        if error:
            self.errors.append(f"partition {partition}: {error}")
        else:
            self.acknowledged_s[partition].append(time.monotonic())
        if not self._is_announced and (self.errors or all(self.acknowledged_s)):
            self._is_announced = True
            print(self.errors[0] if self.errors else "writing", flush=True)

    def as_json(self) -> dict[str, Any]:
        return {"sent": self.sent, "acknowledged_s": self.acknowledged_s, "errors": self.errors}


@asynccontextmanager
async def connect(options: dict[str, Any]) -> AsyncIterator[logcluster.Client]:
    """Connect with the default timeouts, and try again if a busy machine misses them."""
    user = {"user": options["user"], "password_file": options["password_file"]} if options["user"] else {}
    tls = logcluster.Tls(ca_file=options["ca_file"])
    deadline_s = time.monotonic() + TIMEOUT_MS / 1000
    async with AsyncExitStack() as stack:
        while True:
            try:
                client = await stack.enter_async_context(logcluster.connect(options["bootstrap"], tls=tls, **user))
                break
            except BrokerNotAvailable as error:
                if "no response" not in str(error) or time.monotonic() > deadline_s:
                    raise
        yield client


def kafka_settings(options: dict[str, Any]) -> dict[str, Any]:
    settings = {"bootstrap.servers": options["kafka_bootstrap"], "ssl.ca.location": options["ca_file"]}
    if not options["user"]:
        return settings | {"security.protocol": "SSL"}
    with open(options["password_file"], encoding="utf-8") as file:
        user = {"sasl.username": options["user"], "sasl.password": file.read()}
    return settings | user | {"security.protocol": "SASL_SSL", "sasl.mechanism": "SCRAM-SHA-256"}


async def write_native(options: dict[str, Any]) -> Any:
    report = Report(options["partitions"])

    def done(partition: int, future: Any) -> None:
        report.note(partition, future.exception())

    async with connect(options) as client, client.producer(acks="all", delivery_timeout_ms=TIMEOUT_MS) as producer:
        while not report.is_stopping:
            for partition in range(options["partitions"]):
                value = f"{options['name']} {report.sent}".encode()
                future = producer.send_nowait(options["topic"], value, partition=partition)
                future.add_done_callback(partial(done, partition))
            report.sent += 1
            await asyncio.sleep(INTERVAL_S)
    await asyncio.sleep(0)  # runs the last callbacks
    return report.as_json()


def write_kafka(options: dict[str, Any]) -> Any:
    report = Report(options["partitions"])
    producer = confluent_kafka.Producer(
        kafka_settings(options) | {"acks": "all", "enable.idempotence": True, "message.timeout.ms": TIMEOUT_MS}
    )
    while not report.is_stopping:
        for partition in range(options["partitions"]):
            producer.produce(
                options["topic"],
                f"{options['name']} {report.sent}".encode(),
                partition=partition,
                on_delivery=lambda error, message: report.note(message.partition(), error),
            )
        report.sent += 1
        next_s = time.monotonic() + INTERVAL_S
        while (left_s := next_s - time.monotonic()) > 0:
            producer.poll(left_s)
    producer.flush()
    return report.as_json()


async def read(options: dict[str, Any]) -> Any:
    """The numbers in the topic, by writer and partition."""
    found: dict[str, list[list[int]]] = defaultdict(lambda: [[] for _ in range(options["partitions"])])
    async with connect(options) as client, client.consumer(options["topic"], start="earliest", until="end") as consumer:
        async for record in consumer:
            name, number = record.value.decode().split()
            found[name][record.partition].append(int(number))
    return found


async def addresses(options: dict[str, Any]) -> Any:
    """The addresses that each client is told, or the error that it gets instead."""
    found: dict[str, Any] = {}
    try:
        async with connect(options) as client:
            found["native"] = sorted(f"{each.host}:{each.grpc_port}" for each in await client.admin.list_brokers())
    except logcluster.LogClusterError as error:
        found["native"] = f"{type(error).__name__}: {error}"
    try:
        # A refused Kafka client only sees closed connections, so it needs a time limit.
        timeout_s = TIMEOUT_MS / 1000 if options["user"] else 3
        brokers = confluent_kafka.Producer(kafka_settings(options)).list_topics(timeout=timeout_s).brokers
        found["kafka"] = sorted(f"{each.host}:{each.port}" for each in brokers.values())
    except confluent_kafka.KafkaException as error:
        found["kafka"] = str(error)
    return found


def messaging(options: dict[str, Any]) -> Any:
    """The result of `work_through`, or the name of its error."""
    ca, password = Path(options["ca_file"]).read_bytes(), Path(options["password_file"]).read_text(encoding="utf-8")
    login = options["user"] and f"{options['user']}:{password}"
    work = work_through(options["bootstrap"], options["topic"], options["partitions"], ca=ca, login=login)
    try:
        return asyncio.run(work)
    except logcluster.LogClusterError as error:
        return type(error).__name__


if __name__ == "__main__":
    actions = {
        "native": write_native,
        "kafka": write_kafka,
        "read": read,
        "addresses": addresses,
        "messaging": messaging,
    }
    result = actions[sys.argv[1]](json.loads(sys.argv[2]))
    print(json.dumps(asyncio.run(result) if asyncio.iscoroutine(result) else result))

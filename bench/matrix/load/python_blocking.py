"""The load generator for the blocking Python client."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from functools import partial

from bench.matrix.load.python_async import BUFFERED_BYTES_MAX, TURN_RECORDS, client_options
from bench.matrix.load.steps import Meter, Step, given_access, serve
from logcluster.sync import BlockingClient, connect


def write(client: BlockingClient, step: Step, meter: Meter) -> None:
    with client.producer() as producer:
        for number, (key, value) in enumerate(meter.records()):
            producer.send_nowait(step.name, value, key, delay_ms=step.delay_ms or None)
            if number % TURN_RECORDS == 0 and producer.buffered_size_bytes > BUFFERED_BYTES_MAX:
                producer.flush()


def write_many(client: BlockingClient, step: Step, meter: Meter) -> None:
    with client.producer() as producer:
        producer.send_many(step.name, meter.records())


def call(client: BlockingClient, step: Step, meter: Meter) -> None:
    with client.producer() as producer:
        for key, value in meter.records():
            producer.send(step.name, value, key)


def transact(client: BlockingClient, step: Step, meter: Meter) -> None:
    records = step.records()

    def caller(number: int) -> None:
        with client.producer(transactional_id=f"{step.name}-{number}") as producer:
            for key, value in records:
                with producer.transaction() as transaction:
                    transaction.send_nowait(step.name, value, key)
                if not meter.add():
                    return

    with ThreadPoolExecutor(step.callers) as threads:
        list(threads.map(caller, range(step.callers)))


def read(client: BlockingClient, step: Step, meter: Meter) -> None:
    group = {"group": step.group} if step.group else {}
    with client.consumer(step.name, start="earliest", **group) as consumer:
        for record in consumer:
            if not meter.add_read(record.partition, record.offset):
                return


def work(client: BlockingClient, step: Step, meter: Meter) -> None:
    def handle(_job: object) -> None:
        if not meter.add():
            queue.stop()

    with client.queue(step.name, group=step.group) as queue:
        queue.process(handle)


def main() -> None:
    access = given_access()
    with connect(access.addresses, **client_options(access)) as client:
        serve({action.__name__: partial(action, client) for action in (write, write_many, call, transact, read, work)})


if __name__ == "__main__":
    main()

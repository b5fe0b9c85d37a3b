"""The conformance driver of the Python client, for the requests of test_conformance_services.py; see ../README.md."""

import asyncio
import contextvars
import json
import sys
from base64 import b64decode, b64encode
from typing import NamedTuple

import logcluster

objects = {}


class Opened(NamedTuple):
    """An object that later requests can name, and the result of the request that has opened it."""

    target: object
    result: object = None


class BadAddress(Exception):
    pass


class Handling:
    """One call of a handler, which waits for `finish`."""

    def __init__(self, record):
        self.record, self.context, self.is_cancelled = record, contextvars.copy_context(), False
        self.outcome = asyncio.get_running_loop().create_future()


class Handlers:
    """A running `process`, whose handlers wait for `take`."""

    def __init__(self, reader, **options):
        self.reader, self.started = reader, asyncio.Queue()
        self.running = asyncio.create_task(reader.process(self.handle, **options))
        self.running.add_done_callback(lambda _: self.started.put_nowait(None))

    async def handle(self, record):
        self.started.put_nowait(handling := Handling(record))
        try:
            await asyncio.shield(handling.outcome)
        except asyncio.CancelledError:
            handling.is_cancelled = True
            raise


def incoming(record):
    names = "topic", "partition", "offset", "key", "value", "timestamp_ms", "delivery_count"
    return {name: getattr(record, name, None) for name in names}


def error_of(error):
    """`RecordsLost` is Python's wrapper for failures that nobody has taken."""
    if isinstance(error, logcluster.RecordsLost):
        error = error.exceptions[0]
    return {"name": type(error).__name__, "message": str(error)}


async def connect(address, ca_file, **options):
    return Opened(await logcluster.connect(address, tls=logcluster.Tls(ca_file=ca_file), **options).__aenter__())


async def create_topic(on, name, **options):
    await on.admin.create_topic(name, **options)
    return await describe_topic(on, name)


async def describe_topic(on, name):
    topic, config = await on.admin.describe_topic(name), await on.admin.describe_config(name)
    partitions = [{"partition": index, "replicas": one.replicas} for index, one in enumerate(topic.partitions)]
    return {"name": name, "partitions": partitions, "config": {key: entry.value for key, entry in config.items()}}


async def lag(on, group):
    return [{"end_offset": one.end_offset, "lag": one.records} for one in await on.admin.groups.lag(group)]


async def producer(on, topic):
    return Opened((await on.producer(compression="none").__aenter__(), topic))


async def send(on, records, wait=True, **options):
    (opened, topic), futures = on, []
    context = objects[options["as"]].context if "as" in options else contextvars.copy_context()
    for record in records:
        fields = {name: b64decode(value) if name in ("key", "value") else value for name, value in record.items()}
        futures.append(context.run(opened.send_nowait, topic, **fields))
    return [await result_of(future) for future in futures] if wait else None


async def result_of(future):
    try:
        ack = await future
    except logcluster.LogClusterError as error:
        return {"error": error_of(error)}
    return {"partition": ack.partition, "offset": ack.offset, "duplicate": ack.is_duplicate}


async def flush(on):
    await on[0].flush()


async def subscribe(on, topic, max_unacknowledged=None, **options):
    return Opened(await on.consumer(topic, start="earliest", **options).__aenter__())


async def next_record(on):
    (record,) = await on.read(1)
    objects[on, record.partition, record.offset] = record
    return [incoming(record)]


async def ack(on, partition, offset):
    on.ack(objects[on, partition, offset])


async def process(on, concurrency, retry=False, **options):
    return Opened(Handlers(on, concurrency=concurrency, on_error="retry" if retry else "stop", **options))


async def work(on, topic, group, concurrency, lease_ms=None, time_limit_ms=None):
    queue = await on.queue(topic, group=group, processing_timeout_ms=time_limit_ms).__aenter__()
    return Opened(Handlers(queue, concurrency=concurrency))


async def take(on):
    if (handling := await on.started.get()) is None:
        return await on.running
    return Opened(handling, incoming(handling.record))


async def finish(on, fail=None, **options):
    if fail is None:
        on.outcome.set_result(None)
    else:
        on.outcome.set_exception((BadAddress if options.get("raise") else RuntimeError)(fail))


async def lost(on):
    return on.is_cancelled


async def close(on, deadline_ms=None):
    await on.close(timeout_ms=deadline_ms)


async def serve(do, **fields):
    response = {"id": fields.pop("id")}
    try:
        if "on" in fields:
            fields["on"] = objects[fields["on"]]
        result = await globals()["next_record" if do == "next" else do](**fields)
        if isinstance(result, Opened):
            objects[response["id"]], result = result
        response["ok"] = result
    except Exception as error:
        response["error"] = error_of(error)
    print(json.dumps(response, default=lambda data: b64encode(data).decode()), flush=True)


async def main():
    async with asyncio.TaskGroup() as requests:
        while line := await asyncio.to_thread(sys.stdin.readline):
            requests.create_task(serve(**json.loads(line)))


asyncio.run(main())

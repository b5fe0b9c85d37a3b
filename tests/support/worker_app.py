"""The application that the tests of `logcluster worker` run. A job's value says what it does; it prints what it did."""

import asyncio
import ctypes
import logging
import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

import logcluster


@dataclass
class Job:
    do: str
    name: str = ""


def say(*words):
    print(" ".join(map(str, words)) + "\n", end="")


def act(job):
    """What plain and async jobs have in common; all of it blocks."""
    say("start", job.value.name, "pid", os.getpid(), "failures", getattr(job, "failure_count", 0))
    match job.value.do:
        case "fail":
            raise KeyError("no such \x1b[31mcustomer")
        case "exit":
            sys.exit(3)
        case "crash" if job.delivery_count == 1:
            os._exit(9)
        case "always-crash":
            os._exit(9)
        case "block":
            time.sleep(600)  # the blocked line
        case "hold-lock":
            say("child", subprocess.Popen(["sleep", "600"]).pid)
            ctypes.PyDLL(None).sleep(600)
        case "log":
            logging.getLogger("shop").info("logged by %s", job.value.name)


def plain(job: logcluster.Delivery[Job]) -> None:
    act(job)
    while job.value.do == "wait" and not os.path.exists(job.value.name):
        time.sleep(0.02)
    if job.value.do == "forward":
        logcluster.worker.blocking_producer(value_type=str).send(f"{job.topic}-out", "shared")
        with logcluster.sync.connect() as client, client.producer() as producer:
            producer.send(f"{job.topic}-out", b"own")
    if job.value.do == "lose":
        logcluster.worker.blocking_producer().send_nowait("absent", b"")
    say("done", job.value.name)


async def awaited(job: logcluster.Delivery[Job]) -> None:
    act(job)
    while job.value.do == "wait" and not os.path.exists(job.value.name):
        await asyncio.sleep(0.02)  # the waiting line
    while job.value.do == "resist":
        try:
            await asyncio.sleep(600)
        except asyncio.CancelledError:
            say("resisted")
    if job.value.do == "forward":
        await (await logcluster.worker.producer(value_type=str)).send(f"{job.topic}-out", "shared")
        async with logcluster.connect() as client, client.producer() as producer:
            await producer.send(f"{job.topic}-out", b"own")
    if job.value.do == "lose":
        (await logcluster.worker.producer()).send_nowait("absent", b"")
    if job.value.do in ("hang-in-thread", "thread"):
        await asyncio.to_thread(time.sleep, 600 if job.value.do == "hang-in-thread" else 0)  # the thread's line
    if job.value.do == "misuse":
        await job.nack(delay_ms=-1)
    say("done", job.value.name)


def started():
    asyncio.run(asyncio.sleep(0))
    say("startup hook")
    if os.path.exists("refuse-to-start"):
        raise ConnectionError("the database is down")


async def one_thread():
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))


async def awaited_record(record: logcluster.ConsumerRecord[Job]) -> None:
    await awaited(record)


async def stopped():
    say("shutdown hook")


def around(job):
    yield
    print(f"after offset {job.offset}")

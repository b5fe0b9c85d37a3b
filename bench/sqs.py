"""The SQS listener under many connections: its throughput, and the cost of waiting long polls.

    python bench/sqs.py [throughput] [polls]

Needs Go for the load generator in bench/sqs_load. Each measurement starts three new brokers.

- throughput: the connections are spread over the queues and brokers. Each sends a batch of ten, and then receives and
  deletes ten messages. A message counts when it is deleted. The run fails if a request fails, or if a message is
  damaged, missing, received twice, left in its queue, or out of order in a FIFO group.
- polls: the brokers' CPU time, first with idle queues, and then while each connection repeats a long poll of 20 s.
  After that, single messages are timed from the start of their request until a poll has them.
"""

from __future__ import annotations

import argparse
import os
import signal
import time
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from typing import Any, NamedTuple

import boto3
from programs import Load, built_generator, running_load
from ratios import processor_s, rounded, table

from logcluster.model.cloud.queues import TOPIC_PREFIX
from logcluster.sync import connect
from logcluster.testing import Cluster, SyncCluster

FIGURES = (
    "Messages sent, received and deleted/s",
    "Server CPU, µs/message",
    "Server CPU, % of a core",
    "Generator CPU, % of a core",
    "Messages per receive",
    "Send p50, ms",
    "Send p99, ms",
)
BACKLOG = ["ApproximateNumberOfMessages", "ApproximateNumberOfMessagesNotVisible"]
SETTLE_S = 5
REPORT_INTERVAL_S = 5


class Target(NamedTuple):
    """Running servers, and the ID and secret of an access key for them."""

    urls: Sequence[str]
    pids: Sequence[int]
    cluster: SyncCluster
    key: tuple[str, str] = ("bench", "bench")

    def client(self) -> Any:
        key_id, secret = self.key
        return boto3.client(
            "sqs", "us-east-1", endpoint_url=self.urls[0], aws_access_key_id=key_id, aws_secret_access_key=secret
        )

    def create_queues(self, count: int, *, is_fifo: bool = False) -> list[str]:
        """Return the URLs of new queues. A message has passed through each, so that it is loaded."""
        sqs, urls = self.client(), []
        attributes = {"VisibilityTimeout": "600"} | ({"FifoQueue": "true"} if is_fifo else {})
        fields = {"MessageGroupId": "first", "MessageDeduplicationId": "first"} if is_fifo else {}
        for number in range(count):
            url = sqs.create_queue(QueueName=f"bench{number}{'.fifo' * is_fifo}", Attributes=attributes)["QueueUrl"]
            sqs.send_message(QueueUrl=url, MessageBody="first", **fields)
            (message,) = sqs.receive_message(QueueUrl=url, WaitTimeSeconds=20)["Messages"]
            sqs.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])
            urls.append(url)
        return urls

    def check_empty(self, queues: Sequence[str]) -> None:
        sqs = self.client()
        for url in queues:
            counts = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=BACKLOG)["Attributes"]
            if any(map(int, counts.values())):
                raise RuntimeError(f"deleted messages remain in {url}: {counts}")


@contextmanager
def our_target(options: argparse.Namespace) -> Iterator[Target]:
    with Cluster.sync(brokers=3) as cluster:
        pids = [cluster.pid(broker_id) or 0 for broker_id in cluster.broker_ids]
        target = Target(cluster.sqs_urls, pids, cluster)
        yield target._replace(key=first_access_key(cluster)) if options.signed else target


def first_access_key(cluster: SyncCluster) -> tuple[str, str]:
    """Create a user, which makes the brokers check signatures."""
    password = os.urandom(16).hex()
    with connect(cluster.bootstrap) as client:
        client.admin.create_user("bench", password)
    with connect(cluster.bootstrap, user="bench", password=password) as client:
        key = client.admin.create_access_key("bench")
    return key.key_id, key.secret


def load(
    options: argparse.Namespace, mode: str, target: Target, queues: Sequence[str], **flags: object
) -> AbstractContextManager[Load]:
    addresses = ",".join(url.removeprefix("http://") for url in target.urls)
    environment = dict(zip(("SQS_KEY_ID", "SQS_SECRET"), target.key, strict=True)) if options.signed else {}
    return running_load(options.generator, flags, [mode, addresses, ",".join(queues)], environment)


@contextmanager
def full_load(options: argparse.Namespace, target: Target) -> Iterator[Load]:
    """Yield the load of `throughput` after its warm-up, and check its outcome."""
    queues = target.create_queues(options.queues, is_fifo=options.fifo)
    flags = {"connections": options.connections, "size": options.size, "fifo": options.fifo}
    with load(options, "throughput", target, queues, **flags) as generator:
        time.sleep(options.warm_up)
        yield generator
        generator.proceed("stop")
    target.check_empty(queues)


def core_percents(groups: Sequence[Sequence[int]], seconds: float) -> list[float]:
    """Return how much of a core each group of processes uses during the next seconds."""
    start_s, before = time.monotonic(), list(map(processor_s, groups))
    time.sleep(seconds)
    elapsed_s = time.monotonic() - start_s
    return [(processor_s(pids) - earlier) / elapsed_s * 100 for pids, earlier in zip(groups, before, strict=True)]


def measure(target: Target, generator: Load, seconds: float) -> list[float]:
    """Return the `FIGURES` of the next seconds."""
    generator.proceed()
    servers, own = core_percents([target.pids, [generator.pid]], seconds)
    sample = generator.proceed()
    if not sample["messages"]:
        raise RuntimeError("no message was deleted during the measurement")
    rate, per_receive = sample["messages"] / sample["seconds"], sample["messages"] / sample["receives"]
    return [rate, servers * 1e4 / rate, servers, own, per_receive, sample["p50_ms"], sample["p99_ms"]]


def throughput(options: argparse.Namespace) -> None:
    with our_target(options) as target, full_load(options, target) as generator:
        print("process IDs by broker:", dict(zip(target.cluster.broker_ids, target.pids, strict=True)))
        if not options.signed:  # the test cluster's own client is anonymous
            leader = target.cluster.leader_of(f"{TOPIC_PREFIX}bench0{'.fifo' * options.fifo}", 0)
            print("the first queue's leader is broker", leader)
        print(*FIGURES, sep=" | ", flush=True)
        for _ in range(0, options.seconds, REPORT_INTERVAL_S):
            print(*map(rounded, measure(target, generator, REPORT_INTERVAL_S)), sep=" | ", flush=True)


def poll_figures(options: argparse.Namespace, queue_count: int) -> list[float]:
    with our_target(options) as target:
        queues = target.create_queues(queue_count)
        time.sleep(SETTLE_S)
        (idle,) = core_percents([target.pids], options.seconds)
        with load(options, "polls", target, queues, connections=options.polls) as generator:
            each = core_percents([[pid] for pid in target.pids], options.seconds)
            sample = generator.proceed()
            probes = generator.proceed("stop")
    if sample["ended_early"]:
        raise RuntimeError(f"{sample['ended_early']:,} long polls ended early")
    rate = sample["ended"] / sample["seconds"]
    return [queue_count, idle, sum(each), sum(each) - idle, max(each), rate, probes["p50_ms"], probes["max_ms"]]


def polls(options: argparse.Namespace) -> None:
    rows = [list(map(rounded, poll_figures(options, count))) for count in options.poll_queues]
    print(f"{options.polls:,} long polls; CPU time of all brokers, in percent of a core")
    header = ["Queues", "Idle", "Polled", "Difference", "Busiest broker", "Polls ended/s"]
    print(table([*header, "Delivery p50, ms", "Delivery max, ms"], rows))


def main() -> None:
    measurements = {one.__name__: one for one in (throughput, polls)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("measurements", nargs="*", metavar="MEASUREMENT", help="default: throughput polls")
    parser.add_argument("--seconds", type=int, default=15, help="of each measurement")
    parser.add_argument("--warm-up", type=int, default=5, help="seconds before it")
    parser.add_argument("--queues", type=int, default=3)
    parser.add_argument("--connections", type=int, default=600)
    parser.add_argument("--size", type=int, default=100, help="of a body, in bytes; at least 16")
    parser.add_argument("--fifo", action="store_true", help="FIFO queues, with a group for each connection")
    parser.add_argument("--signed", action="store_true", help="sign requests, and let logcluster check them")
    parser.add_argument("--polls", type=int, default=5_000, help="the number of waiting long polls")
    parser.add_argument("--poll-queues", type=int, nargs="+", default=[1, 100], help="one measurement for each")
    options = parser.parse_args()
    if unknown := set(options.measurements) - measurements.keys():
        parser.error(f"unknown measurement {unknown.pop()!r}; choose from {', '.join(measurements)}")
    os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the servers are stopped
    with built_generator("sqs_load") as options.generator:
        for name in options.measurements or ("throughput", "polls"):
            measurements[name](options)


if __name__ == "__main__":
    main()

"""`logcluster.worker` in the pytest plugin's cluster, and tracebacks on their way from a queue's client."""

import asyncio
import threading
from contextlib import suppress

import pytest
from support.client.queues import make, take
from support.client.virtual_time import in_virtual_time

import logcluster
from logcluster.client.misuse import is_misuse
from logcluster.client.queue import settling
from logcluster.client.queue.delivery import rejected
from logcluster.testing import InProcessCluster

producers = []


def plain(job: logcluster.Delivery[str]) -> None:
    producers.append(logcluster.worker.blocking_producer(value_type=str))
    producers[-1].send_nowait("out", job.value.upper())


async def awaited(job: logcluster.Delivery[str]) -> None:
    producers.append(await logcluster.worker.producer(value_type=str))
    producers[-1].send_nowait("out", job.value.upper())


@pytest.mark.parametrize("function", [plain, awaited])
def test_jobs_share_a_producer_that_is_flushed_at_the_end(function):
    with InProcessCluster() as cluster:
        for topic in ("in", "out"):
            cluster.create_topic(topic)
        with logcluster.sync.connect(cluster.bootstrap) as client, client.producer() as producer:
            for value in (b"a", b"b"):
                producer.send("in", value)
        assert len(cluster.run_jobs(function, topic="in", group="g").succeeded) == 2
        assert [record.value for record in cluster.records("out")] == [b"A", b"B"]
    assert producers[-1] is producers[-2]


@in_virtual_time
async def test_many_tracebacks_are_spread_over_several_requests(monkeypatch):
    monkeypatch.setattr(settling, "TRACEBACKS_LENGTH_MAX", 25)
    cluster = make(partitions=1, records=6, brokers=1)
    counts, settle = [], cluster._SettleRecords

    def counting(broker_id, request):
        counts.append(sum(bool(one.traceback) for part in request.partitions for one in part.settlements))
        return settle(broker_id, request)

    cluster._SettleRecords = counting
    async with cluster.client() as client, client.queue("jobs", group="g") as queue:
        for delivery in await take(queue, 6):
            await queue.ended(delivery, rejected("", "")._replace(traceback=f"{delivery.offset:10}"))
    assert sum(counts) == 6 and max(counts) == 2


@pytest.mark.parametrize("name", ["producer", "client"])
def test_a_plain_function_is_pointed_to_the_blocking_form(name):
    with InProcessCluster() as cluster:
        cluster.create_topic("in")
        with logcluster.sync.connect(cluster.bootstrap) as client, client.producer() as producer:
            producer.send("in", b"a")
        with pytest.raises(logcluster.InvalidRequest, match="plain function") as caught:
            cluster.run_jobs(lambda _: getattr(logcluster.worker, name)().send("in", b"b"), topic="in", group="g")
    assert f"blocking_{name}()" in caught.value.hint


class Plain:
    encode = decode = staticmethod(bytes)


@in_virtual_time
async def test_a_new_codec_for_each_call_reaches_a_limit():
    async with make().client() as client:
        with logcluster.worker.sharing(client, None):
            codecs = [Plain() for _ in range(100)]
            shared = [await logcluster.worker.producer(value_type=codec) for codec in codecs]
            with pytest.raises(logcluster.InvalidRequest, match="100 shared producers") as caught:
                await logcluster.worker.producer(value_type=Plain())
            assert is_misuse(caught.value) and "once" in caught.value.hint
            assert await logcluster.worker.producer(value_type=codecs[0]) is shared[0]


def test_blocking_producers_have_the_limit_too():
    with InProcessCluster() as cluster, logcluster.worker.sharing(cluster._client(), cluster._client):
        for _ in range(100):
            logcluster.worker.blocking_producer(value_type=Plain())
        with pytest.raises(logcluster.InvalidRequest, match="100 shared producers"):
            logcluster.worker.blocking_producer(value_type=Plain())


@in_virtual_time
async def test_a_failed_send_that_nobody_awaits_is_logged_once(caplog):
    async with make().client() as client:
        with logcluster.worker.sharing(client, None, logs_losses=True):
            producer = await logcluster.worker.producer(value_type=str)
            producer.send_nowait("nope", "a")
            with pytest.raises(logcluster.UnknownTopicOrPartition):
                await producer.send("awaited", "a")
            await asyncio.sleep(5)
            [message] = [record.getMessage() for record in caplog.records if record.name == "logcluster.worker"]
            assert "1 record was not written to nope" in message


def sends_nowhere(job: logcluster.Delivery[str]) -> None:
    logcluster.worker.blocking_producer().send_nowait("in", b"result", partition=7)


def test_a_job_fails_with_the_unchecked_send_of_another_client():
    with InProcessCluster() as cluster:
        cluster.create_topic("in")
        with logcluster.sync.connect(cluster.bootstrap) as client, client.producer() as producer:
            producer.send("in", b"a")
        results = cluster.run_jobs(sends_nowhere, topic="in", group="g")
    assert not results.succeeded and isinstance(results.failed[0].error, logcluster.RecordsLost)


def sends_in_another_thread(job: logcluster.Delivery[str]) -> None:
    def send_and_flush() -> None:
        sends_nowhere(job)
        with suppress(logcluster.RecordsLost):  # reports the failure, but does not take it
            logcluster.worker.blocking_producer().flush()

    thread = threading.Thread(target=send_and_flush)
    thread.start()
    thread.join()


def test_a_job_fails_with_a_send_of_the_shared_blocking_client_outside_its_context():
    with InProcessCluster() as cluster:
        cluster.create_topic("in")
        with logcluster.sync.connect(cluster.bootstrap) as client, client.producer() as producer:
            producer.send("in", b"a")
        results = cluster.run_jobs(sends_in_another_thread, topic="in", group="g")
    assert not results.succeeded and isinstance(results.failed[0].error, logcluster.RecordsLost)

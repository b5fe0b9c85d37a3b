"""`logcluster worker` as a process, against a real cluster."""

import asyncio
import os
import random
import re
import shutil
import signal
import sys
import uuid
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace

import httpx
import psutil
import pytest
from support import worker_app
from support.worker_app import Job

import logcluster
from logcluster.client.queue.delivery import rejected
from logcluster.model.limits import QUEUE_TRACEBACK_BYTES_MAX
from logcluster.testing import Cluster, InProcessCluster

pytestmark = pytest.mark.cluster
long = pytest.mark.long
both = pytest.mark.parametrize("function", ["shop:plain", "shop:awaited"])
PATIENCE_S = 90


async def until(probe):
    async with asyncio.timeout(PATIENCE_S):
        while not (found := await result if asyncio.iscoroutine(result := probe()) else result):
            await asyncio.sleep(0.05)
    return found


class Running:
    def __init__(self, process, log):
        self.process, self._log = process, log

    @property
    def output(self):
        return self._log.read_text()

    async def sees(self, pattern, count=1):
        await until(lambda: len(re.findall(pattern, self.output)) >= count)
        return re.findall(pattern, self.output)

    async def exit_code(self, number=None):
        if number is not None:
            self.process.send_signal(number)
        return await asyncio.wait_for(self.process.wait(), PATIENCE_S)

    async def get(self, path):
        [port] = await self.sees(r"metrics are on 127.0.0.1, port (\d+)")
        async with httpx.AsyncClient(trust_env=False, timeout=PATIENCE_S) as http:
            return await http.get(f"http://127.0.0.1:{port}{path}")

    async def serves(self, path, text):
        async def probe():
            response = await self.get(path)
            return text in response.text and response

        return await until(probe)


class Shop:
    """A folder with the application, and a topic and a group of the same name."""

    def __init__(self, client, bootstrap, folder):
        self.client, self.bootstrap, self.folder = client, bootstrap, folder
        self.name = f"jobs-{uuid.uuid4().hex[:8]}"

    async def send(self, *jobs):
        async with self.client.producer(value_type=Job) as producer:
            for job in jobs:
                await producer.send(self.name, job)

    async def letters(self, count):
        async def probe():
            found = [letter async for letter in self.client.dead_letters.read(self.name)]
            return len(found) >= count and [
                SimpleNamespace(**letter.history._asdict(), traceback=letter.traceback)
                for letter in sorted(found, key=lambda letter: letter.history)
            ]

        return await until(probe)

    @asynccontextmanager
    async def run(self, *words):
        log = self.folder / f"{uuid.uuid4().hex}.log"
        with log.open("w") as file:
            process = await asyncio.create_subprocess_exec(
                *(sys.executable, "-P", "-m", "logcluster", *words, "--bootstrap", self.bootstrap),
                cwd=self.folder,
                stdout=file,
                stderr=file,
            )
        try:
            yield Running(process, log)
        finally:
            if process.returncode is None:
                process.kill()
            await process.wait()
            print(log.read_text())

    def worker(self, function, *options):
        return self.run("worker", function, "--topic", self.name, "--group", self.name, *options)


@pytest.fixture
async def shop(cluster, tmp_path):
    shutil.copy(worker_app.__file__, tmp_path / "shop.py")
    async with logcluster.connect(cluster.bootstrap) as client:
        shop = Shop(client, cluster.bootstrap, tmp_path)
        for topic in (shop.name, f"{shop.name}-out"):
            await client.admin.create_topic(topic, partitions=1)
        await client.admin.alter_group_config(shop.name, {"queue.delivery.count.limit": "1"})
        yield shop


def is_gone(pid):
    try:
        return psutil.Process(int(pid)).status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


@pytest.mark.parametrize("function", ["shop:plain", pytest.param("shop:awaited", marks=long)])
async def test_jobs_hooks_dead_letters_and_metrics(shop, function):
    await shop.send(Job("fail"), Job("exit"), Job("forward"), Job("log", "last"))
    hooks = ("--on-startup", "shop:started", "--on-shutdown", "shop:stopped", "--around-job", "shop:around")
    async with shop.worker(function, *hooks, "--http-port", "0") as worker:
        await worker.sees("shop: logged by last")
        await worker.sees("after offset 3")
        failed, exited = await shop.letters(2)
        assert failed.error.startswith("KeyError: ") and ", in act\n    raise KeyError(" in failed.traceback
        assert "logcluster/" not in failed.traceback
        assert exited.error == "JobExited: SystemExit: 3" and "sys.exit(3)" in exited.traceback
        assert "logcluster.worker.JobExited" in exited.traceback
        metrics = await worker.serves("/metrics", 'outcome="completed"} 2.0')
        assert 'outcome="failed"} 2.0' in metrics.text
        assert [(await worker.get(path)).status_code for path in ("/healthz", "/readyz", "/")] == [200, 200, 404]
        assert await worker.exit_code(signal.SIGTERM) == 0
    assert worker.output.index("startup hook") < worker.output.index("start ") < worker.output.index("shutdown hook")
    async with shop.client.consumer(f"{shop.name}-out", start="earliest", until="latest") as consumer:
        assert [record.value async for record in consumer] == [b"shared", b"own"]
    async with shop.run("dlq", "show", shop.name, "--traceback") as show:
        assert await show.exit_code() == 0
    assert "raise KeyError(" in show.output


@long
@pytest.mark.parametrize(
    ("function", "options", "code", "text"),
    [
        ("nowhere:run", (), 2, "there is no module 'nowhere'"),
        ("broken:run", ("--processes", "3"), 1, "    import missing_library"),
        ("shop:plain", ("--topic", "absent"), 3, "error: topic 'absent' does not exist"),
        ("shop:plain", ("--topic", "absent", "--mode", "group"), 3, "error: topic 'absent' does not exist"),
    ],
)
async def test_a_mistake_is_reported_once_and_touches_no_job(shop, function, options, code, text):
    (shop.folder / "broken.py").write_text("import missing_library\n")
    await shop.send(Job("log"))
    async with shop.worker(function, *options) as worker:
        assert await worker.exit_code() == code
    assert worker.output.count(text) == 1 and "start " not in worker.output


@long
@both
async def test_a_signal_lets_jobs_finish_and_starts_no_more(shop, function):
    await shop.send(Job("wait", "go"), Job("log", "later"))
    async with shop.worker(function, "--http-port", "0") as worker:
        await worker.sees("start go")
        worker.process.send_signal(signal.SIGINT)
        assert (await worker.serves("/readyz", "stopping")).status_code == 503
        (shop.folder / "go").touch()
        assert await worker.exit_code() == 0
    assert "done go" in worker.output and "start later" not in worker.output


@long
@pytest.mark.parametrize(
    ("function", "do", "timeout"),
    [("shop:plain", "block", "1h"), ("shop:awaited", "block", "1h"), ("shop:awaited", "wait", "100ms")],
)
async def test_unfinished_jobs_go_back_without_a_failure(shop, function, do, timeout):
    await shop.send(Job(do, "slow"))
    for _ in range(2):
        async with shop.worker(function, "--shutdown-timeout", timeout) as worker:
            await worker.sees(r"start slow pid \d+ failures 0")
            worker.process.send_signal(signal.SIGTERM)
            await worker.sees("stopping")
            assert await worker.exit_code(signal.SIGTERM if timeout == "1h" else None) == 0


@long
@pytest.mark.parametrize("mode", ["queue", "group"])
@pytest.mark.parametrize(
    ("function", "do", "place"),
    [
        ("shop:plain", "block", "the blocked line"),
        ("shop:awaited", "block", "the blocked line"),
        ("shop:awaited", "resist", ""),
    ],
)
async def test_a_job_that_cannot_be_cancelled_fails_and_its_process_is_replaced(shop, mode, function, do, place):
    await shop.send(Job(do, "stuck"), Job("log", "next"))
    async with shop.worker(function, "--time-limit", "1s", "--mode", mode) as worker:
        [letter] = await shop.letters(1)
        assert letter.error == "TimeLimitExceeded: the job ran longer than 1 s" and place in letter.traceback
        await worker.sees("done next")
        assert len(set(await worker.sees(r"start \w+ pid (\d+)", 2))) == 2
        assert worker.output.count("start stuck") == 1


@long
async def test_a_crashed_process_is_replaced_until_it_cannot_start(shop):
    await shop.client.admin.alter_group_config(shop.name, {"queue.delivery.count.limit": "5"})
    await shop.send(Job("crash", "once"))
    async with shop.worker("shop:plain", "--on-startup", "shop:started") as worker:
        await worker.sees("done once")
        assert "process 1 exited with code 9; restarting" in worker.output
        (shop.folder / "refuse-to-start").touch()
        os.kill(int((await worker.sees(r"ready \(pid (\d+)", 2))[-1]), signal.SIGKILL)
        assert await worker.exit_code() == 1
    assert "error: shop:started raised ConnectionError: the database is down" in worker.output


@long
async def test_a_record_that_crashes_every_group_member_is_named_and_can_be_skipped(shop):
    await shop.send(Job("log", "before"), Job("always-crash", "bad"), Job("log", "after"))
    place = f"topic '{shop.name}', partition 0, offset 1"
    async with shop.worker("shop:plain", "--mode", "group", "--http-port", "0") as worker:
        await worker.sees(f"exited with code 9 while it was processing {place}; restarting")
        [command, *_] = await worker.sees(f"{place} was running during 2 crashes .* `logcluster (.*)`")
        assert (await worker.serves("/readyz", command)).status_code == 503
        assert (await worker.get("/healthz")).status_code == 200

    async def resets():  # refused until the session of the last member has expired
        async with shop.run(*command.split(), "--yes") as reset:
            return await reset.exit_code() == 0

    await until(resets)
    async with shop.worker("shop:plain", "--mode", "group") as worker:
        assert await worker.sees(r"start (\w+)") == ["after"]


@long
async def test_a_killed_supervisor_leaves_nothing_behind(shop):
    await shop.send(Job("hold-lock"))
    async with shop.worker("shop:plain", "--processes", "2", "--http-port", "0") as worker:
        pids = [*await worker.sees(r"ready \(pid (\d+)", 2), *await worker.sees(r"child (\d+)")]
        assert (await worker.serves("/readyz", "event loop has been blocked")).status_code == 503
        await worker.exit_code(signal.SIGKILL)
        await until(lambda: all(map(is_gone, pids)))


@long
async def test_a_loop_that_cannot_be_interrupted_is_killed(shop):
    await shop.send(Job("hold-lock"))
    async with shop.worker("shop:plain", "--time-limit", "500ms") as worker:
        await worker.sees("blocked beyond the time limit")
        [pid] = await worker.sees(r"child (\d+)")
        await until(lambda: is_gone(pid))


@long
@pytest.mark.parametrize("mode", ["queue", "group"])
async def test_recycling_runs_each_job_once_and_keeps_the_counters(shop, mode):
    await shop.send(*(Job("log", str(number)) for number in range(5)))
    async with shop.worker("shop:plain", "--max-jobs", "2", "--mode", mode, "--http-port", "0") as worker:
        metrics = await worker.serves("/metrics", 'outcome="completed"} 5.0')
        assert 'reason="max_jobs"} 2.0' in metrics.text
        started = await worker.sees(r"start (\d) pid (\d+) failures 0")
    assert sorted(name for name, _ in started) == list("01234") and len({pid for _, pid in started}) == 3


@long
async def test_a_group_retries_and_then_applies_its_policy(shop):
    async with shop.client.producer() as producer:
        await producer.send(shop.name, b"not json")
    await shop.send(Job("fail", "bad"), Job("log", "good"))
    async with shop.worker("shop:awaited", "--mode", "group", "--max-attempts", "2") as worker:
        await worker.sees("done good")
        assert await worker.exit_code(signal.SIGTERM) == 0
    undecodable, failed = await shop.letters(2)
    assert undecodable.error.startswith("UndecodableRecord") and undecodable.failure_count == 1
    assert failed.failure_count == 2 and "raise KeyError(" in failed.traceback
    await shop.send(Job("fail", "fatal"))
    async with shop.worker("shop:plain", "--mode", "group", "--on-error", "stop", "--max-attempts", "1") as worker:
        assert await worker.exit_code() == 1
    assert re.findall(r"start (\w+)", worker.output) == ["fatal"]


@long
async def test_a_usage_error_in_a_job_ends_the_worker(shop):
    await shop.send(Job("misuse"))
    async with shop.worker("shop:awaited") as worker:
        assert await worker.exit_code() == 1
    assert "error: InvalidRequest: delay_ms must be" in worker.output


@long
async def test_reloading_survives_a_syntax_error(shop):
    source = Path(worker_app.__file__).read_text()
    async with shop.worker("shop:plain", "--reload") as worker:
        await worker.sees("is ready")
        (shop.folder / "shop.py").write_text(source + "def (")
        await worker.sees("waiting for a file to change")
        assert "SyntaxError" in worker.output
        await shop.send(Job("log", "one"))
        (shop.folder / "shop.py").write_text(source.replace('"done"', '"finished"'))
        await worker.sees("finished one")
        assert await worker.exit_code(signal.SIGINT) == 0


@long
async def test_recycling_does_not_reset_the_attempts_of_a_group(shop):
    await shop.send(Job("fail", "bad"))
    async with shop.worker("shop:plain", "--mode", "group", "--max-jobs", "1", "--max-attempts", "3"):
        [letter] = await shop.letters(1)
    assert letter.failure_count == 3


@long
async def test_users_and_an_outage(tmp_path):
    shutil.copy(worker_app.__file__, tmp_path / "shop.py")
    (tmp_path / "secret").write_text("a long password\n")
    async with Cluster(brokers=1) as cluster, cluster.client() as anybody:
        await anybody.admin.create_user("admin", "a long password", superuser=True)
        async with cluster.client(user="admin", password="a long password") as client:
            shop = Shop(client, cluster.bootstrap, tmp_path)
            for topic in (shop.name, f"{shop.name}-out"):
                await client.admin.create_topic(topic, partitions=1)
            await client.admin.create_user("ann", "a long password")
            await shop.send(Job("forward", "on"))
        as_admin, as_ann = (("--user", user, "--password-file", "secret") for user in ("admin", "ann"))
        async with shop.run("acl", "add", "ann", "--operation", "read", "--topic", shop.name, *as_admin) as adding:
            assert await adding.exit_code() == 0
        for mode in ("queue", "group"):
            async with shop.worker("shop:plain", "--mode", mode, *as_ann) as worker:
                assert await worker.exit_code() == 1
            assert "acl " in worker.output and "start " not in worker.output and "is ready" not in worker.output
        async with shop.worker("shop:plain", "--mode", "group", "--http-port", "0", *as_admin) as worker:
            await worker.sees("done on")
            await worker.serves("/readyz", "ok")
            await cluster.kill(cluster.broker_ids[0])
            await worker.serves("/readyz", "process 1: ")
            assert (await worker.get("/healthz")).status_code == 200
            await cluster.start(cluster.broker_ids[0])
            await worker.serves("/readyz", "ok\n")


@long
async def test_a_group_needs_its_rights_for_dead_letters_at_startup(tmp_path):
    shutil.copy(worker_app.__file__, tmp_path / "shop.py")
    (tmp_path / "secret").write_text("a long password\n")
    as_admin, as_ann = (("--user", user, "--password-file", "secret") for user in ("admin", "ann"))
    async with Cluster(brokers=1) as cluster, cluster.client() as anybody:
        await anybody.admin.create_user("admin", "a long password", superuser=True)
        async with cluster.client(user="admin", password="a long password") as client:
            shop = Shop(client, cluster.bootstrap, tmp_path)
            await client.admin.create_topic(shop.name, partitions=1)
            await client.admin.create_user("ann", "a long password")

            async def grant(words):
                async with shop.run("acl", "add", *words.split(), *as_admin) as adding:
                    assert await adding.exit_code() == 0

            await grant(f"ann --operation read --topic {shop.name} --group {shop.name}")
            async with shop.worker("shop:plain", "--mode", "group", "--on-error", "skip", *as_ann) as worker:
                await worker.sees("is ready")
                assert await worker.exit_code(signal.SIGTERM) == 0
            await shop.send(Job("fail"))
            options = ("--mode", "group", "--max-attempts", "1", *as_ann)
            async with shop.worker("shop:plain", *options) as worker:
                assert await worker.exit_code() == 1
            assert "is ready" not in worker.output
            for words in re.findall("`logcluster acl add (.*?)`", " ".join(worker.output.split())):
                await grant(words)
            async with shop.worker("shop:plain", *options):
                await shop.letters(1)


@long
async def test_a_broker_truncates_a_traceback(shop):
    await shop.send(Job("fail"))
    async with shop.client.queue(shop.name, group=shop.name) as queue:
        await queue.settle(await queue.read(1), rejected("", "")._replace(traceback="€" * 10_000))
    [letter] = await shop.letters(1)
    assert letter.traceback == "€" * (QUEUE_TRACEBACK_BYTES_MAX // 3)


@long
async def test_a_groups_letter_gives_up_its_traceback_if_it_would_not_fit(shop):
    await shop.client.admin.create_topic(f"dlq.{shop.name}", partitions=1, config={"max.message.bytes": 2_000})
    await shop.send(Job("fail"))

    async def fail(_):
        error = ValueError()
        error.add_note(random.Random(1).randbytes(3_000).hex())
        consumer.stop()
        raise error

    async with shop.client.consumer(shop.name, group=shop.name) as consumer:
        await consumer.process(fail, on_error="dead-letter")
    [letter] = await shop.letters(1)
    assert (letter.error, letter.traceback) == ("ValueError", "")


@long
@both
async def test_a_lost_record_is_logged_while_the_worker_runs(shop, function):
    await shop.send(Job("lose"))
    async with shop.worker(function) as worker:
        await worker.sees("1 record was not written to absent")
        assert await worker.exit_code(signal.SIGTERM) == 0


@long
async def test_a_lost_record_is_no_crash_and_hides_no_usage_error(shop):
    await shop.send(Job("lose"), Job("log"), Job("lose"), Job("misuse"))
    async with shop.worker("shop:awaited", "--max-jobs", "2") as worker:
        assert await worker.exit_code() == 1
    assert "restarting" not in worker.output and "error: InvalidRequest: delay_ms must be" in worker.output
    assert worker.output.count("not written to absent") == 2


@long
async def test_the_time_limit_of_the_queue_replaces_a_process_whose_thread_hangs(shop):
    await shop.client.admin.alter_group_config(shop.name, {"queue.delivery.time.limit.ms": "1000"})
    await shop.send(Job("wait", "never"), Job("log", "next"))
    async with shop.worker("shop:plain") as worker:
        await worker.sees(r"replacing process 1 \(time limit\)")
        await worker.sees(r"start next pid \d+ failures 0")
        [letter] = await shop.letters(1)
    assert letter.error.startswith("TimeLimitExceeded") and "The job was at" in letter.traceback


@long
async def test_a_time_limit_does_not_fail_prefetched_jobs(shop):
    await shop.send(Job("block", "stuck"), Job("log", "one"), Job("log", "two"))
    async with shop.worker("shop:awaited", "--time-limit", "1s") as worker:
        await worker.sees(r"start (?:one|two) pid \d+ failures 0", 2)


@long
@pytest.mark.parametrize("mode", ["queue", "group"])
async def test_a_hanging_executor_thread_replaces_the_process_and_fails_no_other_job(shop, mode):
    await shop.send(Job("hang-in-thread"), Job("thread", "healthy"))
    function = "shop:awaited" if mode == "queue" else "shop:awaited_record"
    options = ("--mode", mode, "--concurrency", "2", "--time-limit", "2s", "--on-startup", "shop:one_thread")
    async with shop.worker(function, *options) as worker:
        await worker.sees("done healthy")
        [letter] = await shop.letters(1)
        assert letter.error.startswith("TimeLimitExceeded") and "# the thread's line" in letter.traceback
        assert await worker.exit_code(signal.SIGTERM) == 0
    assert worker.output.count("replacing process 1 (time limit)") == 1 and "failures 1" not in worker.output


@long
async def test_a_hangup_lets_jobs_finish_however_often_it_is_sent(shop):
    await shop.send(Job("wait", "go"))
    async with shop.worker("shop:plain", "--http-port", "0") as worker:
        [pid] = await worker.sees(r"start go pid (\d+)")
        for _ in range(2):
            worker.process.send_signal(signal.SIGHUP)
            await worker.serves("/readyz", "stopping")
        os.kill(int(pid), signal.SIGHUP)  # as systemd's `SendSIGHUP` does
        (shop.folder / "go").touch()
        assert await worker.exit_code() == 0
    assert "done go" in worker.output and "giving back" not in worker.output


@long
async def test_a_hangup_stays_ignored_under_nohup(shop):
    before = signal.signal(signal.SIGHUP, signal.SIG_IGN)
    try:
        async with shop.worker("shop:plain") as worker:
            [pid] = await worker.sees(r"is ready \(pid (\d+)")
            worker.process.send_signal(signal.SIGHUP)
            os.kill(int(pid), signal.SIGHUP)
            await shop.send(Job("log", "later"))
            await worker.sees(f"start later pid {pid}")
            assert "stopping" not in worker.output
    finally:
        signal.signal(signal.SIGHUP, before)


@long
async def test_an_idle_worker_becomes_unready_without_a_quorum(tmp_path):
    shutil.copy(worker_app.__file__, tmp_path / "shop.py")
    with InProcessCluster() as cluster:
        async with logcluster.connect(cluster.bootstrap) as client:
            shop = Shop(client, cluster.bootstrap, tmp_path)
            await client.admin.create_topic(shop.name, partitions=1)
            async with shop.worker("shop:plain", "--http-port", "0") as worker:
                await worker.serves("/readyz", "ok")
                leader_id = (await client.admin.describe_topic(shop.name)).partitions[0].leader_id
                others = {0, 1, 2} - {leader_id}
                for broker_id in others:
                    cluster.kill(broker_id)
                assert (await worker.serves("/readyz", "no active controller")).status_code == 503
                assert "WARNING" in worker.output


@long
async def test_a_job_that_crashes_its_process_is_the_only_dead_letter(shop):
    await shop.client.admin.alter_group_config(shop.name, {"queue.delivery.count.limit": "2"})
    await shop.send(*(Job("always-crash" if number == 8 else "log", f"n{number}") for number in range(10)))
    async with shop.worker("shop:awaited", "--concurrency", "10") as worker:
        await worker.sees("done n9")
        await shop.letters(1)
        assert await worker.exit_code(signal.SIGTERM) == 0
    assert [letter.offset for letter in await shop.letters(1)] == [8]

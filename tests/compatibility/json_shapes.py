"""The fields of the commands' JSON, found by running each command once against a small cluster of real brokers.

`collect` starts this file as a program, because it forks. The record has `PATH:TYPE` for each field.
"""

from __future__ import annotations

import gc
import importlib
import json
import os
import pkgutil
import re
import subprocess
import sys
import tempfile
import traceback
from collections.abc import Iterator
from contextlib import chdir
from pathlib import Path
from typing import Any

from compatibility import interface_record, user_docs
from compatibility.interface_record import Entries

import logcluster
from logcluster.__main__ import main
from logcluster.runtime.entropy import SystemEntropy
from logcluster.testing.devcluster.layout import free_ports

PAGES = ("json-output", "message-properties", "amqp-import", "standby")
"""The pages of the reference that describe the fields."""
STEPS: tuple[tuple[str, str, str], ...] = (
    # what is recorded, arguments, standard input
    ("dev status", "dev status", ""),
    ("topic create", "topic create orders -p 2 -r 1 -c retention.ms=3600000", ""),
    ("topic ls", "topic ls", ""),
    ("topic describe", "topic describe orders", ""),
    ("topic alter", "topic alter orders -c segment.ms=3600000", ""),
    ("produce", "produce orders --key-separator :", "1:one\n2:two\n3:three\n"),
    ("consume", "consume orders --until end", ""),
    ("consume --group", "consume orders --group billing -n 1", ""),
    ("group ls", "group ls", ""),
    ("group describe", "group describe billing", ""),
    ("group lag", "group lag billing", ""),
    ("group events", "group events billing", ""),
    ("group reset", "group reset billing --to beginning --topic orders --dry-run", ""),
    ("group delete", "group delete billing --yes", ""),
    ("broker ls", "broker ls", ""),
    ("broker describe", "broker describe 0", ""),
    ("partition ls", "partition ls", ""),
    ("partition elect", "partition elect", ""),
    ("cluster info", "cluster info", ""),
    ("cluster health", "cluster health", ""),
    ("cluster wait", "cluster wait", ""),
    ("doctor", "doctor --timeout 30s", ""),
    ("top", "top --once", ""),
    ("sim list", "sim list invariants", ""),
    ("topic delete", "topic delete orders --yes", ""),
)
FAILURES = {
    "a rejected request": "topic create crowded -r 9",
    "an invalid option": "topic ls --no-such-option",
    "an unknown topic": "topic describe nothing-of-this-name",
}
WORK = """
import os, logcluster.sync

with logcluster.sync.connect(os.environ["LOGCLUSTER_BOOTSTRAP"]) as client:
    client.admin.create_topic("jobs", partitions=1, replication_factor=1)
    with client.producer() as producer:
        producer.send_many("jobs", [b"rejected", b"failed"])
        producer.send("jobs", b"later", key=b"key", delay_ms=3_600_000)
    with client.queue("jobs", group="workers") as queue:
        queue.read(1, timeout_ms=60_000)[0].reject(reason="malformed")
        queue.read(1, timeout_ms=60_000)[0].nack(delay_ms=600_000, reason="busy")
    with client.producer(transactional_id="payments") as producer:
        with producer.transaction() as transaction:
            transaction.send("jobs", b"committed")
        with producer.transaction(prepare=True) as transaction:
            transaction.send("jobs", b"prepared")
            transaction.prepare("shop")
    while client.admin.queues.describe("workers").partitions[0].archiving_count:
        pass
"""
"""Leaves a queue, a dead letter, a schedule and transactions for the following steps to show."""
LATER_STEPS: tuple[tuple[str, str, str], ...] = (
    # Users are last, because access control applies from the first one on.
    ("queue ls", "queue ls", ""),
    ("queue describe", "queue describe workers", ""),
    ("queue lag", "queue lag workers", ""),
    ("queue peek", "queue peek workers jobs", ""),
    ("queue drop", "queue drop workers jobs 0 1", ""),
    ("queue policy set", "queue policy set workers -c queue.delivery.count.limit=5", ""),
    ("queue policy show", "queue policy show workers", ""),
    ("queue pause", "queue pause workers", ""),
    ("dlq ls", "dlq ls", ""),
    ("dlq show", "dlq show workers", ""),
    ("dlq redrive", "dlq redrive workers --dry-run", ""),
    ("dlq purge", "dlq purge workers --yes", ""),
    ("queue purge", "queue purge workers --yes", ""),
    ("queue delete", "queue delete workers --yes", ""),
    ("schedule ls", "schedule ls jobs", ""),
    ("txn ls", "txn ls", ""),
    ("txn ls --prepared", "txn ls --prepared", ""),
    ("txn describe", "txn describe payments", ""),
    ("cluster upgrade", "cluster upgrade --dry-run", ""),
    ("cluster quorum describe", "cluster quorum describe", ""),
    ("user whoami", "user whoami", ""),
    ("acl add", "acl add User:admin --operation read --topic jobs", ""),
    ("acl ls", "acl ls", ""),
    ("acl check", "acl check User:admin --operation read --topic jobs", ""),
    ("quota set", "quota set producer_byte_rate=1000000 --for-user admin", ""),
    ("quota ls", "quota ls", ""),
    ("user create", "user create admin --no-password --keep-open --yes", ""),
    ("user ls", "user ls", ""),
    ("user describe", "user describe admin", ""),
)
FILES = {
    "order.avsc": '{"type": "record", "name": "Order", "fields": [{"name": "id", "type": "long"}]}',
    "cluster.yaml": "topics: {applied: {partitions: 1, replication_factor: 1}}",
    "definitions.json": '{"exchanges": [{"name": "imported", "vhost": "/", "type": "fanout", "durable": true}]}',
}
DEVICES = """
import sys, pika, paho.mqtt.client as mqtt

device = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, "lamp", clean_session=False)
device.connect("127.0.0.1", int(sys.argv[1]) + 5)
device.loop_start()
device.subscribe("lamps/#", 1)
device.publish("lamps/1", "on", qos=1, retain=True).wait_for_publish(60)
connection = pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", int(sys.argv[1]) + 4, heartbeat=0))
print(flush=True)
sys.stdin.read()
"""
"""Keeps an MQTT session and an AMQP connection open until its standard input ends."""
DEVICE_STEPS: tuple[tuple[str, str], ...] = (
    # Commands and their other arguments. They run before there are users.
    ("amqp vhost create", "shop"),
    ("amqp vhost ls", ""),
    ("amqp vhost delete", "shop --yes"),
    ("amqp exchange declare", "events --type topic"),
    ("amqp exchange ls", ""),
    ("amqp queue declare", "invoices --arg x-max-length=10"),
    ("amqp bind", "events invoices --key order.*"),
    ("amqp bindings", ""),
    ("amqp queue ls", ""),
    ("amqp queue describe", "invoices"),
    ("amqp queue purge", "invoices --yes"),
    ("amqp connections", ""),
    ("amqp policy set", "short ^invoices$ max-length=5"),
    ("amqp policy ls", ""),
    ("amqp export", ""),
    ("amqp policy delete", "short"),
    ("amqp import", "definitions.json"),
    ("amqp unbind", "events invoices --key order.*"),
    ("amqp queue delete", "invoices --yes"),
    ("amqp exchange delete", "events --yes"),
    ("mqtt session ls", ""),
    ("mqtt session describe", "lamp"),
    ("mqtt retained ls", ""),
    ("mqtt retained delete", "lamps/# --yes"),
    ("mqtt session delete", "lamp --yes"),
    ("schema register", "orders-value order.avsc"),
    ("schema ls", ""),
    ("schema show", "orders-value"),
    ("schema check", "orders-value order.avsc"),
    ("schema compatibility", "orders-value"),
    ("schema mode", "orders-value"),
    ("schema export", ""),
    ("schema rm", "orders-value --yes"),
    ("apply", "--file cluster.yaml"),
    ("schedule create", "yearly --cron @yearly --topic applied --key k --value v --header a=b"),
    ("schedule describe", "yearly"),
    ("schedule ls --recurring", "applied"),
    ("schedule delete", "yearly"),
    ("config set", "amqp.channels_max=99"),
    ("config show", "amqp.channels_max"),
    ("config unset", "amqp.channels_max"),
    ("profile create", "east --bootstrap east.example.com:7070"),
    ("profile set", "east --user shop"),
    ("profile ls", ""),
    ("profile show", "east"),
    ("profile use", "east"),
    ("profile rm", "east"),
    ("node status", "--config dev/node-0/node.toml"),
    ("cluster rebalance", "--dry-run"),
    ("backup create", "backup --topic applied"),
    ("backup ls", "backup"),
    ("backup verify", "backup"),
    ("backup restore", "backup --topic applied=restored"),
    ("backup prune", "backup --keep 1 --yes"),
    ("topic empty", "restored --yes"),
)
SECOND_CLUSTER = """
import asyncio, sys, logcluster.testing

async def main():
    async with logcluster.testing.Cluster(brokers=1) as cluster:
        await cluster.add()
        print(cluster.bootstrap, flush=True)
        await asyncio.to_thread(sys.stdin.read)

asyncio.run(main())
"""
"""Runs two brokers until its standard input ends."""
SECOND_CLUSTER_STEPS: tuple[tuple[str, str], ...] = (
    ("broker decommission", "1 --dry-run"),
    ("standby follow", "--source {source} --topics applied --once"),
    ("standby status", ""),
    ("standby promote", "--force --yes"),
    ("partition move", "applied 0 --to 0,1 --dry-run"),
)
AS_NODE = "--user __node --password-file dev/cluster.secret"
KEY_STEPS: tuple[tuple[str, str], ...] = (("user key create", f"admin {AS_NODE}"), ("user key ls", f"admin {AS_NODE}"))
STOPPED_STEPS: tuple[tuple[str, str], ...] = (
    ("cluster quorum inspect", "dev/node-0/data"),
    ("debug verify-log", "dev/node-0/data"),
)


def run(arguments: str, standard_input: str = "", *, fails: bool = False) -> list[str]:
    """The facts of a command. It runs in a fork, because importing takes far longer than most commands."""
    with tempfile.TemporaryFile() as source, tempfile.TemporaryFile() as output, tempfile.TemporaryFile() as errors:
        source.write(standard_input.encode())
        source.seek(0)
        if (pid := os.fork()) == 0:
            code = 1
            try:
                for number, file in enumerate((source, output, errors)):
                    os.dup2(file.fileno(), number)
                sys.argv = ["logcluster", *arguments.split(), "-o", "json"]
                main()
                code = 0
            except SystemExit as stop:
                code = int(stop.code or 0)
            except Exception:
                traceback.print_exc()  # `os._exit` would hide it
            finally:
                sys.stdout.flush()
                os._exit(code)
        exit_code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        output.seek(0)
        errors.seek(0)
        assert bool(exit_code) == fails, f"{arguments}: {errors.read().decode()}{output.read().decode()}"
        if not fails:
            return shape(output.read().decode())
        text = errors.read().decode()
        return [f"exit={exit_code}", *(shape(text) if text.startswith("{") else ())]


def start(program: str, *arguments: str) -> subprocess.Popen[str]:
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", program, *arguments]
    return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)


def run_steps(port: int) -> Entries:
    for package in map(importlib.import_module, ("logcluster.cli", "logcluster.client", "logcluster.rpc")):
        for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
            importlib.import_module(module.name)
    gc.freeze()  # or each fork would scan and copy all of it
    found: Entries = {}

    def record(steps: tuple[tuple[str, str], ...], options: str = "") -> None:
        for name, arguments in steps:
            found[name] = run(f"{name} {arguments.format(source=f'127.0.0.1:{port}')} {options}")

    with tempfile.TemporaryDirectory(prefix="logcluster-shapes-") as directory, chdir(directory):
        os.environ.update(
            LOGCLUSTER_DEV_DIR=f"{directory}/dev",
            LOGCLUSTER_PROFILES_FILE=f"{directory}/profiles.toml",
            LOGCLUSTER_BOOTSTRAP=f"127.0.0.1:{port}",
            LOGCLUSTER_REGISTRY_URL=f"http://127.0.0.1:{port + 7}",
            NO_COLOR="1",
        )
        for name, text in FILES.items():
            Path(name).write_text(text, encoding="utf-8")
        try:
            found["dev up"] = run(f"dev up -n 1 --port {port} --detach")
            for name, arguments, text in STEPS:
                found[name] = run(arguments, text)
            found |= {name: run(arguments, fails=True) for name, arguments in FAILURES.items()}
            with start(DEVICES, str(port)) as devices, start(SECOND_CLUSTER) as second:
                assert devices.stdout.readline(), "the devices did not connect"
                record(DEVICE_STEPS)
                record(SECOND_CLUSTER_STEPS, f"--bootstrap {second.stdout.readline()}")
            subprocess.run([sys.executable, "-c", WORK], check=True)
            found.update({name: run(arguments, text) for name, arguments, text in LATER_STEPS})
            record(KEY_STEPS)
        finally:
            found["dev down"] = run("dev down")
        record(STOPPED_STEPS)
        found["a stopped cluster"] = run("topic ls", fails=True)
    return found


def shape(text: str) -> list[str]:
    """The fields of all JSON documents in a text, with their types."""
    return sorted({f"{path}:{kind}" for document in documents(text) for path, kind in fields(document, "")})


def documents(text: str) -> Iterator[Any]:
    """One document after another, whatever white space is between them."""
    decoder = json.JSONDecoder()
    position = 0
    while (start := len(text) - len(text[position:].lstrip())) < len(text):
        document, position = decoder.raw_decode(text, start)
        yield document


def fields(value: Any, path: str) -> Iterator[tuple[str, str]]:
    """Dotted paths; `[]` stands for every item of a list."""
    if isinstance(value, dict):
        yield path, "object"
        for name, inner in value.items():
            # Objects by id have other names every time.
            yield from fields(inner, f"{path}.{'*' if re.fullmatch('[0-9a-f-]{16,}', name) else name}")
    elif isinstance(value, list):
        yield path, "list"
        for inner in value:
            yield from fields(inner, f"{path}[]")
    else:
        is_number = isinstance(value, int | float) and not isinstance(value, bool)
        yield path, "null" if value is None else "number" if is_number else type(value).__name__


def collect() -> Entries:
    """The facts of every step, with the `logcluster` package that is imported."""
    (ports,) = free_ports(1, SystemEntropy().stream("ports"))
    paths = [str(Path(logcluster.__file__).parents[1]), str(Path(__file__).parents[1])]
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(paths)}
    command = [sys.executable, __file__, str(ports.grpc)]
    return json.loads(subprocess.run(command, env=environment, stdout=subprocess.PIPE, check=True).stdout)


def shown(root: Path) -> Entries:
    """The fields whose names the manual in `root` shows."""
    words = {"", "*"}.union(*(user_docs.code_words(user_docs.reference(root, page)) for page in PAGES))

    def is_shown(fact: str) -> bool:
        return fact.startswith("exit=") or set(re.split(r"\.|\[\]", fact.rpartition(":")[0])) <= words

    return {name: list(filter(is_shown, facts)) for name, facts in collect().items()}


def differences(recorded: Entries, current: Entries) -> Iterator[str]:
    """A value may be null in one run and known in another, so a null matches every type."""
    offered: Entries = {}
    for name, facts in current.items():
        paths = {fact.rpartition(":")[0] for fact in facts}
        typed = {fact.rpartition(":")[0] for fact in facts if not fact.endswith(":null")}
        offered[name] = [*facts, *(f"{path}:null" for path in paths)]
        offered[name] += [fact for fact in recorded.get(name, ()) if fact.rpartition(":")[0] in paths - typed]
    return interface_record.differences(recorded, offered)


if __name__ == "__main__":
    print(json.dumps(run_steps(int(sys.argv[1]))))

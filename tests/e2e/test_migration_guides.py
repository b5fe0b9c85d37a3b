"""The guides that move an application from another system, followed while that system runs on loopback."""

from __future__ import annotations

import re
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

import psutil
import pytest
from compatibility.released_guides import editions, read
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from manual_runner import LocalCluster, follow, local_cluster
from support.kafka.apache_kafka import apache_kafka
from support.mosquitto import mosquitto

import logcluster.sync
from bench.compare import installs
from bench.rabbitmq_cluster import rabbitmq
from logcluster.testing import InProcessCluster

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(900)]

PASSWORD = "correct-horse-battery"
TIMEOUT_S = 120


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    with local_cluster(tmp_path / "dev", started=True) as running:
        yield running


@pytest.fixture(params=["stand-in", pytest.param("apache", marks=pytest.mark.long)])
def kafka(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The address of Apache Kafka, or of a Kafka listener that stands in for it."""
    if request.param == "apache":
        with apache_kafka(tmp_path_factory.mktemp("kafka"), if_skipped="KAFKA'S GUIDE IS NOT TRIED WITH IT") as apache:
            yield apache.bootstrap
    else:
        with InProcessCluster(kafka=True) as stand_in:
            yield stand_in.kafka_bootstrap


def write_payments(kafka: str) -> None:
    """Three records, of which the group `ledger` has committed two."""
    address = {"bootstrap.servers": kafka}
    admin, producer = AdminClient(address), Producer(address | {"enable.idempotence": True})
    admin.create_topics([NewTopic("payments", 1)])["payments"].result(TIMEOUT_S)
    for number in (1, 2, 3):
        producer.produce("payments", f"payment {number}")
    assert producer.flush(TIMEOUT_S) == 0
    with Consumer(address | {"group.id": "ledger"}) as consumer:
        consumer.commit(offsets=[TopicPartition("payments", 0, 2)], asynchronous=False)


@pytest.mark.parametrize("edition", editions("docs/kafka.md"))
def test_the_kafka_guide(edition: str, kafka: str, cluster: LocalCluster, tmp_path: Path) -> None:
    write_payments(kafka)
    follow(read(edition).replace("127.0.0.1:9092", kafka), tmp_path, cluster)


@pytest.mark.long
@pytest.mark.skipif(shutil.which("mosquitto_sub") is None, reason="mosquitto's clients are not installed")
@pytest.mark.parametrize("edition", editions("docs/mosquitto.md"))
def test_the_move_from_mosquitto(edition: str, cluster: LocalCluster, tmp_path: Path) -> None:
    with logcluster.sync.connect(cluster.bootstrap) as client:
        client.admin.create_user("admin", PASSWORD)
    (password_file := tmp_path / "password").write_text(PASSWORD)
    admin = {"LOGCLUSTER_USER": "admin", "LOGCLUSTER_PASSWORD_FILE": str(password_file)}
    before, bridged, after = re.split(r"## Start the bridge|## Remove the bridge", read(edition))
    device = (
        "<!-- run: logcluster user create thermostat --new-password-file password -->"
        "<!-- run: logcluster acl add thermostat --operation read --mqtt-topic commands/thermostat-1 -->"
    )

    follow(before + device, tmp_path, cluster, environment=admin)
    bridge = re.search(r"```ini\n(.*?)```", cluster.localize(bridged), re.DOTALL)[1]
    with mosquitto(bridge.replace("PASSWORD", (tmp_path / "bridge.password").read_text())) as port:
        retained = "<!-- run: mosquitto_pub -L mqtt://127.0.0.1:1883/lamps/3/power -q 1 -r -m on -->"
        page = (retained + bridged).replace("127.0.0.1:1883", f"127.0.0.1:{port}").replace("PASSWORD", PASSWORD)
        follow(page, tmp_path, cluster, environment=admin)
    assert follow(after, tmp_path, cluster, environment=admin)


@pytest.mark.long
@pytest.mark.filterwarnings("ignore:BlockingConnection is deprecated")
@pytest.mark.parametrize("edition", editions("docs/from-rabbitmq.md"))
def test_the_move_from_rabbitmq(edition: str, cluster: LocalCluster, tmp_path: Path) -> None:
    try:
        prefix = installs.rabbitmq(None, Path(tempfile.gettempdir(), "logcluster-rabbitmq")).path
    except (RuntimeError, subprocess.CalledProcessError) as error:
        pytest.skip(f"THE MOVE FROM RABBITMQ IS NOT TRIED: {error}")
    (folder := tmp_path / "rabbitmq").mkdir()
    with rabbitmq(prefix, folder, node_count=1) as ((url,), (pid,)):
        # With the node's own variables, RabbitMQ's commands cannot reach another node on this machine.
        own = psutil.Process(pid).environ()
        environment = {name: value for name, value in own.items() if name.startswith(("HOME", "ERL_", "RABBITMQ_"))}
        python, others = cluster.environment()["PATH"].split(":", 1)
        environment["PATH"] = f"{python}:{prefix}/lib/rabbitmq/sbin:{prefix}/bin:{others}"
        application = f"""
```console
$ rabbitmqctl await_startup
$ rabbitmqctl add_vhost shop
$ rabbitmqctl set_permissions -p shop guest '.*' '.*' '.*'
```
```python
import pika

with pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", {urlsplit(url).port}, "shop")) as connection:
    channel = connection.channel()
    channel.confirm_delivery()
    channel.queue_declare("jobs", durable=True)
    for job in (b"1", b"2", b"3"):
        channel.basic_publish("", "jobs", job)
```
<!-- run: until rabbitmqctl list_queues -p shop name messages | grep -E 'jobs\\s+3'; do sleep 0.2; done -->
"""
        forth, back = read(edition).split("## Go back")
        change = "<!-- run: logcluster amqp queue declare added --vhost shop -->"
        copied = "```console\n$ rabbitmqctl list_queues -p shop name\nadded\n```"
        follow("\n".join([application, forth, change, back, copied]), tmp_path, cluster, environment=environment)

"""The servers of the matrix, with their default settings, on loopback."""

from __future__ import annotations

import os
import secrets
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from bench import rabbitmq_cluster
from bench.compare import installs
from bench.compare.systems import JVM_OPTIONS
from bench.kafka.run import brokers, java_command
from bench.matrix.cases import INTERFACES, ROWS, TOPIC_INTERFACES
from bench.matrix.load.python_async import client_options
from bench.matrix.load.steps import Access
from bench.programs import fetch_jars
from bench.rabbitmq_cluster import free_ports, running, wait_for_port
from chaos.security import Security
from logcluster import Tls
from logcluster.model.rights import Acl, AclOperation, ResourceType
from logcluster.sync import connect
from logcluster.testing import Cluster

ELASTICMQ = "org.elasticmq:elasticmq-server_2.13:1.6.14"
USER = "bench"

Servers = Mapping[str, Access]
"""By interface."""


@contextmanager
def logcluster(folder: Path, _cache: Path, *, is_secure: bool = False) -> Iterator[Servers]:
    security = Security(folder / "security")
    settings = {"tiering": {"url": (folder / "objects").as_uri()}, **(security.settings(3) if is_secure else {})}
    (folder / "objects").mkdir()
    access = Access([], ca_file=security.identity(USER).ca_file if is_secure else "")
    with Cluster.sync(directory=folder, settings=settings, tls=is_secure and Tls(ca_file=access.ca_file)) as cluster:
        access = replace(access, addresses=cluster.bootstrap.split(","))
        access = _with_user(access) if is_secure else access
        ports = {
            "kafka": cluster.kafka_bootstrap.split(","),
            "amqp": cluster.amqp_urls,
            "mqtt": cluster.mqtt_urls,
            "sqs": cluster.sqs_urls,
        }
        yield {name: replace(access, addresses=ports.get(name, access.addresses)) for name in INTERFACES}
        for broker_id in cluster.broker_ids:
            cluster.kill(broker_id)  # a clean shutdown would sync data that is about to be deleted


def _with_user(anonymous: Access) -> Access:
    """Create a user whose rights come from ACLs, because those of a super user are not looked up."""
    root, user = (replace(anonymous, user=name, password=secrets.token_urlsafe()) for name in ("root", USER))
    with connect(root.addresses, tls=Tls(ca_file=root.ca_file)) as client:
        client.admin.create_user(root.user, root.password)
    names = {ResourceType.CLUSTER: (), ResourceType.MQTT_TOPIC: ("#",)}
    acls = [Acl.allow(f"User:{USER}", AclOperation.ALL, kind, *names.get(kind, ("*",))) for kind in ResourceType]
    with connect(root.addresses, **client_options(root)) as client:
        client.admin.create_user(user.user, user.password)
        client.admin.create_acls(acls)
        key = client.admin.create_access_key(USER)
    return replace(user, key_id=key.key_id, secret=key.secret)


@contextmanager
def kafka(folder: Path, cache: Path) -> Iterator[Servers]:
    java = [*java_command(installs.kafka(None, cache).path), *JVM_OPTIONS]
    with brokers(folder, java, flush=False) as cluster:
        addresses = cluster.addresses.split(",")
        for process, address in zip(cluster.processes.values(), addresses, strict=True):
            wait_for_port(process, int(address.rpartition(":")[2]))
        yield {"kafka": Access(addresses)}


@contextmanager
def rabbitmq(folder: Path, cache: Path, *, interface: str) -> Iterator[Servers]:
    prefix = installs.rabbitmq(None, cache).path
    with rabbitmq_cluster.rabbitmq(prefix, folder, mqtt=interface == "mqtt") as (urls, _):
        yield {interface: Access(urls)}


@contextmanager
def elasticmq(folder: Path, _cache: Path) -> Iterator[Servers]:
    (port,) = free_ports(1)
    settings = {"rest-sqs.bind-hostname": "127.0.0.1", "rest-sqs.bind-port": port, "rest-stats.enabled": "false"}
    settings |= {"node-address.host": "127.0.0.1", "node-address.port": port, "pekko.loglevel": "WARNING"}
    command = ["java", *(f"-D{name}={value}" for name, value in settings.items())]
    command += ["-cp", f"{fetch_jars(ELASTICMQ, folder)}/*", "org.elasticmq.server.Main"]
    with running(command, folder, {"PATH": os.environ["PATH"]}) as process:
        wait_for_port(process, port)
        yield {"sqs": Access([f"http://127.0.0.1:{port}"])}


class Peer(NamedTuple):
    """Another system. It is measured through one interface, and stands beside the columns of `compared`."""

    label: str
    interface: str
    compared: Collection[str]
    start: Callable[[Path, Path], AbstractContextManager[Servers]]
    """Takes the folder for its data, and the cache of programs."""
    missing_rows: Collection[str] = ()
    is_jvm: bool = False

    def offers(self, row: str) -> bool:
        return self.interface in ROWS[row].interfaces and row not in self.missing_rows


PEERS = {
    "kafka": Peer("Apache Kafka", "kafka", TOPIC_INTERFACES, kafka, ["tiered"], is_jvm=True),
    "rabbitmq": Peer("RabbitMQ, AMQP", "amqp", ["amqp"], partial(rabbitmq, interface="amqp"), ["delay"]),
    "rabbitmq-mqtt": Peer("RabbitMQ, MQTT", "mqtt", ["mqtt"], partial(rabbitmq, interface="mqtt")),
    "elasticmq": Peer("ElasticMQ", "sqs", ["sqs"], elasticmq, is_jvm=True),
}

"""`InProcessCluster`: three brokers inside a test's process, and the blocking methods that a test calls."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self, overload

from logcluster.client.client import Client, connect
from logcluster.client.profiles.settings import BOOTSTRAP_VARIABLE, REGISTRY_URL_VARIABLE
from logcluster.codecs import handler_types
from logcluster.model.caller import NODE_USER
from logcluster.model.errors import InvalidConfig, InvalidRequest
from logcluster.runtime.clock import unfrozen_event_loops
from logcluster.runtime.threads import native_lock
from logcluster.sync.loop_thread import LoopThread
from logcluster.testing.clock import ClusterClock
from logcluster.testing.environment import only_variables
from logcluster.testing.failures import BrokerLog
from logcluster.testing.jobs import CallingThread, JobResults, JobRun
from logcluster.testing.network import HOST
from logcluster.worker import sharing

if TYPE_CHECKING:
    from typing_extensions import TypeForm

    from logcluster.client.metadata_cache import TopicFacts
    from logcluster.client.queue.options import Ordered
    from logcluster.client.records import ConsumerRecord, Key, Value
    from logcluster.client.redrive.values import DeadLetter
    from logcluster.codecs.protocols import TypeOrCodec
    from logcluster.testing.brokers import Brokers

_running = native_lock()
"""Held by the cluster that owns the process's clock and environment variables."""


class InProcessCluster:
    """Three brokers on a thread of this process, with their files in memory. Start them with `with`.

    Inside the block, `logcluster.connect()` and subprocesses reach this cluster by default. The methods block, and can
    be called from plain and from asynchronous code. Each raises `BrokerFailed` if a broker has failed unexpectedly, and
    so does the end of the block. A process can run only one such cluster at a time.

    Args:
        settings: Settings for every broker, as `{section: {key: value}}`.
        kafka: Serve Kafka clients, at `kafka_bootstrap`.
        amqp: Serve AMQP 0-9-1 (RabbitMQ) clients, at `amqp_url`.
        mqtt: Serve MQTT clients, at `mqtt_url`.
        sqs: Serve SQS and MNS clients, at `sqs_url`.
        grpc: Serve gRPC and HTTP. The Python client and the command line need neither by default.
        registry: Also run a schema registry, at `registry_url`.
        gateway: Also run broker 3, which serves clients but hosts no replicas. Its addresses are the last ones.
    """

    def __init__(
        self,
        *,
        settings: Mapping[str, Mapping[str, object]] | None = None,
        kafka: bool = False,
        amqp: bool = False,
        mqtt: bool = False,
        sqs: bool = False,
        grpc: bool = False,
        registry: bool = False,
        gateway: bool = False,
    ) -> None:
        self._settings, self._has_kafka, self._has_grpc = settings or {}, kafka, grpc
        self._has_amqp, self._has_mqtt, self._has_sqs, self._has_gateway = amqp, mqtt, sqs, gateway
        self._has_registry, self._registry_url = registry, ""
        self._stack = ExitStack()
        self._log = BrokerLog()
        self._started: Brokers | None = None
        self._job_thread = LoopThread()
        self._process_id = os.getpid()
        self.clock = ClusterClock(self._advance_to)
        """The clock of the brokers and of this process's clients."""

    def __enter__(self) -> Self:
        with _requiring_server_extra():
            from logcluster.testing.brokers import Brokers
        if not _running.acquire(blocking=False):
            raise InvalidRequest(
                "an InProcessCluster is already running in this process",
                hint="use that one, or start a second cluster with `logcluster.testing.Cluster`",
            )
        self._process_id, self._log = os.getpid(), BrokerLog()
        with ExitStack() as stack:
            stack.callback(_running.release)
            stack.enter_context(unfrozen_event_loops())
            brokers = self._started = Brokers(
                stack,
                log=self._log,
                settings=self._settings,
                kafka=self._has_kafka,
                grpc=self._has_grpc,
                amqp=self._has_amqp,
                mqtt=self._has_mqtt,
                sqs=self._has_sqs,
                gateway=self._has_gateway,
            )
            stack.callback(setattr, self, "_started", None)
            stack.enter_context(only_variables({BOOTSTRAP_VARIABLE: self.bootstrap}))
            brokers.run(brokers.start())
            if self._has_registry:
                with _requiring_server_extra():
                    from logcluster.testing.registry import running_registry

                    self._registry_url = stack.enter_context(running_registry(self.bootstrap, self._client))
                os.environ[REGISTRY_URL_VARIABLE] = self._registry_url
            self._job_thread.hold()
            stack.callback(self._job_thread.let_go)
            self._stack = stack.pop_all()
        return self

    def __exit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if os.getpid() == self._process_id:  # otherwise a forked child leaves the block; the brokers are its parent's
            self._stack.close()
            self._log.raise_failure()

    def _check_running(self) -> Brokers:
        if self._started is None:
            raise RuntimeError("the cluster is not running; use `with InProcessCluster() as cluster`")
        return self._started

    @property
    def _brokers(self) -> Brokers:
        return self._check_running()

    @property
    def bootstrap(self) -> str:
        """The addresses of all brokers, separated by commas."""
        return ",".join(f"{HOST}:{ports.grpc}" for ports in self._brokers.ports)

    @property
    def kafka_bootstrap(self) -> str:
        """The addresses of all Kafka listeners, separated by commas.

        Raises:
            InvalidConfig: The cluster was started without `kafka=True`.
        """
        if not self._has_kafka:
            raise _not_requested("kafka")
        return ",".join(f"{HOST}:{ports.kafka}" for ports in self._brokers.ports)

    @property
    def amqp_urls(self) -> list[str]:
        """The URLs of all AMQP listeners, in the order of `broker_ids`.

        Raises:
            InvalidConfig: The cluster was started without `amqp=True`.
        """
        if not self._has_amqp:
            raise _not_requested("amqp")
        return [f"amqp://{HOST}:{ports.amqp}" for ports in self._brokers.ports]

    @property
    def amqp_url(self) -> str:
        """The URL of the first broker's AMQP listener, which serves all queues.

        Raises:
            InvalidConfig: The cluster was started without `amqp=True`.
        """
        return self.amqp_urls[0]

    @property
    def mqtt_urls(self) -> list[str]:
        """The URLs of all MQTT listeners, as `mqtt://HOST:PORT`, in the order of `broker_ids`.

        Raises:
            InvalidConfig: The cluster was started without `mqtt=True`.
        """
        if not self._has_mqtt:
            raise _not_requested("mqtt")
        return [f"mqtt://{HOST}:{ports.mqtt}" for ports in self._brokers.ports]

    @property
    def mqtt_url(self) -> str:
        """The URL of the first broker's MQTT listener, which serves all sessions.

        Raises:
            InvalidConfig: The cluster was started without `mqtt=True`.
        """
        return self.mqtt_urls[0]

    @property
    def sqs_urls(self) -> list[str]:
        """The endpoints of all SQS listeners, as `http://HOST:PORT`, in the order of `broker_ids`.

        Raises:
            InvalidConfig: The cluster was started without `sqs=True`.
        """
        if not self._has_sqs:
            raise _not_requested("sqs")
        return [f"http://{HOST}:{ports.sqs}" for ports in self._brokers.ports]

    @property
    def sqs_url(self) -> str:
        """The endpoint of the first broker's SQS listener, which serves all queues.

        Raises:
            InvalidConfig: The cluster was started without `sqs=True`.
        """
        return self.sqs_urls[0]

    @property
    def registry_url(self) -> str:
        """The URL of the schema registry.

        Raises:
            InvalidConfig: The cluster was started without `registry=True`.
        """
        if not self._has_registry:
            raise _not_requested("registry")
        self._check_running()
        return self._registry_url

    @property
    def broker_ids(self) -> list[int]:
        """The ids of all brokers, including killed ones."""
        return [config.node.id for config in self._brokers.configs]

    def logs(self) -> str:
        """Return the last 2,000 log events of the brokers."""
        return self._log.text()

    def raise_failure(self) -> None:
        """Raise `BrokerFailed` if a broker has failed unexpectedly, and no other method has raised it yet."""
        self._log.raise_failure()

    def _client(self) -> Client:
        """A client with full access, regardless of the users that the test has created."""
        secret_file = self._brokers.configs[0].security.secret_file
        credentials: dict[str, Any] = {"user": NODE_USER, "password_file": secret_file} if secret_file else {}
        # The test's own thread may keep the brokers from running, and no topic appears while it waits here.
        return connect(
            self.bootstrap,
            connect_timeout_ms=30_000,
            topic_wait_ms=0,
            rack="",
            registry_url=os.environ.get(REGISTRY_URL_VARIABLE, ""),
            **credentials,
        )

    def create_topic(
        self,
        name: str,
        *,
        partitions: int = 1,
        replication_factor: int = 3,
        config: Mapping[str, object] | None = None,
    ) -> TopicFacts:
        """Create a topic, and return its description when every broker knows it.

        Args:
            name: The topic name.
            partitions: The number of partitions.
            replication_factor: The number of replicas per partition.
            config: Topic settings, such as `{"cleanup.policy": "compact"}`.

        Raises:
            LogClusterError: As `Admin.create_topic`.
        """
        brokers = self._brokers

        async def create() -> TopicFacts:
            await brokers.wait_for_leaders()
            async with self._client() as client:
                facts = await client.admin.create_topic(
                    name, partitions=partitions, replication_factor=replication_factor, config=config
                )
            await brokers.wait_for_leaders()
            return facts

        return brokers.run(create())

    @overload
    def records(
        self, topic: str, *, value_type: TypeOrCodec[Value] | None = None, key_type: TypeOrCodec[Key] | None = None
    ) -> list[ConsumerRecord[Value, Key]]: ...

    @overload
    def records(
        self, topic: str, *, value_type: TypeForm[Value], key_type: TypeOrCodec[Key] | None = None
    ) -> list[ConsumerRecord[Value, Key]]: ...

    def records(self, topic: str, *, value_type: Any = None, key_type: Any = None) -> list[ConsumerRecord[Any, Any]]:
        """Return what a `read_committed` consumer can read from a topic now, ordered by partition and offset.

        Args:
            topic: The topic name.
            value_type: The type or codec of the values. Defaults to `bytes`.
            key_type: The type or codec of the keys. Defaults to `bytes`.

        Raises:
            UnknownTopicOrPartition: The topic does not exist.
            UndecodableRecord: A record does not match the types.
            LeaderNotAvailable: All replicas of a partition are killed.
        """
        brokers = self._brokers

        async def read() -> list[ConsumerRecord[Any, Any]]:
            await brokers.wait_for_records(topic)
            async with (
                self._client() as client,
                client.consumer(
                    topic,
                    start="earliest",
                    until="end",
                    isolation="read_committed",
                    value_type=value_type,
                    key_type=key_type,
                ) as consumer,
            ):
                records = [record async for record in consumer]
            return sorted(records, key=lambda record: (record.partition, record.offset))

        return brokers.run(read())

    def dead_letters(self, group: str, *, topic: str | None = None) -> list[DeadLetter]:
        """Return the dead letters of a group that have not been redriven or purged.

        Args:
            group: The queue group or consumer group.
            topic: The dead-letter topic. Defaults to the group's `queue.dead.letter.topic` setting.
        """
        brokers = self._brokers

        async def read() -> list[DeadLetter]:
            await brokers.wait_for_due_work()
            async with self._client() as client:
                name = topic or (await client.admin.describe_group_config(group))["queue.dead.letter.topic"].value
                if name not in await client.admin.list_topics():
                    return []  # `read` would wait for the topic to appear
                await brokers.wait_for_records(name)
                return [letter async for letter in client.dead_letters.read(group, topic=name)]

        return brokers.run(read())

    def leader_of(self, topic: str, partition: int = 0) -> int:
        """Return the broker id of a partition's leader.

        Args:
            topic: The topic name.
            partition: The partition number.

        Raises:
            UnknownTopicOrPartition: The topic or the partition does not exist.
            LeaderNotAvailable: All replicas of the partition are killed.
        """
        return self._brokers.run(self._brokers.leader_of(topic, partition))

    def kill_leader(self, topic: str, partition: int = 0) -> int:
        """Crash the leader of a partition, and return its broker id when a new leader serves.

        Args:
            topic: The topic name.
            partition: The partition number.

        Raises:
            UnknownTopicOrPartition: The topic or the partition does not exist.
            InvalidRequest: No other broker could take over. Nothing was killed.
        """
        return self._brokers.run(self._brokers.kill_leader(topic, partition))

    def kill(self, broker_id: int) -> None:
        """Crash a broker, as `kill -9` would. If two brokers are left, return when they have taken over.

        Args:
            broker_id: 0, 1 or 2.
        """
        self._brokers.run(self._brokers.kill(broker_id))

    def restart(self, broker_id: int) -> None:
        """Start a killed broker with its data. If another broker is running, return when this one is in sync.

        Args:
            broker_id: 0, 1 or 2.

        Raises:
            InvalidRequest: The broker is running.
        """
        self._brokers.run(self._brokers.restart(broker_id))

    def _advance_to(self, target_ms: int) -> None:
        self._brokers.run(self._brokers.advance_to(target_ms))

    def run_jobs(
        self, function: Callable[[Any], object], *, topic: str, group: str, ordered: Ordered | None = None
    ) -> JobResults:
        """Call a worker function for one job after the other, and return when no job is available.

        Jobs are settled as in `Queue.process`. A job that waits for a retry is not available.

        Args:
            function: A function that takes a `Delivery`, whose annotation selects the value and key types. A plain
                function runs in the calling thread, unless that thread runs an event loop. A coroutine function runs
                on an event loop of the cluster.
            topic: The topic of the jobs.
            group: The queue group.
            ordered: As in `Client.queue`.

        Raises:
            UnknownTopicOrPartition: The topic does not exist.
            InvalidRequest: The function has the wrong signature, or misused the client.
        """
        self._check_running()
        if asyncio._get_running_loop() is not None:
            return self._job_thread.run(self._run_jobs(function, topic, group, ordered, None))
        thread, loop = CallingThread(), self._job_thread.call(asyncio.get_running_loop)
        return thread.run(self._run_jobs(function, topic, group, ordered, thread), loop)

    async def run_jobs_async(
        self, function: Callable[[Any], object], *, topic: str, group: str, ordered: Ordered | None = None
    ) -> JobResults:
        """Like `run_jobs`, but a coroutine function runs on the caller's event loop, and can use what belongs to it.

        Args:
            function: A function that takes a `Delivery`. A plain function runs in another thread.
            topic: The topic of the jobs.
            group: The queue group.
            ordered: As in `Client.queue`.
        """
        return await self._run_jobs(function, topic, group, ordered, None)

    async def _run_jobs(
        self,
        function: Callable[[Any], object],
        topic: str,
        group: str,
        ordered: Ordered | None,
        thread: CallingThread | None,
    ) -> JobResults:
        brokers, run = self._brokers, JobRun(function, thread)
        value_type, key_type = handler_types(function)
        await brokers.run_from_loop(brokers.wait_for_records(topic))
        async with self._client() as client:
            # Without prefetching, no job is returned unseen, which would raise its delivery count.
            queue = client.queue(
                topic, group=group, ordered=ordered, prefetch=1, value_type=value_type, key_type=key_type
            )
            wait = partial(brokers.wait_for_jobs, topic=topic, group=group)
            with sharing(client, self._client):
                return await run.run(queue, lambda: brokers.run_from_loop(wait(session_id=queue.session_id)))


def _not_requested(option: str) -> InvalidConfig:
    return InvalidConfig(
        f"this cluster was started without `{option}=True`",
        hint=f"use `@pytest.mark.logcluster({option}=True)` or `InProcessCluster({option}=True)`",
    )


@contextmanager
def _requiring_server_extra() -> Iterator[None]:
    try:
        yield
    except ModuleNotFoundError as error:
        if (error.name or "logcluster").startswith("logcluster"):
            raise
        raise InvalidConfig(
            f"a test cluster requires the server extra, whose package {error.name} is not installed",
            hint="pip install 'logcluster[testing]', or for the registry and buckets pip install 'logcluster[server]'",
        ) from None

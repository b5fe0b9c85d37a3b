"""The three brokers of a test, and the thread on which they run."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import ExitStack
from functools import partial
from typing import Any, Final, TypeVar

from logcluster.core.metadata.image import TopicImage
from logcluster.model.errors import (
    BrokerNotAvailable,
    InvalidRequest,
    LeaderNotAvailable,
    RequestTimedOut,
    UnknownTopicOrPartition,
)
from logcluster.model.internal_topics import QUEUE_TOPIC, is_internal
from logcluster.node.components.queues import Queues
from logcluster.node.node import Node
from logcluster.runtime.clock import SystemClock, set_wall_offset
from logcluster.runtime.entropy import SystemEntropy
from logcluster.runtime.event_log import event_sink
from logcluster.sync.loop_thread import LoopThread
from logcluster.testing import pending
from logcluster.testing.broker import Broker
from logcluster.testing.devcluster.layout import Settings
from logcluster.testing.failures import BrokerLog
from logcluster.testing.network import ReservedPorts
from logcluster.testing.settings import BROKER_COUNT, node_configs

Result = TypeVar("Result")
Check = Callable[[Sequence[Node]], str | None]
"""A function of `pending`."""

TIMEOUT_MS: Final = 60_000
"""Nothing takes this long unless it is stuck."""
POLL_MS: Final = 1
OCCURRENCES_MAX: Final = 1_000
"""Of one schedule, for which one advance stops. Each takes milliseconds, and a year may have half a million."""


class Brokers:
    """Starts, kills and observes the brokers. Pass its coroutines to `run`, or to `run_from_loop`.

    Args:
        stack: stops and releases everything.
    """

    def __init__(
        self,
        stack: ExitStack,
        *,
        log: BrokerLog,
        settings: Settings,
        kafka: bool,
        grpc: bool,
        amqp: bool = False,
        mqtt: bool = False,
        sqs: bool = False,
        gateway: bool = False,
    ) -> None:
        entropy, self._log, self._clock = SystemEntropy(), log, SystemClock()
        reserved = []
        for _ in range(BROKER_COUNT + gateway):
            reserved.append(ReservedPorts(entropy.stream("ports")))
            stack.callback(reserved[-1].close)
        self.ports = [own.ports for own in reserved]
        self.configs = node_configs(
            self.ports,
            cluster_id=entropy.random_id().hex(),
            settings=settings,
            kafka=kafka,
            amqp=amqp,
            mqtt=mqtt,
            sqs=sqs,
        )
        self._brokers = [
            Broker(config, own, log=log, grpc=grpc) for config, own in zip(self.configs, reserved, strict=True)
        ]
        self._offset_ms = 0
        stack.callback(set_wall_offset, 0)
        self._thread = LoopThread()
        self._thread.hold()
        stack.callback(self._thread.let_go)
        self._loop = self._thread.call(asyncio.get_running_loop)
        self._loop.set_exception_handler(self._on_loop_error)
        stack.callback(lambda: self._thread.run(self._close()))

    def run(self, work: Coroutine[Any, Any, Result]) -> Result:
        """Run a coroutine on the brokers' event loop, and wait for it."""
        return self._thread.run(self._supervised(work))

    def run_from_loop(self, work: Coroutine[Any, Any, Result]) -> Awaitable[Result]:
        """As `run`, for a caller on another event loop."""
        return asyncio.wrap_future(asyncio.run_coroutine_threadsafe(self._supervised(work), self._loop))

    async def _supervised(self, work: Coroutine[Any, Any, Result]) -> Result:
        event_sink.set(partial(self._log.add, "cluster"))
        try:
            return await work
        finally:
            self._log.raise_failure()  # it explains whatever else went wrong

    def _on_loop_error(self, _loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        if isinstance(context.get("exception"), BlockingIOError) and "PollerCompletionQueue" in context["message"]:
            return  # older releases of grpcio wake every event loop for an event that only one of them receives
        if any(broker.is_up for broker in self._brokers):
            self._log.fail("a broker", context.get("exception") or RuntimeError(context["message"]))

    async def _close(self) -> None:
        for broker in self._brokers:
            broker.cut_off()
        for broker in self._brokers:
            await broker.kill()

    @property
    def nodes(self) -> list[Node]:
        """The nodes that are running."""
        return [broker.node for broker in self._brokers if broker.node is not None]

    @property
    def _has_majority(self) -> bool:
        return 2 * sum(broker.is_up for broker in self._brokers[:BROKER_COUNT]) > BROKER_COUNT

    async def look(self, check: Check) -> str | None:
        """Return the unfinished work that `check` finds.

        Raises:
            BrokerNotAvailable: too few brokers are running.
        """
        self._log.raise_failure()
        if not self._has_majority:
            raise BrokerNotAvailable("fewer than two of the three brokers are running", hint="call `restart` first")
        if any(broker.is_starting for broker in self._brokers):
            return "a broker is starting"
        return check(self.nodes)

    async def wait(self, check: Check) -> None:
        """Wait until `check` finds no unfinished work.

        Raises:
            BrokerNotAvailable: too few brokers are running.
            RequestTimedOut: the work is stuck.
        """
        deadline_ms = self._clock.monotonic_ms() + TIMEOUT_MS
        while (reason := await self.look(check)) is not None:
            if self._clock.monotonic_ms() > deadline_ms:
                raise RequestTimedOut(f"the cluster made no progress for {TIMEOUT_MS // 1000} s: {reason}")
            await self._clock.sleep_ms(POLL_MS)

    async def wait_for_leaders(self) -> None:
        """Wait until all brokers have the newest metadata, and all leaders serve."""
        await self.wait(pending.leadership_changes)

    async def wait_for_due_work(self) -> None:
        """Wait until all that is due has taken effect."""
        await self.wait(pending.due_work)

    async def wait_for_records(self, topic: str) -> None:
        """Wait until readers can see all that is due in a topic. Raises as `leader_of`."""
        await self.wait(lambda nodes: pending.due_work(nodes) or pending.uncommitted_records(nodes, topic))
        for partition in range(len(self._topic(topic).partitions)):
            self._leader_id(topic, partition)

    async def wait_for_jobs(self, *, topic: str, group: str, session_id: str) -> None:
        """Wait until a worker holds no job, and none is available."""
        await self.wait(partial(pending.jobs, topic=topic, group=group, session_id=session_id))

    async def leader_of(self, topic: str, partition: int) -> int:
        """Raises UnknownTopicOrPartition, LeaderNotAvailable."""
        await self.wait_for_leaders()
        return self._leader_id(topic, partition)

    def _topic(self, name: str) -> TopicImage:
        topic = self.nodes[0].loader.image.topic_by_name(name)
        if topic is None:
            raise UnknownTopicOrPartition(f"topic {name!r} does not exist", hint="call `create_topic`", topic=name)
        return topic

    def _leader_id(self, topic: str, partition: int) -> int:
        partitions = self._topic(topic).partitions
        if partition not in range(len(partitions)):
            raise UnknownTopicOrPartition(f"topic {topic!r} has no partition {partition!r}", topic=topic)
        leader_id = partitions[partition].leader_id
        if leader_id is None:
            raise LeaderNotAvailable(f"{topic}-{partition} has no leader", hint="call `restart` first")
        return leader_id

    async def kill_leader(self, topic: str, partition: int) -> int:
        """Crash the leader of a partition, unless no other broker could take over."""
        leader_id = await self.leader_of(topic, partition)
        if sum(not node.config.node.gateway for node in self.nodes) < BROKER_COUNT:
            raise InvalidRequest(
                "a broker is already killed, and one broker alone cannot elect a leader",
                hint="call `restart` first, or use `kill` to cause an outage",
            )
        if len(self._topic(topic).partitions[partition].in_sync_replicas) < 2:
            raise InvalidRequest(
                f"{topic}-{partition} has no other in-sync replica that could become its leader",
                hint="create the topic with three replicas, or use `kill` to cause an outage",
            )
        await self.kill(leader_id)
        return leader_id

    async def start(self) -> None:
        """Start all brokers, and wait until they serve."""
        for broker in self._brokers:
            broker.start()
        await self.wait_for_leaders()

    async def kill(self, broker_id: int) -> None:
        """Crash a broker, and wait until the others have taken over, if they can."""
        broker = self._broker(broker_id)
        await broker.kill()
        broker.keep_ports()
        if self._has_majority:
            await self.wait_for_leaders()

    async def restart(self, broker_id: int) -> None:
        """Start a killed broker, and wait until it is in sync, if there is a majority."""
        broker = self._broker(broker_id)
        if broker.is_up:
            raise InvalidRequest(f"broker {broker_id} is running", hint="call `kill` first")
        await broker.kill()  # cleans up after a broker that has ended by itself
        broker.keep_ports()
        broker.start()
        while broker.is_starting:
            await self._clock.sleep_ms(POLL_MS)
        if self._has_majority:
            await self.wait(
                lambda nodes: pending.leadership_changes(nodes) or pending.lagging_replicas(nodes, broker_id)
            )

    def _broker(self, broker_id: int) -> Broker:
        if broker_id not in range(len(self._brokers)):
            ids = "0, 1 and 2" if len(self._brokers) == BROKER_COUNT else "0, 1, 2 and 3"
            raise InvalidRequest(f"there is no broker {broker_id!r}", hint=f"the broker ids are {ids}")
        return self._brokers[broker_id]

    async def advance_to(self, target_ms: int) -> None:
        """Move the wall clock, and wait until all that became due has taken effect.

        The clock stops at each occurrence of a recurring schedule, which would otherwise count as missed.
        """
        await self.wait_for_leaders()
        await self._load_queues()
        await self.wait_for_due_work()
        stops: Counter[str] = Counter()
        while True:
            occurrences = pending.next_occurrences(self.nodes)
            coming = {name: at_ms for name, at_ms in occurrences.items() if stops[name] < OCCURRENCES_MAX}
            stop_ms = min([target_ms, *coming.values()])
            stops.update(name for name, at_ms in coming.items() if at_ms == stop_ms)
            self._skip(max(0, stop_ms - self._clock.now_ms()))
            await self.wait_for_due_work()
            if stop_ms == target_ms:
                return

    def _skip(self, duration_ms: int) -> None:
        self._offset_ms += duration_ms
        set_wall_offset(self._offset_ms)
        for node in self.nodes:
            for queue in pending.loaded_queues(node):
                if queue.core is not None:
                    queue.core.skip_time(duration_ms)

    async def _load_queues(self) -> None:
        """Records expire only in queues that are in memory, and a new leader loads them only when a worker comes."""
        for node in self.nodes:
            host, topics = node.components.require(Queues).host, node.loader.image.topic_ids
            if QUEUE_TOPIC in topics:
                for leadership in host.led([topic for topic in topics if not is_internal(topic)]):
                    for group in await host.groups_of(leadership, timeout_ms=TIMEOUT_MS):
                        if not leadership.is_over:
                            host.group(group).open(leadership)

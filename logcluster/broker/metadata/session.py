"""The lifecycle of this broker: registration, the session with the active controller, and controlled shutdown.

The session is one stream that sends heartbeats and receives committed metadata. When it breaks, or is silent for a
session timeout, the broker immediately looks for the active controller and resumes from its own position.
`StaleBrokerEpoch` means that the registration is outdated, and the broker registers again. Some errors are fatal:
another live process has the same id (after two session timeouts, because the broker's own predecessor may still
count as alive), the cluster id differs, this version cannot run at the cluster's feature level, or the cluster
does not allow the broker's settings.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Final

import grpc

from logcluster.broker.metadata.controller_client import ControllerClient
from logcluster.broker.metadata.loader import RECORDS_PER_TURN, MetadataLoader
from logcluster.broker.metadata.older_nodes import level_refusal
from logcluster.broker.metadata.pauses import PAUSE_MS_MIN, PauseDetector
from logcluster.core.metadata.feature_levels import FEATURE_LEVEL_MAX, FEATURE_LEVEL_MIN
from logcluster.model.disk_space_level import DiskSpaceLevel
from logcluster.model.errors import (
    Disconnected,
    DuplicateBrokerRegistration,
    InconsistentClusterId,
    InvalidConfig,
    LogClusterError,
    RequestTimedOut,
    StaleBrokerEpoch,
    UnsupportedVersion,
)
from logcluster.model.external import NO_EXTERNAL_ADDRESS, ExternalAddress
from logcluster.model.ids import TopicIdPartition
from logcluster.model.invariants import InvariantViolation
from logcluster.model.limits import PATH_TEST_PADDING
from logcluster.model.probes import probe
from logcluster.model.replica_reports import ReplicaReport
from logcluster.runtime.clock import Clock
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.failpoints import failpoint
from logcluster.runtime.scope import TaskScope
from logcluster.runtime.ticks import next_tick
from logcluster.wire.external_addresses import external_to_pb
from logcluster.wire.gen.logcluster.internal.v1 import controller_pb2, controller_pb2_grpc
from logcluster.wire.replica_reports import reports_to_pb
from logcluster.wire.status import error_from_rpc

log = get_logger("lifecycle")

RECONNECT_PAUSE_MS: Final = 20
REGISTER_PAUSE_MS: Final = 100
DISCOVERY_PAUSE_MS: Final = 200
QUORUM_CHECK_MS: Final = 1_000
"""How often a controlled shutdown without a session checks that a controller can still be elected."""
DUPLICATE_PATIENCE_MS: Final = 3_000
"""Added to two session timeouts: a controller failover starts the session of the earlier process again."""
UNANSWERED_MAX: Final = 1_000
"""Heartbeats whose time of sending is remembered until the controller answers."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokerIdentity:
    """This broker's identity, addresses and capabilities. `incarnation_id` is random for each process."""

    cluster_id: str
    broker_id: int
    incarnation_id: bytes
    directory_id: bytes
    host: str
    grpc_port: int
    lane_port: int
    http_port: int
    kafka_port: int = 0
    rack: str = ""
    is_gateway: bool = False
    machine: str = ""
    """Empty: brokers with the same address are on one machine."""
    external: ExternalAddress = NO_EXTERNAL_ADDRESS
    feature_level_max: int = FEATURE_LEVEL_MAX
    demands_proof_of_nodes: bool = False
    lacks_object_store: bool = False


class BrokerLifecycle:
    """Registers a broker and maintains its session.

    `async with` runs it. Leaving the block closes the session without a controlled shutdown.

    Args:
        previous_broker_epoch: from the clean-shutdown marker; None after an unclean stop.
        on_fatal: called when this broker cannot join the cluster or cannot continue; the node should stop.
        failed_replicas: returns the replicas whose log is damaged, with their leader epochs, for every heartbeat. Call
            `heartbeat_soon` when they change.
        disk_room: the level of this broker's disk. Call `heartbeat_soon` when it changes.
    """

    def __init__(
        self,
        *,
        identity: BrokerIdentity,
        previous_broker_epoch: int | None,
        client: ControllerClient,
        loader: MetadataLoader,
        clock: Clock,
        on_fatal: Callable[[BaseException], None],
        failed_replicas: Callable[[], Mapping[TopicIdPartition, int]] = dict,
        disk_room: Callable[[], DiskSpaceLevel] = lambda: DiskSpaceLevel.PLENTY,
        heartbeat_interval_ms: int = 200,
        session_timeout_ms: int = 1_500,
    ) -> None:
        self.broker_epoch: int | None = None
        """Of the current registration; None until registered."""
        self.history_id: bytes | None = None
        """Once it is set, the broker waits for a controller of this history."""
        self.is_fenced = True
        """As the controller last said."""
        self.is_connected = False
        """Is there a session with an active controller?"""
        self.storage_use: Callable[[], Mapping[str, int]] = dict
        """What the partitions take that are led here, by topic prefix; every heartbeat carries it."""
        self.waiting_use: Callable[[], Mapping[str, int]] = dict
        """Returns the storage used by the scheduled and prepared records that this broker coordinates."""
        self.torn_logs: Callable[[], Iterable[TopicIdPartition]] = tuple
        """Returns the torn logs. It must be set before the first heartbeat."""
        self.has_unverified_logs: Callable[[], bool] = bool
        """Whether some replica has not been in sync since an unclean start. It must be set like `torn_logs`."""
        self.replica_reports: Callable[[bool], Mapping[TopicIdPartition, ReplicaReport]] = lambda is_first: {}
        """Returns the reports for the next heartbeat, given whether it is the first of its session."""
        self.on_exhausted: Callable[[Iterable[str], Iterable[str]], None] = lambda exhausted, reserved: None
        """Called for every response with the topic prefixes that have no room; see `StorageUses`."""
        self.on_registered: Callable[[], Awaitable[None]] | None = None
        """Awaited after each registration and before its first heartbeat, so the broker is still fenced."""
        self.pauses = PauseDetector(clock, threshold_ms=max(PAUSE_MS_MIN, 2 * session_timeout_ms))
        """The node makes it tick."""
        self._identity = identity
        self._previous_broker_epoch = previous_broker_epoch
        self._client = client
        self._loader = loader
        self._clock = clock
        self._on_fatal = on_fatal
        self._failed_replicas = failed_replicas
        self._disk_room = disk_room
        self._heartbeat_interval_ms = heartbeat_interval_ms
        self._session_timeout_ms = session_timeout_ms
        self._is_log_directory_failed = False
        self._wants_shutdown = False
        self._may_shut_down = asyncio.Event()
        self._active = asyncio.Event()
        self._heartbeat_now = asyncio.Event()
        self._sequence = 0
        self._sent_ms: dict[int, int] = {}
        self._confirmed_ms: int | None = None
        self._scope = TaskScope("lifecycle", on_fault=lambda _, error: on_fatal(error))

    async def __aenter__(self) -> BrokerLifecycle:
        self._scope.spawn(self._run(), name="session")
        return self

    async def __aexit__(self, *details: object) -> None:
        await self._scope.close()
        # The controller fences a broker as soon as its port refuses connections, without waiting for the timeout.
        self._confirmed_ms = None

    async def wait_active(self, *, timeout_ms: int) -> bool:
        """Wait until the broker is registered and unfenced; False when that did not happen in time."""
        try:
            async with asyncio.timeout(timeout_ms / 1000):
                await self._active.wait()
        except TimeoutError:
            return False
        return True

    async def shut_down(self, *, timeout_ms: int) -> bool:
        """Give away leaderships and leave all in-sync replicas.

        Returns whether the controller let the broker go in time; otherwise it may stop all the same, and others
        find out by themselves. Cancellation: the shutdown goes on at the controller.
        """
        if self._is_log_directory_failed:
            return True  # it leads nothing and is in sync nowhere; the controller has no leave to give to such a broker
        failpoint("broker.shutdown.before_request")
        started_ms = self._clock.monotonic_ms()
        log.info("controlled_shutdown_begun", broker_epoch=self.broker_epoch, timeout_ms=timeout_ms)
        self._wants_shutdown = True
        self._heartbeat_now.set()
        if self.broker_epoch is None:
            return True
        try:
            async with asyncio.timeout(timeout_ms / 1000):
                is_granted = await self._wait_for_grant()
        except TimeoutError:
            log.warning("controlled_shutdown_timed_out", broker_epoch=self.broker_epoch, timeout_ms=timeout_ms)
            return False
        if not is_granted:
            log.info("controlled_shutdown_skipped", broker_epoch=self.broker_epoch)
            return False
        failpoint("broker.shutdown.after_granted")
        duration_ms = self._clock.monotonic_ms() - started_ms
        log.info("controlled_shutdown_ended", broker_epoch=self.broker_epoch, duration_ms=duration_ms)
        return True

    async def _wait_for_grant(self) -> bool:
        """Return True when the controller grants the shutdown, or False when there can be no controller."""
        while not self._may_shut_down.is_set():
            try:
                async with asyncio.timeout(QUORUM_CHECK_MS / 1000):
                    await self._may_shut_down.wait()
            except TimeoutError:
                if not self.is_connected and await self._client.is_majority_down():
                    break
        return self._may_shut_down.is_set()

    @property
    def silence_ms(self) -> int | None:
        """Time since the newest heartbeat that was answered was sent; None when no heartbeat is in effect.

        The controller cannot have fenced this broker for its silence while this is below the session timeout.
        """
        return None if self._confirmed_ms is None else self._clock.monotonic_ms() - self._confirmed_ms

    def may_be_fenced(self) -> bool:
        """Whether the controller may have given this broker's partitions to others."""
        return self.is_fenced or self._confirmed_ms is None or self.is_out_of_contact()

    def is_out_of_contact(self) -> bool:
        """Whether this broker had a session, and the controller has been silent for the session timeout since."""
        confirmed_ms = self._confirmed_ms
        return confirmed_ms is not None and self._clock.monotonic_ms() - confirmed_ms >= self._session_timeout_ms

    def report_log_directory_failure(self) -> None:
        """Tell the controller that this broker can hold nothing any more."""
        self._is_log_directory_failed = True
        self._heartbeat_now.set()

    def heartbeat_soon(self) -> None:
        """Send the next heartbeat at once: there is news for the controller."""
        self._heartbeat_now.set()

    async def _run(self) -> None:
        while True:
            try:
                if self.broker_epoch is None:
                    await self._register()
                    if self.broker_epoch is None:
                        return
                await self._session()
            except StaleBrokerEpoch as error:
                probe("broker.lifecycle.registers_again")
                log.warning("registration_lost", broker_epoch=self.broker_epoch, error=error.message)
                self._previous_broker_epoch = self.broker_epoch or self._previous_broker_epoch
                self.broker_epoch = None
                self._client.broker_epoch = None
                self._confirmed_ms = None
                self._set_fenced(True)
            except LogClusterError as error:
                if self.is_connected:
                    log.info("session_ended", broker_epoch=self.broker_epoch, error=error.message)
                else:
                    log.debug("session_refused", broker_epoch=self.broker_epoch, error=error.message)
                self._client.note_failure(error)
            finally:
                self.is_connected = False
            await self._clock.sleep_ms(RECONNECT_PAUSE_MS)

    async def _register(self) -> None:
        """Register, however long it takes; leaves `broker_epoch` None when it can never be."""
        request = self._registration()
        give_up_ms: int | None = None
        told: type[LogClusterError] | None = None
        while True:
            try:
                failpoint("broker.register.before")
                self.broker_epoch = await self._client.register(request)
                failpoint("broker.register.after")
            except DuplicateBrokerRegistration as error:
                now_ms = self._clock.monotonic_ms()
                if give_up_ms is None:
                    give_up_ms = now_ms + self._patience_ms(error)
                    probe("broker.lifecycle.waits_for_predecessor")
                    log.info("registration_waits_for_earlier_process", error=error.message)
                elif now_ms >= give_up_ms:
                    self._on_fatal(error)
                    return
            except LogClusterError as error:
                if _is_final(error):
                    self._on_fatal(error)
                    return
                give_up_ms = None
                if told is not type(error):  # not at every attempt: there are ten in a second
                    told = type(error)
                    log.warning("registration_failed", error=error.message, hint=error.hint)
            else:
                self._client.broker_epoch = self.broker_epoch
                log.info("registered", broker_id=self._identity.broker_id, broker_epoch=self.broker_epoch)
                if self.on_registered is not None:
                    await self.on_registered()
                return
            await self._clock.sleep_ms(REGISTER_PAUSE_MS)

    def _patience_ms(self, refusal: DuplicateBrokerRegistration) -> int:
        """How long to wait for the end of an earlier process's session; the controller's timeout decides that."""
        stated = str(refusal.facts.get("session_timeout_ms", ""))
        return 2 * max(self._session_timeout_ms, int(stated) if stated.isdecimal() else 0) + DUPLICATE_PATIENCE_MS

    def _registration(self) -> controller_pb2.RegisterBrokerRequest:
        identity = self._identity
        return controller_pb2.RegisterBrokerRequest(
            cluster_id=identity.cluster_id,
            broker_id=identity.broker_id,
            incarnation_id=identity.incarnation_id,
            directory_id=identity.directory_id,
            host=identity.host,
            grpc_port=identity.grpc_port,
            lane_port=identity.lane_port,
            http_port=identity.http_port,
            kafka_port=identity.kafka_port,
            rack=identity.rack,
            gateway=identity.is_gateway,
            previous_broker_epoch=self._previous_broker_epoch,
            feature_level_max=identity.feature_level_max,
            demands_proof_of_nodes=identity.demands_proof_of_nodes,
            history_id=self.history_id,
        )

    async def _session(self) -> None:
        """Hold one session until it breaks; always raises."""
        channel = await self._client.find()
        if channel is None:
            raise Disconnected("there is no active controller")
        self._sent_ms.clear()
        stub: controller_pb2_grpc.ControllerServiceAsyncStub = controller_pb2_grpc.ControllerServiceStub(channel)
        call = stub.BrokerSession(self._heartbeats())
        try:
            async with (
                asyncio.timeout(None) as attempt,
                TaskScope("session") as scope,
                self.pauses.timeout(self._session_timeout_ms) as restart_timeout,
            ):
                scope.spawn(self._end_if_misdirected(attempt, self._client.controller_id), name="find-controller")
                async for message in call:
                    restart_timeout()
                    await self._take(message)
                    if message.snapshot.has_more:
                        # Many parts may have arrived; each is for a turn of its own.
                        await self._clock.sleep_ms(0)
        except grpc.aio.AioRpcError as failure:
            raise error_from_rpc(failure) from failure
        except TimeoutError as error:
            probe("broker.lifecycle.controller_silent")
            raise RequestTimedOut(f"the controller did not respond for {self._session_timeout_ms} ms") from error
        finally:
            call.cancel()
        raise Disconnected("the controller closed the session")

    async def _end_if_misdirected(self, attempt: asyncio.Timeout, controller_id: int | None) -> None:
        """Stop waiting for a former controller's first response, because its successor would fence this broker."""
        await self._clock.sleep_ms(DISCOVERY_PAUSE_MS)
        while not self.is_connected:
            await self._client.discover()
            if not self.is_connected and self._client.controller_id not in (None, controller_id):
                attempt.reschedule(asyncio.get_running_loop().time())
                return
            await self._clock.sleep_ms(DISCOVERY_PAUSE_MS)

    async def _take(self, message: controller_pb2.BrokerSessionResponse) -> None:
        if not self.is_connected:
            log.info("session_opened", broker_epoch=self.broker_epoch, controller_id=self._client.controller_id)
        self.is_connected = True
        self._note_answered(message.sequence)
        self._loader.full_brokers = frozenset(message.full_brokers)
        self.on_exhausted(message.exhausted_prefixes, message.reserved_prefixes)
        before = self._loader.image.offset
        failpoint("broker.metadata.before_apply")
        try:
            if message.HasField("snapshot"):
                self._loader.load_snapshot(message.snapshot)
            cost = 0
            for piece in self._loader.applying(message.entries):
                cost += piece
                if cost >= RECORDS_PER_TURN:
                    cost = 0
                    await self._clock.sleep_ms(0)
        except LogClusterError as error:
            # Trying again would not help: the fault handler stops the node.
            raise InvariantViolation("committed metadata can be applied", cause=repr(error)) from error
        self._check_controller_is_current()
        self._set_fenced(message.is_fenced)
        if message.may_shut_down:
            self._may_shut_down.set()
        if self._loader.image.offset != before and self._is_position_awaited():
            self._heartbeat_now.set()

    def _check_controller_is_current(self) -> None:
        """A controller of this version migrates the metadata before it registers a broker."""
        image, registered_at = self._loader.replayed, self.broker_epoch
        if image.feature_level < FEATURE_LEVEL_MIN and registered_at is not None and image.offset >= registered_at:
            self._on_fatal(level_refusal(self._client.controller_id, image.feature_level))

    def _note_answered(self, sequence: int) -> None:
        """The controller had heard this heartbeat, and all before it, when it spoke."""
        sent_ms = self._sent_ms.get(sequence)
        if sent_ms is None:
            return
        self._confirmed_ms = sent_ms
        self._sent_ms = {number: sent for number, sent in self._sent_ms.items() if number > sequence}

    def _is_position_awaited(self) -> bool:
        """Does somebody wait for this broker's progress? It, to be unfenced, or another, to be let go."""
        return self.is_fenced or any(
            broker.in_controlled_shutdown and not broker.is_fenced for broker in self._loader.image.brokers.values()
        )

    def _set_fenced(self, is_fenced: bool) -> None:
        if is_fenced != self.is_fenced:
            failpoint("broker.lifecycle.before_fenced_changes")
            log.info("own_fencing_changed", broker_epoch=self.broker_epoch, is_fenced=is_fenced)
        self.is_fenced = is_fenced
        if is_fenced:
            self._active.clear()
        else:
            self._active.set()

    async def _heartbeats(self) -> AsyncIterator[controller_pb2.BrokerSessionRequest]:
        """One heartbeat now, then at every interval, or sooner when there is something to say."""
        first_sequence = self._sequence + 1
        while self.broker_epoch is not None:
            self._heartbeat_now.clear()
            self._sequence += 1
            if len(self._sent_ms) < UNANSWERED_MAX:
                self._sent_ms[self._sequence] = self._clock.monotonic_ms()
            image = self._loader.applied_image()
            yield controller_pb2.BrokerSessionRequest(
                broker_id=self._identity.broker_id,
                broker_epoch=self.broker_epoch,
                metadata_offset=image.offset,
                metadata_term=image.term,
                want_shutdown=self._wants_shutdown,
                log_directory_failed=self._is_log_directory_failed,
                sequence=self._sequence,
                failed_replicas=[
                    controller_pb2.FailedReplica(
                        topic_id=key.topic_id, partition=key.partition, leader_epoch=leader_epoch
                    )
                    for key, leader_epoch in self._failed_replicas().items()
                ],
                torn_logs=[
                    controller_pb2.TornLog(topic_id=key.topic_id, partition=key.partition) for key in self.torn_logs()
                ],
                has_unverified_logs=self.has_unverified_logs(),
                replica_reports=reports_to_pb(self.replica_reports(self._sequence == first_sequence)),
                feature_level_max=self._identity.feature_level_max,
                disk_full=self._disk_room() >= DiskSpaceLevel.FULL,
                disk_critical=self._disk_room() >= DiskSpaceLevel.CRITICAL,
                storage_use=_storage_use(self.storage_use()),
                waiting_use=_storage_use(self.waiting_use()),
                takes_snapshot_parts=True,  # or a controller of 0.14.0 would send a snapshot as one message
                demands_proof_of_nodes=self._identity.demands_proof_of_nodes,
                lacks_object_store=self._identity.lacks_object_store,
                history_id=self.history_id,
                machine=self._identity.machine,
                external=external_to_pb(self._identity.external) if self._identity.external.host else None,
                padding=PATH_TEST_PADDING if self._sequence == first_sequence and self.is_out_of_contact() else b"",
            )
            try:
                async with asyncio.timeout_at(
                    next_tick(asyncio.get_running_loop(), self._heartbeat_interval_ms / 1000)
                ):
                    await self._heartbeat_now.wait()
            except TimeoutError:
                continue


def _is_final(refusal: LogClusterError) -> bool:
    if isinstance(refusal, UnsupportedVersion) and "feature_level" in refusal.facts:
        probe("broker.lifecycle.too_old")
        return True
    if isinstance(refusal, InconsistentClusterId):
        return "is_same_id" not in refusal.facts  # the voters may only be on wrong volumes
    return isinstance(refusal, InvalidConfig)


def _storage_use(use: Mapping[str, int]) -> list[controller_pb2.StorageUse]:
    return [controller_pb2.StorageUse(topic_prefix=prefix, size_bytes=size_bytes) for prefix, size_bytes in use.items()]

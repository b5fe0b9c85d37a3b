"""ShareFetch and ShareAcknowledge: Kafka's share consumers acquire and acknowledge the records of queues.

A response contains record batches, and the ranges of offsets in them that the member has acquired.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Any, Final

from logcluster.broker.queues.responses import AcquiredPart, Limits
from logcluster.broker.requests.fetch import FetchPartition
from logcluster.broker.requests.queues import Acquisition, QueueRequests, QueueWorker
from logcluster.broker.requests.visibility import message_without_name
from logcluster.core.queues.deliveries import Refusal
from logcluster.model.errors import (
    InvalidQueueSessionEpoch,
    InvalidRecordState,
    InvalidRequest,
    LimitExceeded,
    LogClusterError,
    QueueSessionNotFound,
    StaleEpochError,
    TopicAuthorizationFailed,
    UnknownTopicId,
)
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.model.limits import FETCH_SIZE_BYTES_MAX
from logcluster.model.rights import AclOperation
from logcluster.protocols.kafka.brokers import NO_BROKER_ID, KafkaBrokers
from logcluster.protocols.kafka.codec.messages import MessageApi, from_uuid, to_uuid
from logcluster.protocols.kafka.requests import Request, Served
from logcluster.protocols.kafka.share.errors import acknowledge_error_code, fetch_error_code, session_error_code
from logcluster.protocols.kafka.share.records import acknowledged, acquired_ranges, settlements
from logcluster.protocols.kafka.share.sessions import FINAL_EPOCH, OPENING_EPOCH, ShareSession, ShareSessions

SHARE_FETCH: Final = MessageApi("ShareFetch", (1, 2), code_of=session_error_code)
SHARE_ACKNOWLEDGE: Final = MessageApi("ShareAcknowledge", (1, 2))
REFUSED_WAIT_MS_MAX: Final = 100
"""For records, when the client has to be told of partitions that are not here."""

Batches = Mapping[TopicIdPartition, Sequence[Any]]
Errors = Mapping[TopicIdPartition, LogClusterError]


class ShareFetchRequests:
    """Handles the requests of share consumers for the partitions that this broker leads."""

    def __init__(self, queues: QueueRequests, brokers: KafkaBrokers) -> None:
        self._queues = queues
        self._brokers = brokers
        self._sessions = ShareSessions()

    def served(self) -> tuple[Served, ...]:
        """What is answered here."""
        return SHARE_FETCH.served_to(self.fetch), SHARE_ACKNOWLEDGE.served_to(self.acknowledge)

    async def fetch(self, message: Any, request: Request) -> Any:
        """Take what the member says of its records, and give it more. Cancellation: it has none of the new ones."""
        worker, epoch = self._member(message, request)
        group, member_id = worker.group, worker.session_id
        batches = acknowledged(message)
        if message.is_renew_ack and (
            message.max_wait_ms or message.min_bytes or message.max_bytes or message.max_records
        ):
            raise InvalidRequest("a ShareFetch request that renews locks must not fetch records")
        if epoch == OPENING_EPOCH:
            if batches:
                raise InvalidRequest("the request that opens a share session must not contain acknowledgements")
            session = self._sessions.open(group, member_id, request.presence)
        else:
            session = self._sessions.next(group, member_id, epoch)
        if epoch == FINAL_EPOCH:
            return self._fetched(worker, message, (), await self._end(session, worker, message, batches), {}, batches)
        try:
            self._change(session, worker, message)
        except LimitExceeded:
            await worker.pause(message.max_wait_ms)  # the consumer retries without a backoff
            raise
        settled = self._settle(worker, message, batches)
        refused = self._refused(session, worker.check_partition)
        parts, throttle_ms = await self._acquire(session, worker, message, refused)
        if not (parts or refused or throttle_ms) and message.max_wait_ms > 0 and message.max_records > 0:
            refused = self._refused(session, worker.check_idle_partition)
        try:
            errors = await settled
        except asyncio.CancelledError:
            worker.give_back(parts)
            raise
        if request.presence is not None and throttle_ms:
            request.presence.slow(throttle_ms)
        return self._fetched(worker, message, parts, errors, refused, batches)

    async def acknowledge(self, message: Any, request: Request) -> Any:
        """Take what the member says of its records. Cancellation: it may be kept."""
        worker, epoch = self._member(message, request)
        group, member_id = worker.group, worker.session_id
        if epoch == OPENING_EPOCH:
            raise InvalidQueueSessionEpoch("a share session must be opened with ShareFetch", session_id=member_id)
        session, batches = self._sessions.next(group, member_id, epoch), acknowledged(message)
        if epoch == FINAL_EPOCH:
            errors = await self._end(session, worker, message, batches)
        else:
            errors = await self._settle(worker, message, batches)
        kind = SHARE_ACKNOWLEDGE.response.ShareAcknowledgeTopicResponse
        parts = {
            key: kind.PartitionData(
                partition_index=key.partition,
                current_leader=kind.PartitionData.LeaderIdAndEpoch(**self._leader(key, errors)),
                **_told(errors.get(key), acknowledge_error_code),
            )
            for key in batches
        }
        return self._answer(SHARE_ACKNOWLEDGE, kind, worker, parts, errors)

    # -- the session -----------------------------------------------------------------------------------------------

    def _member(self, message: Any, request: Request) -> tuple[QueueWorker, int]:
        """The member, admitted to its group, and its session epoch.

        Raises:
            LogClusterError: the request names no member, or as `QueueRequests.worker`.
        """
        if not message.group_id or not message.member_id or message.share_session_epoch < FINAL_EPOCH:
            raise InvalidRequest(
                "the request must have a group id, a member id and a share session epoch of at least -1"
            )
        return self._queues.worker(request.caller, message.group_id, message.member_id), message.share_session_epoch

    def _change(self, session: ShareSession, worker: QueueWorker, message: Any) -> None:
        """Take other partitions into the session. Raises: as `ShareSessions.take_part`."""
        for topic in message.topics:
            topic_id = TopicId(from_uuid(topic.topic_id))
            session.partitions.update(
                (TopicIdPartition(topic_id, one.partition_index), None) for one in topic.partitions
            )
        for topic in message.forgotten_topics_data:
            for index in topic.partitions:
                session.partitions.pop(TopicIdPartition(TopicId(from_uuid(topic.topic_id)), index), None)
        known = self._brokers.image.topics
        topic_ids = dict.fromkeys(key.topic_id for key in session.partitions)
        names = (known[topic_id].name for topic_id in topic_ids if topic_id in known)
        self._sessions.take_part(session, worker.readable(names), worker)

    async def _end(self, session: ShareSession, worker: QueueWorker, message: Any, batches: Batches) -> Errors:
        settled = self._settle(worker, message, batches)
        self._sessions.end(session, worker)
        return await settled

    # -- records ---------------------------------------------------------------------------------------------------

    def _named(self, key: TopicIdPartition) -> FetchPartition:
        """Raises UnknownTopicId."""
        topic = self._brokers.image.topics.get(key.topic_id)
        if topic is None:
            raise UnknownTopicId("unknown topic id")
        return FetchPartition(topic.name, key.partition, 0, topic_id=key.topic_id)

    def _refused(self, session: ShareSession, check: Callable[[FetchPartition], None]) -> Errors:
        """The session's partitions that the member may not read, or this broker does not lead, and why."""
        refused: dict[TopicIdPartition, LogClusterError] = {}
        for key in session.partitions:
            try:
                check(self._named(key))
            except LogClusterError as error:
                refused[key] = error
        return refused

    async def _acquire(self, session: ShareSession, worker: QueueWorker, message: Any, refused: Errors) -> Acquisition:
        """Records for the member. Raises: as `QueueWorker.acquire`. Cancellation: atomic."""
        if message.max_records <= 0 or session.connection is None or len(refused) == len(session.partitions):
            return Acquisition([])
        # As with Fetch, a first record comes whole, however large it is.
        limits = Limits(min(max(message.max_bytes, 1), FETCH_SIZE_BYTES_MAX), FETCH_SIZE_BYTES_MAX, as_records=False)
        wait_ms = max(message.max_wait_ms, 0)
        try:
            return await worker.acquire(
                limits,
                count_max=message.max_records,
                wait_ms=min(wait_ms, REFUSED_WAIT_MS_MAX) if refused else wait_ms,
                only=session.partitions.keys() - refused.keys(),
            )
        except QueueSessionNotFound:
            self._sessions.lose(session)
            raise

    def _settle(self, worker: QueueWorker, message: Any, batches: Batches) -> asyncio.Future[Errors]:
        """Say at once how deliveries ended; the future has the errors when the rest is kept."""
        settled: asyncio.Future[Errors] = asyncio.get_running_loop().create_future()
        errors: dict[TopicIdPartition, LogClusterError] = {}
        missing = len(batches) + 1

        def end_one(key: TopicIdPartition | None, refused: list[Refusal], error: LogClusterError | None) -> None:
            nonlocal missing
            if key is not None and (error is not None or refused):
                errors[key] = error or InvalidRecordState(refused[0].reason, first_offset=refused[0].first_offset)
            missing -= 1
            if not missing and not settled.done():
                settled.set_result(errors)

        for key, said in batches.items():
            try:
                item = self._named(key)
                deliveries = partial(worker.deliveries, item)
                parsed = settlements(said, deliveries, may_renew=message.is_renew_ack)
                worker.settle(item, parsed, partial(end_one, key))
            except LogClusterError as error:
                end_one(key, [], error)
        end_one(None, [], None)
        return settled

    # -- answers ---------------------------------------------------------------------------------------------------

    def _fetched(
        self,
        worker: QueueWorker,
        message: Any,
        parts: Sequence[AcquiredPart],
        errors: Errors,
        refused: Errors,
        batches: Iterable[TopicIdPartition],
    ) -> Any:
        """Partitions with records, those that are not here, and those of which the member has said something."""
        kind = SHARE_FETCH.response.ShareFetchableTopicResponse
        data = kind.PartitionData
        found = {TopicIdPartition(part.queue.name.topic_id, part.queue.name.partition): part for part in parts}
        all_errors, told = {**errors, **refused}, {}
        for key in dict.fromkeys([*found, *refused, *batches]):
            part = found.get(key)
            ranges = [] if part is None else acquired_ranges(part.acquired, message.batch_size)
            told[key] = data(
                partition_index=key.partition,
                current_leader=data.LeaderIdAndEpoch(**self._leader(key, all_errors)),
                records=b"" if part is None else part.batches,
                acquired_records=[data.AcquiredRecords(**one._asdict()) for one in ranges],
                **_told(refused.get(key), fetch_error_code),
                **_told(errors.get(key), acknowledge_error_code, "acknowledge_"),
            )
        return self._answer(SHARE_FETCH, kind, worker, told, all_errors)

    def _answer(
        self, api: MessageApi, kind: Any, worker: QueueWorker, parts: Mapping[TopicIdPartition, Any], errors: Errors
    ) -> Any:
        topics: dict[TopicId, list[Any]] = {}
        for key, part in parts.items():
            topics.setdefault(key.topic_id, []).append(part)
        leader_ids = dict.fromkeys(leader["leader_id"] for key in errors if (leader := self._leader(key, errors)))
        brokers = [
            broker
            for leader_id in leader_ids
            if (broker := self._brokers.seen_by(worker.caller).find(leader_id)) is not None
        ]
        return api.response(
            acquisition_lock_timeout_ms=worker.lock_duration_ms,
            responses=[kind(topic_id=to_uuid(topic_id), partitions=told) for topic_id, told in topics.items()],
            node_endpoints=[
                api.response.NodeEndpoint(node_id=one.broker_id, host=one.host, port=one.port, rack=one.rack)
                for one in brokers
            ],
        )

    def _leader(self, key: TopicIdPartition, errors: Errors) -> dict[str, int]:
        """Who leads, for a client that has asked the wrong broker."""
        registration = self._brokers.image.partition(key.topic_id, key.partition)
        if registration is None or not isinstance(errors.get(key), StaleEpochError):
            return {}
        leader_id = NO_BROKER_ID if registration.leader_id is None else registration.leader_id
        return {"leader_id": leader_id, "leader_epoch": registration.leader_epoch}


def _told(error: LogClusterError | None, code_of: Callable[[LogClusterError], int], prefix: str = "") -> dict[str, Any]:
    """The fields for an error, if there is one."""
    if error is None:
        return {}
    # The member named the topic by its id, so a refusal must not reveal the name.
    message = (
        message_without_name(error, AclOperation.READ) if isinstance(error, TopicAuthorizationFailed) else error.message
    )
    return {f"{prefix}error_code": code_of(error), f"{prefix}error_message": message}

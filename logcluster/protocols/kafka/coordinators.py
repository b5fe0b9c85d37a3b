"""FindCoordinator: finds the coordinator of a group, a transactional id or a share partition."""

from __future__ import annotations

import base64
import binascii
from typing import Any, Final

from logcluster.broker.coordinators.internal_topic import CoordinatorAddress
from logcluster.broker.requests.groups import GroupRequests, check_count
from logcluster.broker.requests.queues import QueueRequests
from logcluster.broker.requests.transactions import TransactionRequests
from logcluster.model.caller import Caller
from logcluster.model.errors import CoordinatorNotAvailable, InvalidRequest, LogClusterError
from logcluster.model.ids import TopicId
from logcluster.model.limits import GROUPS_PER_REQUEST_MAX
from logcluster.model.queues import QueuePartitionKey
from logcluster.protocols.kafka.brokers import NO_BROKER_ID, KafkaBroker, KafkaBrokers
from logcluster.protocols.kafka.codec.messages import MessageApi
from logcluster.protocols.kafka.codec.primitives import UUID_SIZE_BYTES
from logcluster.protocols.kafka.errors import FIND_COORDINATOR_CODES
from logcluster.protocols.kafka.requests import Served

FIND_COORDINATOR: Final = MessageApi("FindCoordinator", (0, 6))
MANY_KEYS_FROM: Final = 4
GROUP, TRANSACTION, SHARE = range(3)
"""What a key is."""

Place = CoordinatorAddress | LogClusterError


class CoordinatorRequests:
    """Finds coordinators in this broker's metadata, and creates internal topics when they are first needed."""

    def __init__(
        self, brokers: KafkaBrokers, *, groups: GroupRequests, transactions: TransactionRequests, queues: QueueRequests
    ) -> None:
        self._brokers = brokers
        self._groups = groups
        self._transactions = transactions
        self._queues = queues

    def served(self) -> tuple[Served, ...]:
        """What is answered here."""
        return (FIND_COORDINATOR.served(self.find),)

    async def find(self, request: Any, caller: Caller) -> Any:
        """Say who coordinates; errors are per key from version 4 on."""
        response = FIND_COORDINATOR.response
        if request.version < MANY_KEYS_FROM:
            (found,) = await self._find(request.key_type, [request.key], caller)
            return response(**_fields(found))
        found_all = await self._find(request.key_type, request.coordinator_keys, caller)
        return response(
            coordinators=[
                response.Coordinator(key=key, **_fields(found))
                for key, found in zip(request.coordinator_keys, found_all, strict=True)
            ]
        )

    async def _find(self, key_type: int, keys: list[str], caller: Caller) -> list[KafkaBroker | LogClusterError]:
        """The brokers, or why there is none, in the order of the keys."""
        try:
            check_count(len(keys), GROUPS_PER_REQUEST_MAX, "keys")
            places = await self._locate(key_type, keys, caller)
        except LogClusterError as error:
            return [error] * len(keys)
        return [self._broker(place, caller) for place in places]

    async def _locate(self, key_type: int, keys: list[str], caller: Caller) -> list[Place]:
        if key_type == GROUP:
            return await self._groups.locate(caller, keys)
        if key_type == TRANSACTION:
            return await self._transactions.locate(caller, keys)
        if key_type == SHARE:
            # Only brokers ask so, in Kafka too: consumers of share groups go to the coordinator of the group.
            return await self._queues.locate_states(caller, map(_queue, keys))
        raise InvalidRequest(f"unknown coordinator type {key_type}")

    def _broker(self, place: Place, caller: Caller) -> KafkaBroker | LogClusterError:
        if isinstance(place, LogClusterError):
            return place
        seen = self._brokers.seen_by(caller)
        broker = seen.find(seen.likely_coordinator(place.broker_id))
        return broker or CoordinatorNotAvailable(f"broker {place.broker_id} has no Kafka listener")


def _fields(found: KafkaBroker | LogClusterError) -> dict[str, Any]:
    if isinstance(found, LogClusterError):
        return {
            "error_code": FIND_COORDINATOR_CODES(found),
            "error_message": found.message,
            "node_id": NO_BROKER_ID,
            "host": "",
            "port": -1,
        }
    return {"error_code": 0, "error_message": None, "node_id": found.broker_id, "host": found.host, "port": found.port}


def _queue(key: str) -> QueuePartitionKey:
    """What a share group has of a partition, called `group:topic id:partition`.

    Raises:
        InvalidRequest: the key names none.
    """
    try:
        group, topic_id, partition = key.rsplit(":", 2)
        decoded = base64.b64decode(topic_id + "==", altchars=b"-_", validate=True)
        if len(decoded) != UUID_SIZE_BYTES or not group:
            raise ValueError("invalid topic id")
        return QueuePartitionKey(group, TopicId(decoded), int(partition))
    except (ValueError, binascii.Error) as error:
        raise InvalidRequest(
            f"invalid share coordinator key {key!r}; the format is GROUP:TOPIC_ID:PARTITION"
        ) from error

"""Changing the cluster: tried here, passed on once to the active controller, and answered when it is known here.

A request that was passed on is not passed on again, so that two nodes that take one another for the controller do not
go on for ever. When a change is answered, the broker that answers has it in its own metadata (or waited for it some
seconds), so that the next question to the same broker knows of it. Records are deleted by the broker that leads them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from copy import copy
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple, Protocol

import grpc

from logcluster.broker.controller.driver import ControllerDriver
from logcluster.broker.controller.quorum_changes import ChangeVoter, QuorumChanges
from logcluster.broker.metadata.controller_client import ControllerClient
from logcluster.broker.metadata.loader import MetadataLoader
from logcluster.broker.requests.access import Access, Operation
from logcluster.broker.requests.admin_acts import tell_change, tell_failed_change
from logcluster.broker.requests.admin_messages import AdminRequest, AdminResult, send
from logcluster.broker.requests.audit import audited
from logcluster.broker.requests.quotas import Quotas
from logcluster.broker.requests.repeated_changes import change_for_certain
from logcluster.broker.requests.rights import is_known
from logcluster.core.controller.requests import (
    AlterGroupConfig,
    AlterTopicConfig,
    CreatePartitions,
    CreateTopics,
    DeleteTopics,
    TopicResult,
    UpgradeCluster,
    UpgradeClusterResult,
)
from logcluster.core.controller.rights_requests import AlterQuotas, BlockCertificates, CreateUser, RightsRequest
from logcluster.core.controller.topics import PARTITIONS_DEFAULT
from logcluster.core.metadata.config_keys import ConfigKey
from logcluster.core.metadata.group_config import keys_of
from logcluster.core.metadata.image import MetadataImage
from logcluster.core.metadata.topic_config import CONFIG_KEYS, TopicConfig
from logcluster.model.caller import Caller
from logcluster.model.errors import InvalidConfig, NotController, UnknownTopicOrPartition
from logcluster.model.internal_topics import is_internal
from logcluster.model.names import check_group_id

FORWARD_TIMEOUT_MS: Final = 20_000
LOCAL_METADATA_TIMEOUT_MS: Final = 3_000


class ConfigValue(NamedTuple):
    """One setting of a topic or a group."""

    key: str
    value: str
    is_default: bool
    default: str
    description: str


class RecordDeletion(Protocol):
    """Deletes records of partitions that are led here; see `ReplicaManager.delete_records`."""

    async def delete_records(self, topic: str, partition: int, before_offset: int | None) -> int: ...


class AdminRequests:
    """See the top of the file.

    Args:
        driver: the controller driver of this node; None on a node that is no voter.
        quorum: changes voters where this node is the active controller; None on a node that is no voter.
        time_ms: the wall clock.
    """

    def __init__(
        self,
        *,
        broker_id: int,
        driver: ControllerDriver | None,
        client: ControllerClient,
        loader: MetadataLoader,
        replicas: RecordDeletion,
        quorum: QuorumChanges | None = None,
        access: Access,
        quotas: Quotas | None = None,
        time_ms: Callable[[], int] = lambda: 0,
    ) -> None:
        self._broker_id = broker_id
        self._driver = driver
        self._client = client
        self._loader = loader
        self._replicas = replicas
        self._quorum = quorum
        self._access = access
        self._quotas = quotas
        self._time_ms = time_ms
        self._repeats = False

    def repeating(self) -> AdminRequests:
        """The same for clients that do not ask again themselves when nobody said what became of a change."""
        requests = copy(self)
        requests._repeats = True
        return requests

    async def change(
        self, caller: Caller, request: AdminRequest, *, is_forwarded: bool = False, origin: Caller | None = None
    ) -> AdminResult:
        """Have a change made, and return what the active controller answers to it.

        Args:
            is_forwarded: another node has passed the request on, and has asked who may do what.
            origin: for whom it did, as it says.

        Raises:
            NotController: it was passed on to here, and this node is not (any more) the active controller.
            LogClusterError: the request is refused, as `ControllerDriver.submit` and `QuorumChanges.change` say, or as
                `Access.check` and `Quotas.changing` do; or the controller cannot be reached.
        Cancellation: the change may still be made.
        """
        if is_forwarded:
            self._access.check(caller, Operation.ACT_AS_NODE)
        else:
            origin = None
            self.check(caller, request)
            if self._quotas is not None and (count := _changed_partitions(self._loader.image, request)):
                self._quotas.changing(caller, count)
        attempt = partial(self._at_controller, origin or caller, is_forwarded=is_forwarded)
        if self._repeats:
            result = await change_for_certain(attempt, request, before=self._loader.image, learn=self._learn)
        else:
            result = await attempt(request)
        if not is_forwarded:  # who passed it on waits itself, and a node that is no broker would do so in vain
            await self._loader.wait_until(
                lambda image: _is_known(image, request, result), timeout_ms=LOCAL_METADATA_TIMEOUT_MS
            )
        return result

    async def _learn(self, condition: Callable[[MetadataImage], bool]) -> MetadataImage:
        await self._loader.wait_until(condition, timeout_ms=LOCAL_METADATA_TIMEOUT_MS)
        return self._loader.image

    def check(self, caller: Caller, request: AdminRequest) -> None:
        """Return if the caller may have this changed; `change` asks, too, and refuses a request as a whole."""
        for operation, name in _permissions(request, self._loader):
            self._access.check(caller, operation, name)

    def topic_config(self, caller: Caller, name: str) -> list[ConfigValue]:
        """All settings of a topic, by key.

        Raises:
            UnknownTopicOrPartition: there is no such topic.
        """
        self._access.check(caller, Operation.DESCRIBE_TOPIC_CONFIG, name)
        topic = self._loader.image.topic_by_name(name)
        if topic is None:
            raise UnknownTopicOrPartition(f"there is no topic {name!r}", topic=name)
        return _config_values(CONFIG_KEYS, topic.config)

    def new_topic_config(self, config: Mapping[str, str]) -> list[ConfigValue]:
        """All settings that a topic would have that is made with `config`, by key."""
        return _config_values(CONFIG_KEYS, config)

    def group_config(self, caller: Caller, group: str) -> list[ConfigValue]:
        """All settings of a group by key, be there one or not.

        Raises:
            InvalidGroupId: nothing can be called so.
        """
        self._access.check(caller, Operation.DESCRIBE_GROUP_CONFIG, group)
        check_group_id(group)
        return _config_values(keys_of(group), self._loader.image.group_config(group))

    async def delete_records(
        self,
        caller: Caller,
        topic: str,
        partition: int,
        before_offset: int | None,
        *,
        obeys_cleanup_policy: bool = False,
    ) -> int:
        """As the leader, delete records below an offset (None: below the high watermark); returns the log start.

        Raises:
            InvalidTopic: it is a topic of the cluster's own.
            InvalidConfig: with `obeys_cleanup_policy`, the topic's `cleanup.policy` does not include `delete`.
            NotLeaderOrFollower, UnknownTopicOrPartition, OffsetOutOfRange: see `ReplicaManager.delete_records`.
        """
        self._access.check(caller, Operation.DELETE_RECORDS, topic)
        with audited(caller, "delete_records", f"{topic}-{partition}", before_offset=before_offset):
            found = self._loader.image.topic_by_name(topic) if obeys_cleanup_policy else None
            if found is not None and not is_internal(topic) and not TopicConfig.from_overrides(found.config).is_deleted:
                raise InvalidConfig(f"the cleanup.policy of {topic!r} does not allow deleting records", topic=topic)
            return await self._replicas.delete_records(topic, partition, before_offset)

    async def _at_controller(self, caller: Caller, request: AdminRequest, *, is_forwarded: bool) -> AdminResult:
        driver = self._driver
        if driver is not None and driver.is_active:
            try:
                result = await self._here(driver, request)
            except NotController as error:
                # Leadership was lost just before; nothing was done.
                self._client.note_failure(error)
            except BaseException as error:
                tell_failed_change(caller, request, error)
                raise
            else:
                tell_change(caller, request, result)
                return result
        if is_forwarded:
            leader_id = driver.leader_id if driver is not None else self._client.controller_id
            if leader_id is None or leader_id == self._broker_id:
                raise NotController("this node is not the active controller")
            raise NotController("this node is not the active controller", leader_id=leader_id)

        async def there(channel: grpc.aio.Channel, timeout: float) -> AdminResult:
            return await send(channel, request, timeout_s=timeout, caller=caller)

        return await self._client.call(there, timeout_ms=FORWARD_TIMEOUT_MS, retry_unknown=False)

    async def _here(self, driver: ControllerDriver, request: AdminRequest) -> AdminResult:
        if isinstance(request, ChangeVoter):
            if self._quorum is None:
                raise NotController("this node does not lead the quorum")
            return await self._quorum.change(request.change, request.node_id, request.address)
        if isinstance(request, UpgradeCluster):
            return await driver.upgrade(validate_only=request.validate_only)
        if isinstance(request, CreateUser):
            return await driver.create_user(request)
        if isinstance(request, BlockCertificates):
            return await driver.submit(replace(request, time_ms=self._time_ms()))
        return await driver.submit(request)


def _config_values(keys: Mapping[str, ConfigKey], config: Mapping[str, str]) -> list[ConfigValue]:
    return [
        ConfigValue(
            key,
            known.canonical(config[key]) if key in config else known.default,
            key not in config,
            known.default,
            known.description,
        )
        for key, known in sorted(keys.items())
    ]


def _permissions(request: AdminRequest, metadata: MetadataLoader) -> Iterator[tuple[Operation, str]]:
    """What a caller needs for a request; it is refused as a whole."""
    match request:
        case CreateTopics():
            yield from ((Operation.CREATE_TOPIC, topic.name) for topic in request.topics)
        case DeleteTopics():
            yield from ((Operation.DELETE_TOPIC, name) for name in request.names)
        case CreatePartitions():
            yield Operation.ALTER_TOPIC, request.topic
        case AlterTopicConfig():
            yield Operation.ALTER_TOPIC_CONFIG, request.topic
        case AlterGroupConfig():
            yield Operation.ALTER_GROUP, request.group
            letters = request.set_values.get("queue.dead.letter.topic", "")
            if letters and not is_internal(letters):  # the controller takes no internal one
                # The cluster writes there for whoever set this, and makes the topic if there is none.
                yield Operation.WRITE_TOPIC, letters
                if metadata.image.topic_by_name(letters) is None:
                    yield Operation.CREATE_TOPIC, letters
        case AlterQuotas():
            yield Operation.ALTER_CLUSTER_CONFIG, ""
        case _:
            yield Operation.ALTER_CLUSTER, ""


def _changed_partitions(image: MetadataImage, request: AdminRequest) -> int:
    """How many partitions a request makes or deletes."""
    if getattr(request, "validate_only", False):
        return 0
    match request:
        case CreateTopics():
            return sum(len(topic.assignments) or topic.partitions or PARTITIONS_DEFAULT for topic in request.topics)
        case DeleteTopics():
            return sum(_partition_count(image, name) for name in request.names)
        case CreatePartitions():
            return max(0, request.partitions - _partition_count(image, request.topic))
    return 0


def _partition_count(image: MetadataImage, name: str) -> int:
    topic = image.topic_by_name(name)
    return 0 if topic is None else len(topic.partitions)


def _is_known(image: MetadataImage, request: AdminRequest, result: AdminResult) -> bool:
    """Whether an image has what a request changed, if it changed anything that can be seen there."""
    if getattr(request, "validate_only", False):
        return True
    if isinstance(request, RightsRequest):
        return is_known(image.rights, request, result)
    match request, result:
        case CreateTopics(), tuple():
            return all(topic_id in image.topics for topic_id in _topic_ids(result))
        case DeleteTopics(), tuple():
            return not any(topic_id in image.topics for topic_id in _topic_ids(result))
        case CreatePartitions(), _:
            topic = image.topic_by_name(request.topic)
            return topic is not None and len(topic.partitions) >= request.partitions
        case AlterTopicConfig(), _:
            topic = image.topic_by_name(request.topic)
            return topic is not None and _has_changes(topic.config, request)
        case AlterGroupConfig(), _:
            return _has_changes(image.group_config(request.group), request)
        case UpgradeCluster(), UpgradeClusterResult():
            return image.feature_level >= result.feature_level_next
    return True


def _topic_ids(results: Iterable[object]) -> list[bytes]:
    """Of the topics that were made or deleted."""
    return [result.topic_id for result in results if isinstance(result, TopicResult) and result.topic_id]


def _has_changes(config: Mapping[str, str], request: AlterTopicConfig | AlterGroupConfig) -> bool:
    return all(config.get(key) == value for key, value in request.set_values.items()) and not any(
        key in config for key in request.unset_keys
    )

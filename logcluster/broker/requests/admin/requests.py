"""Runs admin requests: authorizes a change, executes or forwards it, and waits until it is visible on this broker.

A forwarded request is never forwarded again, so two nodes that each take the other for the controller do not loop.
The broker responds once its own metadata contains the change, or after `LOCAL_METADATA_TIMEOUT_MS`, so that the
client's next request to the same broker sees the change. Records are deleted by the leader of their partition.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from copy import copy
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple, Protocol

import grpc

from logcluster.broker.authentication.key_seals import NO_SEALS
from logcluster.broker.balance.balancer import Balancer
from logcluster.broker.controller.driver import ControllerDriver
from logcluster.broker.controller.quorum_changes import QuorumChanges
from logcluster.broker.metadata.controller_client import ControllerClient
from logcluster.broker.metadata.loader import MetadataLoader
from logcluster.broker.metadata.pauses import PauseDetector, late_request
from logcluster.broker.requests.access import Access, Operation
from logcluster.broker.requests.admin.catalog import operation_of
from logcluster.broker.requests.admin.forwarding import send
from logcluster.broker.requests.admin.operation import ActiveController, AdminRequest, AdminResult
from logcluster.broker.requests.admin.retries import Evidence, change_with_retries
from logcluster.broker.requests.audit import DONE, REFUSED, audited, log_change, log_failed_change
from logcluster.broker.requests.node_settings import NodeSettingRequests
from logcluster.broker.requests.quotas import Quotas
from logcluster.core.controller.requests import (
    AlterGroupConfig,
    AlterSettings,
    AlterTopicConfig,
    CreatePartitions,
    CreateTopics,
    DeleteTopics,
)
from logcluster.core.controller.rights_requests import ImportRights
from logcluster.core.controller.user_shares import UNLIMITED, UserShare
from logcluster.core.metadata.config_keys import ConfigKey
from logcluster.core.metadata.group_config import DEAD_LETTER_AUTHOR_KEY, DEAD_LETTER_TOPIC_KEY, HIDDEN_KEYS, keys_of
from logcluster.core.metadata.image import MetadataImage
from logcluster.core.metadata.inert_configs import INERT_KEYS
from logcluster.core.metadata.topic_config import STORED_KEYS
from logcluster.core.metadata.topic_defaults import NO_DEFAULTS
from logcluster.model.caller import NODE_USER, Caller
from logcluster.model.errors import (
    InvalidConfig,
    LeaderNotAvailable,
    LimitExceeded,
    NotController,
    RequestTimedOut,
    UnknownTopicOrPartition,
)
from logcluster.model.internal_topics import is_internal
from logcluster.model.names import check_group_id
from logcluster.wire.gen.logcluster.v1 import admin_pb2

DELETIONS_MAX: Final = 200
"""How many partitions of one request wait together for their deletions to be replicated."""
FORWARD_TIMEOUT_MS: Final = 20_000
LOCAL_METADATA_TIMEOUT_MS: Final = 3_000
_DESTRUCTIVE: Final = (DeleteTopics, AlterTopicConfig, AlterGroupConfig, AlterSettings)
"""Requests that can delete data, if only through a retention time. They do not survive a pause of this broker."""


class ConfigValue(NamedTuple):
    """One setting of a topic or a group."""

    key: str
    value: str
    is_default: bool
    default: str
    description: str
    has_cluster_default: bool = False
    """Whether `default` is a cluster-wide default instead of the built-in one."""

    @property
    def is_listed(self) -> bool:
        """A setting that has no effect here is shown only if it was set."""
        return not (self.is_default and self.key in INERT_KEYS)


class RecordDeletion(Protocol):
    """Deletes records of partitions that are led here; see `ReplicaManager.delete_records`."""

    async def delete_records(self, topic: str, partition: int, before_offset: int | None) -> int: ...


class AdminRequests:
    """Handles the admin requests of every protocol on one node.

    Args:
        driver: this node's controller driver; None if the node is not a voter.
        quorum: changes the voters while this node is the active controller; None if the node is not a voter.
        time_ms: the wall clock.
        settings: describes the settings of nodes.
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
        settings: NodeSettingRequests | None = None,
    ) -> None:
        self._broker_id = broker_id
        self._driver = driver
        self._client = client
        self._loader = loader
        self._replicas = replicas
        self._quorum = quorum
        self._access = access
        self._controller_access = Access(rights=lambda: None if driver is None else driver.committed.rights)
        """Uses the controller's metadata, which can be ahead of the broker's."""
        self._quotas = quotas
        self._time_ms = time_ms
        self._settings = settings
        self._repeats = False
        self.balancer: Balancer | None = None
        """Set by its component on a node with the controller role."""
        self.seals = NO_SEALS
        """Encrypts the secrets of new access keys. Set by the node."""
        self.pauses: PauseDetector | None = None
        """Set by the node."""
        self.on_limit: Callable[[str, str], None] = lambda _limit, _user: None
        """Set by the node; see `Pools.report`."""
        self.settings_checks: list[Callable[[AlterSettings], Awaitable[None]]] = []
        """Components add these, to refuse changes because of state that the controller does not have."""
        self.partition_checks: list[Callable[[Caller, CreatePartitions], Awaitable[None]]] = []
        """As `settings_checks`."""

    def repeating(self) -> AdminRequests:
        """A copy that retries changes with an unknown outcome, for clients that do not retry them; see `retries`."""
        requests = copy(self)
        requests._repeats = True
        return requests

    async def change(
        self, caller: Caller, request: AdminRequest, *, is_forwarded: bool = False, origin: Caller | None = None
    ) -> AdminResult:
        """Apply a change, and return the active controller's result.

        Args:
            is_forwarded: another node forwarded the request, and has already authorized it.
            origin: the original caller, as reported by that node.

        Raises:
            NotController: the request was forwarded, and this node is not the active controller.
            LogClusterError: the request was rejected by `Access.check`, `Quotas.changing` or the controller, or the
                controller is unreachable.
        Cancellation: the change may still be applied.
        """
        operation = operation_of(request)
        is_dry_run = operation.is_dry_run(request)
        if is_forwarded:
            self._access.check(caller, Operation.ACT_AS_NODE)
        else:
            origin = None
            self.check(caller, request)
            if (
                self._quotas is not None
                and not is_dry_run
                and (count := operation.partition_mutations(request, self._loader.image))
            ):
                self._quotas.changing(caller, count)
            if isinstance(request, AlterGroupConfig):
                request = self._with_author(caller, request)
        if isinstance(request, ImportRights):
            request = replace(request, principal=(origin or caller).principal)
        is_late: Callable[[], bool] = bool
        if self.pauses is not None and isinstance(request, _DESTRUCTIVE) and not is_forwarded:
            if self.pauses.is_recovering():
                raise late_request(NotController)
            is_late = self.pauses.watch()
        if not is_forwarded:
            await self._check_with_components(caller, request)
        attempt = partial(self._at_controller, origin or caller, is_forwarded=is_forwarded, is_late=is_late)
        result: AdminResult
        if self._repeats:
            evidence = Evidence(self._loader.image, self._wait_for)
            result = await change_with_retries(attempt, request, operation.retry, evidence)
        else:
            result = await attempt(request)
        # The forwarding broker waits for its own metadata. A controller-only node would wait in vain.
        if not is_forwarded:
            await self._wait_for(lambda image: is_dry_run or operation.is_visible(request, result, image))
        return result

    async def _check_with_components(self, caller: Caller, request: AdminRequest) -> None:
        if isinstance(request, AlterSettings):
            for check in self.settings_checks:
                await check(request)
        elif isinstance(request, CreatePartitions):
            for check_partitions in self.partition_checks:
                await check_partitions(caller, request)

    def _with_author(self, caller: Caller, request: AlterGroupConfig) -> AlterGroupConfig:
        values = {key: value for key, value in request.set_values.items() if key not in HIDDEN_KEYS}
        if values.get(DEAD_LETTER_TOPIC_KEY) and (author := self._access.author_of_definition(caller)):
            values[DEAD_LETTER_AUTHOR_KEY] = author
        unset_keys = tuple(key for key in request.unset_keys if key not in HIDDEN_KEYS)
        return replace(request, set_values=values, unset_keys=unset_keys)

    async def _wait_for(self, condition: Callable[[MetadataImage], bool]) -> MetadataImage:
        await self._loader.wait_until(condition, timeout_ms=LOCAL_METADATA_TIMEOUT_MS)
        return self._loader.image

    def check(self, caller: Caller, request: AdminRequest) -> None:
        """Raise an authorization error unless the caller may make the whole change. `change` also calls this."""
        permission = operation_of(request).permission
        for name in permission.resources(request):
            self._access.check(caller, permission.operation, name)
        if permission.additional is not None:
            for operation, name in permission.additional(request, self._loader.image):
                self._access.check(caller, operation, name)

    def topic_config(self, caller: Caller, name: str) -> list[ConfigValue]:
        """All settings of a topic, by key.

        Raises:
            UnknownTopicOrPartition: there is no such topic.
        """
        self._access.check(caller, Operation.DESCRIBE_TOPIC_CONFIG, name)
        topic = self._loader.image.topic_by_name(name)
        if topic is None:
            raise UnknownTopicOrPartition(f"topic {name!r} does not exist", topic=name)
        return _config_values(STORED_KEYS, topic.config, topic.inherited, self._loader.image.topic_defaults)

    def new_topic_config(self, name: str, config: Mapping[str, str]) -> list[ConfigValue]:
        """All settings that a topic would have that is made with `config`, by key."""
        image = self._loader.image
        return _config_values(STORED_KEYS, config, image.inherited_by(name, config), image.topic_defaults)

    def group_config(self, caller: Caller, group: str) -> list[ConfigValue]:
        """All settings of a group by key, be there one or not.

        Raises:
            InvalidGroupId: nothing can be called so.
        """
        self._access.check(caller, Operation.DESCRIBE_GROUP_CONFIG, group)
        check_group_id(group)
        return _config_values(keys_of(group), self._loader.image.group_config(group))

    def configured_groups(self, caller: Caller) -> list[str]:
        """The groups that have settings. The permission is that of Kafka's `ListConfigResources`."""
        self._access.check(caller, Operation.DESCRIBE_CLUSTER_CONFIG)
        return sorted(self._loader.image.group_configs)

    async def describe_settings(
        self, caller: Caller, request: admin_pb2.DescribeSettingsRequest
    ) -> admin_pb2.DescribeSettingsResponse:
        """See `NodeSettingRequests.describe`."""
        self._access.check(caller, Operation.DESCRIBE_CLUSTER_CONFIG)
        assert self._settings is not None
        return await self._settings.describe(request)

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
            if found is not None and not is_internal(topic) and not found.settings.has_delete_policy:
                raise InvalidConfig(
                    f"the cleanup.policy of {topic!r} does not allow deleting records",
                    hint="set cleanup.policy to delete or compact,delete first",
                    topic=topic,
                )
            if before_offset is None and self.pauses is not None and self.pauses.is_recovering():
                raise late_request(LeaderNotAvailable)
            return await self._replicas.delete_records(topic, partition, before_offset)

    async def _at_controller(
        self, caller: Caller, request: AdminRequest, *, is_forwarded: bool, is_late: Callable[[], bool]
    ) -> AdminResult:
        driver = self._driver
        if driver is not None and driver.is_active:
            try:
                config = None if self._settings is None else self._settings.static
                controller = ActiveController(driver, self._quorum, self._time_ms, config, self.balancer, self.seals)
                if isinstance(request, CreateTopics | CreatePartitions | AlterTopicConfig | AlterGroupConfig):
                    request = replace(request, share=self._share_of(caller, driver))
                return await self._execute(controller, caller, request)
            except NotController as error:
                # This node lost the leadership a moment ago, and applied nothing.
                self._client.note_failure(error)
        if is_forwarded:
            leader_id = driver.leader_id if driver is not None else self._client.controller_id
            if leader_id is None or leader_id == self._broker_id:
                raise NotController("this node is not the active controller")
            raise NotController("this node is not the active controller", leader_id=leader_id)

        async def there(channel: grpc.aio.Channel, timeout: float) -> AdminResult:
            if is_late():
                raise late_request(RequestTimedOut)  # `NotController` would be retried
            return await send(channel, request, timeout_s=timeout, caller=caller)

        return await self._client.call(there, timeout_ms=FORWARD_TIMEOUT_MS, retry_unknown=False)

    def _share_of(self, caller: Caller, driver: ControllerDriver) -> UserShare:
        if self._settings is None:
            return UNLIMITED
        image = driver.committed
        is_node = caller.is_node or caller.principal == NODE_USER
        if is_node or image.rights.is_open:
            return UNLIMITED
        if self._controller_access.may(caller, Operation.ALTER_CLUSTER):  # includes super users and restores
            return UNLIMITED
        return UserShare(caller.principal, self._settings.current.broker.replicas_per_user_max)

    def _report_limit(self, caller: Caller, error: BaseException | None) -> None:
        if isinstance(error, LimitExceeded):
            self.on_limit(str(error.facts["limit"]), caller.principal)

    async def _execute(self, controller: ActiveController, caller: Caller, request: AdminRequest) -> AdminResult:
        """Execute a request on this node, and write its audit events."""
        operation = operation_of(request)
        is_audited = not operation.is_dry_run(request)
        try:
            result: AdminResult = await operation.execute(controller, request)
        except NotController:
            raise  # the next controller audits the request
        except BaseException as error:
            if is_audited:
                log_failed_change(caller, operation.audit.record(request), error)
                self._report_limit(caller, error)
            raise
        if is_audited:
            for record, rejection in operation.audit.outcomes(operation.audit.record(request), result):
                log_change(caller, record, DONE if rejection is None else REFUSED, rejection)
                self._report_limit(caller, rejection)
        return result


def _config_values(
    keys: Mapping[str, ConfigKey],
    config: Mapping[str, str],
    inherited: Mapping[str, str] = NO_DEFAULTS,
    cluster_defaults: Mapping[str, str] = NO_DEFAULTS,
) -> list[ConfigValue]:
    return [
        ConfigValue(
            key,
            known.canonical(config[key]) if key in config else inherited.get(key, known.default),
            key not in config,
            inherited.get(key, known.default),
            known.description,
            key in inherited and inherited[key] == cluster_defaults.get(key),
        )
        for key, known in sorted(keys.items())
    ]

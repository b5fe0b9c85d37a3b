"""DescribeConfigs, IncrementalAlterConfigs and AlterConfigs, for topics, groups and brokers."""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from enum import IntEnum
from typing import Any, Final

from logcluster.broker.requests.admin import AdminRequests
from logcluster.broker.requests.metadata import MetadataRequests
from logcluster.core.controller.requests import AlterGroupConfig, AlterSettings, AlterTopicConfig
from logcluster.core.metadata.config_keys import settings_cache
from logcluster.model.caller import Caller
from logcluster.model.errors import InvalidRequest, LogClusterError
from logcluster.model.names import check_topic_name
from logcluster.protocols.kafka.admin.broker_settings import broker_changes, cluster_defaults, setting_name
from logcluster.protocols.kafka.admin.config_changes import Edit, changes_of, replacing
from logcluster.protocols.kafka.admin.config_entries import (
    OF_GROUPS,
    OF_TOPICS,
    ConfigEntry,
    ConfigSource,
)
from logcluster.protocols.kafka.brokers import KafkaBrokers
from logcluster.protocols.kafka.codec.costs import CHANGE_COST
from logcluster.protocols.kafka.codec.messages import MessageApi
from logcluster.protocols.kafka.errors import error_fields
from logcluster.protocols.kafka.requests import Request, Served

DESCRIBE_CONFIGS: Final = MessageApi("DescribeConfigs", (1, 4))
ALTER_CONFIGS: Final = MessageApi("AlterConfigs", (0, 2))
INCREMENTAL_ALTER_CONFIGS: Final = MessageApi("IncrementalAlterConfigs", (0, 1))
LIST_CONFIG_RESOURCES: Final = MessageApi("ListConfigResources", (1, 1))

RESOURCE_COST: Final = 200
"""Of telling how one thing is set, in the unit of `LoopTurns`."""


class Resource(IntEnum):
    """The types of resources that have settings."""

    TOPIC = 2
    BROKER = 4
    GROUP = 32


class ConfigRequests:
    """Handles the requests that describe and change settings.

    Args:
        changes: sends changes to the active controller.
        broker_settings: the settings of this broker, with the addresses for a caller.
        on_settings_changed: called after a change of broker configs, before the response.
    """

    def __init__(
        self,
        changes: AdminRequests,
        brokers: KafkaBrokers,
        *,
        broker_settings: Callable[[Caller], list[ConfigEntry]],
        metadata: MetadataRequests,
        on_settings_changed: Callable[[Caller, AlterSettings], Awaitable[None]] | None = None,
    ) -> None:
        self._on_settings_changed = on_settings_changed
        self._changes = changes
        self._brokers = brokers
        self._broker_settings = broker_settings
        self._metadata = metadata

    def served(self) -> tuple[Served, ...]:
        """What is answered here."""
        return (
            DESCRIBE_CONFIGS.served_to(self.describe),
            ALTER_CONFIGS.served_to(self.replace),
            INCREMENTAL_ALTER_CONFIGS.served_to(self.alter),
            LIST_CONFIG_RESOURCES.served(self.list_resources),
        )

    # -- describing ----------------------------------------------------------------------------------------------------

    async def describe(self, message: Any, request: Request) -> Any:
        """Say how things are set; one that is not there harms no other."""
        result = DESCRIBE_CONFIGS.response.DescribeConfigsResult
        results: list[Any] = []
        for asked in message.resources:
            await request.turns.begin(RESOURCE_COST)
            entries: list[ConfigEntry] = []
            error: LogClusterError | None = None
            try:
                entries = self._entries(request.caller, asked.resource_type, asked.resource_name)
            except LogClusterError as refusal:
                error = refusal
            keys = asked.configuration_keys
            results.append(
                result(
                    resource_type=asked.resource_type,
                    resource_name=asked.resource_name,
                    configs=[
                        _described(entry, message.include_synonyms, message.include_documentation)
                        for entry in entries
                        if not keys or entry.name in keys
                    ],
                    **error_fields(error),
                )
            )
        return DESCRIBE_CONFIGS.response(results=results)

    def _entries(self, caller: Caller, kind: int, name: str) -> list[ConfigEntry]:
        match kind:
            case Resource.TOPIC:
                check_topic_name(name)
                return OF_TOPICS.entries(self._changes.topic_config(caller, name))
            case Resource.GROUP:
                return OF_GROUPS.entries(self._changes.group_config(caller, name))
            case Resource.BROKER:
                return self._metadata.broker_config(caller, lambda: self._broker_entries(caller, name))
            case _:
                raise InvalidRequest(f"unsupported config resource type {kind}")

    def _broker_entries(self, caller: Caller, name: str) -> list[ConfigEntry]:
        return self._broker_settings(caller) if self._is_this_broker(name) else cluster_defaults(self._brokers.image)

    def _is_this_broker(self, name: str) -> bool:
        """An empty name stands for the cluster-wide defaults instead.

        Raises:
            InvalidRequest: it is another one.
        """
        if name and name != str(self._brokers.broker_id):
            raise InvalidRequest(f"unexpected broker id: expected {self._brokers.broker_id}, but received {name!r}")
        return bool(name)

    async def list_resources(self, request: Any, caller: Caller) -> Any:
        """What has settings: topics, brokers, and groups that have some of their own."""
        topics, groups = self._metadata.configured_names(caller, self._brokers.image)
        names: dict[int, Iterable[str]] = {
            Resource.TOPIC: topics,
            Resource.BROKER: (str(broker.broker_id) for broker in self._brokers.seen_by(caller).all()),
            Resource.GROUP: groups,
        }
        resource = LIST_CONFIG_RESOURCES.response.ConfigResource
        return LIST_CONFIG_RESOURCES.response(
            config_resources=[
                resource(resource_type=int(kind), resource_name=name)
                for kind in request.resource_types or names
                for name in sorted(names.get(kind, ()))
            ]
        )

    # -- changing ------------------------------------------------------------------------------------------------------

    async def alter(self, message: Any, request: Request) -> Any:
        """Change single settings."""

        def edits(asked: Any, _overrides: Mapping[str, str]) -> list[Edit]:
            return [Edit(entry.name, entry.config_operation, entry.value) for entry in asked.configs]

        answers = await self._alter(
            message, request, edits, INCREMENTAL_ALTER_CONFIGS.response.AlterConfigsResourceResponse
        )
        return INCREMENTAL_ALTER_CONFIGS.response(responses=answers)

    async def replace(self, message: Any, request: Request) -> Any:
        """Set what is named, and everything else to its default."""

        def edits(asked: Any, overrides: Mapping[str, str]) -> list[Edit]:
            names = OF_GROUPS if asked.resource_type == Resource.GROUP else OF_TOPICS
            key_of = setting_name if asked.resource_type == Resource.BROKER else names.key_of
            values = {entry.name: entry.value for entry in asked.configs}
            if len(values) < len(asked.configs):
                raise InvalidRequest("duplicate config keys in the request")
            return replacing(values, key_of, overrides)

        answers = await self._alter(message, request, edits, ALTER_CONFIGS.response.AlterConfigsResourceResponse)
        return ALTER_CONFIGS.response(responses=answers)

    async def _alter(
        self, message: Any, request: Request, edits: Callable[[Any, Mapping[str, str]], Sequence[Edit]], answer: Any
    ) -> list[Any]:
        counts = Counter((asked.resource_type, asked.resource_name) for asked in message.resources)
        answers: list[Any] = []
        for (kind, name), asked in {(one.resource_type, one.resource_name): one for one in message.resources}.items():
            await request.turns.begin(CHANGE_COST)
            error: LogClusterError | None = None
            try:
                if counts[kind, name] > 1:
                    raise InvalidRequest(f"duplicate resource {name!r} in the request")
                change = self._change(request.caller, kind, name, edits, asked, validate_only=message.validate_only)
                if change is not None:
                    await self._changes.change(request.caller, change)
                if isinstance(change, AlterSettings) and self._on_settings_changed is not None:
                    await self._on_settings_changed(request.caller, change)
            except LogClusterError as refusal:
                error = refusal
            answers.append(answer(resource_type=kind, resource_name=name, **error_fields(error)))
        return answers

    def _change(
        self,
        caller: Caller,
        kind: int,
        name: str,
        edits: Callable[[Any, Mapping[str, str]], Sequence[Edit]],
        asked: Any,
        *,
        validate_only: bool,
    ) -> AlterTopicConfig | AlterGroupConfig | AlterSettings | None:
        """Our request; None: there is nothing to change."""
        image = self._brokers.image
        match kind:
            case Resource.TOPIC:
                check_topic_name(name)
                topic = image.topic_by_name(name)
                overrides = {} if topic is None else topic.config
                changes = changes_of(edits(asked, overrides), OF_TOPICS, overrides)
                return AlterTopicConfig(topic=name, validate_only=validate_only, **changes._asdict())
            case Resource.GROUP:
                overrides = image.group_config(name)
                changes = changes_of(edits(asked, overrides), OF_GROUPS, overrides)
                return AlterGroupConfig(group=name, validate_only=validate_only, **changes._asdict())
            case Resource.BROKER:
                self._metadata.check_alter_broker_config(caller)
                node_id = self._brokers.broker_id if self._is_this_broker(name) else None
                changes = broker_changes(edits(asked, image.settings_of(node_id)), image, node_id)
                if not changes.set_values and not changes.unset_keys:
                    return None
                return AlterSettings(node_id=node_id, validate_only=validate_only, **changes._asdict())
            case _:
                raise InvalidRequest(f"unsupported config resource type {kind}")


@settings_cache(4096)  # most settings of most topics are the same
def _described(entry: ConfigEntry, has_synonyms: bool, has_documentation: bool) -> Any:
    described = DESCRIBE_CONFIGS.response.DescribeConfigsResult.DescribeConfigsResourceResult
    synonyms: list[Any] = []
    if has_synonyms and entry.synonyms is not None:
        synonyms = [
            described.DescribeConfigsSynonym(name=name, value=value, source=source)
            for name, source, value in entry.synonyms
        ]
    elif has_synonyms:
        if entry.source is not ConfigSource.DEFAULT:
            synonyms.append(described.DescribeConfigsSynonym(name=entry.name, value=entry.value, source=entry.source))
        synonyms.append(
            described.DescribeConfigsSynonym(name=entry.name, value=entry.default, source=ConfigSource.DEFAULT)
        )
    return described(
        name=entry.name,
        value=entry.value,
        read_only=entry.is_read_only,
        config_source=entry.source,
        synonyms=synonyms,
        config_type=entry.type,
        documentation=entry.documentation if has_documentation else None,
    )

"""Describes the settings in effect on every node.

The node that receives the call asks the others, because clients cannot always reach a dedicated controller, or a
broker that is at its connection limit.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final

import grpc

from logcluster.broker.metadata.controller_client import Channels
from logcluster.config.dynamic import CLUSTER_SOURCE, Setting, TopicDefault, find_setting, named_settings, public_text
from logcluster.config.live import LiveSettings
from logcluster.config.node import NodeConfig
from logcluster.config.sections import Scope
from logcluster.core.metadata.image import MetadataImage
from logcluster.model.errors import LogClusterError, NotFound
from logcluster.model.ids import Endpoint
from logcluster.runtime.clock import Clock
from logcluster.runtime.scope import TaskScope
from logcluster.wire.gen.logcluster.v1 import admin_pb2 as pb, admin_pb2_grpc
from logcluster.wire.status import error_from_rpc

CATCH_UP_TIMEOUT_MS: Final = 3_000
"""How long a node waits for the metadata that the caller wants to see in effect."""
PEER_TIMEOUT_MS: Final = CATCH_UP_TIMEOUT_MS + 1_000
VOTERS_TIMEOUT_MS: Final = 2_000
POLL_INTERVAL_MS: Final = 10


class NodeSettingRequests:
    """Answers `DescribeSettings`. The caller has been authorized.

    Args:
        image: returns the newest metadata of this node.
        voters: returns the lane address of every voter, as the active controller knows them.
    """

    def __init__(
        self,
        settings: LiveSettings,
        *,
        image: Callable[[], MetadataImage],
        voters: Callable[[], Awaitable[Mapping[int, Endpoint]]],
        channels: Channels,
        clock: Clock,
    ) -> None:
        self.static = settings.static
        self._settings = settings
        self._node_id = settings.static.node.id
        self._image = image
        self._voters = voters
        self._channels = channels
        self._clock = clock

    @property
    def current(self) -> NodeConfig:
        return self._settings.current

    async def describe(self, request: pb.DescribeSettingsRequest) -> pb.DescribeSettingsResponse:
        """Return the definitions, the stored values and the values in effect. An unreachable node has an error.

        Raises:
            InvalidConfig: a name is unknown.
            NotFound: there is no such node.
        """
        names = list(dict.fromkeys(request.names))
        if request.local:
            return pb.DescribeSettingsResponse(nodes=[await self._own(names, request.metadata_offset_min)])
        stored = {name for values in self._image().node_settings.values() for name in values}
        known = named_settings()
        # A stored setting of another version can be named, so that it can be found and removed.
        chosen = [find_setting(name) for name in names if name in known or name not in stored]
        addresses = await self._addresses(request.node_id if request.HasField("node_id") else None)
        async with TaskScope("describe-settings") as scope:
            tasks = [
                scope.spawn(self._of_node(node_id, address, names, request.metadata_offset_min), name="node")
                for node_id, address in sorted(addresses.items())
            ]
            nodes = [await task for task in tasks]
        image = self._image()
        for node in nodes:
            node.overrides.update(_named(image.settings_of(node.node_id), names))
        return pb.DescribeSettingsResponse(
            settings=map(_definition, chosen if names else known.values()),
            cluster=_named(image.settings_of(None), names),
            nodes=nodes,
        )

    async def _addresses(self, node_id: int | None) -> dict[int, Endpoint | None]:
        """None stands for a node that has overrides but is no longer part of the cluster, or for this node."""
        image = self._image()
        found: dict[int, Endpoint | None] = {one: None for one in image.node_settings if one is not None}
        found[self._node_id] = None
        if node_id not in image.brokers:
            with suppress(LogClusterError, TimeoutError):  # the brokers are worth showing without a quorum too
                async with asyncio.timeout(VOTERS_TIMEOUT_MS / 1000):
                    found.update(await self._voters())
        found.update({one.broker_id: Endpoint(one.host, one.lane_port) for one in image.brokers.values()})
        if node_id is None:
            return found
        if node_id not in found:
            known = ", ".join(map(str, sorted(found)))
            raise NotFound(f"node {node_id} is not part of the cluster", hint=f"nodes: {known}")
        return {node_id: found[node_id]}

    async def _of_node(
        self, node_id: int, address: Endpoint | None, names: Sequence[str], offset_min: int
    ) -> pb.NodeSettings:
        if node_id == self._node_id:
            return await self._own(names, offset_min)
        if address is None:
            return pb.NodeSettings(node_id=node_id, error="it is not part of the cluster")
        stub: admin_pb2_grpc.AdminServiceAsyncStub = admin_pb2_grpc.AdminServiceStub(self._channels.channel(address))
        request = pb.DescribeSettingsRequest(names=names, metadata_offset_min=offset_min, local=True)
        try:
            response = await stub.DescribeSettings(request, timeout=PEER_TIMEOUT_MS / 1000)
        except grpc.aio.AioRpcError as failure:
            return pb.NodeSettings(node_id=node_id, error=error_from_rpc(failure).message)
        absent = pb.NodeSettings(node_id=node_id, error=f"another node listens at {address}")
        return next((node for node in response.nodes if node.node_id == node_id), absent)

    async def _own(self, names: Sequence[str], offset_min: int) -> pb.NodeSettings:
        settings, known = self._settings, named_settings()
        deadline_ms = self._clock.monotonic_ms() + CATCH_UP_TIMEOUT_MS
        while settings.metadata_offset < offset_min:
            if self._clock.monotonic_ms() >= deadline_ms:
                return pb.NodeSettings(node_id=self._node_id, error="it has not received the latest metadata yet")
            await self._clock.sleep_ms(POLL_INTERVAL_MS)
        values = [self._value(known[name]) for name in names or known if name in known]
        return pb.NodeSettings(node_id=self._node_id, values=values, ignored=_named(settings.ignored, names))

    def _value(self, setting: Setting) -> pb.SettingValue:
        name, cluster = setting.name, self._image().settings_of(None)
        if isinstance(setting, TopicDefault):
            value, source = cluster.get(name, setting.default), CLUSTER_SOURCE if name in cluster else "default"
        else:
            value, source = setting.value_in(self._settings.current), self._settings.source_of(name)
        return pb.SettingValue(name=name, value=public_text(value), source=source)


def _named(values: Mapping[str, str], names: Sequence[str]) -> dict[str, str]:
    return {name: public_text(text) for name, text in values.items() if not names or name in names}


def _definition(setting: Setting) -> pb.SettingDefinition:
    return pb.SettingDefinition(
        name=setting.name,
        default_value=None if setting.default is None else public_text(setting.default),
        is_dynamic=setting.scope is not None,
        is_per_node=setting.scope is Scope.BROKER,
    )

"""Puts the dynamic settings of the metadata into effect on one node."""

from __future__ import annotations

from collections.abc import Mapping

from logcluster.broker.metadata.known_rights import is_registered
from logcluster.config.dynamic import all_settings, as_text, resolve
from logcluster.config.live import LiveSettings
from logcluster.core.metadata.image import MetadataDelta, MetadataImage
from logcluster.node.context import NodeContext
from logcluster.runtime import logs

log = logs.get_logger("node")


class SettingsFollower:
    """Follows the metadata of the node's broker and of its voter, whichever is newer.

    A starting node replays old metadata first. It skips their settings, because a value that was withdrawn long ago,
    such as a short retention, must not be in effect again even for a moment.
    """

    def __init__(self, context: NodeContext) -> None:
        self._settings: LiveSettings = context.settings
        self._node_id, self._incarnation_id = context.node_id, context.incarnation_id
        self._raft, self._controller = context.quorum.raft, context.quorum.controller
        self._applied: tuple[Mapping[str, str], Mapping[str, str]] = ({}, {})
        if self._controller is not None:
            self._controller.on_committed_image = self._on_committed_image

    def on_metadata(self, image: MetadataImage, delta: MetadataDelta) -> None:
        """Take an image of the broker."""
        if self._settings.metadata_offset or is_registered(image, self._node_id, self._incarnation_id):
            self._take(image)

    def _on_committed_image(self, image: MetadataImage) -> None:
        assert self._raft is not None and self._controller is not None
        if self._settings.metadata_offset or self._controller.is_active or self._raft.is_up_to_date:
            self._take(image)

    def _take(self, image: MetadataImage) -> None:
        if image.offset <= self._settings.metadata_offset:
            return
        self._settings.metadata_offset = image.offset
        cluster, own = image.settings_of(None), image.settings_of(self._node_id)
        if (cluster, own) == self._applied:
            return
        self._applied = cluster, own
        settings = self._settings
        before, ignored_before = settings.current, settings.ignored
        settings.update(resolve(settings.static, cluster=cluster, own=own))
        for name, setting in all_settings().items():
            value = setting.value_in(settings.current)
            if value != setting.value_in(before):
                log.info("setting_changed", setting=name, value=as_text(value), source=settings.source_of(name))
        for name, reason in settings.ignored.items():
            if ignored_before.get(name) != reason:
                log.warning("setting_ignored", setting=name, reason=reason)

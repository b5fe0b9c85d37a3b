"""Stores the dynamic values of node settings. The caller has validated them: only `config` knows the settings."""

from __future__ import annotations

from logcluster.core.controller.requests import AlterSettings, AlterSettingsResult, Result
from logcluster.core.controller.topic_defaults import PartitionChanges, with_consequences
from logcluster.core.metadata.image import MetadataImage
from logcluster.core.metadata.records import NodeSettingRecord
from logcluster.core.metadata.topic_defaults import defaults_in
from logcluster.model.errors import NotFound


def alter_settings(
    request: AlterSettings, image: MetadataImage, partition_changes: PartitionChanges, *, index: int
) -> Result:
    """Set and unset values atomically.

    Raises:
        NotFound: there is no such node.
        UnsupportedVersion: a topic default needs a higher feature level.
        InvalidConfig: see `with_consequences`.
    """
    node_id, stored = request.node_id, image.settings_of(request.node_id)
    node_ids = sorted({*image.brokers, *request.voter_ids})
    # The overrides of a controller that has left the quorum can still be removed.
    if node_id is not None and node_id not in node_ids and (request.set_values or not stored):
        raise NotFound(f"node {node_id} is not part of the cluster", hint=f"nodes: {', '.join(map(str, node_ids))}")
    image.check_topic_keys(defaults_in(request.set_values))
    changes: dict[str, str | None] = {key: text for key, text in request.set_values.items() if stored.get(key) != text}
    changes.update((key, None) for key in request.unset_keys if key in stored)
    written = tuple(NodeSettingRecord(node_id=node_id, key=key, value=changes[key]) for key in sorted(changes))
    records = with_consequences(written, image, partition_changes)
    if request.validate_only or not records:
        return Result(records=(), response=AlterSettingsResult(metadata_offset=image.offset))
    return Result(records=records, response=AlterSettingsResult(metadata_offset=index))

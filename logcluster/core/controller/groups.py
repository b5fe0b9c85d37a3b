"""Changes the settings of groups. Only their coordinators know the groups themselves."""

from __future__ import annotations

from logcluster.core.controller.requests import AlterGroupConfig, Result
from logcluster.core.controller.topic_defaults import PartitionChanges, with_consequences
from logcluster.core.controller.user_shares import SETTINGS_BYTES_MAX, settings_refusal
from logcluster.core.metadata.config_keys import config_changes
from logcluster.core.metadata.group_config import (
    DEAD_LETTER_AUTHOR_KEY,
    DEAD_LETTER_TOPIC_KEY,
    GROUP_CONFIG_KEYS,
    OWNER_KEY,
    group_config_bytes,
)
from logcluster.core.metadata.image import MetadataImage
from logcluster.core.metadata.named_queues import check_changed_keys
from logcluster.core.metadata.records import GroupConfigRecord
from logcluster.model.errors import InvalidConfig
from logcluster.model.limits import GROUPS_WITH_SETTINGS_MAX
from logcluster.model.names import check_group_id
from logcluster.model.routing.entries import RESOURCE_PREFIXES


def alter_group_config(request: AlterGroupConfig, image: MetadataImage, partition_changes: PartitionChanges) -> Result:
    """Set and unset overrides.

    Raises:
        InvalidGroupId, InvalidConfig, InvalidRequest, LimitExceeded
    """
    group = request.group
    check_group_id(group)
    values = dict(request.set_values)
    author = values.pop(DEAD_LETTER_AUTHOR_KEY, None)
    changes = config_changes(
        GROUP_CONFIG_KEYS,
        "group",
        image.group_config(group),
        set_values=values,
        unset_keys=request.unset_keys,
    )
    image.check_keys(GROUP_CONFIG_KEYS, values)
    names_topic = DEAD_LETTER_TOPIC_KEY in (*values, *request.unset_keys)
    if names_topic and author != image.group_config(group).get(DEAD_LETTER_AUTHOR_KEY):
        changes[DEAD_LETTER_AUTHOR_KEY] = author
    check_changed_keys(image, group, changes, request.catalog_epoch)
    for key in ("queue.end.action", "queue.expired.action"):
        if changes.get(key) == "route" and not group.startswith(RESOURCE_PREFIXES):
            raise InvalidConfig(
                f"{key}=route is only for AMQP queues, because other groups have no dead-letter exchange",
                hint="use dead-letter",
                key=key,
            )
    if changes and group not in image.group_configs and len(image.group_configs) >= GROUPS_WITH_SETTINGS_MAX:
        raise InvalidConfig(
            f"the limit of {GROUPS_WITH_SETTINGS_MAX} groups with custom settings is reached",
            hint="unset the settings of groups that are no longer used",
        )
    if (owner := _owner_after(request, changes, image)) != image.group_config(group).get(OWNER_KEY):
        changes[OWNER_KEY] = owner
    written = tuple(GroupConfigRecord(group=group, key=key, value=value) for key, value in changes.items())
    records = with_consequences(written, image, partition_changes) if DEAD_LETTER_TOPIC_KEY in changes else written
    return Result(records=() if request.validate_only else records, response=None)


def _owner_after(request: AlterGroupConfig, changes: dict[str, str | None], image: MetadataImage) -> str | None:
    """Return who is charged for the group's settings: the last ordinary user who enlarged them."""
    before, user = image.group_config(request.group), request.share.owner
    after = {key: value for key, value in {**before, **changes}.items() if value is not None}
    owner = after.pop(OWNER_KEY, None)
    old_size, size = group_config_bytes(before), group_config_bytes(after)
    if size <= old_size:
        return owner if after else None
    if (
        user
        and image.group_bytes_by_owner.get(user, 0) + size - (old_size if owner == user else 0) > SETTINGS_BYTES_MAX
    ):
        raise settings_refusal("group", user)
    return user or owner

"""What happens to existing topics when the defaults that they inherit change."""

from __future__ import annotations

from collections.abc import Callable, Set

from logcluster.core.metadata.image import MetadataImage, TopicImage
from logcluster.core.metadata.records import ConfigRecord, MetadataRecord
from logcluster.core.metadata.standby_topics import standby_source_of
from logcluster.core.metadata.tiering_settings import check_tiering_settings
from logcluster.core.metadata.topic_config import TopicConfig
from logcluster.core.metadata.topic_defaults import holds_state, protecting_overrides
from logcluster.model.errors import InvalidConfig
from logcluster.model.limits import METADATA_BATCH_RECORDS_MAX

PartitionChanges = Callable[[TopicImage, TopicConfig, Set[str]], list[MetadataRecord]]
"""See `Topics.partition_changes`."""


def with_consequences(
    changes: tuple[MetadataRecord, ...], image: MetadataImage, partition_changes: PartitionChanges
) -> tuple[MetadataRecord, ...]:
    """Add the records that must be committed together with new settings of the cluster or of a group.

    A topic that is an ordinary one from now on, or will be once it is opened, keeps its safer values as overrides.

    Raises:
        InvalidConfig: the defaults contradict the settings of a tiered topic, or too many partitions would change.
    """
    records = list(changes)
    after, delta = image.apply(changes, offset=image.offset, term=image.term)
    former_letter_topics = image.dead_letter_topics - after.dead_letter_topics
    for topic_id in delta.config_changed_topic_ids:
        topic, inherited = image.topics[topic_id], after.topics[topic_id].inherited
        kept: dict[str, str] = {}
        if topic.name in former_letter_topics or standby_source_of(topic) or topic.config.get("restore.id"):
            kept = protecting_overrides(topic.name, topic.config, before=topic.inherited, after=inherited)
        elif holds_state(topic.name, topic.config, after.dead_letter_topics):  # it may have relied on a long default
            endangered = protecting_overrides(topic.name, topic.config, before=topic.inherited, after=inherited)
            kept = {key: text for key, text in endangered.items() if key == "retention.ms"}
        records += [ConfigRecord(topic=topic.name, key=key, value=text) for key, text in kept.items()]
        settings = after.settings_with(topic.name, {**topic.config, **kept})
        if settings.remote_storage_enable and settings != topic.settings:
            try:
                check_tiering_settings(settings)
            except InvalidConfig as error:
                raise InvalidConfig(f"topic {topic.name!r}: {error.message}", hint=error.hint) from None
        records += partition_changes(topic, settings, frozenset())
        if len(records) > METADATA_BATCH_RECORDS_MAX:
            raise InvalidConfig(
                "these defaults would change too many topics and partitions at once",
                hint="set one default at a time, while all brokers are running",
            )
    return tuple(records)

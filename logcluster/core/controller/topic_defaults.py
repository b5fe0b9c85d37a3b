"""What a change of the cluster-wide topic defaults does to the existing topics."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Set

from logcluster.core.metadata.group_config import DEAD_LETTER_TOPIC_KEY
from logcluster.core.metadata.image import MetadataImage, TopicImage
from logcluster.core.metadata.records import ConfigRecord, MetadataRecord
from logcluster.core.metadata.standby_topics import standby_source_of
from logcluster.core.metadata.tiering_settings import check_tiering_settings, may_have_objects
from logcluster.core.metadata.topic_config import TopicConfig
from logcluster.core.metadata.topic_defaults import TOPIC_KEYS, holds_state, protecting_overrides, settings_under
from logcluster.model.errors import InvalidConfig
from logcluster.model.limits import METADATA_BATCH_RECORDS_MAX

PartitionChanges = Callable[[TopicImage, TopicConfig, Set[str]], list[MetadataRecord]]
"""See `Topics.partition_changes`."""


def consequences_of_defaults(
    image: MetadataImage, after: Mapping[str, str], *, mqtt_topics: Collection[str], partition_changes: PartitionChanges
) -> list[MetadataRecord]:
    """Return the records that must be committed together with new defaults.

    Some topics need a protection that their names and settings do not show. They keep their values as overrides.

    Raises:
        InvalidConfig: the defaults contradict the settings of a tiered topic, or too many partitions would change.
    """
    before, records = image.topic_defaults, list[MetadataRecord]()
    letter_topics = {config.get(DEAD_LETTER_TOPIC_KEY) for config in image.group_configs.values()}
    for topic in image.topics.values() if after != before else ():
        kept: dict[str, str] = {}
        if topic.name in letter_topics or standby_source_of(topic) or topic.config.get("restore.id"):
            kept = protecting_overrides(topic.name, topic.config, before=before, after=after)
        elif holds_state(topic.name, topic.config):  # it may have relied on a long default
            endangered = protecting_overrides(topic.name, topic.config, before=before, after=after)
            kept = {key: text for key, text in endangered.items() if key == "retention.ms"}
        elif topic.name in mqtt_topics or may_have_objects(topic):
            endangered = protecting_overrides(topic.name, topic.config, before=before, after=after)
            kept = {key: text for key, text in endangered.items() if (key, text) == ("cleanup.policy", "delete")}
        records += [ConfigRecord(topic=topic.name, key=key, value=text) for key, text in kept.items()]
        settings = settings_under(after, topic.name, {**topic.config, **kept})
        if settings.remote_storage_enable and settings != topic.settings:
            try:
                check_tiering_settings(settings)
            except InvalidConfig as error:
                raise InvalidConfig(f"topic {topic.name!r}: {error.message}", hint=error.hint) from None
        records += partition_changes(topic, settings, frozenset())
        if len(records) + len(TOPIC_KEYS) > METADATA_BATCH_RECORDS_MAX:
            raise InvalidConfig(
                "these defaults would change too many topics and partitions at once",
                hint="set one default at a time, while all brokers are running",
            )
    return records

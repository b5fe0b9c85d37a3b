"""The group coordinator's view of topics: one metadata image, and regular expressions matched against its topic names.

RE2 matches in time linear in the length of the name, so no member's expression can stall the broker. Features that RE2
lacks (lookaround, backreferences) are rejected when the member subscribes.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from typing import Any, Final

import re2

from logcluster.core.coordinators.groups.records import MemberValue
from logcluster.core.metadata.image import MetadataImage
from logcluster.core.metadata.rights_image import RightsImage
from logcluster.core.rights.authorizer import Authorizer, Question
from logcluster.model.caller import ANONYMOUS
from logcluster.model.errors import InvalidRegularExpression
from logcluster.model.ids import TopicId
from logcluster.model.internal_topics import is_internal
from logcluster.model.rights import AclOperation, ResourceType

_MEMORY_BYTES_MAX: Final = 1 << 20
"""Of one compiled expression."""
_MATCHES_CACHED_MAX: Final = 1_000
_OPTIONS: Final = re2.Options()
_OPTIONS.log_errors = False
_OPTIONS.max_mem = _MEMORY_BYTES_MAX


class GroupTopics:
    """Implements `requests.Topics` on one image.

    Args:
        authorizer: applies the image's ACLs.
    """

    def __init__(self, image: MetadataImage, authorizer: Authorizer) -> None:
        self.image = image
        self._authorizer = authorizer
        self._matching: dict[str, tuple[str, ...]] = {}

    def size(self, name: str) -> tuple[TopicId, int] | None:
        """Topic id and number of partitions; None: there is no such topic."""
        topic = self.image.topic_by_name(name)
        return None if topic is None else (topic.topic_id, len(topic.partitions))

    def name(self, topic_id: TopicId) -> str | None:
        """The topic's name; None: there is no such topic (any more)."""
        topic = self.image.topics.get(topic_id)
        return None if topic is None else topic.name

    def matching(self, regex: str) -> Sequence[str]:
        """Names that the expression matches whole, sorted; internal topics never match.

        Raises:
            InvalidRegularExpression: RE2 does not take it; says why.
        """
        found = self._matching.get(regex)
        if found is None:
            expression = _compiled(regex)
            found = tuple(
                sorted(name for name in self.image.topic_ids if not is_internal(name) and expression.fullmatch(name))
            )
            if len(self._matching) >= _MATCHES_CACHED_MAX:
                self._matching.clear()
            self._matching[regex] = found
        return found

    def is_copy(self, topic_id: TopicId) -> bool:
        """Whether a restore or a standby is filling the topic."""
        topic = self.image.topics.get(topic_id)
        return topic is not None and bool(topic.settings.restore_id or topic.settings.standby_source)

    def partition_racks(self, topic_id: TopicId, partition: int) -> frozenset[str]:
        """Racks in which the partition has a replica; empty when unknown."""
        registration = self.image.partition(topic_id, partition)
        if registration is None:
            return frozenset()
        brokers = (self.image.brokers.get(broker_id) for broker_id in registration.replicas)
        return frozenset(broker.rack for broker in brokers if broker is not None and broker.rack)

    def reader(self, member: MemberValue) -> Question | None:
        """The question that is asked for the member about each topic; None: it may read all."""
        if self._authorizer.is_open:
            return None
        return Question(
            principal=member.principal or ANONYMOUS,
            roles=member.roles,
            host=member.client_host if self._authorizer.knows_hosts else "",
            operation=AclOperation.READ,
            resource_type=ResourceType.TOPIC,
            resource_name="",
        )

    def may_read(self, reader: Hashable, name: str) -> bool:
        """Whether who `reader` says may read the topic."""
        return (
            not isinstance(reader, Question) or self._authorizer.decide(reader._replace(resource_name=name)).is_allowed
        )


class CurrentTopics:
    """Returns the view of the newest image, which is built once per image."""

    def __init__(self, image: Callable[[], MetadataImage]) -> None:
        self._image = image
        self._topics: GroupTopics | None = None
        self._authorizer = Authorizer(RightsImage())

    def __call__(self) -> GroupTopics:
        image = self._image()
        if self._topics is None or self._topics.image is not image:
            self._authorizer.follow(image.rights)
            self._topics = GroupTopics(image, self._authorizer)
        return self._topics


def _compiled(regex: str) -> Any:
    """The library caches 128 expressions."""
    try:
        return re2.compile(regex, _OPTIONS)  # type: ignore[no-untyped-call]
    except (re2.error, UnicodeError) as error:
        reason = error.args[0] if error.args else error
        text = reason.decode(errors="replace") if isinstance(reason, bytes) else str(error)
        raise InvalidRegularExpression(f"invalid regular expression {regex!r}: {text}") from error

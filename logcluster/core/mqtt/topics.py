"""Topic names and filters: their syntax, matching, and the mapping to log topics. All are UTF-8 bytes."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

from logcluster.core.mqtt.messages import Headers, header_problem, is_text
from logcluster.core.mqtt.reasons import MqttError, Reason
from logcluster.model.errors import InvalidRecord, InvalidTopic
from logcluster.model.names import check_topic_name, mqtt_wildcard_problem, refuse_internal

TOPIC_BYTES_MAX: Final = 4_096
LEVELS_MAX: Final = 64
TOPIC_LIMIT: Final = "mqtt_topic_length"
SHARE_PREFIX: Final = b"$share/"
_BRIDGES: Final = b"$SYS/broker/connection"
_ONLY_BRIDGES: Final = "is under $SYS, which has only $SYS/broker/connection/+/state"


def _text_problem(text: bytes) -> str | None:
    if not text:
        return "is empty"
    if len(text) > TOPIC_BYTES_MAX:
        return f"is longer than {TOPIC_BYTES_MAX} bytes"
    if text.count(b"/") >= LEVELS_MAX:
        return f"has more than {LEVELS_MAX} levels"
    if not is_text(text):
        return "is not valid UTF-8, or contains a control character"
    return None


def _is_system(text: bytes) -> bool:
    return text.partition(b"/")[0] == b"$SYS"


def is_bridge_state(topic: bytes) -> bool:
    """Whether a bridge reports on this topic that it is connected. Nothing else under `$SYS` can be published."""
    return topic.startswith(_BRIDGES + b"/") and topic.endswith(b"/state")


def _exceeded_limit(text: bytes) -> str | None:
    return TOPIC_LIMIT if len(text) > TOPIC_BYTES_MAX or text.count(b"/") >= LEVELS_MAX else None


def name_problem(topic: bytes) -> str | None:
    """Return why nothing can be published to a topic, or None."""
    if b"#" in topic or b"+" in topic:
        return "contains a wildcard"
    if topic.startswith(SHARE_PREFIX):
        return "starts with $share/"
    if _is_system(topic) and not is_bridge_state(topic):
        return _ONLY_BRIDGES
    return _text_problem(topic)


def check_name(topic: bytes) -> None:
    """Raise `MqttError` unless messages can be published to a topic."""
    if (problem := name_problem(topic)) is not None:
        raise MqttError(Reason.TOPIC_NAME_INVALID, f"the topic name {problem}", _exceeded_limit(topic))


def check_filter(topic_filter: bytes) -> None:
    """Raise `MqttError` unless this is a filter without a `$share` prefix."""
    problem = _text_problem(topic_filter)
    if problem is None and topic_filter.startswith(SHARE_PREFIX):
        problem = "must not start with $share/"
    if problem is None and has_wildcard(topic_filter):
        problem = mqtt_wildcard_problem(topic_filter.decode())
    if problem is None and _is_system(topic_filter) and not matches(b"/".join(topic_filter.split(b"/")[:3]), _BRIDGES):
        problem = _ONLY_BRIDGES
    if problem is not None:
        raise MqttError(Reason.TOPIC_FILTER_INVALID, f"the topic filter {problem}", _exceeded_limit(topic_filter))


def split_share(text: bytes) -> tuple[bytes | None, bytes]:
    """Return the share name, if any, and the filter of a subscription.

    Raises:
        MqttError: the subscription is not valid.
    """
    name = None
    if text.startswith(SHARE_PREFIX):
        name, _, text = text[len(SHARE_PREFIX) :].partition(b"/")
        if has_wildcard(name) or _text_problem(name) is not None:
            raise MqttError(Reason.TOPIC_FILTER_INVALID, "the share name is empty, too long or contains a wildcard")
        if _is_system(text):
            raise MqttError(Reason.TOPIC_FILTER_INVALID, "topics under $SYS cannot be shared")
    check_filter(text)
    return name, text


def has_wildcard(text: bytes) -> bool:
    return b"#" in text or b"+" in text


def matches(topic_filter: bytes, topic: bytes) -> bool:
    """Whether a valid filter matches a topic name."""
    if topic.startswith(b"$") and topic_filter[:1] in b"#+":
        return False
    wanted, levels = topic_filter.split(b"/"), topic.split(b"/")
    if wanted[-1] == b"#":
        del wanted[-1], levels[len(wanted) :]
    if len(wanted) != len(levels):
        return False
    while b"+" in wanted:
        index = wanted.index(b"+")
        del wanted[index], levels[index]
    return wanted == levels


class TopicMap(NamedTuple):
    """Says which log topic stores the messages of an MQTT topic. The first matching rule applies.

    Attributes:
        former: the maps of recent settings, whose records are still read.
    """

    default: str
    rules: tuple[tuple[bytes, str], ...] = ()
    former: tuple[TopicMap, ...] = ()

    @classmethod
    def parse(cls, default: str, text: str) -> TopicMap:
        """Read the settings `mqtt.default_topic` and `mqtt.topics`.

        Raises:
            ValueError: a filter or a topic is not valid.
        """
        rules = []
        try:
            for rule in filter(None, map(str.strip, text.split(","))):
                topic_filter, separator, topic = (part.strip() for part in rule.rpartition("="))
                if not separator:
                    raise ValueError(f"{rule!r} is not of the form FILTER=TOPIC")
                check_filter(topic_filter.encode())
                if _is_system(topic_filter.encode()):
                    raise ValueError("topics under $SYS cannot be mapped")
                rules.append((topic_filter.encode(), topic))
            parsed = cls(default, tuple(rules))
            for topic in parsed.topics:
                check_topic_name(topic)
                refuse_internal(topic)
        except (MqttError, InvalidTopic) as error:
            raise ValueError(error.message) from error
        return parsed

    @property
    def topics(self) -> tuple[str, ...]:
        return tuple(dict.fromkeys((self.default, *(topic for _, topic in self.rules))))

    @property
    def read_topics(self) -> tuple[str, ...]:
        return tuple(dict.fromkeys((*self.topics, *(topic for old in self.former for topic in old.topics))))

    @property
    def read_maps(self) -> tuple[TopicMap, ...]:
        """This map without its former ones, and then those."""
        return self._replace(former=()), *self.former

    def after(self, old: Iterable[TopicMap]) -> TopicMap:
        """Return this map with more former ones."""
        return self._replace(former=tuple(dict.fromkeys((*self.read_maps, *old)))[1:])

    def topic_for(self, name: bytes) -> str:
        return next((topic for topic_filter, topic in self.rules if matches(topic_filter, name)), self.default)

    def check_record(self, topic: str, key: bytes | None, headers: Headers) -> None:
        """Raise `InvalidRecord` unless subscribers would get a record of a log topic, with all that it says."""
        name, hint = key or b"", "use an MQTT topic name as the key"
        if (problem := name_problem(name)) is not None:
            problem = f"its key {problem}"
        elif not self.admits(topic, name):
            problem, hint = "`mqtt.topics` maps its key to another topic", f"send it to topic {self.topic_for(name)!r}"
        elif (problem := header_problem(headers)) is not None:
            hint = "correct or remove the header"
        else:
            return
        raise InvalidRecord(f"a record for topic {topic!r} cannot be published over MQTT: {problem}", hint=hint)

    def admits(self, topic: str, name: bytes) -> bool:
        """Whether a record of `topic` may be published as `name`, so that its writers reach only its own filters."""
        return self.topic_for(name) == topic or any(old.topic_for(name) == topic for old in self.former)

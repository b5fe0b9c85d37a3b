"""kafka-python's message classes, which encode independently of the broker."""

from functools import cache
from types import new_class

from kafka.protocol import admin, consumer, metadata, producer, sasl
from kafka.protocol.api_message import ApiMessage

from logcluster.protocols.kafka.codec import descriptions
from logcluster.protocols.kafka.codec.structures import message_class


def built_in_class(name):
    """The library's own class; None if it lacks the message, or versions that we describe."""
    found = (getattr(module, name) for module in (metadata, consumer, producer, admin, sasl) if hasattr(module, name))
    return next((one for one in found if one.max_version >= message_class(name).version_max), None)


@cache
def library_class(name):
    return built_in_class(name) or new_class(name, (ApiMessage,), {"load_json": descriptions.__name__})

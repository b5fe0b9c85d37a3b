"""The arguments of a catalog entry are measured before they are parsed, and whatever can be stored is read."""

import pytest
from support.allocations import allocating_less_than

from logcluster.core.catalog.validation import ARGUMENTS_DEPTH_MAX, ARGUMENTS_SIZE_BYTES_MAX, queue_options
from logcluster.model.errors import PreconditionFailed
from logcluster.model.routing.entries import NamedQueue
from logcluster.wire import routing_entries as entries
from logcluster.wire.gen.logcluster.v1 import routing_entries_pb2 as pb

WIDE, DEEP = '{"a":[' + "[]," * 170_000 + "1]}", '{"a":' + "[" * 500 + "]" * 500 + "}"


@pytest.mark.parametrize(("text", "excess"), [(WIDE, "values"), (DEEP, "levels")], ids=["wide", "deep"])
def test_oversized_arguments_are_not_parsed(text, excess):
    for read, message in (
        (entries.queue_from_proto, pb.QueueEntry(arguments_json=text)),
        (entries.queue_from_proto, pb.QueueEntry(policy={"definition_json": text})),
        (entries.exchange_from_proto, pb.ExchangeEntry(type="topic", arguments_json=text)),
        (entries.binding_from_proto, pb.BindingEntry(arguments_json=text)),
        (entries.policy_from_proto, pb.PolicyEntry(definition_json=text)),
    ):
        with allocating_less_than(3 << 20), pytest.raises(PreconditionFailed, match=excess):
            read(message)


def test_the_widest_and_the_deepest_valid_arguments_are_read():
    deepest = b"tagged"
    for _ in range(ARGUMENTS_DEPTH_MAX - 1):
        deepest = {"$table": deepest}  # each level is wrapped in another
    for value in ([0] * (ARGUMENTS_SIZE_BYTES_MAX // 2 - 4), [[]] * (ARGUMENTS_SIZE_BYTES_MAX // 3 - 3), deepest):
        queue = NamedQueue(name="q", arguments={"a": value})
        queue_options(queue)
        assert entries.queue_from_proto(entries.queue_to_proto(queue)) == queue

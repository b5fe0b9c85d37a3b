"""Overviews and commands say when offline coordinators make a list incomplete."""

import asyncio
from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from logcluster.apps.overview.cluster_checks import Status, passed, warned
from logcluster.apps.overview.coordinators import offline_coordinators, qualify_partial
from logcluster.cli import connection
from logcluster.cli.admin.absence import explaining_offline
from logcluster.client.metadata_cache import PartitionFacts, TopicFacts
from logcluster.model.errors import CoordinatorNotAvailable, RequestTimedOut


def topic(name, *leaders):
    partitions = [PartitionFacts(partition=index, leader_id=one, leader_epoch=0) for index, one in enumerate(leaders)]
    return TopicFacts(name=name, topic_id=b"t", partitions=tuple(partitions))


TOPICS = [topic("__queue_state", 0, None), topic("__transaction_state", 0, 1), topic("orders", None)]


async def list_topics(*, include_internal):
    return {one.name: one for one in TOPICS}


CLIENT = SimpleNamespace(admin=SimpleNamespace(list_topics=list_topics))


def test_only_offline_partitions_of_coordinators_are_named():
    assert offline_coordinators(TOPICS) == {"queues": "__queue_state-1 is offline"}


def test_a_partial_check_does_not_pass_and_keeps_what_it_found():
    others = [warned("queues-stalled", "", "no progress", "look"), passed("transactions", "", "none")]
    partial, *rest = qualify_partial([passed("queues-blocked", "", "none"), *others], TOPICS)
    assert partial.status is not Status.OK and "__queue_state-1 is offline" in partial.found
    assert rest == others


async def test_a_list_command_offers_and_explains_a_partial_list(capsys):
    with pytest.raises(CoordinatorNotAvailable) as raised:
        async with explaining_offline(CLIENT, "queues", allow_partial=False):
            raise CoordinatorNotAvailable
    assert raised.value.hint.endswith("add --allow-partial")
    for kind in ("queues", "transactions"):
        async with explaining_offline(CLIENT, kind, allow_partial=True):
            pass
    assert capsys.readouterr().err == "note: the list may be incomplete, because __queue_state-1 is offline\n"


async def test_a_command_that_times_out_names_offline_coordinators(monkeypatch):
    monkeypatch.setattr(connection, "open_client", lambda settings: nullcontext(CLIENT))
    with pytest.raises(RequestTimedOut, match=" s; __queue_state-1 is offline"):
        async with connection.client_within(SimpleNamespace(timeout_ms=1)):
            await asyncio.Event().wait()

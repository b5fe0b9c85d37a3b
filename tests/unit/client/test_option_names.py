"""Options under the names of Kafka's clients: refused with what to write instead."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from typing import Any

import pytest
from support.client.fake_cluster import FakeCluster

import logcluster
import logcluster.sync
from logcluster.client import option_names
from logcluster.client.group.options import ConsumerGroupOptions

Connect = Callable[..., Any]


@pytest.mark.parametrize("connect", [logcluster.connect, logcluster.sync.connect])
@pytest.mark.parametrize(
    ("options", "said"),
    [
        ({"bootstrap_servers": "a:1"}, 'replaced by positional arguments: `logcluster.connect("host:7070", ...)`'),
        ({"bootstrap.servers": "a:1", "client.id": "me"}, "; `client.id` is not needed"),
        ({"security_protocol": "SSL"}, "`security_protocol` is replaced by `tls`"),
        ({"ssl.ca.location": "ca.pem"}, "`ssl.ca.location` is replaced by `tls`"),
        ({"sasl_mechanism": "PLAIN"}, "is replaced by `user` and `password`"),
        ({"group_id": "g"}, "`group_id` is called `group` here, and belongs to `client.consumer(...)`"),
        ({"linger_ms": 5}, "`linger_ms` belongs to `client.producer(...)`"),
        ({"conect_timeout_ms": 5}, "did you mean `connect_timeout_ms`?"),
    ],
)
def test_connecting_with_kafkas_options(connect: Connect, options: dict[str, Any], said: str) -> None:
    with pytest.raises(TypeError) as caught:
        connect(**options)
    assert isinstance(caught.value, logcluster.InvalidRequest)
    assert said in str(caught.value)


def test_a_dictionary_of_options_is_explained_option_by_option() -> None:
    with pytest.raises(
        TypeError, match=r"`bootstrap\.servers` is replaced by positional.*`transport` must be passed as a keyword"
    ):
        logcluster.connect({"bootstrap.servers": "a:1", "transport": "lane"})  # type: ignore[arg-type]


async def test_producers_and_consumers_with_kafkas_options() -> None:
    async with FakeCluster().client() as client:
        make: Any = client.producer
        assert make(linger_ms=5, acks="all") is not None
        with pytest.raises(
            TypeError, match=r"`enable_idempotence` is called `idempotent` here; `compression\.type` is"
        ):
            make(linger_ms=5, enable_idempotence=True, **{"compression.type": "zstd"})
        make = client.consumer
        with pytest.raises(logcluster.InvalidRequest, match="`group_id` is called `group` here; `auto_offset"):
            make("t", group_id="g", auto_offset_reset="earliest")
        with pytest.raises(TypeError, match="with `auto_commit_interval_ms=None`, only"):
            make("t", group="g", enable_auto_commit=False)
        assert make("t", group="g", rack_id="r") is not None


async def test_admin_calls_with_kafkas_options() -> None:
    async with FakeCluster().client() as client:
        admin: Any = client.admin
        with pytest.raises(TypeError, match="`num_partitions` is called `partitions` here"):
            await admin.create_topic("t", num_partitions=3)
        assert len((await admin.create_topic(name="t", partitions=3)).partitions) == 3
        with pytest.raises(TypeError, match="`total_count` is called `partitions` here"):
            await admin.create_partitions("t", total_count=4)
        assert inspect.iscoroutinefunction(admin.create_topic)


async def test_a_positional_parameter_can_be_passed_by_name() -> None:
    async with FakeCluster().client() as client:
        assert isinstance(client.queue(topic="jobs", group="g"), logcluster.Queue)


def test_the_table_names_options_that_exist() -> None:
    client: Any = logcluster.Client
    functions = {
        "logcluster.connect": logcluster.connect,
        "client.producer": client.producer,
        "client.consumer": client.consumer,
        "client.queue": client.queue,
        "admin.create_topic": logcluster.Admin.create_topic,
        "admin.create_partitions": logcluster.Admin.create_partitions,
    }
    for call, renamed in option_names._RENAMED.items():
        known = {*inspect.signature(functions[call]).parameters, *ConsumerGroupOptions.__annotations__}
        assert set(renamed.values()) <= known
        assert not renamed.keys() & known

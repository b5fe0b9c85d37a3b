"""`consume` with several topics and with `--where`."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest
import typer
from support.client.fake_cluster import FakeCluster
from support.protocol_records import amqp_record
from typer.testing import CliRunner, Result

from logcluster.cli.app import app
from logcluster.cli.data import consume as consume_module
from logcluster.cli.data.where import Where
from logcluster.record.builder import build_batch

ORDER: Any = SimpleNamespace(
    topic="orders",
    key=b"k=1\xff",
    value=b'{"id": 42, "code": "7", "paid": true, "note": null, "price": 0.10, "big": 9007199254740993, '
    b'"customer": {"name": "Ren\\u00e9e", "http.status": 200}, "items": [{"sku": "a"}]}',
    headers=[("trace.id", b"one"), ("trace.id", b"two"), ("empty", None)],
)


@pytest.mark.parametrize(
    ("condition", "is_met"),
    [
        ("key=k=1\udcff", True),
        ("key=k", False),
        ("key~K=", True),
        ("key.id=1", False),
        ("value~RENÉE", True),
        ("value~.*", False),
        ("header.trace.id=two", True),
        ("header.trace.id~TW", True),
        ("header.trace=two", False),
        ("header.empty=", False),
        ("value.id=42", True),
        ("value.id=42.0", True),
        ('value.id="42"', False),
        ("value.id~4", True),
        ("value.code=7", True),
        ('value.code="7"', True),
        ("value.paid=true", True),
        ("value.paid=1", False),
        ("value.note=null", True),
        ("value.missing=null", False),
        ("value.missing=x", False),
        ("value.price=0.1", True),
        ("value.big=9007199254740992.0", False),
        ("value.customer.name=Renée", True),
        ("value.customer~renée", True),
        ("value.customer.http.status=200", True),
        ("value.items.0.sku=a", True),
        ("value.items.1.sku=a", False),
        ("value.id.deeper=42", False),
    ],
    ids=ascii,
)
def test_a_condition_and_its_negation(condition: str, is_met: bool) -> None:
    position = min(index for index, letter in enumerate(condition) if letter in "=~")
    assert Where([condition]).matches(ORDER) is is_met
    assert Where([f"{condition[:position]}!{condition[position:]}"]).matches(ORDER) is not is_met


@pytest.mark.parametrize(
    "value",
    [None, b"", b"\xff", b"[" * 100_000, b'{"a": 1e99999999999999999999}', b"9" * 5_000, b'{"a": "\\ud800"}'],
    ids=lambda value: repr(value)[:20],
)
def test_any_value_is_only_a_mismatch(value: bytes | None) -> None:
    record: Any = SimpleNamespace(key=None, value=value, headers=[])
    assert not any(Where([condition]).matches(record) for condition in ("value.a=x", "value.a~x", "key="))


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> FakeCluster:
    fake = FakeCluster()
    monkeypatch.setattr(consume_module, "open_client", lambda settings: fake.client(topic_wait_ms=0))
    for topic, partitions in (("a", 2), ("b", 1)):
        for partition in fake.add_topic(topic, partitions):
            partition.append(build_batch([(1, b"%d" % (n % 2), b'{"n": %d}' % n, ()) for n in range(5)]))
    return fake


def run(line: str) -> Result:
    return CliRunner().invoke(app, ["consume", "-f", "%t%p/%o ", *line.split()])


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("a b a --from -1 --until end", "a0/4 a1/4 b0/4"),
        ("a b -p 0 --from 2 --until end-2", "a0/2 b0/2"),
        ("a b --where key=1 --where value.n!=1 --until end", "a0/3 a1/3 b0/3"),
        ("b --where key=0 -n 2", "b0/0 b0/2"),
        ("b --where key=9 --until end", ""),
    ],
)
def test_topics_and_conditions(cluster: FakeCluster, line: str, expected: str) -> None:
    shown = run(line)
    assert (shown.exit_code, " ".join(sorted(shown.stdout.split()))) == (0, expected)


@pytest.mark.parametrize(
    ("line", "exit_code", "message"),
    [
        ("a missing", 3, "missing"),
        ("a b -p 1", 3, "topic 'b' has partitions 0 to 0, not 1"),
        ("a --where key", 2, "is not NAME=TEXT"),
        ("a --where id=1", 2, "cannot filter by 'id'"),
        ("a --where header=1", 2, "cannot filter by 'header'"),
        ("a --where value.=1", 2, "cannot filter by"),
        ("a --where value.n>=1", 2, "no valid operator"),
        ("a --where value.n==1", 2, "no valid operator"),
        ("a --where value~\udcff", 2, "must be UTF-8"),
    ],
    ids=ascii,
)
def test_bad_input_prints_nothing(cluster: FakeCluster, line: str, exit_code: int, message: str) -> None:
    shown = run(f"{line} --until end")
    assert (shown.exit_code, shown.stdout) == (exit_code, "") and message in shown.stderr


def test_a_closed_pipe_is_noticed_while_no_record_matches(cluster: FakeCluster, monkeypatch) -> None:
    asked = []
    monkeypatch.setattr(consume_module, "is_closed_pipe", lambda stream: asked.append(stream) or True)
    monkeypatch.setattr(consume_module, "POLL_MS", 600_000)
    assert run("b --where key=9 --until end").exit_code == 0 and asked


@pytest.mark.parametrize(
    ("condition", "is_met"),
    [
        ("header.attempt=48213", True),
        ("header.attempt=4821", False),
        ("header.x-death.0.reason~REJECT", True),
        ("header.amqp.exchange=shop", True),
        ("header.correlation_id=c-1", False),
        ("properties.correlation_id=c-1", True),
        ("properties.protocol!=amqp", False),
        ("properties.reply_to~a", False),
    ],
)
def test_conditions_read_decoded_properties(condition: str, is_met: bool) -> None:
    record = amqp_record(headers={"attempt": 48213, "x-death": [{"reason": "rejected"}]}, correlation_id="c-1")
    assert Where([condition]).matches(record) == is_met


def test_an_unknown_property_is_refused() -> None:
    with pytest.raises(typer.BadParameter, match="correlation_id"):
        Where(["properties.correlationId=c-1"])

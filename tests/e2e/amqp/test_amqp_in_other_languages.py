"""amqplib, RabbitMQ's Java client and Spring AMQP. Each program prints what it observed."""

from __future__ import annotations

import json
import subprocess
from typing import Any

import pytest

from chaos.foreign.clients import AMQP_JAVA, AMQP_NODE, ForeignKind, Unavailable

pytestmark = pytest.mark.long
COMMON = {
    "waiting": 500,
    "bodies": list(range(500)),
    "returned": 312,
    "redelivered": [False, True],
    "death": {"queue": "jobs", "reason": "rejected", "count": 1},
    "missing": 404,
    "reply": "7: ping pong",
}


def observe(kind: ForeignKind, *arguments: str) -> Any:
    try:
        command = kind.make()
    except Unavailable as error:
        pytest.skip(f"THE CLIENT {kind.name} IS NOT TESTED: {error}")
    done = subprocess.run([*command, *arguments], stdout=subprocess.PIPE, timeout=120, check=True)
    return json.loads(done.stdout)


def test_amqplib(gateway_url: str) -> None:
    assert observe(AMQP_NODE, gateway_url) == {**COMMON, "headers": {"nested": {"list": [1, "two", True]}}}


def test_the_java_client(gateway_url: str) -> None:
    expected = {**COMMON, "headers": "{nested={list=[1, two, true]}}", "transaction": "committed"}
    assert observe(AMQP_JAVA, gateway_url) == expected


def test_spring_amqp(gateway_url: str) -> None:
    assert observe(AMQP_JAVA, gateway_url, "spring") == {
        "direct": True,
        "reply": "ping pong",
        "death": {"queue": "calls", "reason": "rejected", "count": 1},
        "confirmed": True,
        "returned": 312,
        "broadcast": "heard",
        "retried": True,
        "debits": 1,
        "transfers": 0,
    }

"""Real clients do not take a handshake that the broker cannot serve yet for a refused login."""

from __future__ import annotations

from typing import Any

import kombu
import pika
import pytest

from logcluster.broker.authentication.logins import ClientLogins
from logcluster.broker.requests.routing import RoutingRequests
from logcluster.model.errors import BrokerNotAvailable

STEPS = [(ClientLogins, "admit"), (RoutingRequests, "open")]


async def refuse(*_: Any) -> None:
    raise BrokerNotAvailable("try again later")


@pytest.mark.parametrize(("owner", "step"), STEPS)
@pytest.mark.filterwarnings("ignore:BlockingConnection is deprecated")
def test_pika_reports_a_forced_close(gateway_url: str, monkeypatch: pytest.MonkeyPatch, owner: type, step: str) -> None:
    monkeypatch.setattr(owner, step, refuse)
    with pytest.raises(pika.exceptions.ConnectionClosedByBroker, match=r"320.*try again later"):
        pika.BlockingConnection(pika.URLParameters(gateway_url)).channel()


@pytest.mark.parametrize(("owner", "step"), STEPS)
def test_kombu_retries_a_handshake_that_the_broker_cannot_serve_yet(
    gateway_url: str, monkeypatch: pytest.MonkeyPatch, owner: type, step: str
) -> None:
    reply_codes = []

    def on_error(error: Any, _interval_s: float) -> None:
        reply_codes.append(error.reply_code)
        monkeypatch.undo()

    monkeypatch.setattr(owner, step, refuse)
    with kombu.Connection(gateway_url) as connection:
        connection.ensure_connection(on_error, max_retries=1, interval_start=0)
    assert reply_codes == [320]

"""Sends each AMQP method to RabbitMQ and to logcluster, and compares what the two clients see."""

from __future__ import annotations

import time
import uuid
from contextlib import suppress
from dataclasses import dataclass

import pika
import requests
from pika.exceptions import AMQPError, ChannelClosedByBroker, ConnectionClosedByBroker, NackError, UnroutableError

PAUSE_S = 0.03
PATIENCE_S = 2


@dataclass(frozen=True)
class Server:
    amqp_port: int
    api_url: str

    def request(self, method, path, body=None):
        url = f"{self.api_url}/{path}"
        return requests.request(method, url, json=body, auth=("guest", "guest"), timeout=60).status_code


class Diverged(Exception):
    """The servers behaved differently, so the rest of the sequence cannot be compared."""


class _Client:
    """One connection with a channel for the sequence, and another that counts messages."""

    def __init__(self, server, virtual_host):
        self.server = server
        self.deliveries = []
        server.request("PUT", f"vhosts/{virtual_host}", {})
        self.connection = pika.BlockingConnection(
            pika.ConnectionParameters("127.0.0.1", server.amqp_port, virtual_host, heartbeat=0, stack_timeout=60)
        )
        self._observer = self.connection.channel()
        self._open()

    def _open(self):
        self._channel = self.connection.channel()
        self._channel.confirm_delivery()

    def call(self, method, arguments):
        if method == "tx_select":  # the usual channel confirms, which excludes transactions
            self._channel = self.connection.channel()
        if method == "basic_consume":
            arguments = {**arguments, "on_message_callback": lambda _, *parts: self.deliveries.append(_message(*parts))}
        try:
            return _outcome(getattr(self._channel, method)(**arguments))
        except UnroutableError as error:
            (returned,) = error.messages
            return {"returned": _message(returned.method, returned.properties, returned.body)}
        except NackError:
            return {"nacked": True}
        except ChannelClosedByBroker as error:
            return {"channel closed": error.reply_code}
        except ConnectionClosedByBroker as error:
            return {"connection closed": error.reply_code}
        finally:
            if self._channel.is_closed and self.connection.is_open:
                self._open()

    def state(self, queues):
        counts = {}
        for queue in queues:
            try:
                counts[queue] = _outcome(self._observer.queue_declare(queue, passive=True))
            except ChannelClosedByBroker:
                self._observer = self.connection.channel()
        while True:
            with suppress(ChannelClosedByBroker):  # pika reports each closed channel here again
                self.connection.process_data_events()
                return {"queues": counts, "deliveries": list(self.deliveries)}


def _outcome(response):
    if isinstance(response, tuple):
        return _message(*response) if response[0] else {}
    return vars(response.method) if isinstance(response, pika.frame.Method) else {}


def _message(method, properties, body):
    for death in (properties.headers or {}).get("x-death", ()):
        death["time"] = type(death.get("time")).__name__
        death["routing-keys"] = set(death["routing-keys"])
    return {
        **vars(method),
        **{key: value for key, value in vars(properties).items() if value is not None},
        "body": body,
    }


def _differences(expected, actual, ignored, path=""):
    if isinstance(expected, list) and isinstance(actual, list):
        expected, actual = dict(enumerate(expected)), dict(enumerate(actual))
    if isinstance(expected, dict) and isinstance(actual, dict):
        for key in expected | actual:
            if key not in ignored:
                yield from _differences(
                    expected.get(key, "nothing"), actual.get(key, "nothing"), ignored, f"{path}/{key}"
                )
    elif expected != actual:
        yield f"{path}: RabbitMQ {expected!r}, logcluster {actual!r}"


class Pair:
    """A client of each server, in a new virtual host. `slowness` stretches every wait and time to live."""

    def __init__(self, servers, slowness):
        self.short_ms = 200 * slowness
        self.steps = []
        self.ignored_fields = set()
        self._slowness = slowness
        self._virtual_host = uuid.uuid4().hex[:12]
        self._clients = [_Client(server, self._virtual_host) for server in servers]

    def call(self, method, **arguments):
        """Call a method of pika's channel, and return the common outcome."""
        self.steps.append(f"{method} {arguments}")
        return self._common([client.call(method, arguments) for client in self._clients])

    def publish(self, exchange, key, *, mandatory=True, padding=0, **properties):
        return self.call(
            "basic_publish",
            exchange=exchange,
            routing_key=key,
            body=b"%03d" % len(self.steps) + b"." * padding,
            properties=pika.BasicProperties(**properties),
            mandatory=mandatory,
        )

    def set_policy(self, name, policy):
        """Set a policy, or delete it if `policy` is None."""
        self.steps.append(f"policy {name} {policy}")
        method, path = "PUT" if policy else "DELETE", f"policies/{self._virtual_host}/{name}"
        self._common([client.server.request(method, path, policy) for client in self._clients])

    def wait_for_expiry(self):
        time.sleep(1.5 * self.short_ms / 1_000)

    def settle(self, queues):
        """Wait until both sides have had the same counts and deliveries twice in a row, and return them."""
        deadline_s, previous = time.monotonic() + PATIENCE_S * self._slowness, None
        while True:
            states = [client.state(queues) for client in self._clients]
            agree = not any(_differences(*states, self.ignored_fields))
            if states == previous and (agree or time.monotonic() > deadline_s):
                break
            assert time.monotonic() < deadline_s + 60, "the queues keep changing:\n" + "\n".join(self.steps)
            previous = states
            time.sleep(PAUSE_S * self._slowness)
        for client in self._clients:
            client.deliveries.clear()
        return self._common(states)

    def _common(self, outcomes):
        if differences := list(_differences(*outcomes, self.ignored_fields)):
            raise Diverged("\n".join([*self.steps, *differences]))
        return outcomes[0]

    def close(self):
        for client in self._clients:
            with suppress(AMQPError):
                client.connection.close()
            client.server.request("DELETE", f"vhosts/{self._virtual_host}")

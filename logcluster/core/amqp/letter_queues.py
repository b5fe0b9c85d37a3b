"""Finds the queues in which the dead letters of AMQP queues come to rest."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from logcluster.model.routing.entries import Binding, Definitions, NamedQueue


class _Route(NamedTuple):
    """Messages that enter an exchange. The key is None if each has its own."""

    virtual_host: str
    exchange: str
    routing_key: str | None


def dead_letter_queues(definitions: Definitions) -> dict[str, tuple[str, ...]]:
    """Return the topics of the dead-letter queues of each queue that has some, by the queue's topic.

    The queues of a retry loop do not count: a delay queue passes its messages on, and those that it passes to a
    queue with a dead-letter exchange are work. Only the keys of direct exchanges are matched, so the result may
    include queues that no letter reaches.
    """
    graph, known = _Graph(definitions), dict[tuple[_Route, bool], tuple[str, ...]]()
    found = {}
    for queue in definitions.queues:
        if (route := _route_of(queue)) is not None:
            if (key := (route, _is_delaying(queue))) not in known:
                known[key] = tuple(sorted(one.topic for one in graph.targets_of(route) if _keeps(one, queue)))
            topics = known[key]
            if queue.topic in topics:  # a policy for all queues also matches the dead-letter queue
                topics = tuple(topic for topic in topics if topic != queue.topic)
            if topics:
                found[queue.topic] = topics
    return found


def _is_delaying(queue: NamedQueue) -> bool:
    return queue.options.message_ttl_ms is not None and queue.options.dead_letter_exchange is not None


def _keeps(target: NamedQueue, source: NamedQueue) -> bool:
    # A policy for all queues gives a dead-letter queue the route of its source.
    is_work = _is_delaying(source) and _route_of(target) not in (None, _route_of(source))
    return target.owner is None and not _is_delaying(target) and not is_work


def _route_of(queue: NamedQueue) -> _Route | None:
    exchange, key = queue.options.dead_letter_exchange, queue.options.dead_letter_routing_key
    return None if exchange is None else _Route(queue.virtual_host, exchange, key)


class _Graph:
    def __init__(self, definitions: Definitions) -> None:
        self._queues = {(one.virtual_host, one.name): one for one in definitions.queues}
        self._exchanges = {(one.virtual_host, one.name): one for one in definitions.exchanges}
        self._bindings: dict[_Route, list[Binding]] = {}
        for one in definitions.bindings:
            for key in (None, one.routing_key):
                self._bindings.setdefault(_Route(one.virtual_host, one.source, key), []).append(one)

    def targets_of(self, first: _Route) -> list[NamedQueue]:
        routes, seen, queues = [first], {first}, {}
        for route in routes:
            for step in self._steps(route):
                if isinstance(step, NamedQueue):
                    queues[step.name] = step
                elif step not in seen:
                    seen.add(step)
                    routes.append(step)
        return list(queues.values())

    def _steps(self, route: _Route) -> Iterator[NamedQueue | _Route]:
        host, name, key = route
        if not name and (queue := self._queues.get((host, key or ""))):
            yield queue
        exchange = self._exchanges.get((host, name))
        is_direct = name == "amq.direct" if exchange is None else exchange.type == "direct"
        for binding in self._bindings.get(route if is_direct else _Route(host, name, None), ()):
            if binding.destination_type == "exchange":
                yield _Route(host, binding.destination, key)
            elif queue := self._queues.get((host, binding.destination)):
                yield queue
        if exchange is not None and exchange.alternate:
            yield _Route(host, exchange.alternate, key)

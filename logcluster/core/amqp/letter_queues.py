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

    A queue that has a dead-letter exchange itself is only a step on the way, as in a retry loop. Only the keys of
    direct exchanges are matched, so the result may include queues that no letter reaches.
    """
    graph, by_route = _Graph(definitions), dict[_Route, tuple[str, ...]]()
    found = {}
    for queue in definitions.queues:
        if (route := _route_of(queue)) is not None:
            if route not in by_route:
                by_route[route] = graph.ends_of(route)
            if by_route[route]:
                found[queue.topic] = by_route[route]
    return found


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

    def ends_of(self, first: _Route) -> tuple[str, ...]:
        routes, seen, ends = [first], {first}, set()
        for route in routes:
            for step in self._steps(route):
                following = _route_of(step) if isinstance(step, NamedQueue) else step
                if following is not None and following not in seen:
                    seen.add(following)
                    routes.append(following)
                elif following is None and isinstance(step, NamedQueue) and step.owner is None:
                    ends.add(step.topic)
        return tuple(sorted(ends))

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

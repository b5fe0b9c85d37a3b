"""Sends translated records to their coordinators, in requests of bounded size, and follows leader changes."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, cast

from logcluster.apps.backup.state.sections import Pair
from logcluster.client.connections import call
from logcluster.client.context import Context
from logcluster.client.retry import retry
from logcluster.model.errors import LogClusterError
from logcluster.model.limits import KIB
from logcluster.runtime.window import for_each
from logcluster.wire.gen.logcluster.v1 import backup_state_pb2 as pb
from logcluster.wire.status import error_from_detail

SIZE_BYTES_MAX: Final = 512 * KIB
"""Of one round of requests, so that an entity's records fit in one batch of its coordinator."""
RECORDS_MAX: Final = 1_000
ATTEMPT_MS: Final = 10_000
TIMEOUT_MS: Final = 120_000
METADATA_SPREAD_MS: Final = 5_000
"""For this long, a broker that refuses a topic may not have learned of its `restore.id` yet."""


class Importer:
    """Imports into one internal topic. `add` the records entity by entity, then `flush`.

    A round is complete before the next one starts, and has one value for each key. A later value therefore wins.
    """

    def __init__(self, context: Context, topic: str, standby_source: str = "") -> None:
        self._context = context
        self._standby_source = standby_source
        self._topic = topic
        self._entities: dict[str, dict[bytes, bytes]] = {}
        self._size_bytes = 0
        self._record_count = 0
        self._coordinators: dict[str, int] = {}
        """Of the entities in this round, and the last one of the previous round."""

    async def add(self, entity: str, pairs: Sequence[Pair], *, header: Pair | None = None) -> None:
        """Add records that must be stored together, and the `header` that starts each part. Raises: as `flush`."""
        size_bytes = sum(len(key) + len(value) for key, value in pairs)
        if self._size_bytes + size_bytes > SIZE_BYTES_MAX or self._record_count >= RECORDS_MAX:
            await self.flush()
        self._entities.setdefault(entity, {} if header is None else dict([header])).update(pairs)
        self._size_bytes += size_bytes
        self._record_count += 1

    async def flush(self) -> None:
        """Return when everything that was added is stored.

        Raises:
            LogClusterError: a broker refused an entity, or no coordinator accepted it in time.
        """
        context = self._context
        if not self._entities:
            return
        last = next(reversed(self._entities))
        spread_ms = context.clock.monotonic_ms() + METADATA_SPREAD_MS

        def is_worth_it(error: LogClusterError) -> bool:
            return error.retriable or ("topic" in error.facts and context.clock.monotonic_ms() < spread_ms)

        await retry(
            self._attempt,
            clock=context.clock,
            generator=context.generator,
            policy=context.policy,
            timeout_ms=TIMEOUT_MS,
            is_worth_it=is_worth_it,
        )
        self._size_bytes = self._record_count = 0
        self._coordinators = {name: broker_id for name, broker_id in self._coordinators.items() if name == last}

    async def _attempt(self, _left_ms: int) -> None:
        errors = await self._send_all()
        if errors and all(name in self._coordinators for name in self._entities):
            errors = await self._send_all()  # redirects need no pause
        if errors:
            raise min(errors, key=lambda error: error.retriable)

    async def _send_all(self) -> list[LogClusterError]:
        routes: dict[int | None, list[str]] = {}
        for name in self._entities:
            routes.setdefault(self._coordinators.get(name), []).append(name)
        errors: list[LogClusterError] = []

        async def send(broker_id: int | None) -> None:
            errors.extend(await self._send(broker_id, routes[broker_id]))

        await for_each(routes, send, count_max=len(routes) or 1)
        return errors

    async def _send(self, broker_id: int | None, names: Sequence[str]) -> list[LogClusterError]:
        entities = [
            pb.StateEntity(
                records=[pb.StateRecord(key=key, value=value) for key, value in self._entities[name].items()]
            )
            for name in names
        ]
        request = pb.ImportStateRequest(topic=self._topic, entities=entities, standby_source=self._standby_source)
        try:
            response = await self._call(broker_id, request)
        except LogClusterError as error:
            self._context.metadata.request_refresh()
            for name in names:
                self._coordinators.pop(name, None)
            return [error]
        errors = []
        for name, result in zip(names, response.results, strict=True):
            if not result.error.code:
                del self._entities[name]
                continue
            errors.append(error_from_detail(result.error))
            self._coordinators.pop(name, None)
            if result.HasField("coordinator_id"):
                self._coordinators[name] = result.coordinator_id
        return errors

    async def _call(self, broker_id: int | None, request: pb.ImportStateRequest) -> pb.ImportStateResponse:
        connections = self._context.connections
        if broker_id is None:
            response: object = await connections.ask_any(
                lambda stubs: stubs.backup_state.ImportState, request, timeout_ms=TIMEOUT_MS, attempt_ms=ATTEMPT_MS
            )
        else:
            response = await call(connections.stubs(broker_id).backup_state.ImportState, request, timeout_ms=ATTEMPT_MS)
        return cast("pb.ImportStateResponse", response)

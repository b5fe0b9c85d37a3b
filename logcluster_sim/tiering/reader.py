"""A client that reads old records with single requests, so that no retry or reset hides a wrong response."""

from __future__ import annotations

import random
from typing import TYPE_CHECKING, Final

from logcluster.client.client import Client
from logcluster.client.connections import Stubs, call
from logcluster.model.errors import LogClusterError, OffsetOutOfRange, RemoteDataDamaged
from logcluster.rpc.channels import ChannelPool
from logcluster.wire.gen.logcluster.v1 import data_pb2 as pb
from logcluster.wire.status import error_from_detail
from logcluster_sim.clock import EPOCH_MS
from logcluster_sim.faults.cluster_view import ClusterView
from logcluster_sim.workload.actor import Actor
from logcluster_sim.workload.ledger import Ledger

if TYPE_CHECKING:
    from logcluster_sim.process import Process
    from logcluster_sim.tiering.invariants import RemoteLogs, Tracked
    from logcluster_sim.tiering.store import Bucket
    from logcluster_sim.world import World

CALL_TIMEOUT_MS: Final = 2_500
FETCHES_MAX: Final = 12


class ColdReader(Actor):
    """Reads from the start, from a time or from any offset, and compares each response with `RemoteLogs`."""

    def __init__(
        self, world: World, ledger: Ledger, rng: random.Random, name: str, logs: RemoteLogs, bucket: Bucket
    ) -> None:
        super().__init__(world, ledger, rng, name)
        self._logs = logs
        self._bucket = bucket
        self._view = ClusterView(world)
        self._interval_ms = rng.choice((30, 150))

    async def work(self, client: Client, process: Process) -> None:
        channels = ChannelPool(clock=process.clock, network=process.network)
        try:
            while not self.is_stopping:
                await self.rest(process, self.pause_ms(self._interval_ms))
                state = self.rng.choice(list(self.ledger.usable_keys()))
                tracked = self._logs.partitions.get(state.key)
                registration = None if tracked is None else self._view.image().partition(*tracked.key)
                if tracked is None or registration is None or registration.leader_id is None:
                    continue
                stubs = Stubs(channels.channel(self.world.nodes[registration.leader_id].lane_endpoint))
                try:
                    await self._read(stubs, tracked, state.committed_next_offset)
                except LogClusterError as error:
                    self.ledger.count("cold_read", type(error).__name__)
                    if isinstance(error, RemoteDataDamaged) and not self._bucket.has_had_damage:
                        self._report("false-damage", tracked, error.message)
        finally:
            await channels.close()

    def _report(self, name: str, tracked: Tracked, detail: str) -> None:
        if not self.ledger.topics[tracked.topic].is_deleted:
            self._logs.report(name, tracked, detail)

    async def _read(self, stubs: Stubs, tracked: Tracked, end_offset: int) -> None:
        way = self.rng.random()
        if way < 0.3:
            offset = await self._look_up(stubs, tracked, pb.ListOffsetsPartition(position=pb.OFFSET_POSITION_EARLIEST))
            self._check_start(tracked, offset or 0)
        elif way < 0.6:
            offset = await self._find_time(stubs, tracked)
        else:  # at the local start, a read races with the deletion of local segments
            local_offset = max(tracked.local_start_by_epoch.values(), default=0)
            offset = self.rng.choice((local_offset, self.rng.randint(0, end_offset)))
        for _ in range(self.rng.randint(1, FETCHES_MAX)):
            if offset is None or offset >= end_offset or self.is_stopping:
                return
            offset = await self._fetch(stubs, tracked, offset)

    def _check_start(self, tracked: Tracked, offset: int) -> None:
        if offset > (allowed_offset := self._logs.deletable_offset(tracked)):
            detail = f"a reader is told that nothing is left below {offset}, but the records start at {allowed_offset}"
            self._report("false-log-start", tracked, detail)

    async def _find_time(self, stubs: Stubs, tracked: Tracked) -> int | None:
        """Look up the time of an uploaded batch. The result must not skip a batch that is as new."""
        now_ms = EPOCH_MS + self.world.now_ms
        times = {offset: time_ms for offset, time_ms in tracked.times.items() if 0 < time_ms <= now_ms}
        if not times:
            return None
        timestamp_ms = self.rng.choice(list(times.values())) - self.rng.choice((0, 1))
        offset = await self._look_up(stubs, tracked, pb.ListOffsetsPartition(timestamp_ms=timestamp_ms))
        self.ledger.count("cold_read", "by_time")
        # Only whole batches are judged, so the first one above the start is left out.
        readable = sorted(last for last in times if last >= self._logs.deletable_offset(tracked))[1:]
        skipped = [last for last in readable if times[last] >= timestamp_ms and (offset is None or last < offset)]
        if skipped and self._logs.has_right_clocks:
            detail = f"time {timestamp_ms} is found at {offset}, but the batch up to {skipped[0]} is as new"
            self._report("wrong-offset-for-time", tracked, detail)
        return offset

    async def _look_up(self, stubs: Stubs, tracked: Tracked, query: pb.ListOffsetsPartition) -> int | None:
        query.topic, query.partition = tracked.topic, tracked.key.partition
        request = pb.ListOffsetsRequest(partitions=[query])
        response: pb.ListOffsetsResponse = await call(stubs.data.ListOffsets, request, timeout_ms=CALL_TIMEOUT_MS)
        answer = response.partitions[0]
        if answer.error.code:
            raise error_from_detail(answer.error)
        return answer.offset if answer.HasField("offset") else None

    async def _fetch(self, stubs: Stubs, tracked: Tracked, offset: int) -> int:
        """Return the offset after the fetched batches."""
        request = pb.FetchRequest(max_wait_ms=self.rng.choice((0, 300)), format=pb.FETCH_FORMAT_BATCHES)
        size_bytes = self.rng.choice((1, 1_000, 100_000))
        request.partitions.add(
            topic=tracked.topic, partition=tracked.key.partition, fetch_offset=offset, max_bytes=size_bytes
        )
        response: pb.FetchResponse = await call(stubs.data.Fetch, request, timeout_ms=CALL_TIMEOUT_MS)
        if not response.partitions:
            return offset
        answer = response.partitions[0]
        if answer.error.code:
            error = error_from_detail(answer.error)
            if isinstance(error, OffsetOutOfRange) and offset < tracked.remote.end_offset:
                self._check_start(tracked, offset + 1)
            raise error
        self._check_start(tracked, answer.log_start_offset)
        self.ledger.count("cold_read", "fetched" if answer.batches else "empty")
        return self._logs.check_batches("wrong-batch-served", tracked, offset, answer.batches)

"""Each safeguard of a broker's event loop holds, and is gone when its ablation is applied."""

from __future__ import annotations

import asyncio

from support.sim.ablations_support import proves, proves_async

from logcluster.broker.requests.typed_records import ResponseSpace, Unpacker
from logcluster.model.limits import MIB
from logcluster.model.steps import STEP_COST_MAX
from logcluster.protocols.grpc.typed_records import add_records
from logcluster.record.builder import build_batch
from logcluster.record.header import read_header
from logcluster.record.steps import WINDOW_SIZE_BYTES, BatchRecords, check_in_steps
from logcluster.runtime.disk import InlineDisk
from logcluster.runtime.loop_budget import TURN_COST_MAX, LoopBudget
from logcluster.wire.gen.logcluster.v1 import data_pb2 as pb

RECORD_COUNT = 60_000
BATCH = build_batch([(1_000, None, None, [])] * RECORD_COUNT)


def test_check_in_steps() -> None:
    def is_kept() -> bool:
        costs = list(check_in_steps(BatchRecords(BATCH, read_header(BATCH))))
        assert sum(costs) >= RECORD_COUNT
        return max(costs) <= STEP_COST_MAX + WINDOW_SIZE_BYTES // 2

    proves("check-in-steps", is_kept)


async def test_unpack_in_steps() -> None:
    async def is_kept() -> bool:
        unpacker = Unpacker(disk=InlineDisk(), turns=LoopBudget())
        unpacking = asyncio.ensure_future(unpacker.unpack(BATCH, 0, ResponseSpace(8 * MIB, 8 * MIB, 8 * MIB)))
        await asyncio.sleep(0)
        is_cut = not unpacking.done()
        unpacked = await unpacking
        assert len(unpacked.records) == unpacked.next_offset == RECORD_COUNT
        answer = pb.PartitionFetch()
        writing = asyncio.ensure_future(add_records(answer, unpacked.records, LoopBudget()))
        await asyncio.sleep(0)
        is_cut_again = not writing.done()
        await writing
        assert len(answer.records) == RECORD_COUNT
        return is_cut and is_cut_again

    await proves_async("unpack-in-steps", is_kept)


async def test_full_turn_takes_no_more() -> None:
    async def is_kept() -> bool:
        turns = LoopBudget()
        turns.spend(TURN_COST_MAX)
        return turns.is_full

    await proves_async("full-turn-takes-no-more", is_kept)

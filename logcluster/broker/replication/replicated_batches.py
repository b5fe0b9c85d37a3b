"""The checks that a follower applies to its leader's bytes before it appends them (P8)."""

from __future__ import annotations

from logcluster.model.errors import CorruptMessage
from logcluster.model.probes import probe
from logcluster.record.batch import BatchHeader, check_crc, read_header
from logcluster.storage.log import PartitionLog


def check_replicated(data: bytes, log: PartitionLog, leader_epoch: int) -> list[BatchHeader]:
    """Verify that `data` is whole batches with valid checksums that continue `log`, and return their headers.

    The first batch for an empty log may begin below the log's start offset, because the leader can delete a part of a
    batch but always sends it whole (KAFKA-6975).

    Raises:
        CorruptMessage: the batches are damaged, or do not continue the log.
    """
    expected = log.log_end_offset
    headers: list[BatchHeader] = []
    position, end = 0, len(data)
    while position < end or not headers:
        header = read_header(data, position)
        base_offset = header.base_offset
        if header.leader_epoch > leader_epoch or (
            base_offset < expected and (headers or log.size_bytes or header.last_offset < expected)
        ):
            raise CorruptMessage(
                "the offsets of the replicated batches do not continue the follower's log",
                base_offset=base_offset,
                expected=expected,
            )
        # ablation replica-checksum: False
        if not check_crc(data, position, header):
            probe("replication.follower.damaged_batch_refused")
            raise CorruptMessage("a replicated batch has an invalid checksum", base_offset=header.base_offset)
        expected = base_offset + header.last_offset_delta + 1
        position += header.size_bytes
        headers.append(header)
    return headers

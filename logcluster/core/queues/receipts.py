"""Receipts identify one delivery of one record. A MAC makes sure that only the queue's leaders can issue them."""

from __future__ import annotations

import re
import struct
from hashlib import blake2s
from hmac import compare_digest
from typing import Final

_DELIVERY: Final = struct.Struct(">IQI")
"""The partition, the offset and the delivery count."""
_MAC_SIZE_BYTES: Final = 16
_RECEIPT: Final = re.compile(f"[0-9a-f]{{{2 * (_DELIVERY.size + _MAC_SIZE_BYTES)}}}")


def issue_receipt(key: bytes, partition: int, offset: int, delivery_count: int) -> str:
    delivery = _DELIVERY.pack(partition, offset, delivery_count)
    return (delivery + _mac(key, delivery)).hex()


def _mac(key: bytes, delivery: bytes) -> bytes:
    """BLAKE2 has no length extension, so the key can simply precede the data. That takes one block instead of two."""
    return blake2s(key + delivery).digest()[:_MAC_SIZE_BYTES]


def partition_of_receipt(receipt: str) -> int | None:
    """Return the partition whose leader can verify a receipt, or None if the text does not have a receipt's form."""
    return int(receipt[:8], 16) if _RECEIPT.fullmatch(receipt) else None


def verify_receipt(key: bytes, receipt: str) -> tuple[int, int] | None:
    """Return the offset and the delivery count, or None if the receipt was not issued with this key."""
    if not key or not _RECEIPT.fullmatch(receipt):
        return None
    data = bytes.fromhex(receipt)
    _, offset, delivery_count = _DELIVERY.unpack_from(data)
    is_valid = compare_digest(data[_DELIVERY.size :], _mac(key, data[: _DELIVERY.size]))
    # ablation sqs-receipt-mac: (offset, delivery_count)
    return (offset, delivery_count) if is_valid else None

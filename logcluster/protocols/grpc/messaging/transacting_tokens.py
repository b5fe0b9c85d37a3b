"""The token of `Transact`, which names one transaction. It grants nothing: the coordinator checks the caller."""

from __future__ import annotations

import contextlib
from typing import Final, NamedTuple

from google.protobuf.message import DecodeError

from logcluster.core.coordinators.transactions.transactional_id import check_transactional_id
from logcluster.model.errors import InvalidRequest
from logcluster.model.limits import TRANSACTION_EPOCH_MAX, TRANSACTIONAL_ID_BYTES_MAX
from logcluster.model.transactions import TransactionIdentity
from logcluster.wire.gen.logcluster.internal.v1.messaging_transact_pb2 import TransactToken

VERSION: Final = 1
TOKEN_BYTES_MAX: Final = 512
PREFIX_BYTES_MAX: Final = TRANSACTIONAL_ID_BYTES_MAX - 32
TIMEOUTS_MS: Final = (10_000, 10_000, 20_000, 60_000)
"""The transaction timeout, by the number of setbacks. It blocks readers if a client and its broker both fail."""
SLOW_SETBACKS: Final = 2


class Token(NamedTuple):
    """See `TransactToken` in messaging_transact.proto."""

    transactional_id: str = ""
    producer_id: int = 0
    producer_epoch: int = 0
    setbacks: int = 0

    @property
    def transaction(self) -> TransactionIdentity:
        return TransactionIdentity(self.transactional_id, self.producer_id, self.producer_epoch)

    @property
    def timeout_ms(self) -> int:
        return TIMEOUTS_MS[self.setbacks]

    @property
    def is_slow(self) -> bool:
        """Whether a retry at another broker waits for the transaction, instead of aborting it."""
        return self.setbacks >= SLOW_SETBACKS

    def with_setbacks(self, count: int) -> Token:
        """A transactional ID has one timeout, so another timeout needs a new ID."""
        changed = self._replace(setbacks=min(count, len(TIMEOUTS_MS) - 1))
        return changed if changed.timeout_ms == self.timeout_ms else Token(setbacks=changed.setbacks)

    def encode(self) -> bytes:
        return TransactToken(version=VERSION, **self._asdict()).SerializeToString()


def decode_token(data: bytes) -> Token:
    """Reverse `Token.encode`, or raise `InvalidRequest`."""
    if not data:
        return Token()
    with contextlib.suppress(DecodeError, InvalidRequest):
        found = TransactToken.FromString(data if len(data) <= TOKEN_BYTES_MAX else b"")
        if found.transactional_id:
            check_transactional_id(found.transactional_id)
        is_producer = found.producer_id >= 0 and 0 <= found.producer_epoch <= TRANSACTION_EPOCH_MAX
        if found.version == VERSION and is_producer and found.setbacks < len(TIMEOUTS_MS):
            return Token(found.transactional_id, found.producer_id, found.producer_epoch, found.setbacks)
    raise InvalidRequest("the transaction token is invalid", hint="send the token of the previous response, or none")


def id_prefix(requested: str, principal: str) -> str:
    """Return the prefix of a caller's transactional IDs, or raise `InvalidRequest`."""
    if not requested:
        name = "".join(filter(str.isprintable, principal))
        return name.encode()[: PREFIX_BYTES_MAX - 1].decode(errors="ignore") + "."
    if len(requested.encode()) > PREFIX_BYTES_MAX or not requested.isprintable():
        raise InvalidRequest(f"a transactional ID prefix must have at most {PREFIX_BYTES_MAX} bytes of printable text")
    return requested

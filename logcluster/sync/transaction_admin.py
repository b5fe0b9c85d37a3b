"""The blocking `TransactionAdmin`, written by `scripts/generate-sync`; never edited."""

from __future__ import annotations

import builtins
from collections.abc import Sequence

from logcluster.client.admin.transactions import (
    TransactionAdmin as _TransactionAdmin,
    TransactionFacts,
    TransactionListing,
)
from logcluster.client.transactions.prepared import PreparedFacts
from logcluster.sync.blocking import Blocking


class BlockingTransactionAdmin(Blocking, of=_TransactionAdmin):
    """Transactions: list, describe, abort."""

    _target: _TransactionAdmin

    def list(self, *, states: Sequence[str] = ()) -> builtins.list[TransactionListing]:
        """All transactional ids in order of name; only those in one of `states`, if any is given.

        An id whose coordinator changes at this moment may be missing.

        Raises:
            InvalidRequest: there is no such state.
            LogClusterError: some broker did not answer within the client's request timeout.
        """
        return self._wait(self._target.list(states=states))

    def prepared(self) -> builtins.list[PreparedFacts]:
        """Prepared transactions that nobody has decided about, the oldest first; `client.resume(token)` does.

        One whose coordinator changes at this moment may be missing.

        Raises:
            LogClusterError: some broker did not answer within the client's request timeout.
        """
        return self._wait(self._target.prepared())

    def describe(self, *transactional_ids: str) -> builtins.list[TransactionFacts]:
        """State, participants and the last outcome, in the order of the names.

        Raises:
            TransactionalIdNotFound: nobody uses the id.
            TopicAuthorizationFailed, GroupAuthorizationFailed: the caller may describe none of its participants.
        """
        return self._wait(self._target.describe(*transactional_ids))

    def abort(self, transactional_id: str, *, producer_epoch: int | None = None) -> None:
        """Abort an open transaction, as its timeout would; its producer is told when it goes on.

        Args:
            producer_epoch: only the transaction with this one, as a listing shows it; None: whichever is open.

        Raises:
            TransactionalIdNotFound: nobody uses the id.
            InvalidTransactionState: that transaction is not open.
        Ctrl-C: it may be aborted.
        """
        self._wait(self._target.abort(transactional_id, producer_epoch=producer_epoch))

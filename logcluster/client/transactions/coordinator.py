"""Calls to the coordinator of a transactional id."""

from __future__ import annotations

from typing import Any

from logcluster.client.connections import Stubs
from logcluster.client.coordinators import Coordinators, Method
from logcluster.model.rights import ResourceType
from logcluster.wire.gen.logcluster.v1 import transactions_pb2 as pb


class TransactionCoordinators(Coordinators):
    """Finds coordinators of transactional ids and calls them."""

    _resource_type = ResourceType.TRANSACTIONAL_ID

    def _service(self, stubs: Stubs) -> Any:
        return stubs.transactions

    def _question(self, key: str) -> tuple[Method, object]:
        return (
            lambda transactions: transactions.FindTransactionCoordinators,
            pb.FindTransactionCoordinatorsRequest(transactional_ids=[key]),
        )

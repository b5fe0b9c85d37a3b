"""Converts the coverage of a coordinator's list to and from the fields of its response."""

from __future__ import annotations

from typing import Any

from logcluster.core.coordinators.coverage import Coverage
from logcluster.wire.gen.logcluster.v1 import errors_pb2


def coverage_fields(coverage: Coverage) -> dict[str, Any]:
    """Return the keyword arguments that every list response of a coordinator takes."""
    return {"loading_partitions": coverage.loading, "coverage": coverage_message(coverage)}


def coverage_message(coverage: Coverage) -> errors_pb2.ListCoverage:
    """Convert everything but `loading`."""
    return errors_pb2.ListCoverage(
        topic=coverage.topic,
        partition_count=coverage.partition_count,
        listed_partitions=coverage.listed,
        offline_partitions=coverage.offline,
    )


def coverage_of(response: Any) -> Coverage:
    """Read the fields that `coverage_fields` has set. A response that fails while shards load has only `coverage`."""
    return Coverage(
        topic=response.coverage.topic,
        partition_count=response.coverage.partition_count,
        listed=tuple(response.coverage.listed_partitions),
        loading=tuple(getattr(response, "loading_partitions", ())),
        offline=tuple(response.coverage.offline_partitions),
    )
